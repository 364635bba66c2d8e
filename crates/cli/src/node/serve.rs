//! The default command, which runs one node: its options, and how they become a node configuration.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use starling_actors::{DataDir, NodeConfig, NodeRole, RecordConfig, is_loopback};
use starling_core::spec::Resources;
use starling_pyhost::{Interpreter, PythonPoolGuard};
use starling_runtime::memory::SystemLimits;
use starling_runtime::mesh::{DEFAULT_PORT, Multiaddr, Protocol};

use crate::cluster::connection::{ConnectionOptions, JoinTarget, secret};
use crate::cluster::scheduler_file::cluster_label;
use crate::cluster::ticket_text::addresses;
use crate::config::dask_settings::DaskSettings;
use crate::config::file::{ConfigFile, RoleOption};
use crate::config::parse::{parse_addrs, parse_record_limit, parse_resources};
use crate::error::CliError;
use crate::node::dashboard::DashboardOptions;
use crate::node::dask_lifecycle::wait_for_secret;
use crate::node::default_listen;
use crate::node::devices::{self, DeviceOptions};
use crate::node::memory::MemoryOptions;
use crate::node::ports::PortRange;
use crate::node::run_loop::{ExitReason, RunOptions, SchedulerFileUse, TimeLimits, serve_until_stopped};
use crate::node::skipped_directory;
use crate::node::traces::TraceOptions;
use crate::output::print::eprint_line;
use crate::process::runtime::block_on;

/// The options of a node.
#[derive(Debug, Args)]
pub(crate) struct NodeOptions {
    /// The node's role: `scheduler` only schedules, and is preferred as leader; `worker` only runs tasks; `auto` runs
    /// tasks, and schedules if it is elected. The default is auto, or worker in a cluster that has a node of the role
    /// scheduler. A node that is already a voter stays a voter.
    #[arg(long, value_enum)]
    role: Option<RoleOption>,

    /// The directory in which a leader-eligible node stores its identity, its copy of the Raft log and the addresses of
    /// other nodes. The default is in ~/.local/state/starling, by the machine, the port of --listen and the scheduler
    /// file.
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,

    /// Do not persist state. A restarted scheduler loses detached jobs, datasets and the snapshots of actors.
    #[arg(long, conflicts_with = "data_dir")]
    no_data_dir: bool,

    /// The maximum number of voters, which elect the leader and replicate the cluster's state: 1, 3 or 5. The default
    /// is 3.
    #[arg(long, value_name = "N", value_parser = parse_voters)]
    voters: Option<usize>,

    /// Bootstrap the cluster together with the nodes of --join, which must include this node, once all of them answer
    /// and none belongs to a cluster. All nodes can then use the same options, and no node ever bootstraps a second
    /// cluster.
    #[arg(long)]
    bootstrap_together: bool,

    #[command(flatten)]
    connection: ConnectionOptions,

    /// The address to listen on. May be repeated. The default is /ip4/0.0.0.0/tcp/8786 for a scheduler and for the
    /// first node, and /ip4/0.0.0.0/tcp/0 for other nodes, which is a free port. A node that joins through IPv6, or
    /// whose machine has no IPv4, also listens on /ip6/::. Pass :PORT to change only the port.
    #[arg(long, value_name = "ADDRESS")]
    listen: Vec<String>,

    /// Open no port. The node makes only outgoing connections.
    #[arg(long, conflicts_with = "listen")]
    no_listen: bool,

    /// The maximum number of nodes and clients that are connected to this node. A scheduler is connected to all of
    /// them. `node config` shows the default.
    #[arg(long, value_name = "N")]
    peers_max: Option<NonZeroUsize>,

    /// The number of tasks that a worker runs at the same time. The default is the number of cores.
    #[arg(long, value_name = "N")]
    threads: Option<u32>,

    #[command(flatten)]
    memory: MemoryOptions,

    /// The resources that this worker offers to tasks, under names of your choice: gpu=1,disk=0.5.
    #[arg(long, value_name = "NAME=AMOUNT,...", value_parser = parse_resources)]
    resources: Option<Resources>,

    #[command(flatten)]
    devices: DeviceOptions,

    /// The Python interpreter that runs Python tasks, in separate processes. The interpreter needs Starling's package.
    /// The default is the one that `starling` was installed for, and otherwise none.
    #[arg(long, value_name = "PATH")]
    python: Option<PathBuf>,

    /// A Python file or module that each Python process runs at startup, followed by its `dask_setup(worker)`. May be
    /// repeated.
    #[arg(long, value_name = "SCRIPT")]
    preload: Vec<String>,

    /// The number of workers that may be lost while they run a task before the task fails. The default is 3.
    #[arg(long, value_name = "N")]
    allowed_failures: Option<u32>,

    /// The work that the scheduler sends to each thread of a worker in advance, in milliseconds. The default is 10.
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=60_000))]
    saturation_ms: Option<u64>,

    /// The maximum number of tasks that the scheduler holds at a time, at a little over 300 bytes each; further
    /// submissions wait. 0 means no limit. The default is 20 million.
    #[arg(long, value_name = "N")]
    tasks_max: Option<u64>,

    /// Record the scheduler's events in this file, for `node replay`. The recording of the previous run is kept as
    /// FILE.1.
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,

    /// The size at which the recording stops. The default is 1GiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_record_limit)]
    record_limit: Option<u64>,

    /// The node's name in lists and logs. The default is the host's name.
    #[arg(long)]
    name: Option<String>,

    /// Exit when standard input closes or is silent for a minute. The nodes of `node ssh` use this to stop with their
    /// connection.
    #[arg(long)]
    attached: bool,

    /// Listen on the first free port of this range.
    #[arg(long, hide = true, value_parser = PortRange::parse)]
    ports: Option<PortRange>,

    /// Start and end as a node of `node scheduler` or `node worker`.
    #[arg(long, hide = true)]
    dask_command: bool,

    #[command(flatten)]
    dashboard: DashboardOptions,

    #[command(flatten)]
    traces: TraceOptions,
}

/// Runs a node with these options until it stops, is interrupted, or has reached one of its time limits.
pub(crate) fn serve(options: &NodeOptions, limits: TimeLimits) -> Result<ExitReason, CliError> {
    if let Err(error) = starling_runtime::os::output::survive_closing() {
        eprint_line(format_args!("warning: tasks that print will fail once this node's output is closed: {error}"));
    }
    let mut file = ConfigFile::load(options.connection.config.as_deref())?;
    let interpreter = options.python.clone().or_else(|| file.python.clone()).or_else(starling_pyhost::beside_program);
    file.dask = DaskSettings::load(interpreter.as_deref())?;
    if let Some(timeout) = limits.death_timeout.filter(|_| options.dask_command) {
        wait_for_secret(&options.connection, &file, timeout);
    }
    let mut config = node_config(options, &file)?;
    let scheduler_file = scheduler_file(options, &file, &config)?;
    let mut mesh = file.dask.mesh_options();
    // An explicit directory may be on a volume that moves between machines. The default directory is specific to this
    // machine and to one cluster.
    if options.data_dir.is_none() && file.data_dir.is_none() {
        config.data_dir = config.data_dir.map(DataDir::of_machine);
        let label = scheduler_file.as_ref().map(|file| cluster_label(file.path()));
        let is_first_node = config.join.is_empty() && !matches!(scheduler_file, Some(SchedulerFileUse::Join(_)));
        if let Some(default) = config.data_dir.as_ref().filter(|_| is_first_node) {
            skipped_directory::check(default, label.clone())?;
        }
        mesh = mesh.default_data_dir_of(label);
    }
    if let Some(state_directory) = state_directory() {
        mesh = mesh.supersede_directories_in(state_directory);
    }
    if options.no_data_dir {
        mesh = mesh.in_memory();
    }
    if options.bootstraps_together(&file) && config.role.may_lead() {
        mesh = mesh.bootstrap_together();
    }
    if let Some(count) = options.peers_max.or(file.peers_max) {
        mesh = mesh.peers_max(count.get());
    }
    let python = python(options, &file, &config)?.filter(|_| config.role.runs_tasks());
    if python.is_none() && config.role.runs_tasks() {
        eprint_line(format_args!("this node runs no Python tasks: {}", cure_for_python(&config)));
    }
    let preload = if options.preload.is_empty() { &file.preload } else { &options.preload };
    let _hosting = python.and_then(|python| host_python(python, preload, &file.dask, &mut config));
    let dashboard = options.dashboard.plan(&file, &config)?;
    let traces = options.traces.plan(&file)?;
    let run = RunOptions {
        is_attached: options.attached,
        is_dask_command: options.dask_command,
        idle_timeout: file.dask.idle_timeout(),
        ports: options.ports,
        has_default_listen: options.listen.is_empty() && file.listen.is_empty() && !config.listen.is_empty(),
        credentials: options.connection.credentials(&file),
    };
    block_on(async {
        let export = traces.start(&config.name);
        let serving = serve_until_stopped(config, mesh, scheduler_file, dashboard, run, limits);
        let served = Box::pin(serving).await;
        export.finish().await;
        served
    })
}

/// Lets the node run Python tasks, if this interpreter can. Otherwise it runs only other tasks.
fn host_python(
    python: PathBuf,
    preload: &[String],
    dask: &DaskSettings,
    config: &mut NodeConfig,
) -> Option<PythonPoolGuard> {
    let warn = |error: &_| eprint_line(format_args!("warning: this node runs no Python tasks: {error}"));
    let interpreter = Interpreter::probe(python).inspect_err(warn).ok()?.with_preload(preload.to_vec());
    let interpreter = interpreter.with_environment(dask.environment.clone().into_iter().collect());
    interpreter.add_to(&mut config.resources);
    Some(starling_pyhost::host(interpreter, config.nthreads as usize))
}

/// Whether the node writes or reads the scheduler file, if one is specified.
fn scheduler_file(
    options: &NodeOptions,
    file: &ConfigFile,
    config: &NodeConfig,
) -> Result<Option<SchedulerFileUse>, CliError> {
    if config.role != NodeRole::Scheduler {
        return Ok(match options.connection.join_target(file)? {
            Some(JoinTarget::SchedulerFile(path)) => Some(SchedulerFileUse::Join(path.to_owned())),
            _ => None,
        });
    }
    match options.connection.scheduler_file.as_ref().or(file.scheduler_file.as_ref()) {
        Some(_) if config.listen.is_empty() => Err(CliError::SchedulerFileWithoutPort),
        path => Ok(path.cloned().map(SchedulerFileUse::Write)),
    }
}

/// The interpreter for Python tasks. Python clients can run arbitrary code, so they must be authenticated members.
fn python(options: &NodeOptions, file: &ConfigFile, config: &NodeConfig) -> Result<Option<PathBuf>, CliError> {
    let is_exposed = is_exposed(config);
    match options.python.as_ref().or(file.python.as_ref()) {
        Some(_) if is_exposed => Err(CliError::InsecurePython),
        Some(python) => Ok(Some(python.clone())),
        None => Ok(starling_pyhost::beside_program().filter(|_| !is_exposed)),
    }
}

fn is_exposed(config: &NodeConfig) -> bool {
    config.secret.is_none() && !config.listen.iter().chain(&config.join).all(is_loopback)
}

/// What lets a node without an interpreter run Python tasks.
fn cure_for_python(config: &NodeConfig) -> &'static str {
    if is_exposed(config) {
        "to run them, use a secret instead of --insecure, and pass --python PATH"
    } else {
        "to run them, pass --python PATH, where PATH is an interpreter that has Starling's package"
    }
}

fn node_config(options: &NodeOptions, file: &ConfigFile) -> Result<NodeConfig, CliError> {
    let role = options.role.or(file.role);
    let join_target = match role {
        // A scheduler writes the scheduler file, and joins others only by their addresses.
        Some(RoleOption::Scheduler) => Some(JoinTarget::Addresses(addresses(options.connection.join_or(file))?)),
        _ => options.connection.join_target(file)?,
    };
    let (join, is_first_node) = match join_target {
        Some(JoinTarget::Addresses(addrs)) => (parse_addrs(&addrs)?, addrs.is_empty()),
        // The addresses are read when the node starts.
        Some(JoinTarget::SchedulerFile(_)) => (Vec::new(), false),
        None => (Vec::new(), true),
    };
    let bootstraps_together = options.bootstraps_together(file) && role != Some(RoleOption::Worker);
    if bootstraps_together && join.is_empty() {
        return Err(CliError::BootstrapWithoutJoin);
    }
    let role = match role {
        Some(RoleOption::Scheduler) => NodeRole::Scheduler,
        Some(RoleOption::Worker) if is_first_node => return Err(CliError::WorkerWithoutJoin),
        Some(RoleOption::Worker) => NodeRole::Worker,
        Some(RoleOption::Auto) => NodeRole::Auto,
        None if is_first_node || bootstraps_together => NodeRole::Auto,
        None => NodeRole::Joining,
    };
    options.check_role(role)?;
    let listen_args = if options.listen.is_empty() { &file.listen } else { &options.listen };
    let listen =
        match (options.no_listen || (file.no_listen && options.listen.is_empty()), listen_args.is_empty(), role) {
            (true, _, _) => Vec::new(),
            (false, false, _) => default_listen::parse(listen_args, &join)?,
            (false, true, NodeRole::Scheduler) => default_listen::addrs(DEFAULT_PORT, &join),
            (false, true, NodeRole::Auto) if is_first_node || bootstraps_together => {
                default_listen::addrs(DEFAULT_PORT, &join)
            }
            (false, true, _) => default_listen::addrs(0, &join),
        };
    let defaults = file.dask.node_config(NodeConfig::new(role));
    let nthreads = options.threads.or(file.threads).unwrap_or(defaults.nthreads);
    if nthreads == 0 {
        return Err(CliError::NoThreads);
    }
    let runs_tasks = role.runs_tasks();
    let system = if runs_tasks { SystemLimits::read() } else { SystemLimits::default() };
    let memory = options.memory.memory(file, nthreads, &system)?;
    if runs_tasks {
        eprint_line(format_args!("{memory}"));
    }
    let mut resources = options.resources.clone().or(file.resources()?).unwrap_or_else(|| defaults.resources.clone());
    if runs_tasks {
        devices::declare(&mut resources, &options.devices.resolve(file.devices.as_deref())?)?;
    }
    let allowed_failures = options.allowed_failures.or(file.allowed_failures).unwrap_or(defaults.allowed_failures);
    let saturation_ms = options.saturation_ms.or(file.saturation_ms);
    let saturation = saturation_ms.map_or(defaults.saturation, Duration::from_millis);
    let tasks_max = options.tasks_max.or(file.tasks_max).unwrap_or(defaults.tasks_max);
    let record = record(options, file)?;
    let data_dir = if options.no_data_dir || !role.may_lead() {
        None
    } else {
        let explicit = options.data_dir.clone().or_else(|| file.data_dir.clone());
        explicit.map(DataDir::At).or_else(|| default_data_dir(&listen))
    };
    let voters = options.voters.or(file.voters).unwrap_or(defaults.voters);
    let secret = secret(&options.connection, file, is_first_node)?;
    let has_ticket = secret.as_ref().is_some_and(|secret| secret.ticket().is_some());
    if has_ticket && matches!(role, NodeRole::Scheduler | NodeRole::Auto) {
        return Err(CliError::NeedsSecret("leading a cluster"));
    }
    if secret.is_none() {
        eprint_line(format_args!(
            "warning: running without a secret: anybody who can reach this node may run code on it (--insecure)"
        ));
    }
    let name =
        options.name.clone().or_else(|| file.name.clone()).or_else(host_name).unwrap_or_else(|| defaults.name.clone());
    Ok(NodeConfig {
        name,
        role,
        listen,
        join,
        secret,
        nthreads,
        memory: memory.config,
        resources,
        allowed_failures,
        saturation,
        tasks_max,
        record,
        data_dir,
        voters,
    })
}

fn parse_voters(text: &str) -> Result<usize, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("it must be 1, 3 or 5".to_owned()),
    }
}

/// The default data directory, named after the port, in the user's state directory. A node with an ephemeral port uses
/// the first directory that no other node is using.
fn default_data_dir(listen: &[Multiaddr]) -> Option<DataDir> {
    let port = listen.iter().flat_map(|addr| addr.iter()).find_map(|part| match part {
        Protocol::Tcp(port) if port > 0 => Some(port),
        _ => None,
    });
    let dir = state_directory()?;
    Some(match port {
        Some(port) => DataDir::At(dir.join(format!("node-{port}"))),
        None => DataDir::FirstFree(dir.join("joined")),
    })
}

/// The parent of the user's default data directories.
fn state_directory() -> Option<PathBuf> {
    let dir = std::env::var_os("XDG_STATE_HOME")
        .filter(|dir| !dir.is_empty())
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".local/state")))?;
    Some(dir.join("starling"))
}

/// The settings of the scheduler's record. A size limit alone does not turn recording on.
fn record(options: &NodeOptions, file: &ConfigFile) -> Result<Option<RecordConfig>, CliError> {
    let limit_bytes = options.record_limit.or(file.record_limit_bytes()?).unwrap_or(RecordConfig::LIMIT_BYTES_DEFAULT);
    let path = options.record.clone().or_else(|| file.record.clone());
    Ok(path.map(|path| RecordConfig { path, limit_bytes }))
}

impl NodeOptions {
    fn bootstraps_together(&self, file: &ConfigFile) -> bool {
        self.bootstrap_together || file.bootstrap_together
    }

    /// Refuses options that have no effect in this role. Options in the configuration file are not checked, since one
    /// file may serve all nodes.
    fn check_role(&self, role: NodeRole) -> Result<(), CliError> {
        let misplaced = match role {
            NodeRole::Scheduler => {
                vec![
                    (self.resources.is_some(), "--resources", "worker"),
                    (self.devices.devices.is_some(), "--devices", "worker"),
                    (self.python.is_some(), "--python", "worker"),
                    (!self.preload.is_empty(), "--preload", "worker"),
                ]
            }
            NodeRole::Auto | NodeRole::Joining | NodeRole::Service => Vec::new(),
            NodeRole::Worker => vec![
                (self.data_dir.is_some(), "--data-dir", "scheduler"),
                (self.voters.is_some(), "--voters", "scheduler"),
                (self.bootstrap_together, "--bootstrap-together", "scheduler"),
                (self.allowed_failures.is_some(), "--allowed-failures", "scheduler"),
                (self.saturation_ms.is_some(), "--saturation-ms", "scheduler"),
                (self.tasks_max.is_some(), "--tasks-max", "scheduler"),
                (self.record.is_some(), "--record", "scheduler"),
                (self.record_limit.is_some(), "--record-limit", "scheduler"),
            ],
        };
        match misplaced.into_iter().find(|(is_given, ..)| *is_given) {
            Some((_, option, role)) => Err(CliError::WrongRole { option, role }),
            None => Ok(()),
        }
    }
}

fn host_name() -> Option<String> {
    Some(starling_runtime::os::host_name()).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use starling_core::spec::Amount;
    use starling_runtime::mesh::parse_addr;
    use starling_runtime::store::MemoryConfig;

    use super::*;
    use crate::arguments::Cli;
    use crate::error::USAGE;

    fn options<'a>(args: impl IntoIterator<Item = &'a str>) -> NodeOptions {
        Cli::try_parse_from(args).unwrap().node
    }

    fn file(text: &str) -> ConfigFile {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        std::fs::write(&path, text).unwrap();
        ConfigFile::load(Some(&path)).unwrap()
    }

    #[test]
    fn the_two_bare_commands_have_the_roles_and_ports_that_the_readme_says() {
        let config = |args: &[&str]| {
            let mut argv = vec!["node", "--insecure"];
            argv.extend(args);
            node_config(&options(argv), &ConfigFile::default()).unwrap()
        };
        let scheduler = config(&["--role", "scheduler"]);
        assert_eq!(scheduler.role, NodeRole::Scheduler);
        assert_eq!(scheduler.listen.last(), Some(&parse_addr("/ip4/0.0.0.0/tcp/8786").unwrap()));
        assert!(matches!(scheduler.data_dir, Some(DataDir::At(path)) if path.ends_with("starling/node-8786")));
        let worker = config(&["--join", "10.12.0.10:8786"]);
        assert_eq!(worker.role, NodeRole::Joining);
        assert!(matches!(worker.data_dir, Some(DataDir::FirstFree(path)) if path.ends_with("starling/joined")));
        assert_eq!(worker.join, [parse_addr("/ip4/10.12.0.10/tcp/8786").unwrap()]);
    }

    #[test]
    fn memory_options_are_validated_and_override_the_file() {
        let memory = |args: &[&'static str], text: &str| {
            let argv = ["node", "--insecure", "--join", "10.12.0.10"].into_iter().chain(args.iter().copied());
            node_config(&options(argv), &file(text)).map(|config| config.memory)
        };
        let unlimited = memory(&["--memory-limit", "none"], "memory-limit = '4GiB'").unwrap();
        assert_eq!(unlimited, MemoryConfig { counts_process: true, ..MemoryConfig::default() });
        assert_eq!(memory(&[], "memory-limit = 'none'").unwrap(), unlimited);
        assert!(memory(&[], "").unwrap().limit > 0, "the system's");
        let text = "memory-limit = '4GiB'\nmemory-target = 0.5\nmemory-pause = 0.0\nspill-limit = '1GB'\n\
                    spill-directory = '/scratch'";
        let args = ["--memory-limit", "2GiB", "--memory-refuse", "0.9", "--spill-directory", "/other"];
        let expected = MemoryConfig {
            limit: 2 << 30,
            target: 0.5,
            pause: 0.0,
            refuse: 0.9,
            spill_directory: Some("/other".into()),
            spill_limit: Some(1_000_000_000),
            ..unlimited
        };
        assert_eq!(memory(&args, text).unwrap(), expected);
        let error = memory(&["--memory-target", "60"], "").unwrap_err();
        assert!(error.to_string().contains("--memory-target 60 is not a fraction"), "{error}");
        assert_eq!(error.exit_code(), USAGE);
        let error = memory(&[], "spill-limit = 'much'").unwrap_err();
        assert!(error.to_string().starts_with("spill-limit in the configuration file"), "{error}");
    }

    #[test]
    fn a_worker_without_a_join_address_is_a_usage_error() {
        let options = options(["node", "--insecure", "--role", "worker"]);
        let error = node_config(&options, &ConfigFile::default()).unwrap_err();
        assert_eq!(error.exit_code(), USAGE);
    }

    #[test]
    fn every_role_but_scheduler_joins_through_the_scheduler_file() {
        let role = |args: &[&'static str]| {
            let argv =
                ["node", "--insecure", "--scheduler-file", "cluster.json"].into_iter().chain(args.iter().copied());
            let (options, file) = (options(argv), ConfigFile::default());
            scheduler_file(&options, &file, &node_config(&options, &file).unwrap()).unwrap().unwrap()
        };
        let path = || PathBuf::from("cluster.json");
        let uses = [role(&["--role", "scheduler"]), role(&[]), role(&["--role", "worker"])];
        assert_eq!(
            uses,
            [SchedulerFileUse::Write(path()), SchedulerFileUse::Join(path()), SchedulerFileUse::Join(path())]
        );
    }

    #[test]
    fn a_scheduler_without_a_port_has_nothing_to_write() {
        let args = ["node", "--insecure", "--role", "scheduler", "--no-listen", "--scheduler-file", "cluster.json"];
        let (options, file) = (options(args), ConfigFile::default());
        let error = scheduler_file(&options, &file, &node_config(&options, &file).unwrap()).unwrap_err();
        assert_eq!(error.exit_code(), USAGE);
    }

    #[test]
    fn options_of_another_role_are_rejected_as_arguments_but_ignored_in_the_file() {
        let error = |args: &[&str]| {
            let mut argv = vec!["node", "--insecure"];
            argv.extend(args);
            node_config(&options(argv), &ConfigFile::default()).unwrap_err()
        };
        let refused = error(&["--role", "scheduler", "--resources", "gpu=1"]);
        assert_eq!(refused.to_string(), "--resources is for a worker: pass it to a node of that role");
        assert_eq!(refused.exit_code(), USAGE);
        let scheduler_only = [
            ["--allowed-failures", "1"],
            ["--record", "file"],
            ["--record-limit", "1GiB"],
            ["--saturation-ms", "20"],
            ["--tasks-max", "1000"],
        ];
        for args in scheduler_only {
            let mut argv = vec!["--role", "worker", "--join", "10.12.0.10:8786"];
            argv.extend(args);
            assert!(matches!(error(&argv), CliError::WrongRole { option, .. } if option == args[0]));
        }

        let file = file(
            "insecure = true\nresources = 'gpu=2'\nallowed-failures = 7\nrecord = 'log'\nrecord-limit = '1GiB'\ntasks-max = 5\n",
        );
        let worker = node_config(&options(["node", "--join", "10.12.0.10:8786"]), &file).unwrap();
        assert_eq!(worker.resources, Resources::from([("gpu".to_owned(), Amount::whole(2))]));
        let scheduler = node_config(&options(["node", "--role", "scheduler"]), &file).unwrap();
        assert_eq!((scheduler.allowed_failures, scheduler.tasks_max), (7, 5));
        assert_eq!(scheduler.record, Some(RecordConfig { path: "log".into(), limit_bytes: 1 << 30 }));
    }

    #[test]
    fn python_is_for_members_only() {
        let python = |listen: &str| {
            let options = options(["node", "--insecure", "--python", "/usr/bin/python3", "--listen", listen]);
            let config = node_config(&options, &ConfigFile::default()).unwrap();
            super::python(&options, &ConfigFile::default(), &config)
        };
        assert!(matches!(python("/ip4/0.0.0.0/tcp/8786"), Err(CliError::InsecurePython)));
        assert_eq!(python("/ip4/127.0.0.1/tcp/8786").unwrap(), Some("/usr/bin/python3".into()));
    }

    #[test]
    fn the_command_line_overrides_the_file() {
        let file = file("insecure = true\nallowed-failures = 7\nrecord = 'log'\nrecord-limit = '1GiB'\n");
        let args =
            ["node", "--saturation-ms", "3", "--allowed-failures", "0", "--record", "other", "--record-limit", "2MiB"];
        let config = node_config(&options(args), &file).unwrap();
        assert_eq!((config.allowed_failures, config.saturation), (0, Duration::from_millis(3)));
        assert_eq!(config.record, Some(RecordConfig { path: "other".into(), limit_bytes: 2 << 20 }));
        let limit_alone =
            node_config(&options(["node", "--insecure", "--record-limit", "2MiB"]), &ConfigFile::default());
        assert_eq!(limit_alone.unwrap().record, None);
    }
}

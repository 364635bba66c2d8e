//! Process lifecycle options of a node (`--nworkers`, `--lifetime`, `--pid-file`, timeouts), as a wrapper around
//! [`serve`](super::serve::serve).

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, FromArgMatches};
use starling_runtime::mesh::DEFAULT_PORT;
use starling_runtime::secret::in_environment;

use self::pid_file::PidFile;
use crate::cluster::connection::ConnectionOptions;
use crate::cluster::ticket_text::extract_ticket;
use crate::config::file::{ConfigFile, RoleOption};
use crate::config::parse::{parse_addrs, parse_duration, parse_nworkers};
use crate::error::CliError;
use crate::error::launch::LaunchError;
use crate::node::interface;
use crate::node::ports::{PortRange, with_port};
use crate::node::run_loop::{ExitReason, TimeLimits};
use crate::node::serve::{self, NodeOptions};
use crate::output::log::LogFormat;

pub(crate) mod lifetime;
mod pid_file;
mod workers;

/// The options for the process of a node.
#[derive(Debug, Args)]
pub(crate) struct LaunchOptions {
    /// Run N workers, each in its own process, until all have exited. The workers are named NAME-1, NAME-2 and so on,
    /// and share the cores, unless --threads sets the number for each. -1 runs one worker for each core, and auto
    /// chooses a number.
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = |text: &str| parse_nworkers(text, cores()))]
    #[arg(conflicts_with_all = ["data_dir", "attached"])]
    nworkers: Option<u32>,

    /// Listen on the addresses of this network interface, such as eth0 or ib0, instead of --listen.
    #[arg(long, value_name = "NAME")]
    interface: Option<String>,

    /// Leave the cluster gracefully after this time, such as 90s, 30min or 12h. Running tasks are finished first.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    lifetime: Option<Duration>,

    /// Make --lifetime longer or shorter by up to this time, at random, so that not all workers leave at once.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "lifetime")]
    lifetime_stagger: Option<Duration>,

    /// Restart after --lifetime.
    #[arg(long, requires = "lifetime")]
    lifetime_restart: bool,

    /// The longest time to wait for a scheduler and to keep trying to join it, such as 60s. The default is not to wait,
    /// unless the node is a voter.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    death_timeout: Option<Duration>,

    /// Exit when the cluster has had no scheduler for this time, such as 60s. The default is to wait for the next one.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    scheduler_timeout: Option<Duration>,

    /// Write the process id (PID) to a file, which is removed on exit.
    #[arg(long, value_name = "FILE")]
    pid_file: Option<PathBuf>,

    /// The format of the log and of the node's messages on standard error. The default is the value of
    /// STARLING_LOG_FORMAT, or else text.
    #[arg(long, value_enum)]
    pub(crate) log_format: Option<LogFormat>,
}

/// Parses a whole command line, and returns the options of its node.
pub(crate) type ParseNodeOptions = fn(Vec<OsString>) -> Result<NodeOptions, clap::Error>;

/// Runs a node, or several workers, until they stop or are interrupted. `matches` and `args` are the arguments from
/// which the options were parsed.
pub(crate) fn launch(
    options: &LaunchOptions,
    node: &NodeOptions,
    matches: &ArgMatches,
    args: &[OsString],
    parse: ParseNodeOptions,
) -> Result<(), CliError> {
    let _pid_file = options.pid_file.as_deref().map(PidFile::write).transpose()?;
    if let Some(count) = options.nworkers {
        let listen: Vec<String> = matches.get_many::<String>("listen").into_iter().flatten().cloned().collect();
        if parse_addrs(&listen)?.iter().any(|addr| *addr != with_port(addr, 0)) {
            return Err(LaunchError::SharedPort.into());
        }
        let placement = NodePlacement::of(matches)?;
        // The workers would not notice options that conflict with a ticket.
        placement.connection.ticket_in_join(&placement.file)?;
        let (plain_args, ticket) = extract_ticket(std::env::args_os().skip(1));
        let secret = ticket.map(|ticket| ticket.to_text()).or_else(in_environment);
        return workers::serve(placement.worker_arg_lists(count, &plain_args)?, secret.as_deref());
    }
    if options.death_timeout.is_some() && NodePlacement::of(matches)?.is_first_node()? {
        return Err(CliError::NoCluster);
    }
    let lifetime = options.lifetime.map(|lifetime| {
        let stagger = options.lifetime_stagger.unwrap_or_default();
        lifetime::add_jitter(lifetime, stagger, rand::random())
    });
    let limits =
        TimeLimits { death_timeout: options.death_timeout, lifetime, scheduler_timeout: options.scheduler_timeout };
    let exit_reason = match &options.interface {
        Some(name) => serve::serve(&options_for_interface(name, matches, args, parse)?, limits)?,
        None => serve::serve(node, limits)?,
    };
    match exit_reason {
        ExitReason::LifetimeExpired(secret) if options.lifetime_restart => Err(lifetime::restart(secret).into()),
        ExitReason::LifetimeExpired(_) | ExitReason::Requested => Ok(()),
    }
}

/// Reparses a node's options with an interface's addresses appended as `--listen`.
fn options_for_interface(
    name: &str,
    matches: &ArgMatches,
    args: &[OsString],
    parse: ParseNodeOptions,
) -> Result<NodeOptions, CliError> {
    if ["listen", "no_listen"].iter().any(|id| matches.value_source(id) == Some(ValueSource::CommandLine)) {
        return Err(LaunchError::ConflictingListenOptions.into());
    }
    let addrs = interface::listen_addrs(name, NodePlacement::of(matches)?.port()?)?;
    let listen = addrs.into_iter().flat_map(|addr| ["--listen".into(), OsString::from(addr)]);
    // The arguments have been parsed once already, and addresses from the system are valid.
    Ok(parse(args.iter().cloned().chain(listen).collect()).map_err(|_| LaunchError::ConflictingListenOptions)?)
}

/// The options that determine a node's role, address and directories.
struct NodePlacement {
    connection: ConnectionOptions,
    file: ConfigFile,
    role: Option<RoleOption>,
    /// As on the command line.
    threads: Option<u32>,
    name: Option<String>,
    /// True if the command line sets the listen address, overriding the configuration file.
    has_listen_arg: bool,
    no_data_dir: bool,
    ports: Option<PortRange>,
    /// The suffix of the first worker's name. Dask counts from 0.
    first_suffix: u32,
}

impl NodePlacement {
    fn of(matches: &ArgMatches) -> Result<NodePlacement, CliError> {
        // The options were read from the same arguments before.
        let Ok(connection) = ConnectionOptions::from_arg_matches(matches) else { return Err(CliError::NoCluster) };
        let file = ConfigFile::load(connection.config.as_deref())?;
        let role = matches.get_one::<RoleOption>("role").copied().or(file.role);
        let (threads, name) = (matches.get_one::<u32>("threads").copied(), matches.get_one::<String>("name").cloned());
        let has_listen_arg =
            matches.get_flag("no_listen") || matches.contains_id("interface") || matches.contains_id("listen");
        let no_data_dir = matches.get_flag("no_data_dir");
        let (ports, first_suffix) = (matches.get_one("ports").copied(), u32::from(!matches.get_flag("dask_command")));
        Ok(NodePlacement { connection, file, role, threads, name, has_listen_arg, no_data_dir, ports, first_suffix })
    }

    /// True if no option names a cluster.
    fn is_first_node(&self) -> Result<bool, CliError> {
        Ok(self.connection.join_target(&self.file)?.is_none())
    }

    /// The node's default port.
    fn port(&self) -> Result<u16, CliError> {
        let uses_default_port = self.role == Some(RoleOption::Scheduler) || self.is_first_node()?;
        Ok(if uses_default_port { DEFAULT_PORT } else { 0 })
    }

    /// Derives each worker's argument list from this process's arguments.
    fn worker_arg_lists(&self, count: u32, args: &[OsString]) -> Result<Vec<Vec<OsString>>, CliError> {
        if self.role == Some(RoleOption::Scheduler) {
            return Err(CliError::WrongRole { option: "--nworkers", role: "worker" });
        }
        if self.is_first_node()? {
            return Err(CliError::NoCluster);
        }
        let host = starling_runtime::os::host_name;
        let name = self.name.clone().or_else(|| self.file.name.clone()).unwrap_or_else(host);
        let threads_each = self.threads.or(self.file.threads).is_none().then(|| (cores() / count).max(1));
        let worker_args = |number: u32| -> Result<Vec<OsString>, CliError> {
            let suffix = self.first_suffix + number - 1;
            let mut overrides = vec!["--attached".to_owned(), "--name".to_owned(), format!("{name}-{suffix}")];
            if let Some(ports) = self.ports {
                let share = ports.share(number - 1, count).ok_or(LaunchError::TooFewPorts(count))?;
                overrides.push(format!("--ports={share}"));
            }
            overrides
                .extend(threads_each.into_iter().flat_map(|threads| ["--threads".to_owned(), threads.to_string()]));
            overrides.extend(self.per_worker_options(number)?);
            overrides.push(format!("--device-share={}/{count}", number - 1));
            workers::build_worker_args(args, &overrides).ok_or_else(|| LaunchError::MissingNworkersArg.into())
        };
        (1..=count).map(worker_args).collect()
    }

    /// Per-worker overrides for the configuration file options that workers cannot share. The first worker uses the
    /// configured port, and the others use free ports. Each gets its own subdirectory of the data directory.
    fn per_worker_options(&self, number: u32) -> Result<Vec<String>, CliError> {
        let mut overrides = Vec::new();
        if number > 1 && !self.has_listen_arg && !self.file.no_listen {
            for addr in parse_addrs(&self.file.listen)? {
                overrides.extend(["--listen".to_owned(), with_port(&addr, 0).to_string()]);
            }
        }
        // A node that never leads ignores the directory in the file.
        let is_used = !self.no_data_dir && self.role != Some(RoleOption::Worker);
        if let Some(dir) = self.file.data_dir.as_ref().filter(|_| is_used) {
            overrides.extend(["--data-dir".to_owned(), dir.join(number.to_string()).display().to_string()]);
        }
        Ok(overrides)
    }
}

fn cores() -> u32 {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::USAGE;
    use crate::help::parse_args;

    fn placement(args: &[&str]) -> NodePlacement {
        NodePlacement::of(&parse_args(["node", "--config", "/dev/null"].iter().chain(args)).unwrap().1).unwrap()
    }

    #[test]
    fn nthreads_is_an_alias_of_threads() {
        let (_, matches) = parse_args(["node", "--nthreads", "3"]).unwrap();
        assert_eq!(matches.get_one("threads"), Some(&3_u32));
    }

    #[test]
    fn workers_share_the_cores_unless_threads_is_given() {
        let cli_args = ["--join", "a", "--threads", "2", "--nworkers", "1"];
        let args = placement(&cli_args).worker_arg_lists(1, &cli_args.map(OsString::from)).unwrap();
        assert_eq!(args[0].iter().filter(|arg| *arg == "--threads").count(), 1);
    }

    /// The value of `option` for each of two workers, given the text of the configuration file.
    fn option_per_worker(text: &str, option: &str) -> [Option<String>; 2] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let cli_args = ["--join", "a", "--nworkers", "2"];
        let args = ["node", "--config", file.path().to_str().unwrap()];
        let placement = NodePlacement::of(&parse_args(args.iter().chain(&cli_args)).unwrap().1).unwrap();
        let workers = placement.worker_arg_lists(2, &cli_args.map(OsString::from)).unwrap();
        [0, 1].map(|worker: usize| {
            let index = workers[worker].iter().position(|arg| arg == option)?;
            Some(workers[worker][index + 1].to_str().unwrap().to_owned())
        })
    }

    #[test]
    fn the_first_of_several_workers_has_the_port_of_the_configuration_file() {
        let listen = option_per_worker("listen = ['127.0.0.1:8786']", "--listen");
        assert_eq!(listen, [None, Some("/ip4/127.0.0.1/tcp/0".to_owned())]);
    }

    #[test]
    fn several_workers_have_a_subdirectory_each_in_the_data_directory() {
        let dirs = option_per_worker("data-dir = '/data'", "--data-dir");
        assert_eq!(dirs, ["/data/1", "/data/2"].map(|dir| Some(dir.to_owned())));
    }

    #[test]
    fn nworkers_without_a_cluster_is_a_usage_error() {
        assert_eq!(placement(&["--nworkers", "2"]).worker_arg_lists(2, &[]).unwrap_err().exit_code(), USAGE);
    }

    #[test]
    fn an_interface_of_a_worker_has_a_free_port() {
        assert_eq!(placement(&["--join", "a"]).port().unwrap(), 0);
    }

    #[test]
    fn an_interface_of_a_first_node_has_the_known_port() {
        assert_eq!(placement(&[]).port().unwrap(), DEFAULT_PORT);
    }

    #[test]
    fn interface_with_listen_is_a_usage_error() {
        let args = ["node", "--interface", "lo", "--listen", "127.0.0.1:0"].map(OsString::from);
        let (_, matches) = parse_args(&args).unwrap();
        let error = options_for_interface("lo", &matches, &args, |args| Ok(parse_args(args)?.0.node)).unwrap_err();
        assert_eq!(error.exit_code(), USAGE);
    }
}

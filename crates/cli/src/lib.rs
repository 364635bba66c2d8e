//! The `node` command. Without a subcommand it runs one node of a cluster until Ctrl-C. Subcommands query a running
//! cluster, or read a record that a scheduler has left.

// Programs can name this crate's public types, so new ones must be able to grow.
#![warn(clippy::exhaustive_enums, clippy::exhaustive_structs)]

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgMatches, FromArgMatches, Parser, Subcommand};
use starling_actors::{AccessError, ActorsError, ClusterError, NodeError};
use starling_core::ids::{JobId, TaskId};
use starling_core::record::ReadError;
use starling_files::FilesError;
use starling_runtime::command::{command_name, set_command_name};
use starling_runtime::secret::{SecretError, TicketError, take_from_environment};
use starling_runtime::store::MemoryConfigError;
use starling_runtime::task::{ClientError, JsonCallError, JsonResultError};

mod access;
mod actors;
mod autoscale;
mod banner;
#[cfg(feature = "entities")]
mod cbor_json;
mod client;
mod config;
mod connect;
mod connection;
#[cfg_attr(not(feature = "dashboard"), path = "no_dashboard.rs")]
mod dashboard;
mod dask_command;
mod dask_settings;
mod data;
mod default_listen;
mod devices;
mod doctor;
#[cfg(feature = "entities")]
mod entities;
mod explain;
mod fault_tolerance;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod help;
mod jobs;
mod key_suggestion;
mod launch;
mod local_node;
mod local_secret;
mod log;
#[cfg(feature = "manual")]
mod manual;
mod memory;
mod parse;
mod profile;
mod progress;
mod replay;
mod resume_message;
mod retire;
mod run_loop;
mod scheduler_file;
mod serve;
mod service_manager;
mod settings;
mod signals;
#[cfg(target_os = "linux")]
mod small_pages;
#[cfg(feature = "frame")]
mod sql;
mod ssh;
#[cfg(target_os = "linux")]
mod startup_pages;
mod status;
mod submit;
mod table_format;
mod terminal;
mod ticket_text;
#[cfg(feature = "dashboard")]
mod top;
#[cfg_attr(not(feature = "traces"), path = "no_traces.rs")]
mod traces;
mod units;
mod watchdog;

use config::ConfigError;
use ticket_text::redact_tickets;

/// The exit code for usage errors. Nothing was started.
const USAGE: u8 = 2;
/// The exit code for every other failure.
const FAILURE: u8 = 1;

/// A node of a Starling cluster.
///
/// The first node holds the scheduler and creates the cluster's secret. The others join it and run tasks:
///
///   node --role scheduler
///   node --join /ip4/10.12.0.10/tcp/8786
#[derive(Debug, Parser)]
#[command(name = "node", version, max_term_width = 100, verbatim_doc_comment, args_conflicts_with_subcommands = true)]
#[command(mut_arg("threads", |arg| arg.visible_alias("nthreads")))]
struct Cli {
    #[command(subcommand)]
    command: Option<NodeCommand>,

    #[command(flatten)]
    node: serve::NodeOptions,

    #[command(flatten)]
    launch: launch::LaunchOptions,
}

#[derive(Debug, Subcommand)]
enum NodeCommand {
    /// Run a scheduler, with the options of `dask scheduler`. A Python client's `shutdown()` ends it. Needs Python.
    Scheduler(dask_command::DaskArguments),
    /// Run workers, with the options of `dask worker`. They end with their scheduler. Needs Python.
    Worker(dask_command::DaskArguments),
    /// Show a job's stuck and longest tasks, or one task: what it waits for, where it runs, or how it failed.
    Explain(explain::ExplainOptions),
    /// Retire workers gracefully, once their tasks have finished and other workers hold all of their outputs and votes.
    #[command(visible_alias = "drain")]
    Retire(retire::RetireOptions),
    /// Start and stop workers with your own commands, as the load of a running cluster changes.
    Autoscale(Box<autoscale::AutoscaleOptions>),
    /// Run one of this program's tasks on a running cluster, and print its result as JSON.
    Submit(submit::SubmitOptions),
    /// List the jobs of a running cluster, with the number of their tasks in each state.
    Jobs(jobs::JobsOptions),
    /// List the named actors of a running cluster, with their types, nodes and states.
    Actors(actors::ActorsOptions),
    /// Show the entity types of a running cluster with their hosts, or inspect, repair, back up or restore entities.
    #[cfg(feature = "entities")]
    Entities(Box<entities::EntitiesOptions>),
    /// Print the results of a detached job as JSON.
    Result(jobs::ResultOptions),
    /// Cancel the unfinished tasks of any client's job. An unfinished detached job is deleted with its results.
    Cancel(jobs::CancelOptions),
    /// Delete a detached job and its results. Its running tasks are cancelled.
    Forget(jobs::ForgetOptions),
    /// Show the leader, voters and nodes of a running cluster, and its fault tolerance. Fails if there is no leader.
    Status(status::StatusOptions),
    /// Issue or revoke a ticket, which lets its holder join this cluster in one role for a limited time.
    Ticket(access::TicketOptions),
    /// Manage the secret of a running cluster.
    #[command(subcommand)]
    Secret(access::SecretCommand),
    /// Show the value of each option of a node, and where it comes from. Takes the options of a node.
    Config(Box<settings::SettingsOptions>),
    /// Diagnose what keeps this machine and a cluster from working together. Fails if something is wrong.
    Doctor(doctor::DoctorOptions),
    /// Print the URL of a running cluster's dashboard.
    #[cfg(feature = "dashboard")]
    Dashboard(dashboard::LinkOptions),
    /// Monitor a running cluster in this terminal.
    #[cfg(feature = "dashboard")]
    Top(top::TopOptions),
    /// Show in which functions the running tasks of a cluster spend their time.
    Profile(profile::ProfileOptions),
    /// Copy a file to nodes of a running cluster.
    Put(data::PutFileOptions),
    /// Copy a file from a node of a running cluster.
    Get(data::GetFileOptions),
    /// List the data sets of a running cluster and the files on its nodes, each with the nodes that hold it.
    Data(data::DataOptions),
    /// Summarize a record that a scheduler has written with `node --record FILE`, or show the history of one of its
    /// tasks.
    Replay(replay::ReplayOptions),
    /// Connect a Python program to a cluster. `starling.Client` starts this.
    #[command(hide = true)]
    Client(Box<client::ClientOptions>),
    /// Run SQL queries over files, on a running cluster or on workers inside this process.
    #[cfg(feature = "frame")]
    Sql(Box<sql::SqlOptions>),
    /// Start a cluster on other machines over ssh, and stop it with Ctrl-C.
    Ssh(ssh::SshOptions),
    /// Print the completions of this command for a shell.
    #[cfg(feature = "manual")]
    Completions(manual::CompletionsOptions),
    /// Write the manual pages of this command and its subcommands.
    #[cfg(feature = "manual")]
    Man(manual::ManOptions),
}

/// A node's default log filter, which `STARLING_LOG` overrides. openraft is off because it reports an unreachable voter
/// several times a second, and the quorum already reports it once. delta_kernel logs errors that it also returns.
const NODE_LOG_FILTER: &str = "warn,delta_kernel=off,openraft=off,starling_runtime=info,starling_actors=info";

impl NodeCommand {
    fn log(&self) -> &'static str {
        match self {
            // Log lines of the embedded nodes would be interleaved with the rows.
            #[cfg(feature = "frame")]
            NodeCommand::Sql(_) => "error,delta_kernel=off,openraft=off,starling_collections=warn",
            // Log lines would corrupt the display.
            #[cfg(feature = "dashboard")]
            NodeCommand::Top(_) => "off",
            // It may replace the leader, whose loss its own client would report.
            NodeCommand::Retire(_) => "error,openraft=off",
            _ => NODE_LOG_FILTER,
        }
    }
}

/// An error that ends the command.
#[derive(Debug, thiserror::Error)]
enum CliError {
    #[error("{}", key_suggestion::describe_error(.0))]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Launch(#[from] launch::LaunchError),
    #[error(transparent)]
    Address(#[from] starling_runtime::mesh::MeshError),
    #[error("a worker needs a node to join: give --join ADDRESS, such as --join 10.12.0.10:8786")]
    WorkerWithoutJoin,
    #[error("no cluster is named: give --join ADDRESS, such as --join 10.12.0.10:8786")]
    NoCluster,
    #[error("no cluster is named, and several run on this machine: give --join with one of {0}")]
    SeveralLocalClusters(String),
    #[error("{error}; {advice}")]
    GaveUp { error: Box<CliError>, advice: &'static str },
    #[error("{}", table_format::sanitize(.0))]
    NotRetired(String),
    #[error("these nodes run an earlier release, and have not left: {}; stop them with Ctrl-C", table_format::sanitize(.0))]
    EarlierNodesStay(String),
    #[error("--join and --scheduler-file both name the cluster: give one of them")]
    ConflictingJoinTargets,
    #[error("a scheduler that opens no port has no address for --scheduler-file: leave out --no-listen")]
    SchedulerFileWithoutPort,
    #[error("the scheduler file {} cannot be written: {source}", .path.display())]
    WriteSchedulerFile { path: PathBuf, source: std::io::Error },
    #[error(
        "no cluster was found by the scheduler file {}: {problem}; start one with `{command} --role scheduler \
         --scheduler-file FILE`",
        .path.display(),
        command = command_name()
    )]
    SchedulerFileTimeout { path: PathBuf, problem: String, is_refused: bool },
    #[error("no node answers at {0}: start one there, or check the addresses")]
    NoAnswer(String),
    #[error(
        "after {seconds} s {missing}: start more with `{command} --join ADDRESS`, or wait longer with \
         --timeout SECONDS",
        command = command_name()
    )]
    WaitTimeout { seconds: u64, missing: String },
    #[error(transparent)]
    Ssh(#[from] ssh::SshError),
    #[cfg(feature = "manual")]
    #[error("the manual pages cannot be written to {}: {source}", .directory.display())]
    WriteManual { directory: PathBuf, source: std::io::Error },
    #[error("--threads 0 would run nothing: give at least 1")]
    NoThreads,
    #[error("--minimum is above --maximum: raise --maximum")]
    MinimumAboveMaximum,
    #[error("{option} is for a {role}: give it to a node of that role")]
    WrongRole { option: &'static str, role: &'static str },
    #[error(transparent)]
    Devices(#[from] devices::DeviceError),
    #[error(transparent)]
    Memory(#[from] MemoryConfigError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Ticket(#[from] TicketError),
    #[error("--join has a ticket, which replaces {0}: leave out one of them")]
    ConflictingCredentials(&'static str),
    #[error("{0} needs the cluster's secret, and this command has only a ticket")]
    NeedsSecret(&'static str),
    #[error("{}", table_format::sanitize(&.0.to_string()))]
    Access(#[from] AccessError),
    #[cfg(feature = "dashboard")]
    #[error(transparent)]
    AccessRevoked(starling_runtime::mesh::Refusal),
    #[cfg(feature = "dashboard")]
    #[error("no node of this cluster serves a dashboard: start one without --no-dashboard")]
    NoDashboard,
    #[error("these nodes have not confirmed: {members}; {remedy}")]
    Unconfirmed { members: String, remedy: &'static str },
    #[error("the async runtime could not be started: {0}")]
    Runtime(#[source] std::io::Error),
    #[error("the handlers for Ctrl-C and SIGTERM could not be installed: {0}")]
    Signals(#[source] std::io::Error),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Cluster(Box<ClusterError>),
    #[error(transparent)]
    Client(Box<ClientError>),
    #[error(transparent)]
    Actors(#[from] ActorsError),
    #[cfg(feature = "entities")]
    #[error(transparent)]
    Entities(#[from] starling_entities::AdminError),
    #[cfg(feature = "entities")]
    #[error("{0}: `{command} entities {1}` lists them", command = command_name())]
    NoSuchEntity(String, &'static str),
    #[cfg(feature = "entities")]
    #[error("the cluster has no entity type {name:?}: it has {known:?}")]
    NoSuchEntityType { name: String, known: Vec<String> },
    #[error("--bootstrap-together needs the addresses of the first nodes: give each by --join, this node's too")]
    BootstrapWithoutJoin,
    #[error(transparent)]
    Files(Box<FilesError>),
    #[error(transparent)]
    Call(#[from] JsonCallError),
    #[error(transparent)]
    Result(#[from] JsonResultError),
    #[error("there is no detached job {}: `{command} jobs` lists the jobs", .0.0, command = command_name())]
    NoSuchJob(JobId),
    #[error("there is no job {}: `{command} jobs` lists the jobs", .0.0, command = command_name())]
    UnknownJob(JobId),
    #[error("job {} has {done} of its {of} results: give --wait to wait for the others", .job.0)]
    Unfinished { job: JobId, done: usize, of: usize },
    #[error("nobody leads this cluster: it makes no progress until more than half of its voters answer")]
    NoLeader,
    #[error("some checks have failed: each finding says what to do")]
    ChecksFailed,
    #[error("interrupted: the task was cancelled")]
    Interrupted,
    #[error(transparent)]
    Profile(#[from] starling_actors::ProfileError),
    #[error("the profile cannot be written to {}: {source}", .path.display())]
    WriteProfile { path: PathBuf, source: std::io::Error },
    #[error("the output could not be written: {0}")]
    Print(#[source] std::io::Error),
    #[error("{}: {error}", .file.display())]
    Record {
        file: PathBuf,
        #[source]
        error: ReadError,
    },
    #[error(
        "task {0} is not in this record: `{command} replay FILE` lists its jobs and failures",
        command = command_name()
    )]
    NotRecorded(TaskId),
    #[error(transparent)]
    Stopped(starling_actors::Stopped),
    #[error(transparent)]
    Python(#[from] starling_pyhost::HostError),
    #[error(
        "--python together with --insecure lets anybody who can reach this node run any code on it: use a secret, or \
         listen only on this machine, by --listen /ip4/127.0.0.1/tcp/8786"
    )]
    InsecurePython,
    #[cfg(feature = "frame")]
    #[error(transparent)]
    Sql(#[from] sql::SqlError),
}

impl CliError {
    fn exit_code(&self) -> u8 {
        match self {
            CliError::Config(_)
            | CliError::Address(_)
            | CliError::WorkerWithoutJoin
            | CliError::BootstrapWithoutJoin
            | CliError::NoCluster
            | CliError::SeveralLocalClusters(_)
            | CliError::ConflictingJoinTargets
            | CliError::Ticket(_)
            | CliError::ConflictingCredentials(_)
            | CliError::NeedsSecret(_)
            | CliError::SchedulerFileWithoutPort
            | CliError::NoThreads
            | CliError::MinimumAboveMaximum
            | CliError::Call(_)
            | CliError::Devices(_)
            | CliError::Memory(_)
            | CliError::InsecurePython
            | CliError::WrongRole { .. } => USAGE,
            #[cfg(feature = "frame")]
            CliError::Sql(error) if error.is_usage() => USAGE,
            #[cfg(feature = "frame")]
            CliError::Sql(_) => FAILURE,
            #[cfg(feature = "dashboard")]
            CliError::AccessRevoked(_) | CliError::NoDashboard => FAILURE,
            #[cfg(feature = "entities")]
            CliError::Entities(_) | CliError::NoSuchEntity(..) | CliError::NoSuchEntityType { .. } => FAILURE,
            CliError::Ssh(error) if error.is_usage() => USAGE,
            CliError::Launch(error) if error.is_usage() => USAGE,
            #[cfg(feature = "manual")]
            CliError::WriteManual { .. } => FAILURE,
            CliError::Secret(_)
            | CliError::Access(_)
            | CliError::GaveUp { .. }
            | CliError::NotRetired(_)
            | CliError::EarlierNodesStay(_)
            | CliError::Unconfirmed { .. }
            | CliError::WriteSchedulerFile { .. }
            | CliError::SchedulerFileTimeout { .. }
            | CliError::WaitTimeout { .. }
            | CliError::NoAnswer(_)
            | CliError::Ssh(_)
            | CliError::Launch(_)
            | CliError::Runtime(_)
            | CliError::Signals(_)
            | CliError::Node(_)
            | CliError::Cluster(_)
            | CliError::Client(_)
            | CliError::Actors(_)
            | CliError::Files(_)
            | CliError::Result(_)
            | CliError::Interrupted
            | CliError::NoSuchJob(_)
            | CliError::UnknownJob(_)
            | CliError::Unfinished { .. }
            | CliError::NoLeader
            | CliError::ChecksFailed
            | CliError::Print(_)
            | CliError::Profile(_)
            | CliError::WriteProfile { .. }
            | CliError::Record { .. }
            | CliError::NotRecorded(_)
            | CliError::Python(_)
            | CliError::Stopped(_) => FAILURE,
        }
    }
}

impl From<ClusterError> for CliError {
    fn from(error: ClusterError) -> CliError {
        CliError::Cluster(Box::new(error))
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> CliError {
        CliError::Client(Box::new(error))
    }
}

impl From<FilesError> for CliError {
    fn from(error: FilesError) -> CliError {
        CliError::Files(Box::new(error))
    }
}

/// Parses arguments as [`run`] does, without running anything.
///
/// # Errors
/// The text that `run` would print.
pub fn check(args: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<(), String> {
    Cli::try_parse_from(args).map(drop).map_err(|error| error.to_string())
}

/// Parses arguments, and also returns clap's raw matches.
fn parse_args(args: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<(Cli, ArgMatches), clap::Error> {
    let mut command = help::command_named(command_name());
    let matches = command.try_get_matches_from_mut(args)?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    Ok((cli, matches))
}

/// Runs the command with these arguments, of which the first is the program's name. Help texts and messages call the
/// command by its file name. The exit code is 2 for wrong arguments and 1 for any other failure.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    // This is the only point at which the process may still be single-threaded.
    take_from_environment();
    starling_runtime::executor::silence_task_panics();
    starling_runtime::os::limit_malloc_arenas();
    starling_runtime::os::signals::survive_file_size_limit();
    #[cfg(target_os = "linux")]
    small_pages::use_until_heap_is_large();
    let args: Vec<OsString> = args.into_iter().collect();
    if let Some(program) = args.first().map(Path::new) {
        set_command_name(ssh::parent_command_name(program).as_deref().unwrap_or(program));
    }
    let (cli, matches) = match parse_args(&args) {
        Ok(parsed) => parsed,
        Err(error) => {
            // clap reports `--help` and `--version` as errors too. Printing fails only if the output is closed.
            let (text, redacted) = (error.to_string(), redact_tickets(&error.to_string()));
            if text == redacted {
                let _ = error.print();
            } else {
                eprint_line(format_args!("{}", redacted.trim_end()));
            }
            let is_success = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
            return if is_success { ExitCode::SUCCESS } else { ExitCode::from(USAGE) };
        }
    };
    log::init(cli.command.as_ref().map_or(NODE_LOG_FILTER, NodeCommand::log), cli.launch.log_format);
    let outcome = match cli.command {
        None => launch::launch(&cli.launch, &cli.node, &matches, &args),
        Some(NodeCommand::Scheduler(options)) => dask_command::launch("scheduler", &options),
        Some(NodeCommand::Worker(options)) => dask_command::launch("worker", &options),
        Some(NodeCommand::Explain(options)) => explain::explain(&options),
        Some(NodeCommand::Retire(options)) => retire::retire(&options),
        Some(NodeCommand::Autoscale(options)) => autoscale::autoscale(&options),
        Some(NodeCommand::Submit(options)) => {
            progress::with_spinner("waiting for the result", || submit::submit(&options))
        }
        Some(NodeCommand::Jobs(options)) => jobs::jobs(&options),
        Some(NodeCommand::Actors(options)) => actors::actors(&options),
        #[cfg(feature = "entities")]
        Some(NodeCommand::Entities(options)) => entities::entities(&options),
        Some(NodeCommand::Result(options)) => progress::result(&options),
        Some(NodeCommand::Cancel(options)) => jobs::cancel(&options),
        Some(NodeCommand::Forget(options)) => jobs::forget(&options),
        Some(NodeCommand::Status(options)) => status::status(&options),
        Some(NodeCommand::Config(options)) => {
            settings::settings(&options, matches.subcommand().map_or(&matches, |(_, sub_matches)| sub_matches))
        }
        Some(NodeCommand::Ticket(options)) => access::ticket(&options),
        Some(NodeCommand::Secret(command)) => access::secret_command(&command),
        Some(NodeCommand::Doctor(options)) => doctor::doctor(&options),
        #[cfg(feature = "dashboard")]
        Some(NodeCommand::Dashboard(options)) => dashboard::link(&options),
        #[cfg(feature = "dashboard")]
        Some(NodeCommand::Top(options)) => top::top(&options),
        Some(NodeCommand::Profile(options)) => progress::with_spinner("sampling", || profile::profile(&options)),
        Some(NodeCommand::Put(options)) => progress::with_spinner("copying", || data::put(&options)),
        Some(NodeCommand::Get(options)) => progress::with_spinner("copying", || data::get(&options)),
        Some(NodeCommand::Data(options)) => data::data(&options),
        Some(NodeCommand::Replay(options)) => replay::replay(&options),
        Some(NodeCommand::Client(options)) => client::client(&options),
        #[cfg(feature = "frame")]
        Some(NodeCommand::Sql(options)) => sql::sql(&options),
        Some(NodeCommand::Ssh(options)) => ssh::ssh(&options),
        #[cfg(feature = "manual")]
        Some(NodeCommand::Completions(options)) => manual::completions(&options),
        #[cfg(feature = "manual")]
        Some(NodeCommand::Man(options)) => manual::man(&options),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprint_line(format_args!("error: {}", redact_tickets(&error.to_string())));
            ExitCode::from(error.exit_code())
        }
    }
}

/// Prints a line to standard error. A closed terminal is no reason to stop a node.
fn eprint_line(text: std::fmt::Arguments<'_>) {
    log::print_message(text);
}

/// Prints a line to standard output.
fn print(text: std::fmt::Arguments<'_>) -> Result<(), CliError> {
    print_text(&format!("{text}\n"))
}

/// Prints text, which ends with a line break, to standard output.
fn print_text(text: &str) -> Result<(), CliError> {
    use std::io::Write;
    let text = terminal::escape_controls(text);
    progress::suspend_bar(|| std::io::stdout().write_all(text.as_bytes())).map_err(CliError::Print)
}

/// The number of threads that read and write the mesh's streams: one for every 4 cores, from 1 to 8. One thread
/// encrypts about 0.6 GB/s. More threads would take cores from the tasks, and be woken for single messages.
fn io_threads() -> usize {
    const CORES_PER_THREAD: usize = 4;
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    (cores / CORES_PER_THREAD).clamp(1, 8)
}

fn start_runtime(threads: usize) -> Result<tokio::runtime::Runtime, CliError> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(threads).enable_all().build().map_err(CliError::Runtime)
}

/// Runs a command to completion on a new runtime.
fn block_on<T>(command: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
    let runtime = start_runtime(io_threads())?;
    // Boxed, so that tokio's code is compiled once for each type of result, and not for each command.
    let command: Pin<Box<dyn Future<Output = _> + '_>> = Box::pin(command);
    let outcome = runtime.block_on(command);
    // Tasks of user code may still run. The command does not wait for them.
    runtime.shutdown_background();
    outcome
}

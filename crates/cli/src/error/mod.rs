//! The errors that end the command, and their exit codes.

pub(crate) mod config;
pub(crate) mod devices;
pub(crate) mod launch;

use std::path::PathBuf;

use starling_actors::{AccessError, ActorsError, ClusterError, NodeError};
use starling_core::ids::{JobId, TaskId};
use starling_core::record::ReadError;
use starling_files::FilesError;
use starling_runtime::command::command_name;
use starling_runtime::secret::{SecretError, TicketError};
use starling_runtime::store::MemoryConfigError;
use starling_runtime::task::{ClientError, JsonCallError, JsonResultError};

use self::config::ConfigError;
use self::devices::DeviceError;
use self::launch::LaunchError;
use crate::text::table_format::sanitize;

/// The exit code for usage errors. Nothing was started.
pub(crate) const USAGE: u8 = 2;
/// The exit code for every other failure.
pub(crate) const FAILURE: u8 = 1;

/// An error that ends the command.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CliError {
    #[error("{}", config::describe_error(.0))]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Launch(#[from] LaunchError),
    #[error(transparent)]
    Address(#[from] starling_runtime::mesh::MeshError),
    #[error("a worker needs a node to join: pass --join ADDRESS, such as --join 10.12.0.10:8786")]
    WorkerWithoutJoin,
    #[error("no cluster is specified: pass --join ADDRESS, such as --join 10.12.0.10:8786")]
    NoCluster,
    #[error("no cluster is specified, and several run on this machine: pass --join with one of {0}")]
    SeveralLocalClusters(String),
    #[error("{error}; {advice}")]
    GaveUp { error: Box<CliError>, advice: &'static str },
    #[error("{}", sanitize(.0))]
    NotRetired(String),
    #[error("--join and --scheduler-file both name the cluster: pass only one of them")]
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
    /// An error whose type belongs to one command.
    #[error("{source}")]
    Command { source: Box<dyn std::error::Error + Send + Sync>, is_usage: bool },
    #[cfg(feature = "manual")]
    #[error("the manual pages cannot be written to {}: {source}", .directory.display())]
    WriteManual { directory: PathBuf, source: std::io::Error },
    #[error("--threads 0 would run nothing: use at least 1")]
    NoThreads,
    #[error("--minimum is above --maximum: raise --maximum")]
    MinimumAboveMaximum,
    #[error("{option} is for a {role}: pass it to a node of that role")]
    WrongRole { option: &'static str, role: &'static str },
    #[error(transparent)]
    Devices(#[from] DeviceError),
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
    #[error("{}", sanitize(&.0.to_string()))]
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
    #[error("{}", sanitize(&.0.to_string()))]
    Backup(#[from] starling_actors::backup::BackupError),
    #[error("the backup was stopped by a signal before it was complete")]
    BackupStopped,
    #[cfg(feature = "entities")]
    #[error(transparent)]
    Entities(#[from] starling_entities::AdminError),
    #[cfg(feature = "entities")]
    #[error("{0}: `{command} entities {1}` lists them", command = command_name())]
    NoSuchEntity(String, &'static str),
    #[cfg(feature = "entities")]
    #[error("the cluster has no entity type {name:?}: it has {known:?}")]
    NoSuchEntityType { name: String, known: Vec<String> },
    #[cfg(feature = "entities")]
    #[error("the output is incomplete, since {0} of the states cannot be read")]
    UnreadableStates(u64),
    #[error(
        "--bootstrap-together needs the addresses of the first nodes: pass each with --join, including this node's own"
    )]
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
    #[error("job {} has {done} of its {of} results: pass --wait to wait for the others", .job.0)]
    Unfinished { job: JobId, done: usize, of: usize },
    #[error("the cluster has no leader: it makes no progress until more than half of its voters answer")]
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
        "task {0} is not in this recording: `{command} replay FILE` lists its jobs and failures",
        command = command_name()
    )]
    NotRecorded(TaskId),
    #[error(transparent)]
    Stopped(starling_actors::Stopped),
    #[error(transparent)]
    Python(#[from] starling_pyhost::HostError),
    #[error(
        "--python together with --insecure lets anybody who can reach this node run any code on it: use a secret, or \
         listen only on this machine, with --listen /ip4/127.0.0.1/tcp/8786"
    )]
    InsecurePython,
}

impl CliError {
    pub(crate) fn exit_code(&self) -> u8 {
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
            #[cfg(feature = "dashboard")]
            CliError::AccessRevoked(_) | CliError::NoDashboard => FAILURE,
            #[cfg(feature = "entities")]
            CliError::Entities(_)
            | CliError::NoSuchEntity(..)
            | CliError::NoSuchEntityType { .. }
            | CliError::UnreadableStates(_) => FAILURE,
            CliError::Command { is_usage: true, .. } => USAGE,
            CliError::Launch(error) if error.is_usage() => USAGE,
            #[cfg(feature = "manual")]
            CliError::WriteManual { .. } => FAILURE,
            CliError::Secret(_)
            | CliError::Access(_)
            | CliError::GaveUp { .. }
            | CliError::NotRetired(_)
            | CliError::Unconfirmed { .. }
            | CliError::WriteSchedulerFile { .. }
            | CliError::SchedulerFileTimeout { .. }
            | CliError::WaitTimeout { .. }
            | CliError::NoAnswer(_)
            | CliError::Command { is_usage: false, .. }
            | CliError::Launch(_)
            | CliError::Runtime(_)
            | CliError::Signals(_)
            | CliError::Node(_)
            | CliError::Cluster(_)
            | CliError::Client(_)
            | CliError::Actors(_)
            | CliError::Backup(_)
            | CliError::BackupStopped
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

//! The cluster client. [`Cluster`] is the async handle, and [`blocking::Cluster`] its synchronous counterpart.
//!
//! - `cluster`: the handle. `coordination`, `embed`, `report` and `spawning` add methods to it.
//! - `job`: the submitted tasks with their outcomes. `connect`: the link to the scheduler.
//! - `access`: tickets and the secret of a running cluster. `visit`: joining a mesh without opening a job.
//! - `node_client`: the client that the tasks and actors of a node share.
//!
//! Nodes depend on this crate, never the reverse. Hidden items are for Starling's own crates.

mod access;
mod allocations;
pub mod blocking;
mod client_secrets;
mod cluster;
mod cluster_error;
mod connect;
pub mod coordination;
pub mod embed;
mod job;
mod locked;
mod node_client;
mod node_error;
mod pinning;
mod python_handler;
mod query_handler;
mod registration_listener;
mod report;
mod retries;
mod spawning;
mod submission_scope;
mod visit;

pub use access::{AccessControl, AccessError, Confirmation, MemberProblem, RotateOptions, Rotation};
#[doc(hidden)]
pub use allocations::TaskAllocations;
#[doc(hidden)]
pub use client_secrets::SecretRef;
#[doc(hidden)]
pub use cluster::TYPE_RECORD_PREFIX;
pub use cluster::{
    Cluster, ConnectOptions, Detached, ProfileError, ScatterOptions, SchedulerInfo, Scope, TaskRecording, TaskStream,
    WeakCluster,
};
pub use cluster_error::ClusterError;
pub use embed::{LocalOptions, ProcessesError};
#[doc(hidden)]
pub use job::{Ancestor, CompletionListener, JobClient, ResendableValue, TaskCompletion};
pub use node_client::CurrentNode;
#[doc(hidden)]
pub use node_client::NodeClient;
pub use node_error::{DataError, NodeError};
#[doc(hidden)]
pub use pinning::OutputPin;
#[doc(hidden)]
pub use python_handler::{PYTHON_INTERPRETER, PythonHandler};
#[doc(hidden)]
pub use query_handler::{PartitionLayout, QueryHandler, QueryRows, StoredRows};
#[doc(hidden)]
pub use registration_listener::RegistrationListener;
pub use report::ReportError;
#[doc(hidden)]
pub use retries::Retries;
pub use spawning::{ActorEnv, ActorsError, BoxError, RemoteActor, Snapshot, SpawnError, Spawning};
#[doc(hidden)]
pub use spawning::{list_actors, stop_actor};
#[doc(hidden)]
pub use submission_scope::{SubmissionListener, SubmissionScope};

//! The actix actors that drive the sans-I/O state machines of `starling-core`, and the node that hosts them.
//!
//! An actor turns a link's messages into events, feeds them to its state machine, and performs the effects. It makes no
//! decisions. [`Node`] is one node of a cluster. The client, [`Cluster`], is re-exported from `starling-client`.
//!
//! The modules build on each other in this order: `data_dir`, `node_config`, `metrics`, `node`, `embedded`,
//! `testing`. Each imports only modules that are named before it.

mod data_dir;
mod embedded;
#[doc(hidden)]
pub mod metrics;
mod node;
mod node_config;
#[cfg(test)]
mod order_tests;
pub mod testing;

/// Backs up a cluster, and starts a new one from a backup or from the data directory of one voter.
pub mod backup {
    pub use crate::node::backup::{BackupError, create, recover, restore, restore_replacing};
}

pub use data_dir::DataDir;
#[doc(hidden)]
pub use data_dir::{SkipReason, SkippedDirectory};
#[cfg(feature = "entities")]
pub use node::entities::{admin_of, recover, restore, restore_replacing};
#[doc(hidden)]
pub use node::raise_open_files;
pub use node::spawning::ActorDef;
pub use node::{Node, NodeHandle, NotReady, Threads, UnsafeToStop};
pub use node_config::{MeshOptions, NodeConfig, NodeRole, RecordConfig, Stopped, is_loopback};
pub use starling_client::{
    AccessControl, AccessError, ActorEnv, ActorsError, BoxError, Cluster, ClusterError, Confirmation, ConnectOptions,
    CurrentNode, DataError, Detached, LocalOptions, MemberProblem, NodeError, ProcessesError, ProfileError,
    RemoteActor, ReportError, RotateOptions, Rotation, ScatterOptions, SchedulerInfo, Scope, Snapshot, SpawnError,
    Spawning, TaskRecording, TaskStream, WeakCluster, blocking, coordination,
};
#[doc(hidden)]
pub use starling_client::{CompletionListener, TaskCompletion};
pub use starling_core::directory::{ActorState, ActorStatus, Placement, Restart};
#[doc(hidden)]
pub use starling_link::ServedDashboard;
pub use starling_link::{DataReport, LogLine, MemberStatus, NodeLog, NodeStatus, QuorumStatus, WorkerVitals};
pub use starling_runtime::profile::{Profile, ProfileStack};

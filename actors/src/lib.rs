//! The actix actors around the pure machines, the node that hosts them, and the client.
//!
//! An actor turns the messages of a link into events, gives them to its machine, and performs the effects. It decides
//! nothing. [`Node`] is one node of a cluster, and [`Cluster`] is the client's handle.
//!
//! The modules build on each other in this order: `background`, `data_dir` and `link`, `node_config`, `client`, `node`,
//! `embedded`, `blocking`. Each imports only modules that are named before it.

mod background;
pub mod blocking;
mod client;
mod data_dir;
mod embedded;
mod link;
mod node;
mod node_config;
#[cfg(test)]
mod order_tests;

pub use client::cluster::{
    Cluster, ConnectOptions, Detached, ProfileError, ScatterOptions, SchedulerInfo, Scope, TaskRecording, TaskStream,
    WeakCluster,
};
pub use client::cluster_error::ClusterError;
pub use client::coordination;
#[doc(hidden)]
pub use client::job::{EndListener, TaskEnd};
pub use client::node_client::CurrentNode;
pub use client::report::ReportError;
pub use client::spawning::{ActorEnv, ActorsError, BoxError, RemoteActor, Snapshot, SpawnError, Spawning};
pub use data_dir::{DataDir, DataError};
pub use embedded::{LocalOptions, ProcessesError};
pub use link::{DataReport, LogLine, MemberStatus, NodeLog, NodeStatus, QuorumStatus, WorkerVitals};
pub use node::spawning::ActorDef;
pub use node::{Node, NodeHandle};
pub use node_config::{NodeConfig, NodeError, NodeRole, RecordConfig, Stopped};
pub use starling_core::directory::{ActorState, ActorStatus, Placement, Restart};
pub use starling_runtime::profile::{Profile, ProfileStack};

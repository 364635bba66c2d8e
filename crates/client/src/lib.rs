//! The client of a cluster.
//!
//! - `cluster`: the handle that programs have. `coordination`, `report` and `spawning` add methods to it.
//! - `job`: the submitted tasks with their outcomes. `connect`: the link to the scheduler.
//! - `node_client`: the client that the tasks and actors of a node share.
//!
//! Nodes have clients, but clients know nothing of nodes. This folder imports only `background`, `link` and
//! `node_config`.

pub(crate) mod cluster;
pub(crate) mod cluster_error;
pub(crate) mod connect;
pub mod coordination;
pub(crate) mod job;
mod locked;
pub(crate) mod no_outputs;
pub(crate) mod node_client;
pub(crate) mod report;
pub(crate) mod spawning;

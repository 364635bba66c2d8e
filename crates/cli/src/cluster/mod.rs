//! How a command finds a cluster and its secret, connects to it, and reads its status.

pub(crate) mod connect;
pub(crate) mod connection;
pub(crate) mod fault_tolerance;
pub(crate) mod join_failure;
pub(crate) mod local_node;
pub(crate) mod local_secret;
pub(crate) mod scheduler_file;
pub(crate) mod status;
pub(crate) mod ticket_text;

//! The leader's report on the entities of its cluster, for operators.

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// The entities of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntityOverview {
    /// The types that are hosted or stored, by name.
    pub types: Vec<EntityTypeOverview>,
    /// The number of log entries that this leader has committed for entities.
    pub commits: u64,
    /// The number of posts that are stored and not handled yet.
    pub undelivered_posts: u64,
    /// The number of messages and reminders that are set aside.
    pub dead_letters: u64,
    /// The size of the leader's table on disk.
    pub table_bytes: u64,
    /// The size of the leader's log on disk.
    pub log_bytes: u64,
    /// The voters and learners that lack changes or do not answer.
    pub lagging: Vec<NodeId>,
}

/// One type of entities.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntityTypeOverview {
    /// The type's name.
    pub name: String,
    /// The version whose hosts own the shards; 0 for a volatile type.
    pub version: u32,
    /// The nodes whose programs have the type, including absent ones that may return.
    pub hosts: Vec<EntityHost>,
    /// The latest version that a stored state may have. An earlier program cannot load such an entity. It is 0 if the
    /// leader has not reported it.
    // It travels in a message of its own, since protocol 12 has this struct.
    #[serde(skip)]
    pub stored_version: u32,
}

/// A node whose program has a type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntityHost {
    /// The node.
    pub node: NodeId,
    /// The version of the type in its program.
    pub version: u32,
    /// What it has last reported. `None` while it is absent.
    pub load: Option<EntityLoad>,
}

/// The entities of one type on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntityLoad {
    /// The number of its shards, of 256.
    pub shards: u64,
    /// The number of entities in memory.
    pub active: u64,
    /// The size of their encoded states and stored answers.
    pub bytes: u64,
    /// The number of messages and reminders that it has handled since its start.
    pub handled: u64,
    /// The number of those that have failed.
    pub failed: u64,
    /// The number of handlers that have been running for more than 10 seconds.
    pub stuck: u64,
}

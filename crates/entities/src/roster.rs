//! What the coordinator tells all nodes about each other: [`Roster`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;

/// The nodes with a session. It is sent whenever it changes, before the routes that depend on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    /// The [number](Process::number) of each node's process.
    pub(crate) processes: BTreeMap<NodeId, u64>,
    /// The types of which a known host has another version than the hosted one. Each has the versions that can take a
    /// shard now, in ascending order.
    pub(crate) rollouts: BTreeMap<String, Vec<u32>>,
    /// The nodes without which some entities could not be served, each with the name of one such type.
    pub(crate) last_hosts: BTreeMap<NodeId, String>,
}

/// One start of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) node: NodeId,
    /// Its [random number](crate::router::Router::sender).
    pub(crate) number: u64,
}

impl Roster {
    /// The first version from this one that can take a shard. `None` outside of a rollout.
    pub(crate) fn lowest_version_from(&self, type_name: &str, version_min: u32) -> Option<u32> {
        self.rollouts.get(type_name)?.iter().copied().find(|version| *version >= version_min)
    }

    pub(crate) fn process_of(&self, node: NodeId) -> Option<Process> {
        self.processes.get(&node).map(|&number| Process { node, number })
    }
}

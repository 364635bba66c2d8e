//! Decides which of two running processes keeps a node's identity, after its data directory was copied.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// One run of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// Random for each start.
    pub id: u64,
    /// The time since the start, by the monotonic clock. The wall clock of a cloned machine is often wrong.
    pub uptime: Duration,
}

impl Process {
    /// Returns whether this process keeps the identity. It is the one that has run longer, and not the one that has
    /// connected first, so that all peers decide alike.
    pub fn outranks(self, other: Process) -> bool {
        (self.uptime, self.id) > (other.uptime, other.id)
    }
}

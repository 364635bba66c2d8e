//! Tracks the nodes that share a tokio runtime, as in a local cluster, to exempt them from failure detection.
//!
//! They cannot hang or be partitioned independently. If one seems unresponsive, the runtime is overloaded, and
//! declaring the node down would only add load.

use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::NodeId;
use tokio::runtime::{Handle, Id};

static RUNNING: Mutex<Vec<(Id, NodeId)>> = Mutex::new(Vec::new());

/// A node's registration, which is removed on drop.
pub(super) struct Siblings {
    runtime: Id,
    node: NodeId,
}

impl Siblings {
    /// Adds a node of the current runtime.
    pub(super) fn join(node: NodeId) -> Siblings {
        let runtime = Handle::current().id();
        running().push((runtime, node));
        Siblings { runtime, node }
    }

    /// True if this other node runs on the same runtime.
    pub(super) fn contains(&self, node: NodeId) -> bool {
        running().contains(&(self.runtime, node))
    }
}

impl Drop for Siblings {
    fn drop(&mut self) {
        running().retain(|entry| *entry != (self.runtime, self.node));
    }
}

fn running() -> MutexGuard<'static, Vec<(Id, NodeId)>> {
    RUNNING.lock()
}

//! Transfer metrics: the bytes of blocks fetched from each peer, and sent to peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::NodeId;

/// The largest number of nodes that are counted. Beyond it, the node with the fewest bytes is forgotten.
const NODES_MAX: usize = 4096;

/// The bytes of blocks since the mesh was started. Blocks that are put into a store do not count.
#[derive(Default)]
pub(crate) struct BlockTraffic {
    fetched: Mutex<BTreeMap<NodeId, Arc<AtomicU64>>>,
    sent: AtomicU64,
    /// Cloned for each block that is being sent.
    sending: Arc<()>,
}

impl BlockTraffic {
    /// The counter of bytes received from a node. The caller increments it.
    pub(crate) fn fetched_from(&self, node: NodeId) -> Arc<AtomicU64> {
        let mut fetched = self.fetched();
        if fetched.len() >= NODES_MAX && !fetched.contains_key(&node) {
            let smallest =
                fetched.iter().min_by_key(|(_, nbytes)| nbytes.load(Ordering::Relaxed)).map(|(node, _)| *node);
            if let Some(smallest) = smallest {
                fetched.remove(&smallest);
            }
        }
        Arc::clone(fetched.entry(node).or_default())
    }

    /// Counts a block as being sent, until the result is dropped.
    pub(crate) fn begin_sending(&self) -> Arc<()> {
        Arc::clone(&self.sending)
    }

    pub(crate) fn is_sending(&self) -> bool {
        Arc::strong_count(&self.sending) > 1
    }

    /// Counts a block that another node gets.
    pub(crate) fn add_sent(&self, nbytes: u64) {
        self.sent.fetch_add(nbytes, Ordering::Relaxed);
    }

    /// The bytes received from each node, omitting zeros.
    pub(crate) fn all_fetched(&self) -> Vec<(NodeId, u64)> {
        let fetched = self.fetched();
        let counts = fetched.iter().map(|(node, nbytes)| (*node, nbytes.load(Ordering::Relaxed)));
        counts.filter(|(_, nbytes)| *nbytes > 0).collect()
    }

    /// The bytes sent to other nodes.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    fn fetched(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<AtomicU64>>> {
        self.fetched.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: usize) -> NodeId {
        let mut id = NodeId::default();
        id.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
        id
    }

    #[test]
    fn the_node_with_the_fewest_bytes_is_evicted_at_the_limit() {
        let traffic = BlockTraffic::default();
        for number in 0..NODES_MAX {
            traffic.fetched_from(node(number)).store(if number == 7 { 1 } else { 2 }, Ordering::Relaxed);
        }
        traffic.fetched_from(node(NODES_MAX)).store(2, Ordering::Relaxed);
        let remaining = (0..=NODES_MAX).filter(|number| *number != 7).map(node);
        assert!(traffic.all_fetched().into_iter().map(|(node, _)| node).eq(remaining));
    }
}

//! Deterministic hashes of node ids, identical on every node.

use starling_core::ids::NodeId;
use starling_core::splitmix::mix;

/// An id is a public key, so its first bytes are already uniformly distributed.
pub(crate) fn hash_node(node: NodeId) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = node.0;
    mix(u64::from_le_bytes([a, b, c, d, e, f, g, h]))
}

/// A symmetric pseudorandom distance, for rendezvous hashing.
pub(crate) fn distance(left: NodeId, right: NodeId) -> u64 {
    mix(hash_node(left) ^ hash_node(right))
}

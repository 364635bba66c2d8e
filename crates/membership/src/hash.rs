//! Hashes that are the same on every node.

use starling_core::ids::NodeId;

/// The finalizer of SplitMix64.
pub(crate) fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// An id is a public key, so its first bytes are as good as all.
pub(crate) fn hash_node(node: NodeId) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = node.0;
    mix(u64::from_le_bytes([a, b, c, d, e, f, g, h]))
}

/// A pseudorandom distance, the same in both directions.
pub(crate) fn distance(one: NodeId, other: NodeId) -> u64 {
    mix(hash_node(one) ^ hash_node(other))
}

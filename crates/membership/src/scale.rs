//! Timing parameters that scale with the mesh size. A large mesh reacts more slowly, so that a storm of updates and
//! suspicions cannot overload its hubs, whose work grows with the mesh.

use std::time::Duration;

/// The mesh size up to which no scaling applies.
const SMALL_MESH: usize = 16;

/// The number of live nodes.
#[derive(Clone, Copy)]
pub(crate) struct MeshSize(pub(crate) usize);

impl MeshSize {
    pub(crate) fn is_large(self) -> bool {
        self.0 > SMALL_MESH
    }

    /// The minimum slowness that a node announces. From 128 nodes upwards, it halves the heartbeat rate.
    pub(crate) fn slowness(self) -> u8 {
        (self.0 / 64).min(2) as u8
    }

    /// The grace period for a connected hub or client, which may be busy with all nodes at once. TCP still detects a
    /// dead host, and elections do not wait for gossip.
    pub(crate) fn grace(self) -> Duration {
        (Duration::from_millis(200) * self.excess_nodes()).min(Duration::from_secs(60))
    }

    /// The interval between gossip batches, unless the node is slow.
    pub(crate) fn gossip_interval(self) -> Duration {
        (Duration::from_millis(2) * self.0 as u32).min(Duration::from_millis(500))
    }

    /// The time without changes or syncs after which a checksum mismatch means that an update was lost.
    pub(crate) fn settled_after(self) -> Duration {
        (Duration::from_secs(1) + Duration::from_millis(40) * self.excess_nodes()).min(Duration::from_secs(10))
    }

    fn excess_nodes(self) -> u32 {
        self.0.saturating_sub(SMALL_MESH) as u32
    }
}

//! The rules that depend on the number of nodes. A large mesh reacts more slowly, so that a storm of news and
//! suspicions cannot overload its hubs, whose work grows with the mesh.

use std::time::Duration;

/// The number of nodes up to which no rule of a large mesh applies.
const SMALL_MESH: usize = 16;

/// The number of live nodes.
#[derive(Clone, Copy)]
pub(crate) struct MeshSize(pub(crate) usize);

impl MeshSize {
    pub(crate) fn is_large(self) -> bool {
        self.0 > SMALL_MESH
    }

    /// The least slowness that a node announces. From 128 nodes on, it halves the number of heartbeats.
    pub(crate) fn slowness(self) -> u8 {
        (self.0 / 64).min(2) as u8
    }

    /// The further silence that a connected hub or client is allowed, since it may be busy with all nodes at once. TCP
    /// notices a dead host meanwhile, and elections do not wait for gossip.
    pub(crate) fn grace(self) -> Duration {
        (Duration::from_millis(200) * self.beyond_small()).min(Duration::from_secs(60))
    }

    /// The time between two batches of news, unless the node is slow.
    pub(crate) fn news_interval(self) -> Duration {
        (Duration::from_millis(2) * self.0 as u32).min(Duration::from_millis(500))
    }

    /// The time without changes and without another sync after which a differing checksum means that news was lost.
    pub(crate) fn settled_after(self) -> Duration {
        (Duration::from_secs(1) + Duration::from_millis(40) * self.beyond_small()).min(Duration::from_secs(10))
    }

    fn beyond_small(self) -> u32 {
        self.0.saturating_sub(SMALL_MESH) as u32
    }
}

//! The parameters derived from a seed: the number of nodes and the fault rates.

use starling_quorum::{Rank, Reach};

use crate::rng::Rng;

/// The parameters of one simulated run.
#[derive(Debug)]
pub(crate) struct ElectionPlan {
    /// The rank of each node.
    pub(crate) ranks: Vec<Rank>,
    pub(crate) voters_max: usize,
    /// The length of the period with faults, in milliseconds.
    pub(crate) faults_ms: u64,
    /// The longest pause between two faults, in milliseconds.
    pub(crate) pause_ms: u64,
    /// The normal longest delay of a message, in milliseconds.
    pub(crate) delay_ms: u64,
    /// The fractions of messages that are dropped and duplicated.
    pub(crate) drop_permille: u64,
    pub(crate) duplicate_permille: u64,
    /// The size of the log after which a node makes a snapshot, in bytes.
    pub(crate) log_bytes_max: u64,
}

impl ElectionPlan {
    pub(crate) fn new(rng: &mut Rng) -> ElectionPlan {
        let nodes = *rng.pick(&[1, 2, 3, 3, 3, 4, 5, 5, 6, 7]).unwrap_or(&3);
        let pinned = rng.chance(30).then(|| rng.below(nodes));
        let rank = |node| Rank {
            pinned: Some(node) == pinned,
            reach: [Reach::None, Reach::Loopback, Reach::Private, Reach::Public][rng.below(4) as usize],
            room: rng.below(3),
        };
        ElectionPlan {
            ranks: (0..nodes).map(rank).collect(),
            voters_max: *rng.pick(&[1, 3, 3, 5, 5]).unwrap_or(&3),
            faults_ms: rng.between(15_000, 60_000),
            pause_ms: rng.between(500, 8_000),
            delay_ms: *rng.pick(&[2, 10, 40, 150]).unwrap_or(&10),
            drop_permille: *rng.pick(&[0, 0, 5, 50, 200]).unwrap_or(&0),
            duplicate_permille: *rng.pick(&[0, 5, 50]).unwrap_or(&0),
            log_bytes_max: *rng.pick(&[700, 4_000, 1_000_000]).unwrap_or(&4_000),
        }
    }
}

//! The id of a cluster, which also records what the cluster descends from.
//!
//! | bytes | founded from nothing | restored | recovered |
//! |---|---|---|---|
//! | 0..4, the lineage | random | that of the backup | as before |
//! | 4..8 | random | random | as before |
//! | 8..12 | random | the backup's checksum | half a checksum of the former id, and two random bytes |
//! | 12..16 | random | `anew`, or `over` if it replaces the original | `anew` |

use serde::{Deserialize, Serialize};

use crate::recovery::BackupOrigin;

const RESTORED: &[u8; 4] = b"anew";
const REPLACEMENT: &[u8; 4] = b"over";

/// The id of the cluster that a log belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClusterId(pub(crate) [u8; 16]);

impl ClusterId {
    pub(crate) fn restored(backup: &BackupOrigin) -> ClusterId {
        let mut id: [u8; 16] = rand::random();
        let checksum = backup.checksum.to_le_bytes();
        // A backup without a lineage begins one, which only the clusters from that backup share.
        id[..4].copy_from_slice(&backup.lineage.unwrap_or(checksum));
        id[8..12].copy_from_slice(&checksum);
        id[12..].copy_from_slice(if backup.replaces_original { REPLACEMENT } else { RESTORED });
        ClusterId(id)
    }

    /// The id of a cluster that is recovered from a directory of this one.
    pub(crate) fn recovered(self) -> ClusterId {
        let mut id: [u8; 16] = rand::random();
        id[..8].copy_from_slice(&self.branch());
        id[8..10].copy_from_slice(&crc32fast::hash(&self.0).to_le_bytes()[..2]);
        id[12..].copy_from_slice(RESTORED);
        ClusterId(id)
    }

    /// Returns whether an operator has founded the cluster from earlier state.
    pub(crate) fn is_restored(self) -> bool {
        self.0.ends_with(RESTORED) || self.is_replacement()
    }

    pub(crate) fn is_replacement(self) -> bool {
        self.0.ends_with(REPLACEMENT)
    }

    /// What a cluster shares with all that are restored or recovered from it.
    pub(crate) fn lineage(self) -> [u8; 4] {
        std::array::from_fn(|index| self.0[index])
    }

    /// What a cluster shares only with those that are recovered from it.
    pub(crate) fn branch(self) -> [u8; 8] {
        std::array::from_fn(|index| self.0[index])
    }

    /// Returns whether two clusters of one lineage come from the same command, run on two nodes.
    pub(crate) fn is_sibling_of(self, other: ClusterId) -> bool {
        let source = if self.branch() == other.branch() { 8..10 } else { 8..12 };
        self.is_restored() && self.0[12..] == other.0[12..] && self.0[source.clone()] == other.0[source]
    }
}

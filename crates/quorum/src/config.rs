//! The settings of a node in the quorum: [`QuorumConfig`].

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use starling_core::election::Rank;
use starling_core::ids::NodeId;

use crate::table::TableStorage;

/// The settings of a node in the quorum.
#[derive(Clone, Debug)]
pub struct QuorumConfig {
    /// The id of the node. A node that keeps its log in memory (`data` is `None`), or has lost its files, must restart
    /// with a new id, since it has forgotten its votes.
    pub node: NodeId,
    /// The directory for the node's files. `None` keeps them in memory.
    pub data: Option<PathBuf>,
    /// The rank of the node among the candidates for leadership.
    pub rank: Rank,
    /// The largest number of voters: 1, 3 or 5. The leader's setting counts.
    pub voters_max: usize,
    /// The Raft timeouts. They must be the same on all nodes of a cluster.
    pub timeouts: RaftTimeouts,
    /// The size of the log, in bytes, above which a snapshot of the ledger replaces it. Default: 8 MiB.
    pub log_bytes_max: u64,
    /// The storage of the key-value table. Once the cluster has a table, a node without one neither votes nor leads.
    pub table: Option<Arc<dyn TableStorage>>,
    /// True if the caller looks for other nodes, and reports the [end of that](crate::Quorum::end_search). A restored
    /// cluster does not begin to serve before.
    pub searches_for_peers: bool,
}

impl QuorumConfig {
    /// The settings of a node that keeps its log in memory, with defaults for everything else.
    pub fn new(node: NodeId) -> QuorumConfig {
        QuorumConfig {
            node,
            data: None,
            rank: Rank::default(),
            voters_max: 5,
            timeouts: RaftTimeouts::default(),
            log_bytes_max: 8 * 1024 * 1024,
            table: None,
            searches_for_peers: false,
        }
    }
}

/// The timeouts of heartbeats, leases, elections and membership changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftTimeouts {
    /// The time between two heartbeats of the leader. Default: 250 ms.
    pub heartbeat: Duration,
    /// The leader lease: how long a leader stays valid without a response from a quorum. Default: 1.2 s. Followers wait
    /// 10% longer.
    pub lease: Duration,
    /// The extra election delay of a node for each higher-ranked node. Default: 150 ms.
    pub rank_delay: Duration,
    /// The time after which an absent voter is replaced. Default: 30 s.
    pub replace_voter_after: Duration,
    /// The time after which a leader that is not pinned hands over to a pinned voter that is ready. Default: 5 s.
    pub hand_over_after: Duration,
}

impl Default for RaftTimeouts {
    fn default() -> RaftTimeouts {
        RaftTimeouts {
            heartbeat: Duration::from_millis(250),
            lease: Duration::from_millis(1200),
            rank_delay: Duration::from_millis(150),
            replace_voter_after: Duration::from_secs(30),
            hand_over_after: Duration::from_secs(5),
        }
    }
}

impl RaftTimeouts {
    /// The time after a heartbeat during which a follower neither votes nor starts an election.
    pub(crate) fn follower_lease(&self) -> Duration {
        self.lease + self.lease / 10
    }

    /// The duration from which a write counts as slow: 0.9 s by default.
    pub(crate) fn slow_write(&self) -> Duration {
        self.lease * 3 / 4
    }

    /// The duration from which a write counts as hung: 3 s by default.
    pub(crate) fn hung_write(&self) -> Duration {
        self.lease * 5 / 2
    }

    /// The wait for a commit from which a cluster counts as stalled: 7.2 s by default.
    pub(crate) fn stalled_commit(&self) -> Duration {
        self.lease * 6
    }

    /// The time without a write after which a disk is probed: 1.8 s by default.
    pub(crate) fn probe_interval(&self) -> Duration {
        self.lease * 3 / 2
    }

    /// The time without a quorum that an election does not explain: 4.8 s by default.
    pub(crate) fn outage(&self) -> Duration {
        self.lease * 4
    }

    /// Returns whether the timeouts are in range and consistent.
    pub(crate) fn is_valid(&self) -> bool {
        let at_least = Duration::from_millis(10);
        self.heartbeat >= at_least
            && self.rank_delay >= at_least
            && self.lease >= self.heartbeat * 2
            && self.lease <= Duration::from_secs(3600)
    }
}

//! Leader election, and the replicated log of the cluster's ledger.
//!
//! A cluster has 1, 3 or 5 voters. They use Raft (`openraft`) to elect one leader per term and to replicate the
//! [`Ledger`](starling_core::ledger::Ledger), the cluster's durable state. A [`Quorum`] is one Raft node; a [`View`] is
//! the state of the Raft group as that node sees it.
//!
//! The crate guarantees:
//!
//! - **One leader per term.** A term never has two leaders. A restarted node does not resume leading in its old term.
//! - **One leader at a time.** A leader holds a lease that a quorum renews. Followers neither vote nor campaign for 10%
//!   longer than the lease. [`Quorum::has_leader_lease`] reads the monotonic clock, which keeps running while a process
//!   is paused. The clock may stop while a machine is suspended; then only the terms fence off a stale leader.
//!   A leader that names a successor ends its lease first.
//! - **Committed entries are durable.** [`Quorum::propose`] returns once a quorum has the entry on disk. A node with
//!   corrupt files does not start.
//! - **Pre-vote.** A node campaigns only if it can win, so it does not depose a healthy leader.
//!
//! The crate opens no connections, since the mesh implements [`Transport`], and it decides nothing about tasks.
//!
//! - `node`: [`Quorum`]. `shared`: its state, from which it derives its [`View`]. `driver`: heartbeats, elections and
//!   membership changes. `answer`: the RPC handlers. `lease`: the leader lease.
//! - `store`: the files, on a [`Disk`]. `record`: their record format. `log`, `machine`: openraft's storage traits.
//! - `table`: the key-value table in which entities store their state.
//! - `wire`, `network`: the RPC messages, their validation, and the RPC client. `members`: the choice of voters and
//!   learners. `handover`: the vote of a node that leaves. `retirement`: the votes of nodes that an operator removes.
//! - `commit_notice`: the requests that only announce a commit.
//! - `succession`: the transfer of leadership. `rollback`: members that have lost acknowledged entries.
//! - `raft`: the handle on openraft. `demotion`: the level of openraft's log events.
//! - `health`: slow and hung disks, and the resignation of a leader that has one.
//! - `compaction`: snapshots, and the length of the log. `conflict`: nodes of two clusters that meet. `recovery`: a new
//!   cluster from the state of an old one. [`backup`]: the file of a backup.

mod answer;
pub mod backup;
mod commit_notice;
mod compaction;
mod config;
mod conflict;
mod demotion;
mod disk;
mod driver;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod handover;
mod health;
#[cfg(test)]
mod layout_tests;
mod lease;
mod log;
mod machine;
mod members;
mod network;
mod node;
mod raft;
mod record;
mod recovery;
mod retirement;
mod rollback;
mod shared;
mod store;
mod succession;
mod table;
mod view;
mod wire;

pub use config::{QuorumConfig, RaftTimeouts};
pub use disk::{DirectoryDisk, Disk, MemoryDisk, lock_directory};
pub use error::{ProposeError, QuorumError, TransportError};
pub use network::Transport;
pub use node::Quorum;
pub use recovery::{BackupOrigin, found_anew};
pub use retirement::ReleaseError;
pub use starling_core::election::{Rank, Reach};
pub use store::stored_voters::stored_voters;
pub use store::stored_work::has_stored_work;
pub use table::{METADATA_PREFIX, Row, TableError, TableStorage, TableWrite, row_checksum, verify_row};
pub use view::View;
pub use wire::REQUEST_BYTES_MAX;

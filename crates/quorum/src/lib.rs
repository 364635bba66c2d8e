//! Leader election, and the replicated log of the cluster's ledger.
//!
//! Of a cluster's nodes 1, 3 or 5 are voters. They elect one leader a term by Raft (`openraft`) and agree on the
//! entries of the [`Ledger`](starling_core::ledger::Ledger), which outlives each of them. A [`Quorum`] is one node's
//! part in this; a [`View`] is the state of the whole as that node sees it.
//!
//! The crate guarantees:
//!
//! - **One leader a term.** A term never has two leaders. A node that restarts does not go on leading in its old term.
//! - **One leader at a time.** A leader leads while a quorum has answered it within its lease. Followers neither vote
//!   nor stand for election for a tenth longer than that. [`Quorum::still_leads`] reads the monotonic clock, which runs
//!   on while a process is stopped. It may stand still while a machine is suspended; then only the terms keep two
//!   leaders apart.
//! - **Agreed entries stay.** [`Quorum::propose`] returns once a quorum has the entry on disk. A node whose files are
//!   damaged does not start.
//! - **A node that cannot win does not stand.** It asks the voters first, so it does not depose a leader that others
//!   hear.
//!
//! The crate opens no connections, since the mesh implements [`Transport`], and it decides nothing about tasks.
//!
//! - `node`: [`Quorum`]. `shared`: its state, from which it makes its [`View`]. `driver`: heartbeats, elections,
//!   changes of members. `answer`: answers to requests of other voters. `lease`: the times that decide who leads.
//! - `store`: the files, over a [`Disk`]. `record`: the format of their records. `log`, `machine`: the interfaces that
//!   openraft calls.
//! - `wire`, `network`: the requests, their checks, and the way they are sent. `members`: the choice of voters and
//!   learners.

mod answer;
mod config;
mod disk;
mod driver;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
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
mod shared;
mod store;
mod view;
mod wire;

pub use config::{Pace, QuorumConfig};
pub use disk::{Disk, Folder, Memory};
pub use error::{ProposeError, QuorumError, TransportError};
pub use network::Transport;
pub use node::Quorum;
pub use starling_core::election::{Rank, Reach};
pub use view::View;
pub use wire::REQUEST_BYTES_MAX;

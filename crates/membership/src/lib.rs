//! Gossip membership and failure detection, as a pure state machine. [`Membership`] decides who is a member, who is
//! down, and which connections a node maintains. It never touches a socket or a clock.
//!
//! Every node knows all members and is connected to a few, its *peers* (`overlay`). Peers exchange heartbeats and
//! gossip updates. Checksums in the heartbeats reveal lost updates, which an anti-entropy sync then repairs (`table`).
//! Failure detection follows SWIM with Lifeguard (`detector`, `health`), but runs over the existing connections.
//!
//! ```text
//!          silence, or a closed connection             timeout
//!   alive ---------------------------------> suspect ---------> down ---> forgotten
//!     ^                                         |                 |
//!     +------- the member raises its version ---+-----------------+
//! ```
//!
//! Suspicions are gossiped, but the decision that a member is down is not: each node runs its own timeout. So a slow or
//! partitioned node cannot evict a member from other nodes' tables.
//!
//! Clients are numerous and short-lived, so they are never gossiped. A node knows only the clients connected to it.

mod detector;
mod hash;
mod health;
mod ident;
mod machine;
mod message;
mod news;
mod overlay;
mod process;
mod scale;
mod table;

pub use ident::{Ident, MemberKind, Profile};
pub use machine::{Disconnect, Effect, Membership};
pub use message::{Departure, Digest, Message, Report, State};
pub use overlay::{GOSSIP_PEERS, Overlay};
pub use process::Process;
pub use table::MEMBERS_MAX;

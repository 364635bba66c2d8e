//! The members of a mesh, as a pure machine: [`Membership`] decides who is a member, who is down, and with whom a node
//! stays connected. It never touches a socket or a clock.
//!
//! Every node knows all members and is connected with a few, its *peers* (`overlay`). Peers exchange heartbeats and
//! pass on news. Checksums in the heartbeats show when news was lost, and the two tables are then repaired (`table`).
//! Failures are detected as in SWIM with Lifeguard (`detector`, `health`), but along the connections.
//!
//! ```text
//!          silence, or a closed connection             timeout
//!   alive ---------------------------------> suspect ---------> down ---> forgotten
//!     ^                                         |                 |
//!     +------- the member raises its version ---+-----------------+
//! ```
//!
//! Suspicions spread, and verdicts do not: each node runs its own timeout. So a node that is slow or cut off cannot
//! remove a member from the tables of others.
//!
//! Clients come and go by the thousand. A node knows a client only from the client itself, and tells nobody of it.

mod detector;
mod hash;
mod health;
mod ident;
mod machine;
mod message;
mod news;
mod overlay;
mod scale;
mod table;

pub use ident::{Ident, MemberKind, Profile};
pub use machine::{Disconnect, Effect, Membership};
pub use message::{Departure, Digest, Message, Report, State};
pub use overlay::{GOSSIP_PEERS, Overlay};
pub use table::MEMBERS_MAX;

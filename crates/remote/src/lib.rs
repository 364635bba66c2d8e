//! Remote actors: actix actors that every node of the mesh can send messages to.
//!
//! An actor is an ordinary actix [`Actor`](actix::Actor) with ordinary [`Handler`](actix::Handler)s. A message that may
//! come from another node is a serde type with `#[derive(RemoteMessage)]`, which lists the actors that accept it.
//! [`Actors`] is a node's actor system: it hosts the registered actors, and finds actors on other nodes. [`RemoteAddr`]
//! sends messages, with credit-based flow control.
//!
//! ```text
//! RemoteAddr -> RemoteTarget -> RemotePeer ==link==> serve -> actor's mailbox
//!     ^           (window)          ^                  |
//!     +--- answers, credit, losses -+<=== same link ===+
//! ```
//!
//! Each pair of nodes has one link for each direction.
//!
//! Every message is in one of four states, which the sender can observe: rejected with an error, in flight and counted
//! in the window, handled and credited back, or lost. The next use of the address reports a loss.

// Programs can name this crate's public types, so new ones must be able to grow.
#![warn(clippy::exhaustive_enums, clippy::exhaustive_structs)]

mod actors;
mod addr;
mod busy_poll;
mod byte_window;
mod claims;
mod deadlock;
mod delivery;
mod draining;
mod end;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod group;
mod hosted;
mod layout;
#[cfg(test)]
mod layout_tests;
mod link_flow;
mod message;
mod metrics;
mod on_demand;
mod outgoing;
mod peer;
mod receipt;
mod recipient;
mod route;
mod sending;
mod serve;
mod spans;
mod spawned;
mod table;
mod tells;
#[cfg(test)]
mod tests;
mod turns;
mod wire;

pub use actors::{Actors, Directory, TaskHost};
pub use addr::{Asking, RemoteAddr};
pub use delivery::Delivered;
#[doc(hidden)]
pub use draining::{DrainDeadlines, ExemptHandler};
#[doc(hidden)]
pub use end::contain_panic;
pub use end::{EndReason, Ended};
pub use error::{Refused, RegisterError, RemoteError};
pub use group::{Broadcast, Group};
pub use message::{Accepts, Handling, MessageDef, RemoteMessage};
pub use metrics::{ActorMetrics, HandlingTimes};
#[doc(hidden)]
pub use on_demand::MAILBOX_CAPACITY;
pub use on_demand::StartError;
pub use recipient::{RecipientRequest, RemoteRecipient};
pub use spawned::{SNAPSHOT_BYTES_MAX, SNAPSHOTS_BYTES_MAX, Snapshot};
pub use starling_core::directory::Holder;
pub use starling_macros::RemoteMessage;
#[doc(hidden)]
pub use turns::share_thread;
pub use wire::{MESSAGE_BYTES_MAX, NAME_BYTES_MAX, Version};

/// The names that generated code refers to.
#[doc(hidden)]
pub mod __remote {
    pub use crate::delivery::Delivered;
    pub use crate::message::{Accepts, Handling, MessageDef, RemoteMessage};
    pub use {actix, inventory};
}

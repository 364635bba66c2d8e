//! Remote actors: actix actors that every node of the mesh can send messages to.
//!
//! An actor is an actix [`Actor`](actix::Actor) with ordinary [`Handler`](actix::Handler)s. Its context is actix's own, or
//! an [`InlineContext`], with which callers run it while it is idle. A message that may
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

// The parts follow a message, and each imports only from those below it:
//
//   naming                   how a program gets an address
//   group, addr, recipient   the addresses. Their paths must stay, since the name of a generic actor's type has them.
//   routing                  where the actor is, and the ways to send to it
//   actors                   the node's actor system, which owns the next two, and serves the links of other nodes
//   links                    the way to an actor of another node
//   hosting                  the actors of this node, with the windows of their senders
//   mailbox                  the envelope, the handler, and the answer
//   deadlock                 the waits of handlers for each other
//   flow                     queues and windows that both ends of a link use
//   protocol                 what travels

mod actors;
mod addr;
mod deadlock;
mod error;
mod flow;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod group;
mod hosting;
#[cfg(test)]
mod layout_tests;
mod links;
mod mailbox;
mod naming;
mod protocol;
mod recipient;
mod routing;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use actors::draining::ExemptHandler;
pub use actors::{Actors, Directory, TaskHost};
pub use addr::{Asking, RemoteAddr};
pub use error::{Refused, RegisterError, RemoteError};
pub use group::{Broadcast, Group};
#[doc(hidden)]
pub use hosting::draining::DrainDeadlines;
#[doc(hidden)]
pub use hosting::proxy_metrics::ProxyMetrics;
pub use hosting::snapshots::{SNAPSHOT_BYTES_MAX, SNAPSHOTS_BYTES_MAX, Snapshot};
pub use hosting::totals::ActorSeries;
pub use mailbox::delivery::{Accepts, Delivered};
pub use mailbox::dispatch::Handling;
#[doc(hidden)]
pub use mailbox::end_observer::contain_panic;
pub use mailbox::inline::{InlineActor, InlineContext, InlineFuture};
#[doc(hidden)]
pub use mailbox::inline::{InlineEnd, InlineReceiver};
#[doc(hidden)]
pub use mailbox::kinds::{HostedContext, MAILBOX_CAPACITY};
#[doc(hidden)]
pub use mailbox::lease::NodeLease;
pub use mailbox::metrics::{ActorMetrics, HandlingTimes};
#[doc(hidden)]
pub use mailbox::pausing::ActorLease;
#[doc(hidden)]
pub use mailbox::snapshot_gate::{SnapshotGate, TakeSnapshot};
#[doc(hidden)]
pub use mailbox::turns::share_thread;
pub use naming::on_demand::StartError;
pub use protocol::end_reason::{EndReason, Ended};
pub use protocol::message::{MessageDef, RemoteMessage};
pub use protocol::wire::{MESSAGE_BYTES_MAX, NAME_BYTES_MAX, Version};
pub use recipient::{RecipientRequest, RemoteRecipient};
pub use routing::answer::AnswerFuture;
pub use starling_core::directory::Holder;
pub use starling_macros::RemoteMessage;

/// The names that generated code refers to.
#[doc(hidden)]
pub mod __remote {
    pub use crate::mailbox::delivery::{Accepts, Delivered};
    pub use crate::mailbox::dispatch::Handling;
    pub use crate::protocol::message::{MessageDef, RemoteMessage};
    pub use {actix, inventory};
}

//! Inline actors, which their callers run while they are idle.
//!
//! An inline actor rests in the slot of its mailbox. Whoever runs a handler takes it out, and puts it back afterwards, so
//! no lock is held while the program's code runs. A message takes one of three paths:
//!
//! | sent | the handler runs |
//! |---|---|
//! | by `send` or `tell`, to an actor that is idle and fast | at once in the caller, without an envelope |
//! | in any other way by an inline handler, to such an actor | on the same thread, after the sending handler |
//! | otherwise | in the actor's tokio task |
//!
//! - `mailbox` has the slot and the queue, and `instance` is what rests in the slot.
//! - `call` is the first path, and `delivery` handles the envelopes of the others.
//! - `turn` has the second path, and bounds what one thread does in a row.
//! - `task` is the third path. It also starts and ends the actor, and runs the futures of its handlers.
//! - `context` and `response` are what handlers see.

mod call;
mod context;
mod delivery;
mod instance;
mod mailbox;
mod response;
mod task;
mod turn;

pub(crate) use call::{CallOutcome, Caller, InlineCall, PendingAnswer};
pub use context::{InlineActor, InlineContext};
pub use response::InlineFuture;
pub use task::{InlineEnd, InlineReceiver};
pub(crate) use turn::is_in_turn;

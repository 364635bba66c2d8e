//! A message on the actor's side: from its mailbox to the end of its handler.
//!
//! - `dispatch` decodes a message, and puts its envelope into the mailbox.
//! - `delivery` runs the handler of an ordinary actor, and `inline` that of an inline one. `kinds` chooses between them.
//! - `lease` says whether the actor may use its name, and `pausing` holds it back while it may not.
//! - `receipt` returns the answer and the credit, or reports a loss.
//! - `snapshot_gate` holds both back until the snapshot of a spawned actor is stored.
//! - `end_observer` reports the end of the actor itself.

pub(crate) mod delivery;
pub(crate) mod dispatch;
pub(crate) mod end_observer;
pub(crate) mod held_answer;
pub(crate) mod inline;
pub(crate) mod kinds;
pub(crate) mod lease;
pub(crate) mod metrics;
pub(crate) mod pausing;
pub(crate) mod receipt;
pub(crate) mod snapshot_gate;
pub(crate) mod spans;
pub(crate) mod status;
pub(crate) mod turns;

//! The parts of flow control that senders and hosts have in common.
//!
//! - `send_queue` batches the items of a link, in either direction.
//! - `byte_window` bounds the bytes in flight to an actor.
//! - `tells` tracks when one-way messages are settled, and which were lost.

pub(crate) mod byte_window;
pub(crate) mod deadline;
pub(crate) mod send_queue;
pub(crate) mod tells;

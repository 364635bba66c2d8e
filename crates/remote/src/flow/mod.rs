//! The parts of flow control that senders and hosts have in common.
//!
//! - `send_queue` batches the items of a link, in either direction.
//! - `byte_window` bounds the bytes in flight to an actor.
//! - `large_buffers` keeps the memory of large messages mapped.
//! - `send_order` keeps the order of a node's calls to an actor, and `call_queue` and `yielded_calls` hold
//!   the calls that wait.
//! - `tells` tracks when one-way messages are settled, and which were lost.

pub(crate) mod byte_window;
mod call_queue;
pub(crate) mod deadline;
pub(crate) mod large_buffers;
pub(crate) mod send_order;
pub(crate) mod send_queue;
pub(crate) mod tells;
mod yielded_calls;

//! Breaks cycles of asynchronous handlers that wait for each other.
//!
//! A flush waits for earlier handlers to end, and so does a sender whose window is full. Each such wait of a handler is
//! registered at its node. While there are any, the node collects the waits of all nodes that they lead to, and looks for
//! cycles. A wait that closes one is *broken*: it then waits only until the earlier handlers have started.
//!
//! - `caller` knows the handler that runs on this thread.
//! - `waits` registers its waits.
//! - `graph` chooses the waits to break.
//!
//! The search needs links to other nodes, so it is a part of [`Actors`](crate::Actors).

pub(crate) mod caller;
pub(crate) mod graph;
pub(crate) mod waits;

//! The actors of this node, as senders reach them.
//!
//! - `table` lists them, and `hosted` is one entry. `inline_names` is a faster index of the inline ones.
//! - `local_flow` and `link_flow` count an actor's unhandled messages from this node and from others.
//! - `draining` lets an actor finish before it stops.

pub(crate) mod callers;
pub(crate) mod drain_state;
pub(crate) mod draining;
pub(crate) mod hosted;
pub(crate) mod inline_names;
pub(crate) mod link_flow;
pub(crate) mod local_flow;
pub(crate) mod proxy_metrics;
pub(crate) mod snapshots;
pub(crate) mod table;
pub(crate) mod totals;

//! The sending side of the links to other nodes.

mod bindings;
pub(crate) mod busy_poll;
pub(crate) mod peer;

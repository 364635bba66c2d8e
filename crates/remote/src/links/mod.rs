//! The sending side of the links to other nodes.

mod bindings;
pub(crate) mod busy_poll;
mod lingering;
pub(crate) mod peer;
pub(crate) mod route_cache;

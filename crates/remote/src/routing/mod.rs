//! What all addresses have in common: `route` knows where an actor is, and `sending` sends to it.

pub(crate) mod route;
pub(crate) mod sending;

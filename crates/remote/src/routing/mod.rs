//! What all addresses have in common: `route` knows where an actor is, `turns` lets calls wait for earlier ones, and
//! `sending` sends to the actor.

pub(crate) mod inline;
pub(crate) mod route;
pub(crate) mod sending;
mod turns;

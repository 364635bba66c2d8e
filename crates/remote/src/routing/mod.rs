//! What all addresses have in common: `route` knows where an actor is, `turns` lets calls wait for earlier ones, and
//! `sending` sends to the actor, unless the fast path in `local` has done so. `pending_start` replaces a holder that had
//! ended before `lookup_or_start` named it.

pub(crate) mod answer;
mod local;
pub(crate) mod pending_start;
pub(crate) mod route;
pub(crate) mod sending;
mod turns;

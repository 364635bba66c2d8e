//! Where a message starts: the addresses that programs hold.
//!
//! - `addr`, `recipient` and `group` are the public types.
//! - `lookup`, `claims` and `on_demand` give addresses for names.
//! - `route` knows where an actor is, and `sending` sends to it.

pub(crate) mod addr;
pub(crate) mod claims;
pub(crate) mod group;
pub(crate) mod lookup;
pub(crate) mod on_demand;
pub(crate) mod recipient;
pub(crate) mod route;
pub(crate) mod sending;

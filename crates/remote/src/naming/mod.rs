//! How a program gets an address.
//!
//! - `lookup` gives the address for a name, or a group.
//! - `claims` registers an actor under a name.
//! - `on_demand` does either, and starts the actor if its claim wins.
//! - `inline` has what inline actors need in addition.

mod claims;
mod inline;
mod lookup;
pub(crate) mod on_demand;

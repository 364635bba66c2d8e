//! Tools for the tests of all crates: recorded skips and reserved ports. It has no dependencies.

mod ports;
mod skips;

pub use ports::reserve_port;
pub use skips::skip;

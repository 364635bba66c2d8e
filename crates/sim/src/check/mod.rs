//! The promises that a run must keep, one file each.
//!
//! - [`values`]: no result is wrong, impossible or announced twice, and every held result has an outcome.
//! - [`requests`]: every request has one answer, and it is true.
//! - [`resources`]: no node exceeds its resources, and a restricted task runs only where it may.
//! - [`leaving`]: a worker that is let go takes no data with it.
//! - [`acknowledged_is_kept`]: a result that a client was told of stays available until the client releases it.
//! - [`one_attempt`]: all readers of an output see the same execution.
//! - [`terms_grow`]: no node or client returns to the scheduler of an earlier term.
//! - [`registry_converges`]: at rest, scheduler, nodes and registries agree on the location of data.
//! - [`inventory`]: the inventory of a worker that registers agrees with its node.
//! - [`emptiness`]: at the end, nothing is left anywhere.

pub(crate) mod acknowledged_is_kept;
pub(crate) mod emptiness;
pub(crate) mod inventory;
pub(crate) mod leaving;
pub(crate) mod one_attempt;
pub(crate) mod registry_converges;
pub(crate) mod requests;
pub(crate) mod resources;
pub(crate) mod terms_grow;
pub(crate) mod values;

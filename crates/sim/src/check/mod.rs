//! The safety and liveness properties of a run, one per module.
//!
//! - [`values`]: no result is wrong, impossible or announced twice, and every held result has an outcome.
//! - [`requests`]: every request gets exactly one response, which is correct.
//! - [`resources`]: no node exceeds its resources, and a restricted task runs only where it may.
//! - [`retirement`]: retiring a worker loses no data.
//! - [`durability`]: a result announced to a client stays available until the client releases it.
//! - [`read_consistency`]: all readers of an output see the same execution.
//! - [`term_fencing`]: no node or client goes back to the scheduler of an earlier term.
//! - [`protocols`]: a worker receives only the orders that its protocol has.
//! - [`data_locations`]: at quiescence, scheduler, nodes and registries agree on data locations.
//! - [`inventory`]: a registering worker's inventory matches its node.
//! - [`leaks`]: no state leaks at the end of a run.

pub(crate) mod data_locations;
pub(crate) mod durability;
pub(crate) mod inventory;
pub(crate) mod leaks;
pub(crate) mod protocols;
pub(crate) mod read_consistency;
pub(crate) mod requests;
pub(crate) mod resources;
pub(crate) mod retirement;
pub(crate) mod term_fencing;
pub(crate) mod values;

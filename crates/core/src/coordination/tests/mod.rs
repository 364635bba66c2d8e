//! Tests of the coordinator and its replicated state.

mod basics;
mod bounds;
mod env;
mod fuzz;
mod leases;
mod logging;

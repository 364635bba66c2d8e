//! Entities and topics on real nodes of one process. `examples/services` kills processes, and `sim` injects faults.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

mod calls;
mod clusters;
mod commands;
mod common;
mod crashes;
mod metrics;
mod operations;
mod order;
mod privacy;
mod program;
mod scans;
mod topics;
mod traces;
mod values;

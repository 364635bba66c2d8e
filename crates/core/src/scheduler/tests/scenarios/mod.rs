//! Scenarios that every scheduler of this kind meets, with stealing, resources, moves and cancellation together.
//! `integration-tests/SCENARIOS.md` names those that Dask's tests have too.

mod cancelling;
mod harness;
mod resources;
mod stealing;
mod transfers;

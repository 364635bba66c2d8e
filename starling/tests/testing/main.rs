//! What users test with: `starling::testing`, and tokio's paused clock.

#![allow(missing_docs, clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

#[cfg(feature = "entities")]
mod entities;
mod isolation;
mod leases;
mod paused_time;
mod program;
mod restarts;
mod round_trip;

//! Membership simulation: the real state machines on a model of their connections (`network`).
//!
//! [`measure`] reports metrics for a mesh of a given size, and [`run_seed`] checks a random mesh under faults.

mod faults;
mod metrics;
mod network;
#[cfg(test)]
mod tests;

pub use faults::run_seed;
pub use metrics::{MeshMetrics, measure};

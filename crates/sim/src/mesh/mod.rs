//! Simulates the membership of a mesh: the real machines on a model of the connections (`network`).
//!
//! [`measure`] gives the figures of a mesh of some size, and [`run_seed`] checks a random one under faults.

mod faults;
mod figures;
mod network;
#[cfg(test)]
mod tests;

pub use faults::run_seed;
pub use figures::{MeshFigures, measure};

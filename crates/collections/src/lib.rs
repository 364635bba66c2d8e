//! Bags, data frames and files, spread over a cluster.
//!
//! Each collection turns into tasks, which it submits through the public client, `starling_actors::Cluster`. This crate
//! does not know the actor runtime or the mesh.

pub mod bag;
pub mod csv;
pub mod files;
#[cfg(feature = "frame")]
pub mod frame;
mod room;
pub mod stackexchange;

pub use bag::{Bag, BagError};
pub use files::input;

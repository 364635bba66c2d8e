//! What the code of actors, entities and tasks gets from the service around it: the caller's trace, and resources.

// Programs can name this crate's public types, so new ones must be able to grow.
#![warn(clippy::exhaustive_enums, clippy::exhaustive_structs)]

mod propagator;
mod resources;
mod senders;
mod trace;

pub use propagator::{Propagator, PropagatorAlreadySet, set_propagator};
pub use resources::{NodeResources, Resources};
pub use starling_core::protocol::W3cContext;
pub use trace::{Subject, Trace, current_span_id};

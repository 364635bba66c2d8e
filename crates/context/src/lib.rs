//! What the code of actors, entities and tasks gets from the service around it: the caller's trace, and resources.

mod propagator;
mod resources;
mod senders;
mod trace;

pub use propagator::{Propagator, PropagatorAlreadySet, set_propagator};
pub use resources::{NodeResources, Resources};
pub use starling_core::protocol::W3cContext;
pub use trace::{Subject, Trace, current_span_id};

//! The hook by which a library for distributed tracing gives spans their ids and their remote parents.

use std::sync::OnceLock;

use starling_core::protocol::W3cContext;
use tracing::Span;

static PROPAGATOR: OnceLock<Box<dyn Propagator>> = OnceLock::new();

/// Connects Starling's spans with a library such as `tracing-opentelemetry`, so that a request is one tree of spans on
/// all nodes. Install it with [`set_propagator`] in each process. `examples/chat/src/telemetry.rs` has one.
pub trait Propagator: Send + Sync + 'static {
    /// The context that the library has given to a span. With `None`, Starling makes up ids.
    fn context_of(&self, span: &Span) -> Option<W3cContext>;

    /// Makes a new span, which has not been entered, the child of a span that may be in another process.
    fn set_parent(&self, span: &Span, parent: &W3cContext);
}

/// The process has a [`Propagator`] already. It keeps that one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this process has a propagator already: set it once, beside the subscriber")]
#[non_exhaustive]
pub struct PropagatorAlreadySet;

/// Sets the propagator for all nodes and clients of this process.
///
/// # Errors
/// If one was set before.
pub fn set_propagator(propagator: impl Propagator) -> Result<(), PropagatorAlreadySet> {
    PROPAGATOR.set(Box::new(propagator)).map_err(|_| PropagatorAlreadySet)
}

pub(crate) fn propagator() -> Option<&'static dyn Propagator> {
    PROPAGATOR.get().map(Box::as_ref)
}

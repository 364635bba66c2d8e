//! How far the [drain](super::draining) of an actor has come.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::time::Instant;

/// The drain of one actor.
#[derive(Default)]
pub(crate) struct DrainState {
    pub(super) began_at: OnceLock<Instant>,
    /// True if the cluster will start the actor elsewhere.
    pub(super) is_moving: AtomicBool,
    pub(super) is_closed: AtomicBool,
    /// The number of handlers that are not waited for, since they wait for the drain.
    pub(crate) exempt: AtomicU64,
    /// True if the actor itself waits for the drain, and so may block until its end.
    pub(crate) is_awaited: AtomicBool,
}

impl DrainState {
    pub(crate) fn has_begun(&self) -> bool {
        self.began_at.get().is_some()
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.is_moving.load(Ordering::Acquire)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }
}

//! The part of `lookup_or_start` that an address still owes its caller.
//!
//! The remote holder that the call has found may have ended already, since both the cache and the directory learn of that
//! late. So until a message has reached the holder, the address can repeat the call. It does so only for a message that
//! is known not to be handled, and only shortly after the call. From then on it is an ordinary address, which starts nothing.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use starling_core::directory::Holder;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::actors::Actors;
use crate::error::RemoteError;
use crate::links::peer::RemoteTarget;
use crate::routing::route::Address;

/// The time after a call in which its repetition may begin. An address that is kept for longer must not revive an actor that
/// has ended meanwhile.
const REPEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// A call of `lookup_or_start` that can be repeated. It starts at most one actor, however often that happens.
pub(crate) trait RepeatStart: Send + Sync {
    fn repeat<'a>(&'a self, actors: &'a Actors, name: &'a str) -> BoxFuture<'a, Result<Holder, RemoteError>>;
}

/// A call of `lookup_or_start` whose holder no message has reached yet.
pub(crate) struct PendingStart {
    call: Box<dyn RepeatStart>,
    called_at: Instant,
    /// Set once the holder's node was asked whether it still has the name.
    confirmed: OnceCell<()>,
}

/// The slot of an address. Calls that have begun a repetition keep their reference when it is emptied.
pub(crate) type PendingStartSlot = Mutex<Option<Arc<PendingStart>>>;

impl PendingStart {
    pub(crate) fn slot(call: Box<dyn RepeatStart>, called_at: Instant) -> PendingStartSlot {
        Mutex::new(Some(Arc::new(PendingStart { call, called_at, confirmed: OnceCell::new() })))
    }
}

impl Address {
    pub(super) fn pending_start(&self) -> Option<Arc<PendingStart>> {
        self.pending_start.as_ref()?.lock().clone()
    }

    /// Gives up the right to start an actor.
    pub(super) fn take_pending_start(&self) -> Option<Arc<PendingStart>> {
        self.pending_start.as_ref()?.lock().take()
    }

    /// Notes that the holder has got a request. If it has answered, it had its lease when the handler began.
    pub(super) fn note_reached(&self, target: &RemoteTarget, has_answered: bool) {
        if let Some(pending) = self.take_pending_start()
            && has_answered
        {
            target.peer().note_lease(pending.called_at);
        }
    }

    /// Finds the holder of the address's name, or starts one if that is still owed.
    pub(super) async fn find_holder(&self, name: &str) -> Result<Holder, RemoteError> {
        let actors = self.actors()?;
        let Some(pending) = self.pending_start().filter(|pending| pending.called_at.elapsed() < REPEAT_TIMEOUT) else {
            self.take_pending_start();
            return actors.find(name).await;
        };
        let holder = pending.call.repeat(actors, name).await?;
        if holder.node == actors.node() {
            self.take_pending_start();
        }
        Ok(holder)
    }

    /// Returns whether a tell must wait for [`confirm`](Address::confirm).
    pub(super) fn needs_confirmation(&self, target: &RemoteTarget) -> bool {
        !target.is_confirmed() || self.pending_start().is_some()
    }

    /// Fails if the holder of the address's name takes no more messages.
    pub(super) async fn confirm(&self, target: &RemoteTarget, name: &str) -> Result<(), RemoteError> {
        let runtime = self.actors()?.runtime();
        match self.pending_start() {
            // A tell does not return, so the confirmation that an earlier address has got is too old.
            Some(pending) if target.is_confirmed() => {
                pending.confirmed.get_or_init(|| target.ask_for_confirmation(runtime, name)).await;
            }
            _ => target.confirm(runtime, name).await,
        }
        if target.is_gone() { Err(self.stopped_error()) } else { Ok(()) }
    }
}

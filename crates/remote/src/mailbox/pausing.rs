//! Pauses an actor while its [lease](super::lease) is not valid. A paused actor keeps its state and its mailbox.
//!
//! The pause ends with a renewal, or when the actor is cut: it has lost its name, or the time of its drain is over.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, ready};

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::mailbox::status::HostedStatus;
use crate::protocol::end_reason::EndReason;

/// The lease of one actor's name. It does not keep the actor alive.
#[derive(Clone)]
pub struct ActorLease {
    /// `None` if the actor was not hosted.
    pub(crate) status: Option<Arc<HostedStatus>>,
}

impl ActorLease {
    /// Returns whether the actor is certain to be the only holder of its name.
    pub fn is_held(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.holds_lease())
    }

    /// Waits while the lease is expired. Returns false if the actor has lost its name, or is no longer hosted.
    pub async fn wait(&self) -> bool {
        match &self.status {
            Some(status) => status.wait_for_lease().await,
            None => false,
        }
    }

    /// Returns whether the actor starts no further handler.
    pub fn is_cut(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.is_cut.load(Ordering::Acquire))
    }

    /// Completes once the actor is cut without a lease, so that it must stop before its overdue timers fire. It has to be
    /// polled before them, in a context that [`pause_while_expired`](ActorLease::pause_while_expired) runs and wakes.
    pub fn wait_for_forced_end(self) -> impl Future<Output = ()> {
        poll_fn(move |_| match &self.status {
            Some(status) if status.must_end() => {
                status.set_end_reason(EndReason::NodeShutdown);
                Poll::Ready(())
            }
            _ => Poll::Pending,
        })
    }

    /// Runs the future of the actor's context only while its node's lease is valid, so that its timers pause too.
    pub fn pause_while_expired(
        self,
        mut context: impl Future<Output = ()> + Unpin,
    ) -> impl Future<Output = ()> + Unpin {
        let mut pause: Option<BoxFuture<'static, ()>> = None;
        poll_fn(move |task| {
            if pause.is_none()
                && let Some(status) = self.status.as_ref().filter(|status| !status.may_run_context())
            {
                let status = status.clone();
                pause = Some(Box::pin(async move { status.wait_until(HostedStatus::may_run_context).await }));
            }
            if let Some(pause) = &mut pause {
                ready!(pause.poll_unpin(task));
            }
            pause = None;
            context.poll_unpin(task)
        })
    }
}

impl HostedStatus {
    /// See [`ActorLease::is_held`]. A member of a group needs no lease.
    pub(crate) fn holds_lease(&self) -> bool {
        self.lease.as_ref().is_none_or(|lease| lease.is_valid() && !lease.is_lost())
    }

    /// See [`ActorLease::wait`].
    pub(crate) async fn wait_for_lease(&self) -> bool {
        let Some(lease) = &self.lease else { return true };
        lease.wait_until(|| lease.is_valid() || lease.is_lost()).await;
        !lease.is_lost()
    }

    /// Returns whether the next message can be handled, or else be refused.
    #[inline]
    pub(crate) fn may_take_message(&self) -> bool {
        self.lease.as_ref().is_none_or(|lease| lease.is_valid()) || self.is_cut.load(Ordering::Acquire)
    }

    fn may_run_context(&self) -> bool {
        self.lease.as_ref().is_none_or(|lease| lease.node.is_valid()) || self.is_cut.load(Ordering::Acquire)
    }

    /// A spawned actor that has lost its name is stopped by its node, which also reports that.
    pub(crate) fn must_end(&self) -> bool {
        self.is_cut.load(Ordering::Acquire)
            && self
                .lease
                .as_ref()
                .is_some_and(|lease| if lease.is_lost() { !self.is_spawned } else { !lease.is_valid() })
    }

    /// Waits for a condition that depends on the lease, or on whether the actor is cut.
    pub(crate) async fn wait_until(&self, condition: fn(&HostedStatus) -> bool) {
        if let Some(lease) = &self.lease {
            lease.wait_until(|| condition(self)).await;
        }
    }

    /// Lets no further handler start. Queued requests go back to their senders, and queued tells are reported as lost.
    pub(crate) fn cut(&self) {
        self.is_cut.store(true, Ordering::Release);
        self.observer_waker.wake();
        if let Some(lease) = &self.lease {
            lease.wake();
        }
    }
}

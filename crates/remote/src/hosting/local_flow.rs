//! The host's flow control for the messages of its own node to one actor.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Semaphore;

use crate::deadlock::graph::Origin;
use crate::mailbox::receipt::FlowControl;
use crate::mailbox::status::HostedStatus;
use crate::protocol::wire::WINDOW;

/// Flow control for local senders: counts the messages that the actor has not handled yet.
///
/// Both sides write its reference count for each message, so each side's fields have cache lines of their own.
pub(crate) struct LocalFlow {
    senders: CachePadded<SenderSide>,
    actor: CachePadded<ActorSide>,
}

struct SenderSide {
    /// The permits for further messages.
    window: Semaphore,
    sent: AtomicU64,
}

struct ActorSide {
    settled: AtomicU64,
    /// The number of messages that were admitted without a permit. As many permits are withheld later.
    excess: AtomicU64,
    status: Arc<HostedStatus>,
}

/// A value on cache lines of its own, for data that two threads write. It takes two lines, since some CPUs fetch
/// them in pairs.
#[repr(align(128))]
struct CachePadded<T>(T);

/// The number of settled messages after which their permits are returned together. Returning each alone would make
/// threads wait for each other.
const PERMIT_BATCH: u64 = 64;

impl LocalFlow {
    pub(super) fn new(status: Arc<HostedStatus>) -> LocalFlow {
        LocalFlow {
            senders: CachePadded(SenderSide { window: Semaphore::new(WINDOW as usize), sent: AtomicU64::new(0) }),
            actor: CachePadded(ActorSide { settled: AtomicU64::new(0), excess: AtomicU64::new(0), status }),
        }
    }

    /// Acquires a permit of the window, waiting if necessary.
    pub(super) async fn acquire(&self) {
        // The semaphore is never closed.
        if let Ok(permit) = self.senders.0.window.acquire().await {
            permit.forget();
            self.senders.0.sent.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Acquires a permit of the window if one is available.
    pub(crate) fn try_acquire(&self) -> bool {
        let Ok(permit) = self.senders.0.window.try_acquire() else { return false };
        permit.forget();
        self.senders.0.sent.fetch_add(1, Ordering::Relaxed);
        true
    }

    /// Admits a message without a permit.
    pub(super) fn overdraw(&self) {
        self.actor.0.excess.fetch_add(1, Ordering::Relaxed);
        self.senders.0.sent.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn unhandled(&self) -> u64 {
        let settled = self.actor.0.settled.load(Ordering::Acquire);
        self.senders.0.sent.load(Ordering::Relaxed).saturating_sub(settled)
    }
}

impl FlowControl for LocalFlow {
    fn status(&self) -> &HostedStatus {
        &self.actor.0.status
    }

    fn origin(&self) -> Origin {
        Origin::Ask { link: None }
    }

    fn handled(&self) {
        let settled = self.actor.0.settled.fetch_add(1, Ordering::Release) + 1;
        if settled.is_multiple_of(PERMIT_BATCH) {
            let withhold = |excess: u64| (excess > 0).then(|| excess.saturating_sub(PERMIT_BATCH));
            let excess = self.actor.0.excess.try_update(Ordering::Relaxed, Ordering::Relaxed, withhold).unwrap_or(0);
            self.senders.0.window.add_permits(PERMIT_BATCH.saturating_sub(excess) as usize);
        }
    }

    fn dropped(&self) {
        self.handled();
    }
}

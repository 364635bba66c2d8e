//! Lets an actor finish the messages that it has accepted, before it stops.
//!
//! ```text
//! open -> draining ----------------> closed -------------------> cut
//!         other nodes are told       local senders are refused   no further handler starts
//!         to stop, link by link      too, once it is idle        once its time is over
//! ```
//!
//! Each link has a *gate*, behind which messages are refused as not handled. It closes when the sender confirms that it
//! has stopped, so no tell that was accepted there is lost.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::flow::deadline::deadline_after;
use crate::hosting::hosted::HostedActor;

/// The further time of a handler that blocks its actor, since that cannot be cut.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a gate closes without its sender's confirmation, unless the link carries tells.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest time for the handlers that local senders have started just before the deadline.
const STRAGGLERS_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The times at which a drain stops waiting.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct DrainDeadlines {
    /// For queued and asynchronous handlers.
    pub handlers: Instant,
    /// For a handler that blocks its actor.
    pub blocked: Instant,
    stragglers_timeout: Duration,
}

impl DrainDeadlines {
    /// The deadlines of a drain that begins now, and gives handlers this time.
    pub fn after(time_limit: Duration) -> DrainDeadlines {
        let handlers = deadline_after(time_limit);
        DrainDeadlines {
            handlers,
            blocked: handlers + BLOCKED_TIMEOUT,
            stragglers_timeout: time_limit.min(STRAGGLERS_TIMEOUT),
        }
    }

    /// These deadlines, postponed so that at least this time is left.
    #[must_use]
    pub fn leaving_at_least(self, time_left: Duration) -> DrainDeadlines {
        let earliest = deadline_after(time_left);
        DrainDeadlines { handlers: self.handlers.max(earliest), blocked: self.blocked.max(earliest), ..self }
    }
}

impl HostedActor {
    pub(crate) fn begin_drain(&self, is_moving: bool) {
        if !self.drain.has_begun() {
            self.drain.is_moving.store(is_moving, Ordering::Release);
            self.drain.began_at.get_or_init(Instant::now);
            self.links().iter().for_each(|link| link.announce_closing(is_moving));
            if let Some(gate) = self.status.holding_gate() {
                gate.note_drain();
            }
        }
    }

    fn close_gates(&self) {
        self.links().iter().for_each(|link| link.close_gate());
    }

    fn unsettled(&self) -> u64 {
        self.mailbox_depth().saturating_sub(self.drain.exempt.load(Ordering::Acquire))
    }

    /// Returns whether the actor has nothing to do, and no other node can give it more.
    pub(crate) fn is_drained(&self) -> bool {
        let Some(began_at) = self.drain.began_at.get() else { return false };
        let links = self.links();
        if began_at.elapsed() >= CONFIRMATION_TIMEOUT {
            links.iter().filter(|link| !link.carries_tells.load(Ordering::Relaxed)).for_each(|link| link.close_gate());
        }
        !self.is_connected() || links.iter().all(|link| link.is_gated()) && self.unsettled() == 0
    }

    pub(crate) async fn finish_handlers(&self, deadlines: DrainDeadlines) {
        self.begin_drain(false);
        wait_until(deadlines.handlers, || self.is_drained()).await;
        self.close_gates();
        self.drain.is_closed.store(true, Ordering::Release);
        // Local senders were admitted until now.
        wait_until(deadlines.leaving_at_least(deadlines.stragglers_timeout).handlers, || self.is_drained()).await;
        self.status.cut();
        if !self.is_drained() {
            let (actor, messages) = (&*self.status.name, self.unsettled());
            tracing::warn!(
                actor,
                messages,
                "an actor has not finished in time: queued and running handlers are cancelled"
            );
            let may_block_itself = self.drain.is_awaited.load(Ordering::Acquire);
            if !may_block_itself && timeout_at(deadlines.blocked, self.send_barrier()).await.is_err() {
                tracing::warn!(actor, "a handler still blocks its actor, which is abandoned");
            }
        }
        // Senders would count the handled tells that they have not heard of as lost.
        self.links().iter().for_each(|link| link.send_credit());
    }
}

pub(crate) async fn wait_until(deadline: Instant, is_done: impl Fn() -> bool) {
    while !is_done() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

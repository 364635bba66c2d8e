//! Lets an actor finish the messages that it has accepted, before it stops.
//!
//! ```text
//! open -> draining ----------------> closed -------------------> cut
//!         other nodes are told       local senders are refused   no further handler starts
//!         to stop, link by link      too, once it is idle        once its time is over
//! ```
//!
//! Each link has a *gate*, behind which messages are refused as not handled. It closes when the sender confirms that it
//! has stopped, so no tell that was accepted there is lost. The gate of a sender of protocol 14 closes at once.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::future::{join_all, poll_immediate};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::actors::{Actors, REQUEST_TIMEOUT};
use crate::deadlock::caller::{CallingActor, calling_actor};
use crate::end::EndReason;
use crate::hosted::HostedActor;
use crate::sending::deadline_after;
use crate::wire::{ActorInfo, ToHost};

/// The further time of a handler that blocks its actor, since that cannot be cut.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a gate closes without its sender's confirmation, unless the link carries tells.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest time for the handlers that local senders have started just before the deadline.
const STRAGGLERS_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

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

/// The drain of one actor.
#[derive(Default)]
pub(crate) struct DrainState {
    began_at: OnceLock<Instant>,
    /// True if the cluster will start the actor elsewhere.
    is_moving: AtomicBool,
    is_closed: AtomicBool,
    /// The number of handlers that are not waited for, since they wait for the drain.
    exempt: AtomicU64,
    /// True if the actor itself waits for the drain, and so may block until its end.
    is_awaited: AtomicBool,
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

/// While this value lives, drains do not wait for the handler that has created it.
pub struct ExemptHandler(CallingActor);

impl Drop for ExemptHandler {
    fn drop(&mut self) {
        self.0.hosted.drain.exempt.fetch_sub(self.0.is_in_handler.into(), Ordering::AcqRel);
    }
}

impl HostedActor {
    fn begin_drain(&self, is_moving: bool) {
        if !self.drain.has_begun() {
            self.drain.is_moving.store(is_moving, Ordering::Release);
            self.drain.began_at.get_or_init(Instant::now);
            self.links().iter().for_each(|link| link.announce_closing(is_moving));
        }
    }

    fn close_gates(&self) {
        self.links().iter().for_each(|link| link.close_gate());
    }

    fn unsettled(&self) -> u64 {
        self.mailbox_depth().saturating_sub(self.drain.exempt.load(Ordering::Acquire))
    }

    /// Returns whether the actor has nothing to do, and no other node can give it more.
    fn is_drained(&self) -> bool {
        let Some(began_at) = self.drain.began_at.get() else { return false };
        let links = self.links();
        if began_at.elapsed() >= CONFIRMATION_TIMEOUT {
            links.iter().filter(|link| !link.carries_tells.load(Ordering::Relaxed)).for_each(|link| link.close_gate());
        }
        !self.is_connected() || links.iter().all(|link| link.is_gated()) && self.unsettled() == 0
    }

    async fn finish_handlers(&self, deadlines: DrainDeadlines) {
        self.begin_drain(false);
        wait_until(deadlines.handlers, || self.is_drained()).await;
        self.close_gates();
        self.drain.is_closed.store(true, Ordering::Release);
        // Local senders were admitted until now.
        wait_until(deadlines.leaving_at_least(deadlines.stragglers_timeout).handlers, || self.is_drained()).await;
        self.status.is_cut.store(true, Ordering::Release);
        if !self.is_drained() {
            let (actor, messages) = (&*self.status.name, self.unsettled());
            tracing::warn!(actor, messages, "an actor has not finished in time: queued and running handlers are cut");
            let may_block_itself = self.drain.is_awaited.load(Ordering::Acquire);
            if !may_block_itself && timeout_at(deadlines.blocked, self.send_barrier()).await.is_err() {
                tracing::warn!(actor, "a handler still blocks its actor, which is abandoned");
            }
        }
        // Senders would count the handled tells that they have not heard of as lost.
        self.links().iter().for_each(|link| link.send_credit());
    }
}

async fn wait_until(deadline: Instant, is_done: impl Fn() -> bool) {
    while !is_done() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}

/// The functions for the node that hosts the actors.
#[doc(hidden)]
impl Actors {
    /// Returns whether a draining actor is idle or gone.
    pub fn is_drained(&self, actor: u64) -> bool {
        self.hosted(actor).is_none_or(|hosted| hosted.is_drained())
    }

    /// Tells other nodes to stop sending to the actors of this node, which is leaving, and returns whether all are idle.
    /// It is polled, and a node may have a million. So it visits all only once those that were busy are done.
    pub fn are_all_drained(&self) -> bool {
        let mut busy = self.table().busy_in_drain.lock();
        busy.retain(|actor| !self.is_drained(*actor));
        // During one pass, a handler may send to an actor that was checked already, and end.
        for _ in 0..2 {
            if !busy.is_empty() {
                break;
            }
            for hosted in self.table().all() {
                hosted.begin_drain(hosted.status.is_spawned);
                if !hosted.is_drained() {
                    busy.push(hosted.id);
                }
            }
        }
        busy.is_empty()
    }

    /// Drains an actor. Afterwards it takes no messages, and can be stopped.
    pub async fn finish_handlers(&self, actor: u64, deadlines: DrainDeadlines) {
        if let Some(hosted) = self.hosted(actor) {
            hosted.finish_handlers(deadlines).await;
        }
    }

    /// Drains all actors of a leaving node. They answer each other until all are idle.
    pub async fn finish_all_handlers(&self, deadlines: DrainDeadlines) {
        wait_until(deadlines.handlers, || self.are_all_drained()).await;
        // Most actors are idle, and finish at once. Their futures would take more memory than they do.
        let mut busy = Vec::new();
        for hosted in self.table().all() {
            let mut finishing = Box::pin(async move { hosted.finish_handlers(deadlines).await });
            if poll_immediate(&mut finishing).await.is_none() {
                busy.push(finishing);
            }
            consume_budget().await;
        }
        join_all(busy).await;
        for hosted in self.table().all().filter(|hosted| hosted.is_connected()) {
            hosted.status.set_end_reason(EndReason::NodeShutdown);
        }
    }

    /// Waits until other nodes have received this node's tells, and its answers are on their links.
    pub async fn deliver_outgoing(&self) {
        let mut peers = self.open_peers();
        peers.retain(|peer| peer.has_unconfirmed_tells());
        let tells = peers.iter().map(|peer| async move {
            // A host puts the earlier messages of a link into their mailboxes before it answers.
            let receipt = peer.request::<Option<ActorInfo>>(|ask| ToHost::WhoIs { ask, name: "" });
            if !matches!(timeout(REQUEST_TIMEOUT, receipt).await, Ok(Ok(_))) {
                tracing::warn!(node = %peer.node, "a node has not confirmed that it has the last messages to its actors");
            }
        });
        join_all(tells).await;
        let queues = self.reply_queues();
        wait_until(deadline_after(REQUEST_TIMEOUT), || queues.iter().all(|queue| queue.is_flushed())).await;
    }

    /// Returns whether the caller is one of this node's actors.
    pub fn is_called_by_actor(&self) -> bool {
        calling_actor(self.table(), self.node()).is_some()
    }

    /// Exempts the caller from drains, if it is one of this node's actors.
    pub fn exempt_caller(&self) -> Option<ExemptHandler> {
        let caller = calling_actor(self.table(), self.node())?;
        caller.hosted.drain.is_awaited.store(true, Ordering::Release);
        caller.hosted.drain.exempt.fetch_add(caller.is_in_handler.into(), Ordering::AcqRel);
        Some(ExemptHandler(caller))
    }

    /// Completes when the caller's own actor is told to stop for good, if it has this name. Otherwise it never completes.
    pub async fn wait_for_own_stop(&self, name: &str) {
        let caller = calling_actor(self.table(), self.node()).map(|caller| caller.hosted.status.clone());
        let Some(status) = caller.filter(|status| &*status.name == name) else { return std::future::pending().await };
        while status.end_reason() != Some(&EndReason::Stopped) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

//! [Drains](crate::hosting::draining) the actors of a node that leaves, and delivers its last messages.

use std::sync::atomic::Ordering;

use futures::future::{join_all, poll_immediate};
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout};

use crate::actors::{Actors, REQUEST_TIMEOUT};
use crate::flow::deadline::deadline_after;
use crate::hosting::callers::{CallingActor, calling_actor};
use crate::hosting::draining::{DrainDeadlines, POLL_INTERVAL, wait_until};
use crate::protocol::end_reason::EndReason;
use crate::protocol::wire::{ActorInfo, ToHost};

/// While this value lives, drains do not wait for the handler that has created it.
pub struct ExemptHandler(CallingActor);

impl Drop for ExemptHandler {
    fn drop(&mut self) {
        self.0.hosted.drain.exempt.fetch_sub(self.0.is_in_handler.into(), Ordering::AcqRel);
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

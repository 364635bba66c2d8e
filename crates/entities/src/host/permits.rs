//! Enforces [`Entity::CONCURRENCY_MAX`](crate::Entity::CONCURRENCY_MAX).
//!
//! The code of a handler runs only while it holds a permit. It returns the permit while it waits for an entity, whose
//! handler may need one too.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::{pending, poll};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::activation::Runner;
use super::committer::PendingRecord;
use super::pace::Pace;
use crate::error::EntityError;

/// The interval at which an entity that waits for a permit extends its tells.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// What the entities of a limited type share on one node.
pub(super) struct Limit {
    permits: Arc<Semaphore>,
    /// Their calls wait for each other, as those in one mailbox do.
    pub(super) pace: Mutex<Pace>,
}

impl Limit {
    pub(super) fn new(handlers_max: usize) -> Limit {
        Limit { permits: Arc::new(Semaphore::new(handlers_max.min(Semaphore::MAX_PERMITS))), pace: Mutex::default() }
    }
}

impl Runner {
    pub(super) fn limit(&self) -> Option<&Limit> {
        self.node.host.type_limits[self.ownership.type_index()].as_ref()
    }

    /// Takes a permit if the entity has work, or returns without one if its shard is about to move. The work stays in the
    /// mailbox meanwhile, where calls expire as usual.
    pub(super) async fn wait_for_permit(&self, limit: &Limit, record: &Arc<Mutex<PendingRecord>>) {
        if self.permit.lock().is_none() && self.with_mailbox(|mailbox| mailbox.has_work()) == Some(true) {
            self.ownership.draining.run_until_cancelled(self.take_permit(limit, record)).await;
        }
    }

    /// Waits for a permit. While other handlers of the type finish, that counts as progress for the entity's tells.
    async fn take_permit(&self, limit: &Limit, record: &Arc<Mutex<PendingRecord>>) {
        let ended = || self.node.host.runs.ended(self.ownership.type_index());
        let mut acquire = pin!(Arc::clone(&limit.permits).acquire_owned());
        loop {
            let ended_before = ended();
            if let Ok(permit) = timeout(PROGRESS_INTERVAL, &mut acquire).await {
                *self.permit.lock() = permit.ok();
                return;
            }
            if ended() > ended_before {
                let waiting = self.with_mailbox(|mailbox| mailbox.extend_tells(Instant::now()));
                self.report_progress(record, waiting.unwrap_or_default()).await;
            }
        }
    }

    /// Polls a handler within the limits of its type. The time for which it waits for permits extends its timeout.
    pub(super) async fn run_with_permits<T>(
        &self,
        limit: &Limit,
        record: &Arc<Mutex<PendingRecord>>,
        handler: impl Future<Output = T>,
    ) -> Result<T, EntityError> {
        let time_limit = self.definition.handler_timeout;
        let (mut handler, mut timer) = (pin!(handler), pin!(time_limit.map(sleep)));
        loop {
            if self.permit.lock().is_none() {
                let asked_at = Instant::now();
                self.take_permit(limit, record).await;
                if let Some(timer) = timer.as_mut().as_pin_mut() {
                    let deadline = timer.deadline() + asked_at.elapsed();
                    timer.reset(deadline);
                }
            }
            if let Poll::Ready(output) = poll!(&mut handler) {
                return Ok(output);
            }
            if let Some((timer, timeout)) = timer.as_mut().as_pin_mut().zip(time_limit)
                && poll!(timer).is_ready()
            {
                return Err(EntityError::TimedOut { timeout });
            }
            if self.node.router.waits.has_current_handler() {
                self.return_permit();
            }
            pending!();
        }
    }

    pub(super) fn return_permit(&self) {
        *self.permit.lock() = None;
    }
}

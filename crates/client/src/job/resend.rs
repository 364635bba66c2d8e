//! Recovery of scattered values: the client keeps a copy, and resends it when the scheduler finds it on no worker.
//!
//! A value whose first transfer fails is reported without holders, and is recovered the same way. The first transfer is
//! not retried directly, because it blocks the queue, and therefore also reconnection.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use starling_core::failure::{FailureCause, TaskFailure};
use starling_core::fixed::{FixedMap, FixedSet};
use starling_core::ids::{JobId, TaskId, WorkerId};
use starling_core::protocol::ClientMessage::{self, Base};
use starling_core::wire::{FromClient, ResultAt};
use starling_link::background::spawn_on;
use starling_runtime::task::ClientError;
use starling_runtime::value::Encoded;
use tokio::sync::{Semaphore, oneshot};

use super::scatter::{PutFailure, put_on};
use super::writer::Queued;
use super::{JobClient, JobState};

/// The delay before retrying when no worker has accepted a value.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of values that are sent again at the same time.
const CONCURRENT_RESENDS_MAX: usize = 16;

/// A scattered value that the client can resend for as long as this handle exists.
pub struct ResendableValue {
    /// The workers that the program has named.
    workers: Vec<String>,
    copies: u32,
    nbytes: u64,
    state: Mutex<ValueState>,
}

struct ValueState {
    /// `None` once the value has been freed.
    encoded: Option<Encoded>,
    /// True once a worker has held the value. From then on any worker may hold it, if the named workers are gone.
    was_placed: bool,
    /// The reason why no worker accepts the value.
    refusal: Option<ClientError>,
}

impl ResendableValue {
    /// The size of the value in bytes.
    pub fn nbytes(&self) -> u64 {
        self.nbytes
    }

    /// Frees the value. If its workers are lost from now on, it is lost.
    pub fn give_up(&self) {
        self.state().encoded = None;
    }

    fn state(&self) -> MutexGuard<'_, ValueState> {
        self.state.lock()
    }
}

/// The values that a client can send again.
pub(super) struct ResendState {
    /// True once the scheduler has been notified that this client resends values.
    is_offered: bool,
    values: FixedMap<u32, Weak<ResendableValue>>,
    /// The number of entries at which dropped values are pruned.
    prune_at: usize,
    /// The values that the current scheduler has requested, and that are in flight.
    requested: FixedSet<u32>,
    /// The generation of the current link. Worker ids are valid only within one link.
    link_generation: u64,
    transfers: Arc<Semaphore>,
}

impl Default for ResendState {
    fn default() -> ResendState {
        let (values, requested, transfers) =
            (FixedMap::default(), FixedSet::default(), Semaphore::new(CONCURRENT_RESENDS_MAX).into());
        ResendState { is_offered: false, values, prune_at: 0, requested, link_generation: 0, transfers }
    }
}

impl ResendState {
    fn insert(&mut self, index: u32, value: &Arc<ResendableValue>) {
        if self.values.len() >= self.prune_at {
            self.values.retain(|_, value| value.strong_count() > 0);
            self.prune_at = 2 * self.values.len() + 64;
        }
        self.values.insert(index, Arc::downgrade(value));
    }

    /// True if the scheduler waits for a value that no worker has taken yet.
    pub(super) fn is_sending(&self) -> bool {
        !self.requested.is_empty()
    }

    fn get(&self, index: u32) -> Option<Arc<ResendableValue>> {
        self.values.get(&index)?.upgrade()
    }

    /// The error to report for a failure. If no worker accepted a value, the scheduler knows only that it is missing.
    pub(super) fn error_of(&self, failure: TaskFailure, job: JobId) -> ClientError {
        let lost = match failure.cause {
            FailureCause::DataLost { input } if input.job == job => self.get(input.index),
            _ => None,
        };
        lost.and_then(|value| value.state().refusal.clone()).unwrap_or(ClientError::Failed(failure))
    }
}

impl JobClient {
    /// Puts a value on one worker, or on up to `copies` of the named ones. Does not wait.
    pub(crate) fn scatter_resendable(
        &self,
        encoded: Encoded,
        workers: Vec<String>,
        copies: u32,
    ) -> (TaskId, Arc<ResendableValue>) {
        let nbytes = encoded.nbytes();
        let state = Mutex::new(ValueState { encoded: Some(encoded), was_placed: false, refusal: None });
        let value = Arc::new(ResendableValue { workers, copies, nbytes, state });
        let (placed, placed_rx) = oneshot::channel();
        let mut state = self.lock();
        if let Err(error) = self.check_not_viewer("scatter").and_then(|()| state.check_not_lost()) {
            return (TaskId::new(self.job, state.fail_unsent(error)), value);
        }
        if !std::mem::replace(&mut state.resending.is_offered, true) {
            state.queue.push_back(Queued::Message(self.offer()));
        }
        let task = TaskId::new(self.job, state.next_index());
        let link_generation = state.resending.link_generation;
        state.resending.insert(task.index, &value);
        state.queue.push_back(Queued::Scatter { index: task.index, placed: placed_rx });
        drop(state);
        self.queued.notify_one();
        let shared_value = Arc::clone(&value);
        self.spawn(async move |client| {
            let holders = client.put(task, &shared_value).await.ok();
            let mut state = client.lock();
            // The next scheduler knows these workers by other ids.
            let holders = holders.filter(|_| state.resending.link_generation == link_generation);
            if let Some(holders) = &holders
                && state.tasks.get(&task.index).is_some_and(|entry| entry.outcome.is_none())
            {
                state.settle(task.index, Ok(ResultAt::Workers(SmallVec::from(holders.as_slice()))));
            }
            // Sent last, so that the scheduler's reply also arrives last.
            let _ = placed.send(holders.map(|holders| (holders, nbytes)));
        });
        (task, value)
    }

    fn offer(&self) -> ClientMessage {
        ClientMessage::OfferResend { job: self.job }
    }

    /// The message that notifies a scheduler that this client resends values, if it does.
    pub(crate) fn offer_to_resend(&self) -> Option<ClientMessage> {
        self.lock().resending.is_offered.then(|| self.offer())
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(&self, work: impl FnOnce(Arc<JobClient>) -> F) {
        if let Some((client, route)) = self.weak_self.upgrade().zip(self.route()) {
            spawn_on(&route.runtime, work(client));
        }
    }

    /// Tries each eligible worker once.
    async fn put(&self, task: TaskId, value: &ResendableValue) -> Result<Vec<WorkerId>, PutFailure> {
        let (encoded, was_placed) = {
            let state = value.state();
            (state.encoded.clone(), state.was_placed)
        };
        let encoded = encoded.ok_or(PutFailure { error: ClientError::Unreachable(task), is_final: true })?;
        let candidates = match self.find(&value.workers) {
            Err(error) if !was_placed => return Err(PutFailure { error, is_final: !self.workers().is_empty() }),
            found => found.unwrap_or_default(),
        };
        let copies = if candidates.is_empty() { 1 } else { value.copies as usize };
        let targets = self.lock().next_targets(&candidates);
        let holders = put_on(&self.mesh, task, encoded, targets, copies).await?;
        value.state().was_placed = true;
        Ok(holders)
    }

    /// Responds to the scheduler's report of a lost output. The client cannot tell whether an output that it has
    /// dropped was scattered, so it always replies, and the scheduler ignores the reply for computed outputs.
    pub(super) fn resend(&self, state: &mut JobState, task: TaskId) {
        let Some(value) = state.resending.get(task.index).as_ref().map(Arc::downgrade) else {
            if state.resending.is_offered {
                state.report_resent(task, 0, Vec::new());
            }
            return;
        };
        if !state.resending.requested.insert(task.index) {
            return;
        }
        let (link_generation, transfers) = (state.resending.link_generation, Arc::clone(&state.resending.transfers));
        self.spawn(async move |client| {
            let _permit = transfers.acquire().await;
            let (nbytes, holders) = client.put_with_retries(task, &value, link_generation).await.unwrap_or_default();
            let mut state = client.lock();
            if state.resending.link_generation == link_generation && state.lost.is_none() {
                state.resending.requested.remove(&task.index);
                state.report_resent(task, nbytes, holders);
                drop(state);
                client.queued.notify_one();
            }
        });
    }

    /// Retries until a worker accepts the value, and returns its size and holders. `None` if the value was dropped, no
    /// worker will accept it, or the link on which it was requested has closed.
    async fn put_with_retries(
        &self,
        task: TaskId,
        value: &Weak<ResendableValue>,
        link_generation: u64,
    ) -> Option<(u64, Vec<WorkerId>)> {
        loop {
            let value = value.upgrade().filter(|value| value.state().encoded.is_some())?;
            // A named worker may not have registered at this scheduler yet.
            if !value.workers.is_empty() {
                self.settled_workers().await.ok()?;
            }
            match self.put(task, &value).await {
                Ok(holders) => return Some((value.nbytes, holders)),
                Err(PutFailure { error, is_final: true }) => {
                    value.state().refusal = Some(error);
                    return None;
                }
                Err(_) => drop(value),
            }
            tokio::time::sleep(RETRY_DELAY).await;
            let state = self.lock();
            if state.resending.link_generation != link_generation || state.lost.is_some() {
                return None;
            }
        }
    }
}

impl JobState {
    fn report_resent(&mut self, task: TaskId, nbytes: u64, holders: Vec<WorkerId>) {
        let values = vec![(task.index, nbytes, holders)];
        self.queue.push_back(Queued::Message(Base(FromClient::Scattered { job: task.job, values })));
    }

    /// Clears the previous scheduler's requests. The new scheduler requests whatever it is missing.
    pub(super) fn reset_resend_state(&mut self, job: JobId) {
        self.resending.link_generation += 1;
        self.resending.requested.clear();
        let is_resend_report = |queued: &Queued| matches!(queued, Queued::Message(Base(FromClient::Scattered { .. })));
        self.queue.retain(|queued| !is_resend_report(queued));
        // The scheduler assumes that the client knows where it scattered a value, but those locations were just
        // cleared.
        let unreported = self.queue.iter().filter_map(|queued| match queued {
            Queued::Scatter { index, .. } => Some(TaskId::new(job, *index)),
            _ => None,
        });
        let location_requests: Vec<_> =
            unreported.map(|task| FromClient::Unreachable { task, holders: Vec::new() }).collect();
        self.queue.extend(location_requests.into_iter().map(Base).map(Queued::Message));
    }
}

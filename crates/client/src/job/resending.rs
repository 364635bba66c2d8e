//! Scattered values that the client keeps, and sends again when the scheduler finds them on no worker.
//!
//! A value whose first transfer fails is reported without holders, and so takes the same way. That transfer is not
//! repeated by itself, because the queue waits for it, and with the queue the link to the next scheduler.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use starling_core::failure::{FailureCause, TaskFailure};
use starling_core::fixed::{FixedMap, FixedSet};
use starling_core::ids::{JobId, TaskId, WorkerId};
use starling_core::protocol::ClientMessage::{self, Released};
use starling_core::wire::{FromClient, ResultAt};
use starling_link::background::spawn_on;
use starling_runtime::task::ClientError;
use starling_runtime::value::Encoded;
use tokio::sync::{Semaphore, oneshot};

use super::scattering::{Refusal, put_on};
use super::sending::Queued;
use super::{JobClient, JobState};

/// The pause after no worker has taken a value.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// The largest number of values that are sent again at the same time.
const AT_ONCE_MAX: usize = 16;

/// A scattered value that the client can send again as long as this exists.
pub struct ResendableValue {
    /// The workers that the program has named.
    workers: Vec<String>,
    copies: u32,
    nbytes: u64,
    state: Mutex<ValueState>,
}

struct ValueState {
    /// `None` once it is given up.
    encoded: Option<Encoded>,
    /// True once a worker has had it. From then on, any worker will do if the named ones are gone.
    was_placed: bool,
    /// The reason why no worker takes it.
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
pub(super) struct Resending {
    /// True once the scheduler was told of that.
    is_offered: bool,
    values: FixedMap<u32, Weak<ResendableValue>>,
    /// The number of values at which those that are gone are removed.
    weed_at: usize,
    /// The values that the present scheduler has asked for, and that are on their way.
    asked: FixedSet<u32>,
    /// The number of links before the present one. Ids of workers hold only on one link.
    link: u64,
    transfers: Arc<Semaphore>,
}

impl Default for Resending {
    fn default() -> Resending {
        let (values, asked, transfers) = (FixedMap::default(), FixedSet::default(), Semaphore::new(AT_ONCE_MAX).into());
        Resending { is_offered: false, values, weed_at: 0, asked, link: 0, transfers }
    }
}

impl Resending {
    fn insert(&mut self, index: u32, value: &Arc<ResendableValue>) {
        if self.values.len() >= self.weed_at {
            self.values.retain(|_, value| value.strong_count() > 0);
            self.weed_at = 2 * self.values.len() + 64;
        }
        self.values.insert(index, Arc::downgrade(value));
    }

    /// True if the scheduler waits for a value that no worker has taken yet.
    pub(super) fn is_sending(&self) -> bool {
        !self.asked.is_empty()
    }

    fn get(&self, index: u32) -> Option<Arc<ResendableValue>> {
        self.values.get(&index)?.upgrade()
    }

    /// The error for a failure. If no worker has taken a value, the scheduler knows only that it is not there.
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
        let (placed, on) = oneshot::channel();
        let mut state = self.lock();
        if let Err(error) = self.check_not_viewer("scatter").and_then(|()| state.check_not_lost()) {
            return (TaskId::new(self.job, state.fail_unsent(error)), value);
        }
        if !std::mem::replace(&mut state.resending.is_offered, true) {
            state.queue.push_back(Queued::Message(self.offer()));
        }
        let task = TaskId::new(self.job, state.next_index());
        let link = state.resending.link;
        state.resending.insert(task.index, &value);
        state.queue.push_back(Queued::Scatter { index: task.index, placed: on });
        drop(state);
        self.queued.notify_one();
        let kept = Arc::clone(&value);
        self.spawn(async move |client| {
            let holders = client.put(task, &kept).await.ok();
            let mut state = client.lock();
            // The next scheduler knows these workers by other ids.
            let holders = holders.filter(|_| state.resending.link == link);
            if let Some(holders) = &holders
                && state.tasks.get(&task.index).is_some_and(|entry| entry.outcome.is_none())
            {
                state.settle(task.index, Ok(ResultAt::Workers(SmallVec::from_slice(holders))));
            }
            // This comes last, so that the scheduler's answer does.
            let _ = placed.send(holders.map(|holders| (holders, nbytes)));
        });
        (task, value)
    }

    fn offer(&self) -> ClientMessage {
        ClientMessage::OfferResend { job: self.job }
    }

    /// The message that tells a scheduler that this client sends values again, if it does.
    pub(crate) fn offer_to_resend(&self) -> Option<ClientMessage> {
        self.lock().resending.is_offered.then(|| self.offer())
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(&self, work: impl FnOnce(Arc<JobClient>) -> F) {
        if let Some((client, route)) = self.own.upgrade().zip(self.route()) {
            spawn_on(&route.runtime, work(client));
        }
    }

    /// Tries each worker that may have the value once.
    async fn put(&self, task: TaskId, value: &ResendableValue) -> Result<Vec<WorkerId>, Refusal> {
        let (encoded, was_placed) = {
            let state = value.state();
            (state.encoded.clone(), state.was_placed)
        };
        let encoded = encoded.ok_or(Refusal { error: ClientError::Unreachable(task), is_final: true })?;
        let among = match self.find(&value.workers) {
            Err(error) if !was_placed => return Err(Refusal { error, is_final: !self.workers().is_empty() }),
            found => found.unwrap_or_default(),
        };
        let copies = if among.is_empty() { 1 } else { value.copies as usize };
        let targets = self.lock().next_targets(&among);
        let holders = put_on(&self.mesh, task, encoded, targets, copies).await?;
        value.state().was_placed = true;
        Ok(holders)
    }

    /// Answers the scheduler's news that an output is lost. It ignores the answer unless that is a scattered value, which
    /// this client does not know of those that it has dropped.
    pub(super) fn resend(&self, state: &mut JobState, task: TaskId) {
        let Some(value) = state.resending.get(task.index).as_ref().map(Arc::downgrade) else {
            if state.resending.is_offered {
                state.answer_resent(task, 0, Vec::new());
            }
            return;
        };
        if !state.resending.asked.insert(task.index) {
            return;
        }
        let (link, transfers) = (state.resending.link, Arc::clone(&state.resending.transfers));
        self.spawn(async move |client| {
            let _permit = transfers.acquire().await;
            let (nbytes, holders) = client.put_again(task, &value, link).await.unwrap_or_default();
            let mut state = client.lock();
            if state.resending.link == link && state.lost.is_none() {
                state.resending.asked.remove(&task.index);
                state.answer_resent(task, nbytes, holders);
                drop(state);
                client.queued.notify_one();
            }
        });
    }

    /// Tries until a worker takes the value. Returns its size and its holders; `None` if it is gone, if no worker will
    /// take it, or if the link has ended over which it was asked for.
    async fn put_again(&self, task: TaskId, value: &Weak<ResendableValue>, link: u64) -> Option<(u64, Vec<WorkerId>)> {
        loop {
            let value = value.upgrade().filter(|value| value.state().encoded.is_some())?;
            // A named worker may not have registered at this scheduler yet.
            if !value.workers.is_empty() {
                self.settled_workers().await.ok()?;
            }
            match self.put(task, &value).await {
                Ok(holders) => return Some((value.nbytes, holders)),
                Err(Refusal { error, is_final: true }) => {
                    value.state().refusal = Some(error);
                    return None;
                }
                Err(_) => drop(value),
            }
            tokio::time::sleep(RETRY_AFTER).await;
            let state = self.lock();
            if state.resending.link != link || state.lost.is_some() {
                return None;
            }
        }
    }
}

impl JobState {
    fn answer_resent(&mut self, task: TaskId, nbytes: u64, holders: Vec<WorkerId>) {
        let values = vec![(task.index, nbytes, holders)];
        self.queue.push_back(Queued::Message(Released(FromClient::Scattered { job: task.job, values })));
    }

    /// Forgets what the last scheduler has asked for. The next one asks for what it lacks.
    pub(super) fn forget_resending(&mut self, job: JobId) {
        self.resending.link += 1;
        self.resending.asked.clear();
        let is_answer = |queued: &Queued| matches!(queued, Queued::Message(Released(FromClient::Scattered { .. })));
        self.queue.retain(|queued| !is_answer(queued));
        // The scheduler takes it that the client knows where it has put a value. It has just forgotten that.
        let unreported = self.queue.iter().filter_map(|queued| match queued {
            Queued::Scatter { index, .. } => Some(TaskId::new(job, *index)),
            _ => None,
        });
        let questions: Vec<_> = unreported.map(|task| FromClient::Unreachable { task, holders: Vec::new() }).collect();
        self.queue.extend(questions.into_iter().map(Released).map(Queued::Message));
    }
}

//! Request checks: every request gets exactly one response of the right kind, explanations match the scheduler's state,
//! and cancelled tasks do not run.

use std::collections::BTreeMap;

use starling_core::explain::{Explanation, ObstacleKind, Why};
use starling_core::ids::{JobId, TaskId, WorkerId};
use starling_core::protocol::INPUT_SET_NAME;
use starling_core::scheduler::{Scheduler, TaskState};
use starling_core::share::Weight;
use starling_core::wire::FromClient;

/// An outstanding client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientRequest {
    WhoHas,
    Explain(TaskId),
    Replicate,
    Rebalance,
    Retire(Vec<WorkerId>),
    Keep,
    CancelOther,
    /// The shares of all jobs, among which the client's own must have this weight.
    Shares(Weight),
}

/// A client's outstanding requests, by token.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    outstanding: BTreeMap<u64, ClientRequest>,
}

impl Requests {
    pub(crate) fn insert(&mut self, token: u64, request: ClientRequest) {
        self.outstanding.insert(token, request);
    }

    pub(crate) fn get(&self, token: u64) -> Option<&ClientRequest> {
        self.outstanding.get(&token)
    }

    /// Records a response. Fails if no outstanding request matches, for example because it is a duplicate.
    pub(crate) fn record_response(
        &mut self,
        token: u64,
        is_expected: impl Fn(&ClientRequest) -> bool,
    ) -> Result<(), String> {
        match self.outstanding.remove(&token) {
            Some(request) if is_expected(&request) => Ok(()),
            other => Err(format!("request {token} has a wrong or duplicate response: {other:?}")),
        }
    }

    /// The first open request.
    pub(crate) fn first_outstanding(&self) -> Option<(&u64, &ClientRequest)> {
        self.outstanding.first_key_value()
    }
}

/// Fails unless an explanation agrees with the scheduler's state.
pub(crate) fn check_explanation(scheduler: &Scheduler, explanation: &Explanation) -> Result<(), String> {
    let task = explanation.task;
    let state = scheduler.state(task);
    let name_of = |worker: WorkerId| scheduler.worker(worker).map(|view| view.info.name).unwrap_or_default();
    let is_accurate = match &explanation.why {
        Why::Forgotten | Why::Kept { .. } => state == TaskState::Forgotten,
        Why::Released => state == TaskState::Released,
        Why::Waiting { inputs, .. } => {
            let is_consistent = |input: TaskId, reported: TaskState| {
                scheduler.state(input) == reported && reported != TaskState::Memory
            };
            state == TaskState::Waiting
                && !inputs.is_empty()
                && inputs.iter().all(|input_state| is_consistent(input_state.task, input_state.state))
        }
        Why::Queued { queue_len, next, obstacles, .. } => {
            let is_full = obstacles.iter().all(|obstacle| obstacle.what != ObstacleKind::Free);
            state == TaskState::Queued && *queue_len > 0 && next.is_some() && is_full
        }
        Why::NoWorker { obstacles, .. } => {
            let is_excluded =
                |what: &ObstacleKind| matches!(what, ObstacleKind::Restricted | ObstacleKind::Lacks { .. });
            state == TaskState::NoWorker && obstacles.iter().all(|obstacle| is_excluded(&obstacle.what))
        }
        Why::Processing { worker, attempt, processing, .. } => {
            let assignment = scheduler.processing_on(task);
            assignment.is_some_and(|(id, current_attempt)| name_of(id) == *worker && current_attempt == *attempt)
                && *processing > 0
        }
        Why::Memory { workers, nbytes } => {
            let mut reported = workers.clone();
            let mut holders: Vec<String> = scheduler.who_has(task).into_iter().map(name_of).collect();
            reported.sort_unstable();
            holders.sort_unstable();
            let is_set = explanation.name == INPUT_SET_NAME;
            reported == holders && reported.is_empty() == is_set && scheduler.nbytes(task) == Some(*nbytes)
        }
        Why::Erred(failure) => scheduler.failure(task) == Some(failure),
    };
    if is_accurate { Ok(()) } else { Err(format!("{task} is {state:?}, but its explanation is {explanation:?}")) }
}

/// Fails if a task that a client has just cancelled is still pending.
pub(crate) fn check_cancelled(scheduler: &Scheduler, message: &FromClient) -> Result<(), String> {
    let is_pending = |state: &TaskState| {
        matches!(state, TaskState::Waiting | TaskState::Queued | TaskState::NoWorker | TaskState::Processing)
    };
    let still_pending = match message {
        FromClient::Cancel { tasks } => tasks.iter().find(|task| is_pending(&scheduler.state(**task))).copied(),
        FromClient::CancelJob { job } => has_pending_tasks(scheduler, *job).then(|| TaskId::new(*job, u32::MAX)),
        _ => None,
    };
    match still_pending {
        Some(task) => Err(format!("{task} was cancelled, and is {:?}", scheduler.state(task))),
        None => Ok(()),
    }
}

/// Returns true if the job has an unfinished task.
pub(crate) fn has_pending_tasks(scheduler: &Scheduler, job: JobId) -> bool {
    let pending = [TaskState::Waiting, TaskState::Queued, TaskState::NoWorker, TaskState::Processing];
    let jobs = scheduler.jobs();
    let view = jobs.iter().find(|view| view.job == job);
    view.is_some_and(|view| pending.into_iter().any(|state| view.counts.get(state) > 0))
}

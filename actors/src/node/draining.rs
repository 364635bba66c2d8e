//! Draining: retires a worker after its running tasks finish, however long they take.
//!
//! The scheduler retires its last worker immediately. A draining worker ignores that while it is busy, and repeats its
//! request periodically. So it also transfers its outputs to a replacement worker that has joined meanwhile.
//!
//! A suspended task on the last worker may wait for a task that will never start. It gets only the time limit, which
//! starts when no other worker runs a task.

use std::time::Duration;

use starling_client::Scope;
use starling_core::explain::Why;
use starling_core::worker::Worker;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::worker_actor::WorkerInput;
use super::{Node, RetirementHandle};

/// The time between two requests to leave.
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which the last worker keeps its outputs after its last task or transfer, so that clients get them.
const LINGER: Duration = Duration::from_secs(2);
/// How long a worker counts as the last one after the scheduler retired it. Replies to its requests may be late.
const LAST_WORKER_PERIOD: Duration = Duration::from_secs(10);
/// The interval and the timeout of checks for running tasks on other workers.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The largest number of tasks in one such check.
const CHECKED_TASKS_MAX: usize = 1_024;

/// A command for the worker actor.
pub(crate) enum DrainCommand {
    /// Starts no further task, and requests retirement.
    RequestRetirement { keep_alive: KeepAlive, activity: oneshot::Sender<Activity> },
    /// Starts no further task, because the whole cluster ends. A suspended task counts as stalled.
    Finish { activity: oneshot::Sender<Activity> },
    /// Stops draining: the worker leaves as soon as the scheduler allows it.
    Stop,
}

/// The state of a draining worker's tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// There are none.
    Idle,
    /// All are suspended, and no worker starts further tasks.
    Stalled,
    /// One runs, or is suspended while another worker could run the tasks that it waits for.
    Running,
}

/// What keeps a worker running although the scheduler has retired it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeepAlive {
    Tasks,
    TasksAndOutputs,
}

/// The worker actor's drain state.
#[derive(Default)]
pub(super) struct DrainState {
    /// `None` if the worker leaves as soon as the scheduler allows it.
    pub(super) keep_alive: Option<KeepAlive>,
    /// When the scheduler last retired the worker.
    retired_at: Option<Instant>,
}

impl DrainState {
    /// Records that the scheduler retired the worker. Returns true if the worker keeps running.
    pub(super) fn postpones_retirement(&mut self, worker: &Worker) -> bool {
        self.retired_at = Some(Instant::now());
        let has_outputs = || !worker.has_what().is_empty();
        self.keep_alive.is_some_and(|keep_alive| {
            worker.executing_len() > 0 || keep_alive == KeepAlive::TasksAndOutputs && has_outputs()
        })
    }

    pub(super) fn activity(&self, worker: &Worker) -> Activity {
        let is_last = self.retired_at.is_some_and(|at| at.elapsed() < LAST_WORKER_PERIOD);
        match worker.executing_len() {
            0 => Activity::Idle,
            _ if is_last && !worker.is_busy() => Activity::Stalled,
            _ => Activity::Running,
        }
    }
}

impl Node {
    /// As [`retire`](Node::retire), but running tasks are finished even if this is the last worker, and `time_limit`
    /// starts when they finish. On the last worker, seceded tasks count as running only while
    /// `has_seceded_work` returns true.
    pub async fn retire_after_tasks(&self, time_limit: Duration, has_seceded_work: fn() -> bool) -> bool {
        let Some(retirement) = &self.parts().retirement else { return false };
        tokio::select! {
            is_retired = self.wait_until_retired(retirement) => is_retired,
            () = self.drain(retirement, time_limit, has_seceded_work) => false,
        }
    }

    /// Repeats the retirement request until no task has run for `time_limit`.
    async fn drain(&self, retirement: &RetirementHandle, time_limit: Duration, has_seceded_work: fn() -> bool) {
        let (mut last_run_at, mut sent_at, mut sent_bytes) = (Instant::now(), Instant::now(), self.mesh().sent_bytes());
        let (mut previous_activity, mut checked_at) = (Activity::Running, Instant::now());
        while last_run_at.elapsed() < time_limit {
            if self.mesh().is_sending() || sent_bytes != self.mesh().sent_bytes() {
                (sent_at, sent_bytes) = (Instant::now(), self.mesh().sent_bytes());
            }
            let lingers = previous_activity != Activity::Idle || last_run_at.max(sent_at).elapsed() < LINGER;
            let keep_alive = if lingers { KeepAlive::TasksAndOutputs } else { KeepAlive::Tasks };
            let (activity, activity_rx) = oneshot::channel();
            retirement.inbox.push(WorkerInput::Drain(DrainCommand::RequestRetirement { keep_alive, activity }));
            let activity = activity_rx.await.unwrap_or(Activity::Idle);
            sleep(REQUEST_INTERVAL).await;
            let has_run = match activity {
                Activity::Running => true,
                Activity::Idle => previous_activity != Activity::Idle,
                Activity::Stalled if has_seceded_work() => true,
                Activity::Stalled if checked_at.elapsed() < CHECK_INTERVAL => false,
                Activity::Stalled => {
                    let others_are_busy = timeout(CHECK_INTERVAL, Box::pin(self.other_workers_are_busy())).await;
                    checked_at = Instant::now();
                    matches!(others_are_busy, Ok(Some(true)))
                }
            };
            if has_run {
                last_run_at = Instant::now();
            }
            previous_activity = activity;
        }
    }

    /// Whether another worker, which may be draining too, has a task that is not suspended. `None` if the scheduler
    /// does not respond.
    async fn other_workers_are_busy(&self) -> Option<bool> {
        let cluster = self.cluster().await.ok()?;
        let mut processing = cluster.processing(Scope::All).await.ok()?;
        processing.remove(&self.id());
        for (task, _) in processing.into_values().flatten().take(CHECKED_TASKS_MAX) {
            if matches!(cluster.explain_task(task).await.ok()?.why, Why::Processing { is_suspended: false, .. }) {
                return Some(true);
            }
        }
        Some(false)
    }
}

//! Fire-and-forget tasks, which run to completion without a future, even after the client has disconnected.
//!
//! The client holds such a task until it finishes, so that it can report a failure and resubmit the task after a
//! failover. Before disconnecting, it waits until the scheduler has the tasks and workers have their scattered inputs.

use std::time::Duration;

use starling_core::ids::{JobId, TaskId};
use starling_core::protocol::ClientMessage;
use starling_core::wire::ResultAt;
use starling_runtime::task::{ClientError, FutureStatus, current_origin};
use tokio::time::{sleep, timeout};

use super::warnings::print_unless_logged;
use super::writer::Queued;
use super::{IDS_MAX, JobClient, JobState};

/// How long a disconnecting client waits for the cluster to accept its fire-and-forget tasks.
pub(super) const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before the client logs why it is waiting.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(3);
/// The interval at which the client checks that workers have received the scattered values.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An unfinished fire-and-forget task.
pub(super) struct UnawaitedTask {
    task: TaskId,
    /// The job of the client whose work it is.
    origin: JobId,
    /// True once the task's futures are dropped.
    is_dropped: bool,
}

impl JobClient {
    /// Marks a task of this job to run to completion, even if its futures are dropped and the client disconnects.
    pub(crate) fn fire_and_forget(&self, task: TaskId) {
        let origin = current_origin().unwrap_or(self.job);
        let mut state = self.lock();
        match state.tasks.get(&task.index).map(|entry| &entry.outcome) {
            Some(None) => {
                state.fire_and_forget_tasks.insert(task.index, UnawaitedTask { task, origin, is_dropped: false })
            }
            Some(Some(Err(error))) => {
                let error = error.clone();
                return state.report_unawaited_failure(task, origin, &error);
            }
            Some(Some(Ok(_))) | None => return,
        };
        match state.queue.back_mut() {
            Some(Queued::Message(ClientMessage::FireAndForget { tasks })) if tasks.len() < IDS_MAX => tasks.push(task),
            _ => state.queue.push_back(Queued::Message(ClientMessage::FireAndForget { tasks: vec![task] })),
        }
        drop(state);
        self.queued.notify_one();
    }

    /// An unfinished fire-and-forget task, unless the cluster ends with this client.
    pub(super) fn task_to_hand_over(&self) -> Option<TaskId> {
        let task = self.lock().fire_and_forget_tasks.values().next().map(|unawaited| unawaited.task);
        task.filter(|_| self.embedded().is_none())
    }

    /// Waits until the fire-and-forget tasks do not need this client any more. Logs an error if that fails, also when
    /// this future is dropped.
    pub(crate) fn hand_over_tasks(&self) -> impl Future<Output = ()> + Send + use<> {
        let client = self.weak_self.upgrade().zip(self.task_to_hand_over());
        let unconfirmed = HandOverGuard(client.is_some());
        async move {
            let mut unconfirmed = unconfirmed;
            let Some((client, task)) = client else { return };
            let mut confirming = std::pin::pin!(client.confirm_hand_over(task));
            let mut outcome = timeout(WAIT_NOTICE_DELAY, &mut confirming).await;
            if outcome.is_err() {
                let text =
                    "waiting for the scheduler to take the fire-and-forget tasks, and for a worker to take their data";
                report_error(&format!("{text}, for up to {} s", HAND_OVER_TIMEOUT.as_secs()));
                outcome = timeout(HAND_OVER_TIMEOUT - WAIT_NOTICE_DELAY, confirming).await;
            }
            unconfirmed.0 = !matches!(outcome, Ok(Ok(())));
        }
    }

    async fn confirm_hand_over(&self, task: TaskId) -> Result<(), ClientError> {
        loop {
            // The scheduler replies after processing all earlier messages, and after requesting any missing values.
            self.who_has(&[task]).await?;
            let is_done = {
                let state = self.lock();
                !state.resending.is_sending() && state.queue.iter().all(|queued| matches!(queued, Queued::Release(_)))
            };
            if is_done {
                return self.who_has(&[task]).await.map(drop);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// A guard that, if dropped while true, warns that fire-and-forget tasks may be lost.
struct HandOverGuard(bool);

impl Drop for HandOverGuard {
    fn drop(&mut self) {
        if self.0 {
            report_error("disconnecting before the cluster has accepted all fire-and-forget tasks: some may not run");
        }
    }
}

/// Logs an error that cannot be returned to a caller.
fn report_error(text: &str) {
    tracing::error!("{text}");
    print_unless_logged(text);
}

impl JobState {
    /// Logs the failure of a fire-and-forget task, and keeps it for `wait_for_nested`. Since no one awaits the task, the
    /// failure also goes to stderr if the program has no log subscriber.
    fn report_unawaited_failure(&mut self, task: TaskId, origin: JobId, error: &ClientError) {
        let status = FutureStatus::of::<()>(Some(Err(error)));
        if status == FutureStatus::Error {
            tracing::error!(%task, %error, "a fire-and-forget task has failed");
            print_unless_logged(&format!("a fire-and-forget task has failed: {error}"));
        } else {
            tracing::warn!(%task, %error, "a fire-and-forget task did not complete");
        }
        if status != FutureStatus::Cancelled {
            self.unawaited_failures.add(origin, task, error);
        }
    }

    /// The messages that redeclare the fire-and-forget tasks after a reconnect.
    pub(super) fn fire_and_forget_messages(&self) -> Vec<ClientMessage> {
        let tasks: Vec<TaskId> = self.fire_and_forget_tasks.values().map(|unawaited| unawaited.task).collect();
        tasks.chunks(IDS_MAX).map(|tasks| ClientMessage::FireAndForget { tasks: tasks.to_vec() }).collect()
    }

    /// Records that a task's futures were dropped. Returns true if the task must still run to completion.
    pub(super) fn keeps_running(&mut self, index: u32) -> bool {
        self.fire_and_forget_tasks.get_mut(&index).map(|unawaited| unawaited.is_dropped = true).is_some()
    }

    /// Records that a task has finished, and releases its result if it is fire-and-forget.
    pub(super) fn finish_fire_and_forget(&mut self, index: u32, outcome: &Result<ResultAt, ClientError>) {
        let Some(UnawaitedTask { task, origin, is_dropped }) = self.fire_and_forget_tasks.remove(&index) else {
            return;
        };
        if let Err(error) = outcome {
            self.report_unawaited_failure(task, origin, error);
        }
        if is_dropped {
            self.release_task(task);
        }
    }
}

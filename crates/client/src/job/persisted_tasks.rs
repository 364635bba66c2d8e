//! Persisted tasks: listing, publishing, watching and forgetting the detached jobs and data sets of any client.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use starling_core::failure::{FailureCause, TaskFailure};
use starling_core::ids::TaskId;
use starling_core::protocol::ClientMessage::Base;
use starling_core::wire::{FromClient, JobSummary, KeptName, ResultAt, ToClient};
use starling_runtime::task::{ClientError, FutureStatus, ResultSource};
use starling_runtime::value::Value;

use super::fetch::FutureOrigin;
use super::requests::unexpected_reply;
use super::writer::Queued;
use super::{FIRST_UNSENT_INDEX, IDS_MAX, JobClient, JobState, TaskEntry};

/// A persisted task that this client watches.
#[derive(Default)]
pub(super) struct PersistedTask {
    pub(super) entry: TaskEntry,
    /// The reference count: one for each separately requested group of futures.
    ref_count: usize,
    /// The task that copies the output into the client's own job, if a call takes the output as an argument.
    pub(super) copy_task: Option<u32>,
}

/// The result source for futures of persisted tasks. It is a separate type from the client, so that these futures can
/// be distinguished from those of the client's own job.
pub(crate) struct PersistedResults(pub(crate) Arc<JobClient>);

impl ResultSource for PersistedResults {
    fn release(&self, task: TaskId) {
        let mut state = self.0.lock();
        let Some(watched) = state.watched.get_mut(&task) else { return };
        watched.ref_count = watched.ref_count.saturating_sub(1);
        if watched.ref_count > 0 {
            return;
        }
        let Some(PersistedTask { entry, copy_task, .. }) = state.watched.remove(&task) else { return };
        state.notifications.wake(entry.waiters);
        if let Some(copy_task) = copy_task {
            state.release_task(TaskId::new(self.0.job, copy_task));
            drop(state);
            self.0.queued.notify_one();
        }
    }

    fn cancel(&self, task: TaskId) {
        tracing::debug!(%task, "ignoring the cancellation of a kept task that this client only watches");
    }

    fn result(&self, task: TaskId) -> BoxFuture<'static, Result<Value, ClientError>> {
        let client = Arc::clone(&self.0);
        async move { client.fetch(FutureOrigin::Kept, task).await }.boxed()
    }

    fn finished(&self, task: TaskId) -> BoxFuture<'static, Result<(), ClientError>> {
        let client = Arc::clone(&self.0);
        async move { client.wait_for_outcome(FutureOrigin::Kept, task).await.map(drop) }.boxed()
    }

    fn accepted(&self, _: TaskId) -> BoxFuture<'static, Result<(), ClientError>> {
        std::future::ready(Ok(())).boxed()
    }

    fn status(&self, task: TaskId) -> FutureStatus {
        let state = self.0.lock();
        let outcome = state.watched.get(&task).and_then(|watched| watched.entry.outcome.as_ref());
        FutureStatus::of(outcome.map(|outcome| outcome.as_ref().map_err(AsRef::as_ref)))
    }

    fn keeper(&self) -> Option<usize> {
        Some(Arc::as_ptr(&self.0).addr())
    }
}

impl JobClient {
    /// All jobs of the cluster, by their ids.
    pub(crate) async fn jobs(&self) -> Result<Vec<JobSummary>, ClientError> {
        match self.ask(|token| FromClient::Jobs { token }).await? {
            ToClient::Jobs { jobs, .. } => Ok(jobs),
            _ => Err(unexpected_reply()),
        }
    }

    /// The wanted tasks of a detached job or data set. `None` if it does not exist.
    pub(crate) async fn persisted_tasks(&self, name: KeptName) -> Result<Option<Vec<TaskId>>, ClientError> {
        match self.ask(|token| FromClient::Kept { token, name }).await? {
            ToClient::Kept { tasks, .. } => Ok(tasks),
            _ => Err(unexpected_reply()),
        }
    }

    /// Asks the scheduler to persist tasks of this client's job under a name.
    pub(crate) async fn persist_tasks(
        &self,
        name: KeptName,
        tasks: &[TaskId],
        keeps_failures: bool,
    ) -> Result<(), ClientError> {
        for task in tasks {
            if task.index >= FIRST_UNSENT_INDEX {
                return Err(self.unsent_failure_of(*task).unwrap_or(ClientError::ForeignFuture(*task)));
            }
            // The scheduler can persist only tasks that it knows.
            match self.accepted(*task).await {
                Err(ClientError::Failed(_)) if keeps_failures => {}
                accepted => accepted?,
            }
        }
        let wanted = tasks.iter().map(|task| task.index).collect();
        let problem = self.request_action(|token| FromClient::Keep { token, name, job: self.job, wanted }).await?;
        if problem.is_empty() { Ok(()) } else { Err(ClientError::NotKept(problem)) }
    }

    /// Ends a detached job or data set. Returns its tasks, or `None` if it did not exist.
    pub(crate) async fn forget(&self, name: KeptName) -> Result<Option<Vec<TaskId>>, ClientError> {
        let Some(tasks) = self.persisted_tasks(name.clone()).await? else { return Ok(None) };
        let forget = name.clone();
        let problem = self.request_action(|token| FromClient::Forget { token, name: forget }).await?;
        // After a failover the request is resent, and the second attempt may find the job already forgotten.
        if problem.is_empty() || self.persisted_tasks(name).await?.is_none() {
            return Ok(Some(tasks));
        }
        Err(ClientError::NotForgotten(problem))
    }

    /// Sends a request, and returns the problem; empty if there was none.
    async fn request_action(&self, message: impl FnOnce(u64) -> FromClient) -> Result<String, ClientError> {
        match self.ask(message).await? {
            ToClient::Done { problem, .. } => Ok(problem),
            _ => Err(unexpected_reply()),
        }
    }

    /// Watches these tasks until their futures are released.
    pub(crate) fn watch(&self, tasks: &[TaskId]) -> Result<(), ClientError> {
        self.check_not_viewer("result")?;
        let mut state = self.lock();
        state.check_not_lost()?;
        for task in tasks {
            state.watched.entry(*task).or_default().ref_count += 1;
        }
        let messages = tasks.chunks(IDS_MAX).map(|tasks| FromClient::Watch { tasks: tasks.to_vec() });
        state.queue.extend(messages.map(Base).map(Queued::Message));
        drop(state);
        self.queued.notify_one();
        Ok(())
    }
}

impl JobState {
    pub(super) fn settle_watched(&mut self, task: TaskId, outcome: &Result<ResultAt, ClientError>) {
        if let Some(watched) = self.watched.get_mut(&task) {
            watched.entry.settle(outcome.clone(), &mut self.notifications);
        }
    }

    /// True if this failure is the reply to watching a task that is no longer persisted. Such a failure does not apply
    /// to the client's own task of the same id. The loss of a value is reported separately.
    pub(super) fn is_unknown_watch(&self, failure: &TaskFailure) -> bool {
        let is_unsettled = self.watched.get(&failure.task).is_some_and(|watched| watched.entry.outcome.is_none());
        is_unsettled && failure.cause == FailureCause::DataLost { input: failure.task }
    }

    pub(super) fn fail_watched(&mut self, error: &ClientError) {
        for watched in self.watched.values_mut().filter(|watched| watched.entry.outcome.is_none()) {
            watched.entry.settle(Err(error.clone()), &mut self.notifications);
        }
    }

    /// The messages that ask for the outcomes of watched tasks after a reconnect.
    pub(super) fn watch_messages(&mut self) -> Vec<FromClient> {
        self.queue.retain(|queued| !matches!(queued, Queued::Message(Base(FromClient::Watch { .. }))));
        let pending = self.watched.iter().filter(|(_, watched)| watched.entry.outcome.is_none());
        let pending: Vec<TaskId> = pending.map(|(task, _)| *task).collect();
        pending.chunks(IDS_MAX).map(|tasks| FromClient::Watch { tasks: tasks.to_vec() }).collect()
    }
}

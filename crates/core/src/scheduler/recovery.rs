//! Job recovery: clients resume their jobs after a scheduler failover or a reconnect.
//!
//! A client resubmits the part of its job that it may still need ([`FromClient::Restore`]), and workers report their
//! outputs and running tasks ([`inventory`](super::inventory)). A recovering scheduler only collects both, and acts on
//! them when the recovery ends, so that it has all reports first ([`restore`](super::restore)).
//!
//! Messages about a job that is not restored yet are deferred and replayed in order. During the recovery, so are
//! messages about persisted outputs. Every result that the client holds is announced again.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::failure::TaskFailure;
use crate::ids::{ClientId, JobId, TaskId};
use crate::ledger::{KeptEntry, KeptLabels};
use crate::protocol::ClientMessage::{self, Base};
use crate::protocol::Outputs;
use crate::share::Weight;
use crate::spec::TaskSpec;
use crate::wire::{FromClient, KeptName, SubmitError, ToClient};

use super::Scheduler;
use super::inventory::ORPHAN_GRACE_US;
use super::record::{Job, NO_CLIENT};

/// The maximum number of tasks that a client may restore of one job.
const RESTORED_TASKS_MAX: usize = 20_000_000;

/// The maximum size of the deferred messages: the number of tasks that they name, plus one for each message.
const DEFERRED_MAX: usize = 1_000_000;

/// The contents of a job, as its client restores them.
#[derive(Debug, Default)]
pub(super) struct JobContents {
    pub(super) tasks: Vec<TaskSpec>,
    pub(super) values: Vec<(u32, u64)>,
    pub(super) failed: Vec<(u32, TaskFailure)>,
}

impl JobContents {
    fn append(&mut self, mut other: JobContents) {
        self.tasks.append(&mut other.tasks);
        self.values.append(&mut other.values);
        self.failed.append(&mut other.failed);
    }

    fn len(&self) -> usize {
        self.tasks.len() + self.values.len() + self.failed.len()
    }
}

/// Messages that arrived before their job or name was restored, in order.
#[derive(Debug, Default)]
struct DeferredMessages {
    messages: Vec<(ClientId, ClientMessage)>,
    size: usize,
}

impl DeferredMessages {
    /// Adds a message, or returns it if there are too many.
    fn push(&mut self, client: ClientId, message: ClientMessage) -> Result<(), ClientMessage> {
        let size = match &message {
            Base(FromClient::Submit { tasks, .. }) => tasks.len(),
            Base(FromClient::Scattered { values, .. }) => values.len(),
            Base(FromClient::Keep { wanted, .. }) => wanted.len(),
            Base(FromClient::Release { tasks })
            | Base(FromClient::Cancel { tasks })
            | Base(FromClient::Watch { tasks })
            | Base(FromClient::Retry { tasks, .. })
            | Base(FromClient::WhoHas { tasks, .. })
            | Base(FromClient::Replicate { tasks, .. })
            | ClientMessage::LetCallsFinish { tasks, .. }
            | ClientMessage::LetWritesFinish { tasks, .. }
            | ClientMessage::FireAndForget { tasks } => tasks.len(),
            _ => 0,
        };
        if self.size + size >= DEFERRED_MAX {
            return Err(message);
        }
        self.size += size + 1;
        self.messages.push((client, message));
        Ok(())
    }
}

/// A job that is being restored. It has no client until that is complete, so that no notifications are sent.
#[derive(Debug)]
struct RestoringJob {
    client: ClientId,
    contents: JobContents,
    /// The index of the job's next task, once the last chunk has arrived.
    end: Option<u32>,
    /// The client's other messages about the job.
    deferred: DeferredMessages,
}

/// The jobs and persisted outputs that wait to be restored.
#[derive(Debug, Default)]
pub(super) struct RecoveryState {
    /// True while the scheduler gathers reports after its start.
    pub(super) is_in_progress: bool,
    restoring: BTreeMap<JobId, RestoringJob>,
    /// The persisted outputs from the ledger, until they are restored.
    persisted_entries: Vec<Arc<KeptEntry>>,
    /// The labels of their tasks, and the weights of their jobs.
    pub(super) labels: BTreeMap<KeptName, (Arc<KeptLabels>, Option<Weight>)>,
    /// Messages about persisted outputs that came before these were restored.
    deferred: DeferredMessages,
}

impl RecoveryState {
    /// True if this job is not completely restored yet.
    pub(super) fn is_restoring(&self, job: JobId) -> bool {
        self.restoring.contains_key(&job)
    }

    /// The client of a job that is not completely restored yet.
    pub(super) fn client_of(&self, job: JobId) -> Option<ClientId> {
        self.restoring.get(&job).map(|restoring| restoring.client)
    }

    /// True if no job is being restored and the recovery is over.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_in_progress && self.restoring.is_empty()
    }

    /// Drops the deferred messages of a client that is gone.
    pub(super) fn forget_client(&mut self, client: ClientId) {
        self.deferred.messages.retain(|(sender, _)| *sender != client);
    }
}

impl Scheduler {
    /// Drops a job that is being restored. Scattered values among its deferred messages become orphans.
    pub(super) fn abort_restore(&mut self, job: JobId) {
        let Some(restoring) = self.recovery.restoring.remove(&job) else { return };
        for (_, message) in restoring.deferred.messages {
            if let Base(FromClient::Scattered { values, .. }) = message {
                self.orphan_values(job, values);
            }
        }
    }

    /// Lets a client resume a job that it has opened before.
    pub(super) fn on_resume(&mut self, client: ClientId, token: u64, job: JobId, name: String, effects: &mut Outputs) {
        match self.recovery.client_of(job).or_else(|| self.cluster.jobs.job(job).map(|job| job.client)) {
            // Take the job over from its previous connection, whose messages are void because the client restores the
            // whole job.
            Some(owner) => {
                self.abort_restore(job);
                self.remove_job_from_backlog(owner, job);
                if let Some(jobs) = self.clients.get_mut(&owner) {
                    jobs.retain(|owned| *owned != job);
                }
                if let Some(job) = self.cluster.jobs.job_mut(job) {
                    job.client = NO_CLIENT;
                }
            }
            None => {
                // If the job was closed here, its attempts must not be issued again.
                self.cluster.attempts.after = self.cluster.attempts.after.max(self.cluster.attempts.closed);
                self.cluster.jobs.open_as(job, Job::new(NO_CLIENT, name));
            }
        }
        self.clients.entry(client).or_default().push(job);
        self.assign_client_build(client, job);
        let restoring =
            RestoringJob { client, contents: JobContents::default(), end: None, deferred: DeferredMessages::default() };
        self.recovery.restoring.insert(job, restoring);
        effects.send_to_client(client, ToClient::JobOpened { token, job, term: self.term });
    }

    /// Adds one chunk of a resumed job.
    pub(super) fn on_restore(
        &mut self,
        client: ClientId,
        job: JobId,
        token: u64,
        contents: JobContents,
        end: Option<u32>,
        effects: &mut Outputs,
    ) {
        if let Err(error) = self.check_restored(client, job, &contents) {
            return effects.send_to_client(client, ToClient::Rejected { token, error });
        }
        let Some(restoring) = self.recovery.restoring.get_mut(&job) else { return };
        restoring.contents.append(contents);
        restoring.end = end;
        effects.send_to_client(client, ToClient::Accepted { token });
        if end.is_some() && !self.recovery.is_in_progress {
            self.complete_restore(job, effects);
        }
    }

    /// Validates a chunk, except for its tasks' inputs, which may be in an earlier chunk.
    fn check_restored(&self, client: ClientId, job: JobId, contents: &JobContents) -> Result<(), SubmitError> {
        let restoring = self.recovery.restoring.get(&job);
        let is_open = |restoring: &&RestoringJob| restoring.client == client && restoring.end.is_none();
        let restoring = restoring.filter(is_open).ok_or(SubmitError::UnknownJob(job))?;
        if restoring.contents.len() + contents.len() > RESTORED_TASKS_MAX {
            return Err(SubmitError::TooManyTasks { tasks_max: RESTORED_TASKS_MAX as u64 });
        }
        if contents.values.iter().any(|(index, _)| *index == u32::MAX) {
            return Err(SubmitError::UnknownJob(job));
        }
        let mut unknown = Vec::new();
        for spec in &contents.tasks {
            if !is_task_of(job, spec) {
                return Err(SubmitError::UnknownJob(spec.task.job));
            }
            self.cluster.check_options(spec)?;
            if self.cluster.kinds.find(spec.kind).is_none() && unknown.len() < 100 {
                unknown.push(super::clients::unknown_kind_info(spec.kind));
            }
        }
        if unknown.is_empty() { Ok(()) } else { Err(SubmitError::UnknownKinds(unknown)) }
    }

    /// Defers a message if it concerns a job or a name that is not restored yet. Returns the message if it can be
    /// handled immediately.
    pub(super) fn defer(
        &mut self,
        client: ClientId,
        message: ClientMessage,
        effects: &mut Outputs,
    ) -> Option<ClientMessage> {
        let is_restoring = |job: JobId| self.recovery.client_of(job) == Some(client);
        let of_tasks = |tasks: &[TaskId]| tasks.iter().map(|task| task.job).find(|job| is_restoring(*job));
        let job = match &message {
            Base(FromClient::Submit { job, .. })
            | Base(FromClient::Scattered { job, .. })
            | Base(FromClient::CancelJob { job })
            | Base(FromClient::Keep { job, .. })
            | ClientMessage::LetCallsFinish { job, .. }
            | ClientMessage::LetWritesFinish { job, .. }
            | ClientMessage::StopCalls { job } => Some(*job).filter(|job| is_restoring(*job)),
            Base(FromClient::WhoHas { tasks, .. })
            | Base(FromClient::Replicate { tasks, .. })
            | Base(FromClient::Retry { tasks, .. })
            | ClientMessage::FireAndForget { tasks } => of_tasks(tasks),
            Base(FromClient::Release { tasks }) | Base(FromClient::Cancel { tasks }) => {
                let job = of_tasks(tasks);
                if let Some(first) = job.filter(|first| tasks.iter().any(|task| task.job != *first)) {
                    return self.split_and_defer(client, first, message, effects);
                }
                job
            }
            // The output's location is announced again after the restore.
            Base(FromClient::Unreachable { task, .. }) if is_restoring(task.job) => return None,
            _ => None,
        };
        let needs_recovery = matches!(
            message,
            Base(FromClient::Keep { .. })
                | Base(FromClient::Forget { .. })
                | Base(FromClient::Kept { .. })
                | Base(FromClient::Watch { .. })
                | Base(FromClient::Jobs { .. })
        ) || matches!(
            message,
            ClientMessage::Shrink { .. } | ClientMessage::CancelAnyJob { .. } | ClientMessage::Demand { .. }
        );
        let deferred = match job {
            Some(job) => self.recovery.restoring.get_mut(&job).map(|restoring| &mut restoring.deferred),
            None if needs_recovery && self.recovery.is_in_progress => Some(&mut self.recovery.deferred),
            None => None,
        };
        let Some(deferred) = deferred else { return Some(message) };
        if let Err(Base(FromClient::Submit { token, .. })) = deferred.push(client, message) {
            let error = SubmitError::TooManyTasks { tasks_max: DEFERRED_MAX as u64 };
            effects.send_to_client(client, ToClient::Rejected { token, error });
        }
        None
    }

    /// Splits a release or cancellation of tasks from several jobs, so that each part is deferred or handled on its
    /// own.
    fn split_and_defer(
        &mut self,
        client: ClientId,
        job: JobId,
        message: ClientMessage,
        effects: &mut Outputs,
    ) -> Option<ClientMessage> {
        let (matching, remaining) = match message {
            Base(FromClient::Release { tasks }) => {
                let (matching, remaining) = tasks.into_iter().partition(|task| task.job == job);
                (Base(FromClient::Release { tasks: matching }), Base(FromClient::Release { tasks: remaining }))
            }
            Base(FromClient::Cancel { tasks }) => {
                let (matching, remaining) = tasks.into_iter().partition(|task| task.job == job);
                (Base(FromClient::Cancel { tasks: matching }), Base(FromClient::Cancel { tasks: remaining }))
            }
            other => return Some(other),
        };
        self.defer(client, matching, effects);
        self.defer(client, remaining, effects)
    }

    /// Restores a job whose chunks have all arrived, and replays its deferred messages.
    fn complete_restore(&mut self, job: JobId, effects: &mut Outputs) {
        let Some(RestoringJob { client, contents, end, deferred }) = self.recovery.restoring.remove(&job) else {
            return;
        };
        if let Some(job) = self.cluster.jobs.job_mut(job) {
            job.client = client;
        }
        self.restore_job(job, contents, end.unwrap_or(0), effects);
        for (client, message) in deferred.messages {
            self.on_client_message(client, message, effects);
        }
    }

    /// Remembers persisted outputs from the ledger.
    pub(super) fn on_restored(&mut self, entry: Arc<KeptEntry>) {
        self.recovery.persisted_entries.push(entry);
    }

    /// Ends the recovery and restores everything that was gathered.
    pub(super) fn on_recovered(&mut self, effects: &mut Outputs) {
        self.recovery.is_in_progress = false;
        self.finish_if_all_retiring(effects);
        self.orphans.grace_ends_at.0 = self.cluster.now.0.saturating_add(ORPHAN_GRACE_US);
        // The persisted outputs come first, since clients may restore more tasks of the same jobs.
        for entry in std::mem::take(&mut self.recovery.persisted_entries) {
            self.restore_persisted(&entry, effects);
        }
        self.recovery.labels.clear();
        self.restore_fire_and_forget(effects);
        let complete: Vec<JobId> =
            self.recovery.restoring.iter().filter(|(_, job)| job.end.is_some()).map(|(id, _)| *id).collect();
        for job in complete {
            self.complete_restore(job, effects);
        }
        for (client, message) in std::mem::take(&mut self.recovery.deferred).messages {
            self.on_client_message(client, message, effects);
        }
    }
}

/// True if this can be a task of the job. The highest index is never issued.
pub(super) fn is_task_of(job: JobId, spec: &TaskSpec) -> bool {
    let task = spec.task;
    task.job == job && !task.is_part() && task.index < u32::MAX && spec.inputs.iter().all(|input| *input < task.index)
}

//! Fire-and-forget tasks, which run to completion even if their client disconnects.
//!
//! Such a task and its inputs count as needed until it has finished or failed once. A job without a client is closed
//! when its last fire-and-forget task completes.
//!
//! A connected client restores these tasks itself after a failover. When it disconnects, the unfinished ones are
//! written to the ledger, and completions are logged on each tick. A task that completes just before a failover may
//! therefore run again.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{ClientId, JobId, TaskId, Time};
use crate::ledger::{KEPT_MAX, KeptEntry};
use crate::protocol::{LedgerEntry, Outputs};
use crate::wire::KeptName;

use super::Scheduler;
use super::record::{NO_CLIENT, StateData};

/// The delay before retrying after the ledger rejected completions, in microseconds.
const RETRY_INTERVAL_US: u64 = 1_000_000;

/// The maximum number of failures that are logged for one job.
const LOGGED_FAILURES_MAX: u8 = 20;

/// The fire-and-forget tasks of jobs without a client.
#[derive(Debug, Default)]
pub(super) struct FireAndForgetJobs {
    /// The jobs that are or may be in the ledger, each with the completed tasks that are not logged yet.
    in_ledger: BTreeMap<JobId, Vec<u32>>,
    /// The earliest time at which completions are logged.
    log_at: Time,
    /// The jobs whose last fire-and-forget task may have completed in this event.
    to_close: Vec<JobId>,
    /// The entries read from the ledger. They are restored when the recovery ends.
    pub(super) restored: Vec<Arc<KeptEntry>>,
}

impl Scheduler {
    pub(super) fn on_fire_and_forget(&mut self, client: ClientId, tasks: Vec<TaskId>, effects: &mut Outputs) {
        for task in tasks {
            if self.cluster.is_owned_by(client, task.job) {
                self.mark_fire_and_forget(task, effects);
            }
        }
    }

    fn mark_fire_and_forget(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(record) = self.cluster.jobs.get_mut(task).filter(|record| !record.is_set) else { return };
        if record.is_fire_and_forget || matches!(record.state, StateData::Memory { .. } | StateData::Erred { .. }) {
            return;
        }
        record.is_fire_and_forget = true;
        if let Some(job) = self.cluster.jobs.job_mut(task.job) {
            job.fire_and_forget_tasks += 1;
        }
        self.require(task, effects);
    }

    /// Clears the fire-and-forget flag of a task that has finished or failed.
    pub(super) fn finish_fire_and_forget(&mut self, task: TaskId) {
        let Some(job) = self.cluster.jobs.job_mut(task.job) else { return };
        let Some(record) = job.get_mut(task.index).filter(|record| record.is_fire_and_forget) else { return };
        record.is_fire_and_forget = false;
        job.fire_and_forget_tasks -= 1;
        self.fire_and_forget.to_close.extend((job.fire_and_forget_tasks == 0).then_some(task.job));
        self.cluster.pending.unneeded.push(task);
        if let Some(completed) = self.fire_and_forget.in_ledger.get_mut(&task.job) {
            completed.push(task.index);
        }
    }

    /// As [`Scheduler::finish_fire_and_forget`]. Logs the failure if there is no client to notify.
    pub(super) fn fail_fire_and_forget(&mut self, task: TaskId, failure: &TaskFailure, effects: &mut Outputs) {
        self.finish_fire_and_forget(task);
        let Some(job) = self.cluster.jobs.job_mut(task.job).filter(|job| job.client == NO_CLIENT) else { return };
        if failure.cause != FailureCause::Cancelled && job.logged_failures < LOGGED_FAILURES_MAX {
            job.logged_failures += 1;
            let suffix = if job.logged_failures == LOGGED_FAILURES_MAX { " (later ones are not logged)" } else { "" };
            effects.warnings.push(format!("the fire-and-forget task {task} has failed{suffix}: {failure}"));
        }
    }

    /// Closes the jobs that stayed open only for their fire-and-forget tasks.
    pub(super) fn close_fire_and_forget_jobs(&mut self, effects: &mut Outputs) {
        while let Some(job) = self.fire_and_forget.to_close.pop() {
            self.close_if_abandoned(job, effects);
        }
    }

    /// Sends the unfinished fire-and-forget tasks of a job to the ledger, because its client has left.
    pub(super) fn log_fire_and_forget(&self, id: JobId, effects: &mut Outputs) {
        let Some(job) = self
            .cluster
            .jobs
            .job(id)
            .filter(|job| job.fire_and_forget_tasks > 0 && self.persisted_outputs.has_ledger())
        else {
            return;
        };
        if self.fire_and_forget.in_ledger.len() >= KEPT_MAX {
            return warn_not_logged(id, &format!("the cluster already stores {KEPT_MAX} such jobs"), effects);
        }
        let wanted: Vec<u32> =
            job.iter().filter(|(_, record)| record.is_fire_and_forget).map(|(index, _)| index).collect();
        match self.cluster.ledger_entry(&KeptName::Job(id), id, job, &wanted) {
            Ok(entry) => effects.to_log.push(LedgerEntry::FireAndForget(Arc::new(entry))),
            Err(problem) => warn_not_logged(id, &problem, effects),
        }
    }

    /// Records that these tasks are, or may be, in the ledger. Some may have completed in the meantime.
    pub(super) fn on_fire_and_forget_logged(&mut self, entry: &KeptEntry) {
        let is_fire_and_forget = |index| {
            self.cluster.jobs.get(TaskId::new(entry.job, index)).is_some_and(|record| record.is_fire_and_forget)
        };
        let completed = entry.wanted.iter().copied().filter(|index| !is_fire_and_forget(*index));
        self.fire_and_forget.in_ledger.entry(entry.job).or_default().extend(completed);
    }

    pub(super) fn on_completions_not_logged(&mut self, job: JobId, completed: &[u32]) {
        self.fire_and_forget.in_ledger.entry(job).or_default().extend(completed);
        self.fire_and_forget.log_at = Time(self.cluster.now.0.saturating_add(RETRY_INTERVAL_US));
    }

    /// Writes task completions to the ledger. Called on each tick.
    pub(super) fn log_fire_and_forget_completions(&mut self, effects: &mut Outputs) {
        if self.cluster.now < self.fire_and_forget.log_at {
            return;
        }
        self.fire_and_forget.in_ledger.retain(|id, completed| {
            if !completed.is_empty() {
                effects.to_log.push(LedgerEntry::FireAndForgetFinished(*id, std::mem::take(completed)));
            }
            self.cluster.jobs.job(*id).is_some_and(|job| job.fire_and_forget_tasks > 0)
        });
    }

    /// Restores the fire-and-forget tasks of the ledger.
    pub(super) fn restore_fire_and_forget(&mut self, effects: &mut Outputs) {
        for entry in std::mem::take(&mut self.fire_and_forget.restored) {
            self.restore_entry(&entry, effects);
            entry.wanted.iter().for_each(|index| self.mark_fire_and_forget(TaskId::new(entry.job, *index), effects));
            self.on_fire_and_forget_logged(&entry);
            self.fire_and_forget.to_close.push(entry.job);
        }
    }
}

pub(super) fn warn_not_logged(job: JobId, problem: &str, effects: &mut Outputs) {
    let text = format!("the fire-and-forget tasks of job {} continue, but may be lost in a scheduler failover", job.0);
    effects.warnings.push(format!("{text}: {problem}"));
}

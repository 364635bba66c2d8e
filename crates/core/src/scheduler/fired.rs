//! Fire-and-forget tasks, which run to their end even if their client leaves.
//!
//! Such a task counts as needed until it has finished or failed once, and so do its inputs. A job without a client is
//! closed with its last such task.
//!
//! While the client is connected, it restores its tasks at the next scheduler. When it leaves, the unfinished ones go
//! into the ledger, and their ends follow at each tick. So a task that ends just before a failover may run again.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{ClientId, JobId, TaskId, Time};
use crate::ledger::{KEPT_MAX, KeptEntry};
use crate::protocol::{LedgerEntry, Outputs};
use crate::wire::KeptName;

use super::Scheduler;
use super::record::{NOBODY, StateData};

/// The pause after the ledger has refused the ends of tasks, in microseconds.
const RETRY_INTERVAL_US: u64 = 1_000_000;

/// The largest number of failures that are logged for one job.
const LOGGED_FAILURES_MAX: u8 = 20;

/// The fire-and-forget tasks of jobs without a client.
#[derive(Debug, Default)]
pub(super) struct FiredJobs {
    /// The jobs that the ledger has or may have, each with the ended tasks that it has not been sent yet.
    in_ledger: BTreeMap<JobId, Vec<u32>>,
    /// The earliest time at which ends are sent.
    log_at: Time,
    /// The jobs whose last such task may have ended in this event.
    due: Vec<JobId>,
    /// The entries of the ledger, until the recovery is over.
    pub(super) restored: Vec<Arc<KeptEntry>>,
}

impl Scheduler {
    pub(super) fn on_fire_and_forget(&mut self, client: ClientId, tasks: Vec<TaskId>, effects: &mut Outputs) {
        for task in tasks {
            if self.board.is_of(client, task.job) {
                self.fire(task, effects);
            }
        }
    }

    fn fire(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(record) = self.board.jobs.get_mut(task) else { return };
        if record.is_fired || matches!(record.state, StateData::Memory { .. } | StateData::Erred { .. }) {
            return;
        }
        record.is_fired = true;
        if let Some(job) = self.board.jobs.job_mut(task.job) {
            job.fired += 1;
        }
        self.require(task, effects);
    }

    /// Stops needing a fire-and-forget task that has finished or failed.
    pub(super) fn end_fired(&mut self, task: TaskId) {
        let Some(job) = self.board.jobs.job_mut(task.job) else { return };
        let Some(record) = job.get_mut(task.index).filter(|record| record.is_fired) else { return };
        record.is_fired = false;
        job.fired -= 1;
        self.fired.due.extend((job.fired == 0).then_some(task.job));
        self.board.due.unneeded.push(task);
        if let Some(ended) = self.fired.in_ledger.get_mut(&task.job) {
            ended.push(task.index);
        }
    }

    /// As [`Scheduler::end_fired`]. Logs the failure if no client can be told.
    pub(super) fn fail_fired(&mut self, task: TaskId, failure: &TaskFailure, effects: &mut Outputs) {
        self.end_fired(task);
        let Some(job) = self.board.jobs.job_mut(task.job).filter(|job| job.client == NOBODY) else { return };
        if failure.cause != FailureCause::Cancelled && job.logged_failures < LOGGED_FAILURES_MAX {
            job.logged_failures += 1;
            let rest = if job.logged_failures == LOGGED_FAILURES_MAX { " (later ones are not logged)" } else { "" };
            effects.warnings.push(format!("the fire-and-forget task {task} has failed{rest}: {failure}"));
        }
    }

    /// Closes the jobs that have lasted only for their fire-and-forget tasks.
    pub(super) fn close_fired_jobs(&mut self, effects: &mut Outputs) {
        while let Some(job) = self.fired.due.pop() {
            self.close_if_abandoned(job, effects);
        }
    }

    /// Sends the unfinished fire-and-forget tasks of a job to the ledger, because its client has left.
    pub(super) fn log_fired(&self, id: JobId, effects: &mut Outputs) {
        let Some(job) = self.board.jobs.job(id).filter(|job| job.fired > 0 && self.kept_outputs.has_ledger()) else {
            return;
        };
        if self.fired.in_ledger.len() >= KEPT_MAX {
            return warn_not_logged(id, &format!("the ledger has {KEPT_MAX} such jobs already"), effects);
        }
        let wanted: Vec<u32> = job.iter().filter(|(_, record)| record.is_fired).map(|(index, _)| index).collect();
        match self.board.ledger_entry(&KeptName::Job(id), id, job, &wanted) {
            Ok(entry) => effects.to_log.push(LedgerEntry::Fired(Arc::new(entry))),
            Err(problem) => warn_not_logged(id, &problem, effects),
        }
    }

    /// Notes that the ledger has, or may get, these tasks. Some of them may have ended meanwhile.
    pub(super) fn on_fired_logged(&mut self, entry: &KeptEntry) {
        let is_fired = |index| self.board.jobs.get(TaskId::new(entry.job, index)).is_some_and(|it| it.is_fired);
        let ended = entry.wanted.iter().copied().filter(|index| !is_fired(*index));
        self.fired.in_ledger.entry(entry.job).or_default().extend(ended);
    }

    pub(super) fn on_fired_ends_not_logged(&mut self, job: JobId, ended: &[u32]) {
        self.fired.in_ledger.entry(job).or_default().extend(ended);
        self.fired.log_at = Time(self.board.now.0.saturating_add(RETRY_INTERVAL_US));
    }

    /// Sends the ends of tasks to the ledger. Called at each tick.
    pub(super) fn log_fired_ends(&mut self, effects: &mut Outputs) {
        if self.board.now < self.fired.log_at {
            return;
        }
        self.fired.in_ledger.retain(|id, ended| {
            if !ended.is_empty() {
                effects.to_log.push(LedgerEntry::FiredEnded(*id, std::mem::take(ended)));
            }
            self.board.jobs.job(*id).is_some_and(|job| job.fired > 0)
        });
    }

    /// Takes up the fire-and-forget tasks of the ledger.
    pub(super) fn take_up_fired(&mut self, effects: &mut Outputs) {
        for entry in std::mem::take(&mut self.fired.restored) {
            self.take_up_entry(&entry, effects);
            entry.wanted.iter().for_each(|index| self.fire(TaskId::new(entry.job, *index), effects));
            self.on_fired_logged(&entry);
            self.fired.due.push(entry.job);
        }
    }
}

pub(super) fn warn_not_logged(job: JobId, problem: &str, effects: &mut Outputs) {
    let text = format!("the fire-and-forget tasks of job {} continue, but may end with this scheduler", job.0);
    effects.warnings.push(format!("{text}: {problem}"));
}

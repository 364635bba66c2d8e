//! Repeats or fails the dependents of an output whose [fingerprint](super::fingerprints) has changed.
//!
//! All attempts so far, of the task and of its transitive dependents, become *stale*, and later attempts are numbered
//! above them. Every worker, including one that registers later, is told to discard them before it does anything else.
//! The changed output is discarded too, since a fetch of the old one may be about to overwrite it.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::failure::{FailureCause, TaskFailure};
use crate::fixed::FixedSet;
use crate::ids::{Attempt, JobId, TaskId, WorkerId};
use crate::protocol::{ClientReply, OutputVersion, Outputs, StaleAttempts, V11, VersionUpdate, WorkerOrder};

use super::Scheduler;
use super::fingerprints::has_work;
use super::record::{ProcessingPhase, SchedulerTask, StateData};

/// The number of times that the change of one task causes work to be repeated. The next change fails the task.
const REPETITIONS_MAX: u32 = 3;

/// The maximum number of tasks in one message.
const MESSAGE_TASKS_MAX: usize = 16 * 1024;

const REMEDY: &str = "seed its source or give it a fixed order, or write the source to files first";

/// Python's `dask.get` recognizes this phrase.
const EXPOSED: &str = "the program has already received a result of the earlier output";

/// A changed task, and the indices of it and of its transitive dependents in ascending order.
struct Change {
    task: TaskId,
    affected: Vec<u32>,
}

impl Change {
    fn tasks(&self) -> impl Iterator<Item = TaskId> {
        self.affected.iter().map(|index| TaskId::new(self.task.job, *index))
    }
}

impl Scheduler {
    /// Handles a change in the current attempt, which no finished dependent has read.
    pub(super) fn repeat_or_fail(&mut self, task: TaskId, effects: &mut Outputs) {
        let change = self.change_of(task);
        let Some(obstacle) = self.obstacle_to_repetition(&change) else {
            return self.repeat_changed(&change, effects);
        };
        self.discard_unfinished(&change, effects);
        self.fail(task, Arc::new(self.change_failure(task, obstacle)), effects);
    }

    /// Handles a change that finished dependents may have read.
    pub(super) fn repeat_or_fail_with_dependents(&mut self, task: TaskId, effects: &mut Outputs) {
        let change = self.change_of(task);
        match self.obstacle_to_repetition(&change) {
            None => self.repeat_changed(&change, effects),
            Some(obstacle) => self.fail_all(&change, obstacle, effects),
        }
    }

    pub(super) fn fail_with_dependents(&mut self, task: TaskId, effects: &mut Outputs) {
        self.fail_all(&self.change_of(task), EXPOSED, effects);
    }

    /// Handles a change in an attempt that the scheduler has given up.
    pub(super) fn discard_other_attempts(&mut self, task: TaskId, effects: &mut Outputs) {
        self.discard_unfinished(&self.change_of(task), effects);
    }

    /// Repeats the dependents of an output that may have changed. Returns false, with a warning, if that is impossible.
    pub(super) fn repeat_unverified(&mut self, task: TaskId, effects: &mut Outputs) -> bool {
        let change = self.change_of(task);
        let is_repeatable = self.obstacle_to_repetition(&change).is_none();
        if is_repeatable {
            self.repeat(&change, effects);
        } else {
            // One warning stands for the other sources of the exchange.
            self.fingerprints.job_mut(task.job).unverified.clear();
            let text = "ran again after a change of the scheduler, and cannot be compared with its earlier output: if \
                        its source is random, rows may be lost or doubled";
            self.warn_about(task, text, effects);
        }
        is_repeatable
    }

    fn change_of(&self, task: TaskId) -> Change {
        let mut affected = Vec::new();
        if let Some(job) = self.cluster.jobs.job(task.job) {
            let (mut stack, mut visited) = (vec![task.index], FixedSet::default());
            while let Some(index) = stack.pop() {
                let Some(record) = job.get(index) else { continue };
                affected.push(index);
                stack.extend(record.dependents.iter().filter(|dependent| visited.insert(**dependent)));
            }
        }
        affected.sort_unstable();
        Change { task, affected }
    }

    /// The affected tasks that have an output, or were assigned since their last repetition.
    fn started(&self, change: &Change) -> impl Iterator<Item = (TaskId, &SchedulerTask)> {
        let records = change.tasks().filter_map(|task| Some((task, self.cluster.jobs.get(task)?)));
        records
            .filter(|(task, record)| record.attempt > Attempt(0) && !self.fingerprints.is_stale(*task, record.attempt))
    }

    fn started_dependents(&self, change: &Change) -> usize {
        self.started(change).filter(|(task, _)| *task != change.task).count()
    }

    fn obstacle_to_repetition(&self, change: &Change) -> Option<&'static str> {
        let entry = self.fingerprints.jobs.get(&change.task.job)?;
        if entry.exposed.contains(&change.task.index)
            || !entry.has_receipts && self.started(change).any(|(task, record)| record.wanted && task != change.task)
        {
            Some(EXPOSED)
        } else if self.started_dependents(change) == 0 {
            None
        } else if self.started(change).any(|(_, record)| record.persist_count > 0) {
            Some("results of the earlier output are kept in a dataset or a detached job")
        } else if entry.repetitions.get(&change.task.index).is_some_and(|count| *count >= REPETITIONS_MAX) {
            Some("its dependents have been repeated too often")
        } else if self.workers_protocol().is_some_and(|protocol| protocol < V11) {
            Some("a worker of an earlier release cannot repeat its dependents")
        } else {
            None
        }
    }

    fn repeat_changed(&mut self, change: &Change, effects: &mut Outputs) {
        let count = self.started_dependents(change);
        if count > 0 {
            *self.fingerprints.job_mut(change.task.job).repetitions.entry(change.task.index).or_default() += 1;
            let text = format!(
                "gave a different output when it ran again, so {count} of the tasks that depend on it run again too, \
                 with their side effects; to avoid that, {REMEDY}"
            );
            self.warn_about(change.task, &text, effects);
        }
        self.repeat(change, effects);
    }

    fn repeat(&mut self, change: &Change, effects: &mut Outputs) {
        let job = change.task.job;
        let is_wanted = |task: &TaskId| self.cluster.jobs.get(*task).is_some_and(|record| record.wanted);
        let wanted: Vec<u32> = change.tasks().filter(is_wanted).map(|task| task.index).collect();
        for dependents in wanted.chunks(MESSAGE_TASKS_MAX) {
            let failure = Box::new(self.change_failure(change.task, EXPOSED));
            self.send_version_update(
                job,
                VersionUpdate::Repeating { failure, dependents: dependents.to_vec() },
                effects,
            );
        }
        let (repeated_through, stale) = self.mark_stale(change, false);
        self.restart_running(change, effects);
        let finished: Vec<TaskId> =
            change.tasks().filter(|task| self.cluster.jobs.get(*task).is_some_and(has_work)).collect();
        self.recompute_lost(&finished, effects);
        self.send_discards(&stale, effects);
        for task in change.tasks() {
            let entry = self.fingerprints.job_mut(job);
            entry.unverified.remove(&task.index);
            if task == change.task || entry.versions.contains_key(&task.index) {
                let version = OutputVersion { fingerprint: None, repeated_through };
                entry.versions.insert(task.index, version);
                self.send_version_update(job, VersionUpdate::Recorded { task, version }, effects);
            }
        }
    }

    /// Discards all work on the affected tasks, except the outputs that the scheduler has accepted.
    fn discard_unfinished(&mut self, change: &Change, effects: &mut Outputs) {
        let (_, stale) = self.mark_stale(change, true);
        self.restart_running(change, effects);
        self.send_discards(&stale, effects);
    }

    fn fail_all(&mut self, change: &Change, obstacle: &str, effects: &mut Outputs) {
        let failure = Arc::new(self.change_failure(change.task, obstacle));
        let (_, stale) = self.mark_stale(change, false);
        for task in change.tasks() {
            self.fail(task, Arc::clone(&failure), effects);
        }
        self.send_discards(&stale, effects);
    }

    /// Makes the attempts of the affected tasks stale. Returns the last one, and the entries that workers do not know.
    fn mark_stale(&mut self, change: &Change, keeps_outputs: bool) -> (Attempt, Vec<(TaskId, StaleAttempts)>) {
        let records = || change.tasks().filter_map(|task| Some((task, self.cluster.jobs.get(task)?)));
        let through = records().map(|(_, record)| record.attempt).fold(self.cluster.attempts.after, Attempt::max);
        let entries = &mut self.fingerprints.job_mut(change.task.job).stale;
        let mut added = Vec::new();
        for (task, record) in records() {
            let is_known = |stale: &StaleAttempts| stale.except.is_none() && stale.contains(record.attempt);
            if !entries.get(&task.index).is_some_and(is_known) {
                let except = (keeps_outputs && record.state.is_memory()).then_some(record.attempt);
                entries.insert(task.index, StaleAttempts { through, except });
                added.push((task, StaleAttempts { through, except }));
            }
        }
        self.cluster.attempts.after = through;
        (through, added)
    }

    fn restart_running(&mut self, change: &Change, effects: &mut Outputs) {
        for task in change.tasks() {
            let state = self.cluster.jobs.get(task).map(|record| &record.state);
            let Some(StateData::Processing { phase, .. }) = state else { continue };
            let unfinished = if let ProcessingPhase::Ahead { unfinished } = *phase { unfinished } else { 0 };
            self.transition(task, StateData::Waiting { unfinished }, effects);
            self.cluster.pending.ready.push(task);
        }
    }

    /// Derives the stale attempts of a restored job from its versions, and repeats adopted work that is stale.
    pub(super) fn restore_stale_attempts(&mut self, job_id: JobId, effects: &mut Outputs) {
        let (Some(job), Some(entry)) = (self.cluster.jobs.job(job_id), self.fingerprints.jobs.get_mut(&job_id)) else {
            return;
        };
        let mut repeated: BTreeMap<u32, Attempt> = BTreeMap::new();
        let (mut added, mut adopted) = (Vec::new(), Vec::new());
        for (index, record) in job.iter() {
            let inherited = record.inputs.iter().filter_map(|input| repeated.get(input).copied());
            let own = entry.versions.get(&index).map(|version| version.repeated_through);
            let Some(through) = inherited.chain(own).max().filter(|through| *through > Attempt(0)) else { continue };
            repeated.insert(index, through);
            let (task, stale) = (TaskId::new(job_id, index), StaleAttempts { through, except: None });
            if entry.stale.get(&index).is_some_and(|known| known.through >= through) {
                continue;
            }
            if has_work(record) && stale.contains(record.attempt) {
                adopted.push(task);
            } else {
                entry.stale.insert(index, stale);
                added.push((task, stale));
            }
        }
        for task in adopted {
            if self.cluster.jobs.get(task).is_some_and(has_work) {
                self.repeat(&self.change_of(task), effects);
            }
        }
        self.send_discards(&added, effects);
    }

    fn send_discards(&self, outputs: &[(TaskId, StaleAttempts)], effects: &mut Outputs) {
        for (_, worker) in self.cluster.pool.iter() {
            send_discards_to(worker.id, outputs, effects);
        }
    }

    /// Tells a new worker of all stale attempts, since it may have been away when they became stale.
    pub(super) fn send_all_discards(&self, worker: WorkerId, effects: &mut Outputs) {
        for (job, entry) in &self.fingerprints.jobs {
            let outputs: Vec<_> =
                entry.stale.iter().map(|(index, stale)| (TaskId::new(*job, *index), *stale)).collect();
            send_discards_to(worker, &outputs, effects);
        }
    }

    fn change_failure(&self, task: TaskId, obstacle: &str) -> TaskFailure {
        let message = format!(
            "it gave a different output when it ran again, so rows would be lost or doubled, and {obstacle}: {REMEDY}"
        );
        let cause = FailureCause::Error { message, sources: Vec::new() };
        TaskFailure { task, name: self.task_name(task), node: None, cause }
    }

    fn warn_about(&self, task: TaskId, text: &str, effects: &mut Outputs) {
        let text = format!("task {} ({task}) {text}", self.task_name(task));
        if let Some(job) = self.cluster.jobs.job(task.job) {
            effects.send_to_client(job.client, ClientReply::Warning { text: text.clone() });
        }
        effects.warnings.push(text);
    }

    fn task_name(&self, task: TaskId) -> String {
        self.cluster.jobs.get(task).map_or_else(String::new, |record| self.cluster.kinds.name(record.kind))
    }
}

fn send_discards_to(worker: WorkerId, outputs: &[(TaskId, StaleAttempts)], effects: &mut Outputs) {
    for outputs in outputs.chunks(MESSAGE_TASKS_MAX) {
        effects.send_to_worker(worker, WorkerOrder::Discard { outputs: outputs.to_vec() });
    }
}

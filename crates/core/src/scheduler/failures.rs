//! Retry placement and worker quarantine: keeps retries off workers where they failed, and detects broken workers.
//!
//! A failed task moves to a [class](super::classes) that excludes those workers, provided that another worker can run
//! it. It is then queued like any restricted task, until it [falls back](super::retry_fallback) to an excluded worker.
//!
//! A broken worker fails fast, so it would consume one retry of every queued task. After several consecutive tasks of
//! one function have had their first failure on a worker, that worker is *quarantined*: it gets no tasks for a period
//! that doubles with each further failure. If other workers complete those tasks, a warning names the worker. Neither
//! happens if the function fails on all workers.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::failure::FailureCause;
use crate::fixed::FixedMap;
use crate::ids::{JobId, KindId, TaskId, Time, WorkerId};
use crate::protocol::{ClientReply, Outputs};

use super::classes::{Class, ClassId};
use super::cluster_state::ClusterState;
use super::pool::{LoadLevel, PoolSlot, PoolWorker, WorkerPool};
use super::record::QueueId;
use super::retry_fallback::RetryFallbacks;
use super::step_retries::StepRetries;
use super::transitions::is_queued;

/// The number of consecutive failures that quarantines a worker. A warning needs as many of its failed tasks to
/// complete elsewhere.
const STREAK_MIN: u32 = 3;

/// The length of the first and of the longest quarantine, in microseconds.
const QUARANTINE_US: (u64, u64) = (1_000_000, 30_000_000);

/// The maximum number of workers that are remembered for one task, and that are avoided for other tasks' failures.
const AVOIDED_MAX: usize = 16;

/// The maximum length of a retry queue that is placed again when the set of suspect workers changes.
const REQUEUE_LEN_MAX: usize = 256;

/// The maximum number of streaks, and of flaky functions. Beyond it, an arbitrary one is forgotten.
const STREAKS_MAX: usize = 10_000;

/// The maximum number of characters of an error in a warning.
const ERROR_CHARS_MAX: usize = 300;

type WorkerIds = SmallVec<WorkerId, 4>;

/// Recent task failures. Empty under protocols whose retries run on any worker.
#[derive(Debug, Default)]
pub(super) struct FailureTracker {
    /// The workers on which each unfinished task has failed, oldest first.
    by_task: FixedMap<TaskId, WorkerIds>,
    /// The workers on which the last task of a label or function has failed.
    streaks: BTreeMap<(KindId, WorkerId), FailureStreak>,
    /// The labels and functions that have both failed and succeeded on the same worker, so that their streaks are no
    /// evidence against workers. Cleared when a worker without a streak completes such a task on its first attempt.
    flaky: BTreeSet<KindId>,
    /// All and only the quarantined workers, each with the end of its quarantine.
    quarantined: BTreeMap<PoolSlot, Time>,
    pub(super) fallbacks: RetryFallbacks,
    pub(super) steps: StepRetries,
}

/// The consecutive failures of one label or function on one worker.
#[derive(Debug, Default)]
struct FailureStreak {
    /// The number of failures that were their task's first, and were retried.
    retried: u32,
    /// The number of failed tasks that other workers have completed.
    completed_elsewhere: u32,
    /// True if a task has finished on another worker at its first attempt. Until then, all first attempts may fail.
    works_elsewhere: bool,
    /// The job whose client was last warned.
    warned: Option<JobId>,
    last_error: String,
}

impl FailureTracker {
    pub(super) fn has_failed(&self, task: TaskId) -> bool {
        !self.by_task.is_empty() && self.by_task.contains_key(&task)
    }

    /// The workers on which a task has failed, the latest last.
    pub(super) fn workers_of(&self, task: TaskId) -> &[WorkerId] {
        self.by_task.get(&task).map_or(&[], |workers| workers)
    }

    pub(super) fn forget_task(&mut self, task: TaskId) {
        self.steps.forget_task(task);
        if !self.by_task.is_empty() {
            self.by_task.remove(&task);
            self.fallbacks.forget_task(task);
        }
    }

    pub(super) fn forget_worker(&mut self, slot: PoolSlot, id: WorkerId) {
        self.quarantined.remove(&slot);
        self.streaks.retain(|(_, worker), _| *worker != id);
    }

    fn streaks_of(&mut self, kind: KindId) -> impl Iterator<Item = (WorkerId, &mut FailureStreak)> {
        let entries = self.streaks.range_mut((kind, WorkerId(0))..=(kind, WorkerId(u32::MAX)));
        entries.map(|((_, worker), streak)| (*worker, streak))
    }
}

impl ClusterState {
    /// Records the failure of a task that was just unassigned from this worker.
    pub(super) fn record_failure(
        &mut self,
        task: TaskId,
        slot: PoolSlot,
        cause: &FailureCause,
        is_retried: bool,
        effects: &mut Outputs,
    ) {
        let Some((kind, worker)) = self.streak_key(task, slot).filter(|_| self.rules.retries_elsewhere) else { return };
        self.set_avoided(task, Vec::new());
        self.failures.fallbacks.record_failure(task, worker);
        let failed_on = self.failures.by_task.entry(task).or_default();
        // Repeated failures of one task point to the task rather than to the worker.
        let extends_streak = is_retried && failed_on.is_empty();
        failed_on.retain(|other| *other != worker);
        if failed_on.len() == AVOIDED_MAX {
            failed_on.remove(0);
        }
        failed_on.push(worker);
        let fails_everywhere = failed_on.len() > 1 && !is_retried;
        let is_new = !self.failures.streaks.contains_key(&(kind, worker));
        if is_new || fails_everywhere {
            self.blame_function(kind);
        }
        if is_new {
            // Place the retries that wait for this worker again.
            self.requeue_retries(|_, class| class.is_eligible(slot));
            if self.failures.streaks.len() >= STREAKS_MAX {
                self.failures.streaks.pop_first();
            }
        }
        let streak = self.failures.streaks.entry((kind, worker)).or_default();
        streak.last_error = cause.to_string().chars().take(ERROR_CHARS_MAX).collect();
        streak.retried = streak.retried.saturating_add(extends_streak.into());
        if let Some(doublings) = streak.retried.checked_sub(STREAK_MIN).filter(|_| extends_streak)
            && !self.failures.flaky.contains(&kind)
            && self.can_run_without(task, |other| self.failures.streaks.contains_key(&(kind, other)))
        {
            self.quarantine(slot, (QUARANTINE_US.0 << doublings.min(16)).min(QUARANTINE_US.1), effects);
        }
    }

    /// Records that a worker has completed a task, and warns of workers that keep failing such tasks.
    pub(super) fn record_completion(&mut self, task: TaskId, slot: PoolSlot, effects: &mut Outputs) {
        if self.failures.streaks.is_empty() && self.failures.flaky.is_empty() {
            return;
        }
        let Some((kind, worker)) = self.streak_key(task, slot) else { return };
        if self.failures.streaks.remove(&(kind, worker)).is_some() {
            self.end_quarantine(slot);
            if self.failures.flaky.insert(kind) && self.failures.flaky.len() > STREAKS_MAX {
                self.failures.flaky.pop_first();
            }
            return self.blame_function(kind);
        }
        let failed_on = WorkerIds::from(self.failures.workers_of(task));
        if failed_on.is_empty() {
            self.failures.flaky.remove(&kind);
        }
        let mut broken = Vec::new();
        for (suspect, streak) in self.failures.streaks_of(kind).take(AVOIDED_MAX) {
            streak.works_elsewhere |= failed_on.is_empty();
            streak.completed_elsewhere = streak.completed_elsewhere.saturating_add(failed_on.contains(&suspect).into());
            if streak.works_elsewhere && streak.completed_elsewhere >= STREAK_MIN && streak.warned != Some(task.job) {
                // Reset the count, or two alternating jobs would get a warning for every task.
                (streak.warned, streak.completed_elsewhere) = (Some(task.job), 0);
                broken.push((suspect, streak.last_error.clone()));
            }
        }
        broken.into_iter().for_each(|(worker, error)| self.warn_broken_worker(worker, task, &error, effects));
    }

    fn warn_broken_worker(&self, worker: WorkerId, task: TaskId, error: &str, effects: &mut Outputs) {
        let Some(PoolWorker { info, .. }) = self.pool.slot(worker).and_then(|slot| self.pool.get(slot)) else { return };
        let host = if info.host.is_empty() { String::new() } else { format!(" on host {}", info.host) };
        let text = format!(
            "worker {} (node {}{host}) keeps failing tasks of {} that other workers complete: check its files, mounts and \
             packages, or retire it. The last one {error}",
            info.name,
            info.node,
            self.name_of(task)
        );
        if let Some(job) = self.jobs.job(task.job) {
            effects.send_to_client(job.client, ClientReply::Warning { text: text.clone() });
        }
        effects.warnings.push(text);
    }

    fn streak_key(&self, task: TaskId, slot: PoolSlot) -> Option<(KindId, WorkerId)> {
        Some((self.kinds.display_id(self.jobs.get(task)?.kind), self.pool.get(slot)?.id))
    }

    /// Stops counting the failures of a function against its workers, since it fails on others too.
    fn blame_function(&mut self, kind: KindId) {
        let mut suspects = WorkerIds::new();
        for (worker, streak) in self.failures.streaks_of(kind) {
            suspects.extend((streak.retried >= STREAK_MIN).then_some(worker));
            (streak.retried, streak.completed_elsewhere, streak.works_elsewhere) = (0, 0, false);
        }
        for worker in suspects {
            if let Some(slot) = self.pool.slot(worker) {
                self.end_quarantine(slot);
            }
        }
    }

    /// Moves a ready retry to the class that excludes the most suspect workers while leaving at least one eligible.
    pub(super) fn avoid_failed_workers(&mut self, task: TaskId) {
        self.set_avoided(task, Vec::new());
        let Some(record) = self.jobs.get(task).filter(|_| self.pinned_worker(task).is_none()) else { return };
        let kind = self.kinds.display_id(record.kind);
        let mut failed_on = WorkerIds::from(self.failures.workers_of(task));
        failed_on.retain(|worker| self.pool.slot(*worker).is_some());
        let mut suspects = failed_on.clone();
        if !self.failures.flaky.contains(&kind) {
            suspects.extend(self.failures.streaks_of(kind).map(|(worker, _)| worker).take(AVOIDED_MAX));
        }
        let latest = &failed_on[failed_on.len().saturating_sub(1)..];
        let choices = [&suspects[..], &failed_on[..], latest];
        if let Some(avoided) =
            choices.into_iter().find(|avoided| self.can_run_without(task, |id| avoided.contains(&id)))
        {
            let mut avoided = avoided.to_vec();
            avoided.sort_unstable();
            avoided.dedup();
            self.set_avoided(task, avoided);
        }
    }

    /// Forgets the failures of a task that has an output now.
    pub(super) fn clear_failures(&mut self, task: TaskId) {
        if self.failures.has_failed(task) {
            self.failures.forget_task(task);
            self.set_avoided(task, Vec::new());
        }
    }

    /// True if a worker that is not avoided accepts tasks and may run this one. The task must not avoid workers yet.
    fn can_run_without(&self, task: TaskId, is_avoided: impl Fn(WorkerId) -> bool) -> bool {
        let is_candidate = |slot: PoolSlot| self.pool.get(slot).is_some_and(|worker| !is_avoided(worker.id));
        match self.jobs.get(task).and_then(|record| self.classes.get(record.class)) {
            Some(class) => class.eligible_among(is_candidate).any(|slot| self.accepts_tasks(slot)),
            None => self.pool.iter().any(|(slot, worker)| worker.accepts_tasks() && is_candidate(slot)),
        }
    }

    fn accepts_tasks(&self, slot: PoolSlot) -> bool {
        self.pool.get(slot).is_some_and(PoolWorker::accepts_tasks)
    }

    /// Moves a task that is neither queued nor assigned to the class of its requirements that avoids these workers.
    pub(super) fn set_avoided(&mut self, task: TaskId, avoided: Vec<WorkerId>) {
        let Some(record) = self.jobs.get_mut(task) else { return };
        let class = self.classes.get(record.class);
        if class.map_or(&[][..], |class| &class.avoided) == avoided {
            return;
        }
        let (requirements, _, needs) = class.map(Class::key).unwrap_or_default();
        let next = self.classes.retain((requirements, avoided, needs), self.rules, &self.pool);
        self.classes.release(std::mem::replace(&mut record.class, next));
    }

    fn quarantine(&mut self, slot: PoolSlot, length_us: u64, effects: &mut Outputs) {
        let end = Time(self.now.0.saturating_add(length_us));
        // Failures of tasks that were already assigned do not extend the quarantine.
        if self.failures.quarantined.contains_key(&slot) {
            return;
        }
        self.failures.quarantined.insert(slot, end);
        self.pool.set_quarantined(slot, true);
        self.drain_queue_of(slot);
        self.steal_all_from(slot, effects);
    }

    fn end_quarantine(&mut self, slot: PoolSlot) {
        if self.failures.quarantined.remove(&slot).is_some() {
            self.pool.set_quarantined(slot, false);
            self.pending.with_capacity.push(slot);
        }
    }

    /// Ends expired quarantines, and unblocks tasks that have no eligible worker left. Called on each tick.
    pub(super) fn review_failures(&mut self, effects: &mut Outputs) {
        if self.failures.quarantined.is_empty() && self.failures.by_task.is_empty() {
            return;
        }
        let has_no_available_worker = !self.pool.iter().any(|(_, worker)| worker.accepts_tasks());
        let expired = self.failures.quarantined.iter().filter(|(_, end)| has_no_available_worker || **end <= self.now);
        for slot in expired.map(|(slot, _)| *slot).collect::<Vec<_>>() {
            self.end_quarantine(slot);
        }
        // A worker may have ceased to be a suspect while retries avoid it.
        self.requeue_retries(|pool, class| {
            let is_idle = |id: &WorkerId| {
                pool.slot(*id)
                    .and_then(|slot| pool.get(slot))
                    .is_some_and(|worker| worker.load_level() == LoadLevel::Idle)
            };
            class.avoided.len() > 1 && class.avoided.iter().any(is_idle)
        });
        for id in self.classes.waiting().collect::<Vec<ClassId>>() {
            let Some(class) = self.classes.get(id) else { continue };
            if class.eligible().iter().any(|slot| self.accepts_tasks(*slot)) {
                continue;
            }
            if class.avoided.is_empty() {
                self.assign_despite_quarantine(id, effects);
            } else {
                self.requeue_class(id);
            }
        }
    }

    /// Assigns tasks that only quarantined workers may run, rather than letting them wait out the quarantine.
    fn assign_despite_quarantine(&mut self, id: ClassId, effects: &mut Outputs) {
        let has_capacity =
            |worker: &PoolWorker| worker.accepts_data() && worker.in_flight() <= worker.nthreads() as usize;
        for slot in self.classes.get(id).map_or_else(Vec::new, |class| class.eligible().to_vec()) {
            while self.pool.get(slot).is_some_and(has_capacity)
                && self.may_run_on(id, slot)
                && let Some(task) = self.take_from_class(id)
            {
                self.assign(task, slot, effects);
            }
        }
    }

    /// Resubmits the queued tasks of a class for placement.
    pub(super) fn requeue_class(&mut self, id: ClassId) {
        let Some((queue, jobs)) = self.queue_mut(QueueId::Class(id)) else { return };
        let queued = queue.drain(|task| is_queued(jobs, QueueId::Class(id), task));
        self.classes.queue_changed(id);
        queued.into_iter().for_each(|task| self.make_ready(task));
    }

    /// Resubmits the queued retries of the affected classes for placement, unless their queues are long.
    fn requeue_retries(&mut self, is_affected: impl Fn(&WorkerPool, &Class) -> bool) {
        let is_selected = |class: &Class| {
            !class.avoided.is_empty() && class.queue.len() <= REQUEUE_LEN_MAX && is_affected(&self.pool, class)
        };
        let affected = self.classes.waiting().filter(|id| self.classes.get(*id).is_some_and(is_selected));
        for id in affected.take(AVOIDED_MAX).collect::<Vec<ClassId>>() {
            self.requeue_class(id);
        }
    }

    /// Panics if the tracker refers to an unknown task or worker, or if a task avoids workers without having failed.
    pub(super) fn check_failures(&self) {
        self.check_fallbacks();
        let FailureTracker { by_task, streaks, quarantined, .. } = &self.failures;
        assert!(by_task.keys().all(|task| self.jobs.get(*task).is_some()), "a forgotten task has failures");
        assert!(streaks.keys().all(|(_, worker)| self.pool.slot(*worker).is_some()), "a lost worker has a streak");
        let flagged_slots = self.pool.iter().filter(|(_, worker)| worker.is_quarantined).map(|(slot, _)| slot);
        let mut flagged_slots: Vec<PoolSlot> = flagged_slots.collect();
        flagged_slots.sort_unstable();
        assert!(flagged_slots.iter().eq(quarantined.keys()), "the quarantined workers are listed wrongly");
        for (id, job) in self.jobs.iter() {
            for (index, record) in job.iter() {
                let avoids = self.classes.get(record.class).is_some_and(|class| !class.avoided.is_empty());
                let task = TaskId::new(id, index);
                assert!(!avoids || by_task.contains_key(&task), "{task} avoids workers and has not failed");
            }
        }
    }
}

//! Limits on running tasks: timeouts, abstract resources, and pausing under memory pressure.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::allocation::GPU;
use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{Attempt, TaskId, Time};
use crate::protocol::{WorkerEffects, WorkerMessage};
use crate::spec::{Amount, Requirements, Resources};
use crate::wire::{FromWorker, WorkerStatus};

use super::execute::{ResultPolicy, RunningTask};
use super::{Effect, Worker};

/// The shortest time between two reports of a status that has not changed much, in microseconds.
const STATUS_INTERVAL_US: u64 = 1_000_000;

/// The time after which a cancelled task loses its slot although it has not ended, in microseconds.
const CANCEL_GRACE_US: u64 = 5_000_000;

/// The amounts of the worker's resources that running tasks use.
#[derive(Debug, Default)]
pub(super) struct ResourcesInUse(BTreeMap<String, Amount>);

impl ResourcesInUse {
    /// True if a task with these requirements may run now. A task that needs more of a resource than the worker has
    /// gets it exclusively: the scheduler has placed the task here, and it would otherwise wait forever.
    /// Devices are [allocated](super::allocations) instead.
    fn has_resources_for(&self, requirements: &Requirements, resources: &Resources, has_devices: bool) -> bool {
        requirements.used().filter(|(name, _)| !has_devices || *name != GPU).all(|(name, amount)| {
            let in_use = self.0.get(name).map_or(0, |in_use| in_use.0);
            let total = resources.get(name).map_or(0, |total| total.0);
            in_use == 0 || in_use.checked_add(amount.0).is_some_and(|sum| sum <= total)
        })
    }

    fn acquire(&mut self, requirements: &Requirements) {
        for (name, amount) in requirements.used() {
            let in_use = self.0.entry(name.clone()).or_default();
            in_use.0 = in_use.0.saturating_add(amount.0);
        }
    }

    fn release(&mut self, requirements: &Requirements) {
        for (name, amount) in &requirements.resources {
            let Some(in_use) = self.0.get_mut(name) else { continue };
            in_use.0 = in_use.0.saturating_sub(amount.0);
            if in_use.0 == 0 {
                self.0.remove(name);
            }
        }
    }

    /// The amounts in use, for checks.
    pub(super) fn amounts(&self) -> &BTreeMap<String, Amount> {
        &self.0
    }
}

/// The worker's memory status, and the last report of it to the scheduler.
#[derive(Debug, Default)]
pub(super) struct StatusReports {
    current: Option<WorkerStatus>,
    reported: Option<(Time, WorkerStatus)>,
}

impl StatusReports {
    pub(super) fn is_paused(&self) -> bool {
        self.current.is_some_and(|status| status.paused)
    }

    /// Forgets the last report, because another scheduler has not received it.
    pub(super) fn forget_report(&mut self) {
        self.reported = None;
    }

    /// The status to report now, if any. Pausing and unpausing are reported immediately, other changes periodically.
    fn next(&mut self, now: Time) -> Option<WorkerStatus> {
        let current = self.current?;
        let is_due = match self.reported {
            None => true,
            Some((_, reported)) if reported.paused != current.paused => true,
            // A pause is reported repeatedly, because the scheduler must know of it.
            Some((at, reported)) => {
                (reported != current || current.paused) && now.micros_since(at) >= STATUS_INTERVAL_US
            }
        };
        if !is_due {
            return None;
        }
        self.reported = Some((now, current));
        Some(current)
    }
}

impl Worker {
    pub(super) fn has_resources_for(&self, requirements: &Option<Arc<Requirements>>) -> bool {
        requirements.as_ref().is_none_or(|required| {
            self.resources_in_use.has_resources_for(required, &self.config.resources, self.allocations.has_devices())
        })
    }

    pub(super) fn acquire_resources(&mut self, requirements: &Option<Arc<Requirements>>) {
        if let Some(required) = requirements {
            self.resources_in_use.acquire(required);
        }
    }

    /// Frees the resources of a task. Tasks that were held back may fit now.
    pub(super) fn release_resources(&mut self, requirements: &Option<Arc<Requirements>>) {
        if let Some(required) = requirements.as_ref().filter(|required| !required.resources.is_empty()) {
            self.resources_in_use.release(required);
            self.requeue_constrained();
        }
    }

    pub(super) fn requeue_constrained(&mut self) {
        self.constrained.drain(..).for_each(|entry| self.ready.push(entry));
    }

    pub(super) fn on_status(&mut self, status: WorkerStatus, effects: &mut WorkerEffects) {
        let begins_pause = status.paused && !self.status.is_paused();
        self.status.current = Some(status);
        self.report_status(effects);
        if begins_pause {
            self.recall_unstarted(effects);
        }
    }

    pub(super) fn report_status(&mut self, effects: &mut WorkerEffects) {
        if let Some(status) = self.status.next(self.now) {
            effects.push(Effect::ToScheduler(FromWorker::Status(status)));
        }
    }

    /// True if ticks have work to do: a deadline, or something to report. A task that merely runs needs none.
    pub fn needs_ticks(&self) -> bool {
        let reported = self.status.reported.map(|(_, status)| status);
        !self.deadlines.is_empty()
            || self.status.is_paused()
            || self.status.current != reported
            || self.stopping_reported > 0
            || self.shuffle_reads.needs_ticks()
            || self.running.values().any(RunningTask::is_dropped)
    }

    pub(super) fn on_tick(&mut self, effects: &mut WorkerEffects) {
        self.report_status(effects);
        self.answer_postponed_steals(effects);
        while let Some(&(deadline, task)) = self.deadlines.first()
            && deadline <= self.now
        {
            self.abandon(task, effects);
        }
        self.report_stopping(effects);
    }

    /// Restarts a running task's timeout from `now`. A cancelled or abandoned task gets no more time.
    pub fn restart_time_limit(&mut self, now: Time, task: TaskId, attempt: Attempt) {
        let is_wanted =
            |it: &&mut RunningTask| it.attempt == attempt && matches!(it.result_policy, ResultPolicy::Reported);
        let Some(running) = self.running.get_mut(&task).filter(is_wanted) else { return };
        let Some(deadline) = &mut running.deadline else { return };
        self.deadlines.remove(&(*deadline, task));
        *deadline = Time(self.now.max(now).0.saturating_add(u64::from(running.timeout_ms) * 1000));
        self.deadlines.insert((*deadline, task));
    }

    pub(super) fn on_step(&mut self, task: TaskId, attempt: Attempt, step: u32) {
        self.restart_time_limit(self.now, task, attempt);
        let is_reported =
            |it: &RunningTask| it.attempt == attempt && matches!(it.result_policy, ResultPolicy::Reported);
        if self.running.get(&task).is_some_and(is_reported)
            && let Some(assigned) = self.assignments.get_mut(&task)
        {
            assigned.step = Some(step);
        }
    }

    /// Sets a deadline for a cancelled task, in case it ignores the cancellation. A task with a resource keeps it until
    /// its thread returns, because a resource serves one task at a time.
    pub(super) fn set_cancel_deadline(&mut self, task: TaskId) {
        let Some(running) = self.running.get_mut(&task) else { return };
        let latest = Time(self.now.0.saturating_add(CANCEL_GRACE_US));
        if running.is_awaited() || running.deadline.is_some_and(|deadline| deadline <= latest) {
            return;
        }
        if let Some(deadline) = running.deadline.replace(latest) {
            self.deadlines.remove(&(deadline, task));
        }
        self.deadlines.insert((latest, task));
    }

    /// Reports how many slots cancelled tasks occupy, if that has changed. Tasks that stop immediately do not count.
    pub(super) fn report_stopping(&mut self, effects: &mut WorkerEffects) {
        let is_stopping = |running: &&RunningTask| running.is_dropped() && !running.is_suspended;
        let slots_of = |running: &RunningTask| self.slots_of(running.requirements.as_deref());
        let slots = self.running.values().filter(is_stopping).map(slots_of).sum::<usize>() as u32;
        if self.is_registered && slots != self.stopping_reported {
            self.stopping_reported = slots;
            effects.push(Effect::ToScheduler(FromWorker::Stopping { slots }));
        }
    }

    /// Frees the id of a cancelled task that is wanted again, so that it can rerun. A task with a resource or an
    /// unfinished call is not abandoned: the next attempt waits until its thread is done.
    pub(super) fn prepare_rerun(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        let Some(running) = self.running.get_mut(&task).filter(|running| running.is_awaited()) else {
            return self.abandon(task, effects);
        };
        if let ResultPolicy::Dropped { inputs } = std::mem::replace(&mut running.result_policy, ResultPolicy::Abandoned)
        {
            *self.stale.entry(task).or_default() += 1;
            self.release_inputs(&inputs, effects);
        }
    }

    /// Abandons a running task whose deadline has passed. Its slot and resources are freed when the executor reports
    /// the end of the execution.
    fn abandon(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        let Some(running) = self.running.get_mut(&task) else { return };
        if let Some(deadline) = running.deadline.take() {
            self.deadlines.remove(&(deadline, task));
        }
        effects.push(Effect::Abandon { task, attempt: running.attempt });
        let timeout_ms = running.timeout_ms;
        let inputs = match std::mem::replace(&mut running.result_policy, ResultPolicy::Abandoned) {
            ResultPolicy::Abandoned => return,
            ResultPolicy::Dropped { inputs } => inputs,
            ResultPolicy::Reported => {
                let Some(assigned) = self.assignments.remove(&task) else { return };
                let cause = FailureCause::TimedOut { timeout_ms };
                let failure = TaskFailure { task, name: String::new(), node: Some(self.config.node), cause };
                let attempt = assigned.attempt;
                effects.extend(assigned.step.map(|step| WorkerMessage::FailedStep { task, attempt, step }));
                effects.push(Effect::ToScheduler(FromWorker::Failed { task, attempt, failure }));
                self.withdrawn.push(task);
                self.report_or_free_replica(task, effects);
                assigned.inputs
            }
        };
        // Nothing with the same id may run until the executor has replied.
        *self.stale.entry(task).or_default() += 1;
        self.release_inputs(&inputs, effects);
    }
}

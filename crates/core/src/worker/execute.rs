//! Task execution: dispatches the next [ready](super::ready) task to the executor whenever a slot is free, and handles
//! its result.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::failure::TaskFailure;
use crate::ids::{Attempt, TaskId, Time};
use crate::protocol::{AllowedCall, WorkerEffects, WorkerMessage};
use crate::spec::Requirements;
use crate::wire::FromWorker;

use super::inputs::ValueInfo;
use super::{AssignedState, Effect, Execution, Outcome, Worker};

/// The maximum number of tasks dispatched to the executor per thread, however short they are.
pub const HANDED_OUT_PER_THREAD_MAX: u32 = 256;

/// The amount of work that is dispatched before a thread is free for it.
#[derive(Debug, Default)]
pub(super) struct DispatchBudget {
    /// The budget per thread, in microseconds; 0 to dispatch only to free threads.
    pub(super) micros: u64,
    /// The running mean of the run times, in nanoseconds; `None` before the first task has ended.
    mean_ns: Option<u64>,
}

impl DispatchBudget {
    fn measure(&mut self, run_us: u64) {
        // Run times are whole microseconds. A shorter time counts as half a microsecond.
        let run_ns = run_us.saturating_mul(1000).max(500);
        let mean_ns = self.mean_ns.map_or(run_ns, |mean| mean - mean / 8 + run_ns / 8);
        self.mean_ns = Some(mean_ns);
    }

    pub(super) fn mean_us(&self) -> Option<u64> {
        self.mean_ns.map(|mean_ns| mean_ns / 1000)
    }

    /// The number of tasks that may be dispatched at a time: one for each thread, and more if tasks are short.
    pub(super) fn tasks_max(&self, nthreads: u32) -> usize {
        let ahead = self.mean_ns.map_or(0, |mean| self.micros.saturating_mul(1000) / mean.max(1));
        nthreads as usize * (1 + ahead.min(u64::from(HANDED_OUT_PER_THREAD_MAX) - 1) as usize)
    }
}

/// A task that was dispatched to the executor.
#[derive(Debug)]
pub(super) struct RunningTask {
    /// The attempt under which the task was dispatched.
    pub(super) attempt: Attempt,
    pub(super) result_policy: ResultPolicy,
    /// True if the task waits for tasks that it has submitted, and has no slot.
    pub(super) is_suspended: bool,
    /// `Some` if the task is cancelled, but [finishes its call](super::finishing).
    pub(super) allowed_call: Option<AllowedCall>,
    /// The attempt with a pending steal request, until the executor reports whether the task has started.
    pub(super) steal_request: Option<Attempt>,
    /// The time limit, in milliseconds; 0 for no limit.
    pub(super) timeout_ms: u32,
    /// The time when the task must have ended.
    pub(super) deadline: Option<Time>,
    /// The requirements whose resources the task uses.
    pub(super) requirements: Option<Arc<Requirements>>,
}

/// How the result of a running task is handled.
#[derive(Debug)]
pub(super) enum ResultPolicy {
    /// The result is reported. There is an assignment, which has the inputs.
    Reported,
    /// The result is dropped. The assignment was cancelled, and the thread was told to stop.
    Dropped { inputs: SmallVec<TaskId, 3> },
    /// The thread is abandoned, because the task timed out or the next attempt waits for it. A result that was stored
    /// first is an ordinary replica.
    Abandoned,
}

impl RunningTask {
    /// True if the assignment was cancelled and the thread is not done with it.
    pub(super) fn is_dropped(&self) -> bool {
        matches!(self.result_policy, ResultPolicy::Dropped { .. })
    }

    /// True if the task keeps its slot after a cancellation, until its thread returns.
    pub(super) fn is_awaited(&self) -> bool {
        self.allowed_call.is_some() || self.requirements.as_ref().is_some_and(|required| !required.resources.is_empty())
    }
}

impl Worker {
    pub(super) fn make_ready(&mut self, task: TaskId) {
        let Some(assigned) = self.assignments.get_mut(&task) else { return };
        assigned.state = AssignedState::Ready;
        self.ready.push((assigned.priority, task, assigned.serial));
    }

    /// The number of tasks that have a slot, including those that were dispatched before a thread was free.
    pub(super) fn occupied_slots(&self) -> usize {
        self.running.len() - self.suspended
    }

    /// True if some of the tasks that were dispatched still wait for a thread.
    pub(super) fn may_have_unstarted(&self) -> bool {
        self.occupied_slots() > self.config.nthreads as usize
    }

    pub(super) fn start_executions(&mut self, effects: &mut WorkerEffects) {
        self.review_reservation();
        let Some((first, ..)) = self.ready.peek() else { return };
        if first.user < self.dispatched_user_max {
            self.recall_lower_priority(first.user, effects);
        }
        let dispatched_max = self.dispatch_budget.tasks_max(self.config.nthreads);
        // Tasks that were dispatched as short have turned out to be long, and would all delay another job.
        if dispatched_max == self.config.nthreads as usize && !self.has_recalled_for_job && self.ready.changes_job() {
            self.has_recalled_for_job = true;
            self.recall_unstarted(effects);
        }
        while !self.status.is_paused() && self.occupied_slots() < dispatched_max {
            let Some(entry @ (_, task, serial)) = self.ready.peek() else { break };
            let assigned = self.assignments.get(&task);
            let assigned = assigned.filter(|current| current.serial == serial && current.state == AssignedState::Ready);
            let Some(assigned) = assigned else {
                self.ready.pop();
                continue;
            };
            if assigned.timeout_ms > 0 && self.occupied_slots() >= self.config.nthreads as usize {
                break;
            }
            let has_resources = self.has_resources_for(&assigned.requirements);
            let devices = self.find_devices(task, assigned).filter(|_| has_resources);
            if devices.is_some() && !self.has_cores_for(assigned) {
                break;
            }
            self.ready.pop();
            match devices {
                Some(devices) => self.dispatch_task(task, devices, effects),
                None if has_resources => {
                    self.reserve_devices(task);
                    self.constrained.push(entry);
                }
                None => {
                    self.end_reservation(task);
                    self.constrained.push(entry);
                }
            }
        }
    }

    /// Recalls the unstarted tasks with a lower user priority than this one. They are dispatched again in the order in
    /// which they return, after the task that overtakes them.
    fn recall_lower_priority(&mut self, user_priority: i32, effects: &mut WorkerEffects) {
        if !self.may_have_unstarted() {
            return;
        }
        self.dispatched_user_max = user_priority;
        let lower_priority = self.running.iter().filter_map(|(task, running)| {
            let priority = self.assignments.get(task)?.priority;
            (priority.user > user_priority && !running.is_suspended).then_some((priority, *task, running.attempt))
        });
        let mut lower_priority: Vec<_> = lower_priority.collect();
        lower_priority.sort_unstable();
        effects.extend(lower_priority.into_iter().map(|(_, task, attempt)| Effect::TakeBack { task, attempt }));
    }

    fn dispatch_task(&mut self, task: TaskId, devices: Vec<usize>, effects: &mut WorkerEffects) {
        let Some(assigned) = self.assignments.get_mut(&task) else { return };
        assigned.state = AssignedState::Executing;
        self.dispatched_user_max = self.dispatched_user_max.max(assigned.priority.user);
        self.has_recalled_for_job = false;
        let timeout_us = u64::from(assigned.timeout_ms) * 1000;
        let running = RunningTask {
            attempt: assigned.attempt,
            result_policy: ResultPolicy::Reported,
            is_suspended: false,
            allowed_call: None,
            steal_request: None,
            timeout_ms: assigned.timeout_ms,
            deadline: (timeout_us > 0).then(|| Time(self.now.0.saturating_add(timeout_us))),
            requirements: assigned.requirements.clone(),
        };
        effects.push(Effect::Execute(Execution {
            task,
            attempt: assigned.attempt,
            kind: assigned.kind,
            payload: std::mem::take(&mut assigned.payload),
            inputs: assigned.inputs.clone(),
            part: assigned.part,
            inline_result: assigned.inline_result,
            user_priority: assigned.priority.user.saturating_neg(),
        }));
        self.deadlines.extend(running.deadline.map(|deadline| (deadline, task)));
        self.acquire_resources(&running.requirements);
        if running.requirements.is_some() {
            self.allocate(task, devices);
        }
        self.running.insert(task, running);
    }

    /// Removes this attempt from the running tasks, and frees its slot and resources.
    pub(super) fn remove_running(&mut self, task: TaskId, attempt: Attempt) -> Option<RunningTask> {
        if self.running.get(&task).is_none_or(|running| running.attempt != attempt) {
            return None;
        }
        let running = self.running.remove(&task)?;
        self.suspended -= usize::from(running.is_suspended);
        if let Some(deadline) = running.deadline {
            self.deadlines.remove(&(deadline, task));
        }
        self.allocations.release(task);
        self.release_resources(&running.requirements);
        Some(running)
    }

    pub(super) fn on_executed(
        &mut self,
        task: TaskId,
        attempt: Attempt,
        run_us: u64,
        outcome: Outcome,
        effects: &mut WorkerEffects,
    ) {
        let Some(running) = self.remove_running(task, attempt) else { return };
        // The run time of a cancelled task is not representative.
        if matches!(running.result_policy, ResultPolicy::Reported) {
            self.dispatch_budget.measure(run_us);
        }
        match running.result_policy {
            ResultPolicy::Reported => self.on_result(task, run_us, outcome, effects),
            ResultPolicy::Dropped { inputs } => {
                self.release_inputs(&inputs, effects);
                self.drop_result(task, attempt, outcome, effects);
            }
            ResultPolicy::Abandoned => {
                if let Outcome::Stored { nbytes, .. } = outcome {
                    self.on_written(task, ValueInfo { attempt, nbytes }, effects);
                }
                self.end_stale(task, effects);
            }
        }
    }

    fn on_result(&mut self, task: TaskId, run_us: u64, outcome: Outcome, effects: &mut WorkerEffects) {
        let Some(assigned) = self.assignments.remove(&task) else { return };
        self.release_inputs(&assigned.inputs, effects);
        let attempt = assigned.attempt;
        match outcome {
            Outcome::Stored { nbytes, inline } => {
                let inline = inline.filter(|_| assigned.inline_result);
                let finished = FromWorker::Finished { task, attempt, nbytes, run_us, inline };
                // While this worker has other work, a delayed report costs nothing.
                let may_be_late = assigned.may_be_told_late && self.is_busy();
                effects.push(if may_be_late {
                    Effect::ToSchedulerSoon(finished)
                } else {
                    Effect::ToScheduler(finished)
                });
                self.put_in_memory(task, ValueInfo { attempt, nbytes }, false, effects);
            }
            Outcome::Failed { name, cause } => {
                let failure = TaskFailure { task, name, node: Some(self.config.node), cause };
                effects.extend(assigned.step.map(|step| WorkerMessage::FailedStep { task, attempt, step }));
                effects.push(WorkerMessage::failed(task, attempt, failure));
                self.withdrawn.push(task);
                self.report_or_free_replica(task, effects);
            }
        }
    }

    /// Handles the end of a cancelled execution.
    fn drop_result(&mut self, task: TaskId, attempt: Attempt, outcome: Outcome, effects: &mut WorkerEffects) {
        let Outcome::Stored { nbytes, .. } = outcome else { return self.free_if_released(task, effects) };
        let value = ValueInfo { attempt, nbytes };
        if let Some(output) = self.memory.get_mut(&task) {
            output.value = value;
        } else {
            let missing = self.missing.get(&task);
            let is_needed = missing.is_some_and(|missing| missing.ref_count > 0);
            let is_acquired = missing.is_some_and(|missing| missing.is_acquired);
            self.put_in_memory(task, value, !is_needed, effects);
            if is_needed && !is_acquired {
                self.send_replica_report(task, effects);
            }
        }
        self.free_if_released(task, effects);
    }

    /// Handles the suspension of a task, which frees its slot.
    pub(super) fn on_suspended(&mut self, task: TaskId, attempt: Attempt, effects: &mut WorkerEffects) {
        let running = self.running.get_mut(&task).filter(|current| current.attempt == attempt && !current.is_suspended);
        let Some(running) = running else { return };
        running.is_suspended = true;
        self.suspended += 1;
        self.report_if_suspended(task, effects);
    }

    /// Tells the scheduler if an assigned task is suspended.
    pub(super) fn report_if_suspended(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        if self
            .running
            .get(&task)
            .is_some_and(|current| current.is_suspended && matches!(current.result_policy, ResultPolicy::Reported))
            && let Some(assigned) = self.assignments.get(&task)
        {
            effects.push(Effect::ToScheduler(FromWorker::Suspended { task, attempt: assigned.attempt }));
        }
    }

    /// Gives a task its slot again, whether or not one is free.
    pub(super) fn on_resumed(&mut self, task: TaskId, attempt: Attempt, effects: &mut WorkerEffects) {
        let running = self.running.get_mut(&task).filter(|current| current.attempt == attempt && current.is_suspended);
        let Some(running) = running else { return };
        running.is_suspended = false;
        self.suspended -= 1;
        if matches!(running.result_policy, ResultPolicy::Reported)
            && let Some(assigned) = self.assignments.get(&task)
        {
            effects.push(Effect::ToScheduler(FromWorker::Resumed { task, attempt: assigned.attempt }));
        }
    }

    /// Recalls all unstarted tasks from the executor, in order.
    pub(super) fn recall_unstarted(&self, effects: &mut WorkerEffects) {
        if !self.may_have_unstarted() {
            return;
        }
        let mut dispatched: Vec<_> = self.running.iter().map(|(task, running)| (*task, running.attempt)).collect();
        dispatched.sort_unstable();
        effects.extend(dispatched.into_iter().map(|(task, attempt)| Effect::TakeBack { task, attempt }));
    }

    /// Handles the executor's reply to a recall. An unstarted task is handled according to its [`ResultPolicy`].
    pub(super) fn on_recall_reply(
        &mut self,
        task: TaskId,
        attempt: Attempt,
        execution: Option<Execution>,
        effects: &mut WorkerEffects,
    ) {
        let Some(execution) = execution else { return self.on_recall_failed(task, attempt, effects) };
        let Some(running) = self.remove_running(task, attempt) else { return };
        match running.result_policy {
            ResultPolicy::Reported => self.on_unstarted(task, running.steal_request, execution, effects),
            ResultPolicy::Dropped { inputs } => {
                self.release_inputs(&inputs, effects);
                self.free_if_released(task, effects);
            }
            ResultPolicy::Abandoned => self.end_stale(task, effects),
        }
    }

    fn on_recall_failed(&mut self, task: TaskId, attempt: Attempt, effects: &mut WorkerEffects) {
        let Some(running) = self.running.get_mut(&task).filter(|running| running.attempt == attempt) else { return };
        let steal_request = running.steal_request.take();
        if let Some(assigned) = self.assignments.get(&task).filter(|current| Some(current.attempt) == steal_request) {
            let attempt = assigned.attempt;
            effects.push(Effect::ToScheduler(FromWorker::StealAnswer { task, attempt, given: false }));
        }
    }

    /// Handles an assigned task that had not started. It is given back if the scheduler wants it, dropped if there is
    /// no scheduler, and otherwise ready again.
    fn on_unstarted(
        &mut self,
        task: TaskId,
        steal_request: Option<Attempt>,
        execution: Execution,
        effects: &mut WorkerEffects,
    ) {
        let Some(assigned) = self.assignments.get_mut(&task) else { return };
        let attempt = assigned.attempt;
        if steal_request == Some(attempt) || !self.is_registered {
            self.drop_assignment(task, effects);
            effects.push(Effect::ToScheduler(FromWorker::StealAnswer { task, attempt, given: true }));
            self.report_or_free_replica(task, effects);
            return;
        }
        assigned.payload = execution.payload;
        self.make_ready(task);
        // The output may have been fetched in the meantime.
        if let Some(value) = self.memory.get(&task).map(|output| output.value) {
            self.on_written(task, value, effects);
        }
    }
}

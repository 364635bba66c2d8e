//! Task placement: chooses a worker for each ready task, like Dask's `decide_worker`, and fills workers from the
//! queues.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::ids::{Attempt, TaskId, WorkerId};
use crate::protocol::Outputs;
use crate::wire::{Assignment, InputAt, Priority};

use super::classes::{Class, ClassId};
use super::cluster_state::ClusterState;
use super::pool::{LoadLevel, PoolSlot, PoolWorker, WorkerPool};
use super::record::{ProcessingPhase, QueueId, SchedulerTask, StateData};
use super::send_ahead::DEPENDENTS_MAX;
use super::transitions::is_queued;
use super::usage::waiting_claim_us;

/// The fixed latency of fetching an input, in microseconds.
pub(super) const FETCH_US: u64 = 200;

/// The assumed bandwidth, in bytes per microsecond. It is deliberately low, so that data moves only for a clear gain.
pub(super) const FETCH_BYTES_PER_US: u64 = 500;

/// The maximum number of eligible workers, of inputs and of holders that are examined when a task with requirements is
/// placed.
const SCAN_MAX: usize = 16;

/// The maximum number of holders that an assignment names for an input, and that placement examines for a small one.
/// An input that all tasks take would otherwise cost each of them time and bytes for every worker.
const HOLDERS_MAX: usize = 16;

/// The maximum number of common inputs of a root.
const COMMON_INPUTS_MAX: usize = 4;

/// The maximum size of a common input, in bytes.
pub(super) const COMMON_BYTES_MAX: u64 = 1024 * 1024;

/// The maximum size of a common input that is the only input of very many tasks, in bytes.
const LARGE_COMMON_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// Scratch state that is reused between placements.
#[derive(Debug, Default)]
pub(super) struct PlacementScratch {
    /// The position at which the next sample of eligible workers starts.
    cursor: usize,
    /// The input bytes of a task at each worker, indexed by slot. All are zero between uses.
    pub(super) bytes_by_worker: Vec<u64>,
}

impl ClusterState {
    /// Assigns each task that has become ready to a worker, or queues it.
    pub(super) fn place_ready(&mut self, effects: &mut Outputs) {
        // An input set that becomes complete makes its shuffle reads ready.
        while !self.pending.ready.is_empty() {
            let mut ready = std::mem::take(&mut self.pending.ready);
            for task in ready.drain(..) {
                self.place(task, effects);
            }
            if self.pending.ready.is_empty() && ready.capacity() <= 64 * 1024 {
                self.pending.ready = ready;
            }
        }
    }

    fn place(&mut self, task: TaskId, effects: &mut Outputs) {
        if self.failures.has_failed(task) && self.jobs.get(task).is_some_and(|record| record.state.is_ready()) {
            self.avoid_failed_workers(task);
            if let Some(slot) = self.plan_fallback(task) {
                return self.assign(task, slot, effects);
            }
        }
        let Some(record) = self.jobs.get(task) else { return };
        if !record.state.is_ready() {
            return;
        }
        if record.is_set {
            return self.complete_set(task);
        }
        let priority = record.priority;
        if !self.runs_anywhere(record.class) {
            return self.place_restricted(task, effects);
        }
        if self.pool.is_empty() {
            self.jobs.set_state(task, StateData::NoWorker);
            self.unrunnable.push(priority, task);
            return;
        }
        let best = match self.worker_for_read(task) {
            Some(best) => best,
            None if record.inputs.is_empty() || self.has_only_common_inputs(task) => None,
            None => self.best_worker(task),
        };
        match best {
            None => self.enqueue(task, priority, QueueId::Roots),
            Some(slot) if self.can_assign_directly(slot, priority) && !self.has_competitor(task, slot) => {
                self.assign(task, slot, effects)
            }
            Some(slot) => {
                self.enqueue(task, priority, QueueId::Worker(slot));
                self.pending.with_capacity.push(slot);
            }
        }
    }

    /// True if the task is root-ish: it has only a few small inputs, each with more than two dependents per worker. The
    /// size limit of a sole input grows with the number of tasks that share its transfer. Such tasks free no memory, so
    /// running them early would fill memory with their outputs.
    fn has_only_common_inputs(&self, task: TaskId) -> bool {
        let Some(job) = self.jobs.job(task.job).filter(|_| self.rules.has_common_inputs) else { return false };
        let Some(record) = job.get(task.index) else { return false };
        let may_be_large = self.rules.has_large_common_inputs && record.inputs.len() == 1;
        let is_common = |input: &SchedulerTask| {
            let (dependents, two_per_worker) = (input.dependents_live as usize, 2 * self.pool.len().max(1));
            let bytes_max = COMMON_BYTES_MAX * if may_be_large { (dependents / two_per_worker) as u64 } else { 1 };
            dependents > DEPENDENTS_MAX.max(two_per_worker)
                && matches!(input.state, StateData::Memory { nbytes, .. } if nbytes <= bytes_max.min(LARGE_COMMON_BYTES_MAX))
        };
        record.part.is_none()
            && record.inputs.len() <= COMMON_INPUTS_MAX
            && record.inputs.iter().all(|input| job.get(*input).is_some_and(is_common))
    }

    /// True if a worker has capacity and an empty queue, and neither a root nor a task with requirements that it could
    /// run has a higher user priority.
    fn can_assign_directly(&mut self, slot: PoolSlot, priority: Priority) -> bool {
        let has_capacity =
            self.pool.get(slot).is_some_and(|worker| worker.load_level() != LoadLevel::Full && worker.queue.is_empty());
        has_capacity
            && self.peek_root().is_none_or(|(root, _)| priority.user <= root.user)
            && self.first_class_for(slot).is_none_or(|(first, _)| priority.user <= first.user)
    }

    /// Assigns a task with requirements to an eligible worker, or queues it with its class.
    fn place_restricted(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some((class_id, priority)) = self.jobs.get(task).map(|record| (record.class, record.priority)) else {
            return;
        };
        let is_eligible_anywhere = self.classes.get(class_id).is_some_and(|class| !class.eligible().is_empty());
        if !is_eligible_anywhere {
            self.jobs.set_state(task, StateData::NoWorker);
            self.unrunnable.push(priority, task);
            return;
        }
        let comes_first = self.first_queued_in(class_id).is_none_or(|(first, _)| priority < first);
        // If the class's queue is empty, the only worker with capacity may be outside the sample, so scan all.
        let has_no_queued_tasks = self.classes.get(class_id).is_none_or(|class| class.queue.is_empty());
        let best = match self.best_eligible(task, class_id, SCAN_MAX) {
            None if has_no_queued_tasks => self.best_eligible(task, class_id, usize::MAX),
            found => found,
        };
        match best {
            Some(slot) if comes_first && !self.has_competitor(task, slot) => self.assign(task, slot, effects),
            available_slot => {
                self.enqueue(task, priority, QueueId::Class(class_id));
                if has_no_queued_tasks && available_slot.is_some() {
                    // A competing job may get the best worker while other workers have capacity too.
                    self.pending.with_capacity.extend(self.classes.get(class_id).into_iter().flat_map(Class::eligible));
                }
                self.pending.with_capacity.extend(available_slot);
            }
        }
    }

    /// The eligible worker with capacity and free resources that has to fetch the fewest bytes, and among equal ones
    /// the least busy. If there are many, only a sample and the holders of inputs are examined.
    fn best_eligible(&mut self, task: TaskId, class_id: ClassId, scan_max: usize) -> Option<PoolSlot> {
        let job = self.jobs.job(task.job)?;
        let record = job.get(task.index)?;
        let class = self.classes.get(class_id)?;
        let needs = &class.requirements.resources;
        let eligible = class.eligible();
        let mut local_bytes: SmallVec<(PoolSlot, u64), 8> = SmallVec::new();
        for (input, share) in record.input_sizes().take(SCAN_MAX) {
            let Some(StateData::Memory { nbytes, holders }) = job.get(input).map(|record| &record.state) else {
                continue;
            };
            let bytes = share(*nbytes);
            for holder in holders.iter().take(SCAN_MAX) {
                match local_bytes.iter().position(|entry| entry.0 == *holder) {
                    Some(position) => local_bytes[position].1 = local_bytes[position].1.saturating_add(bytes),
                    None if local_bytes.len() < SCAN_MAX => local_bytes.push((*holder, bytes)),
                    None => {}
                }
            }
        }
        self.placement.cursor = self.placement.cursor.wrapping_add(SCAN_MAX);
        let sampled = (0..eligible.len().min(scan_max))
            .filter_map(|step| eligible.get((self.placement.cursor.wrapping_add(step)) % eligible.len()).copied());
        let is_small = eligible.len() <= scan_max;
        let input_holders =
            local_bytes.iter().map(|entry| entry.0).filter(|slot| !is_small && class.is_eligible(*slot));
        let bytes_by_worker =
            |slot: PoolSlot| local_bytes.iter().find(|entry| entry.0 == slot).map_or(0, |entry| entry.1);
        sampled
            .chain(input_holders)
            .filter_map(|slot| self.pool.get(slot).map(|worker| (slot, worker)))
            .filter(|(_, worker)| worker.load_level() != LoadLevel::Full && worker.has_free_resources(needs))
            .min_by_key(|(slot, worker)| {
                let is_delayed = worker.delays_allocation(&class.requirements);
                (
                    is_delayed,
                    self.pins_per_device(*slot, worker, needs),
                    u64::MAX - bytes_by_worker(*slot),
                    worker.wait_us(),
                    *slot,
                )
            })
            .map(|found| found.0)
    }

    fn first_queued_in(&mut self, class_id: ClassId) -> Option<(Priority, TaskId)> {
        let jobs = &self.jobs;
        self.classes.get_mut(class_id)?.queue.peek(|task| is_queued(jobs, QueueId::Class(class_id), task))
    }

    /// The class with the first task that this worker could run now.
    fn first_class_for(&mut self, slot: PoolSlot) -> Option<(Priority, ClassId)> {
        if self.classes.has_no_queued_tasks() {
            return None;
        }
        let waiting: SmallVec<ClassId, 8> = self.classes.waiting().collect();
        let mut best = None;
        for class_id in waiting {
            let may_run = self.pool.get(slot).zip(self.classes.get(class_id)).is_some_and(|(worker, class)| {
                class.is_eligible(slot) && worker.has_free_resources(&class.requirements.resources)
            });
            if may_run && let Some((priority, _)) = self.first_queued_in(class_id) {
                best = match best {
                    Some(found) if found <= (priority, class_id) => Some(found),
                    _ => Some((priority, class_id)),
                };
            }
        }
        best
    }

    pub(super) fn take_from_class(&mut self, class_id: ClassId) -> Option<TaskId> {
        let jobs = &self.jobs;
        let class = self.classes.get_mut(class_id)?;
        let entry = class.queue.pop(|task| is_queued(jobs, QueueId::Class(class_id), task));
        self.classes.queue_changed(class_id);
        entry.map(|entry| entry.1)
    }

    fn peek_root(&mut self) -> Option<(Priority, TaskId)> {
        let jobs = &self.jobs;
        self.roots.peek(|task| is_queued(jobs, QueueId::Roots, task))
    }

    fn first_queued_at(&mut self, slot: PoolSlot) -> Option<(Priority, TaskId)> {
        let jobs = &self.jobs;
        self.pool.get_mut(slot)?.queue.peek(|task| is_queued(jobs, QueueId::Worker(slot), task))
    }

    /// The worker that has to fetch the fewest bytes, and among equal ones the least busy. An idle worker is chosen
    /// instead if fetching takes less time than waiting. `None` if nobody holds an input.
    fn best_worker(&mut self, task: TaskId) -> Option<PoolSlot> {
        let job = self.jobs.job(task.job)?;
        let record = job.get(task.index)?;
        if self.placement.bytes_by_worker.len() < self.pool.slots_len() {
            self.placement.bytes_by_worker.resize(self.pool.slots_len(), 0);
        }
        let mut candidates: SmallVec<PoolSlot, 8> = SmallVec::new();
        let mut total: u64 = 0;
        for (input, share) in record.input_sizes() {
            let Some(StateData::Memory { nbytes, holders }) = job.get(input).map(|record| &record.state) else {
                continue;
            };
            if holders.len() > HOLDERS_MAX && *nbytes <= COMMON_BYTES_MAX && self.rules.ignores_widespread_inputs {
                continue;
            }
            // An empty output counts as one byte, so that its holder is a candidate.
            let bytes = share(*nbytes).max(1);
            total = total.saturating_add(bytes);
            for slot in holders {
                let Some(local_total) = self.placement.bytes_by_worker.get_mut(slot.0 as usize) else { continue };
                if *local_total == 0 {
                    candidates.push(*slot);
                }
                *local_total = local_total.saturating_add(bytes);
            }
        }
        let bytes_by_worker = &self.placement.bytes_by_worker;
        let pool = &self.pool;
        let local_bytes = |slot: PoolSlot| bytes_by_worker.get(slot.0 as usize).copied().unwrap_or(0);
        let wait_us = |slot: PoolSlot| pool.get(slot).map_or(u64::MAX, |worker| worker.wait_us());
        // A paused or retiring worker is chosen only if there is no other candidate. Another worker then gets the task.
        let is_unavailable = |slot: PoolSlot| pool.get(slot).is_none_or(|worker| !worker.accepts_tasks());
        let best = candidates.iter().copied().min_by_key(|slot| {
            (is_unavailable(*slot), total.saturating_sub(local_bytes(*slot)), wait_us(*slot), *slot)
        });
        let remote_bytes = best.map_or(0, |slot| total.saturating_sub(local_bytes(slot)));
        let is_best_unavailable = best.is_some_and(is_unavailable);
        for slot in candidates {
            if let Some(local_total) = self.placement.bytes_by_worker.get_mut(slot.0 as usize) {
                *local_total = 0;
            }
        }
        let best = best?;
        let busy = self.pool.get(best).filter(|worker| worker.load_level() != LoadLevel::Idle);
        if let Some(wait_us) = busy.map(|worker| worker.wait_us())
            && let Some(idle) = self.pool.least_busy(LoadLevel::Idle)
        {
            // The idle worker may have to fetch all inputs, of which the best worker has some.
            let fetch_us = FETCH_US + total.saturating_sub(remote_bytes) / FETCH_BYTES_PER_US;
            if fetch_us < wait_us || is_best_unavailable {
                return Some(idle);
            }
        }
        if is_best_unavailable {
            return self.pool.least_busy(LoadLevel::Medium).or(Some(best));
        }
        Some(best)
    }

    /// Assigns queued tasks to workers with capacity.
    pub(super) fn fill_workers(&mut self, effects: &mut Outputs) {
        while let Some(slot) = self.pending.with_capacity.pop() {
            self.fill_worker(slot, effects);
        }
        // The remaining tasks go to the least loaded workers.
        loop {
            let load = if self.roots.is_empty() { LoadLevel::Low } else { LoadLevel::Medium };
            if self.roots.is_empty() && !self.pool.has_queues() {
                break;
            }
            let Some(slot) = self.pool.least_busy(load) else { break };
            let Some(task) = self.next_task_for(slot) else { break };
            self.assign(task, slot, effects);
        }
        if !self.pending.overtaking.is_empty() {
            self.overtake(effects);
        }
    }

    fn fill_worker(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        while self.pool.get(slot).is_some_and(|worker| worker.load_level() != LoadLevel::Full) {
            let Some(task) = self.next_task_for(slot) else { break };
            self.assign(task, slot, effects);
        }
        self.pool.update_load_level(slot);
    }

    /// Takes the next task for a worker from the queues: its own, the roots, or that of another worker. A task with
    /// requirements comes first if its priority is the highest.
    fn next_task_for(&mut self, slot: PoolSlot) -> Option<TaskId> {
        if self.competing_jobs.has_multiple(&self.jobs) {
            return self.take_by_share(slot).or_else(|| self.steal_for(slot));
        }
        let local_head = self.first_queued_at(slot);
        let root = self.peek_root();
        if let Some((priority, class)) = self.first_class_for(slot) {
            let comes_after = |other: Option<(Priority, TaskId)>| other.is_none_or(|(other, _)| priority < other);
            if comes_after(local_head) && comes_after(root) {
                return self.take_from_class(class);
            }
        }
        match (local_head, root) {
            (Some((local_head, _)), Some((root, _))) if root.user < local_head.user => self.take_root(),
            (Some(_), _) => self.take_from(slot),
            (None, Some(_)) => self.take_root(),
            (None, None) => self.steal_for(slot),
        }
    }

    fn take_root(&mut self) -> Option<TaskId> {
        let jobs = &self.jobs;
        self.roots.pop(|task| is_queued(jobs, QueueId::Roots, task)).map(|entry| entry.1)
    }

    fn take_from(&mut self, slot: PoolSlot) -> Option<TaskId> {
        let jobs = &self.jobs;
        let entry = self.pool.get_mut(slot)?.queue.pop(|task| is_queued(jobs, QueueId::Worker(slot), task));
        self.pool.queue_changed(slot);
        entry.map(|entry| entry.1)
    }

    /// Takes a task from the longest queue of another worker. A thief that has a backlog gets one only if that queue is
    /// longer than its own list of tasks.
    fn steal_for(&mut self, slot: PoolSlot) -> Option<TaskId> {
        let victim = self.pool.longest_queue()?;
        let thief = self.pool.get(slot)?;
        let queued = self.pool.get(victim)?.queue.len();
        if thief.load_level() > LoadLevel::Low && queued <= thief.processing.len() {
            return None;
        }
        self.take_from(victim)
    }

    /// Sends a task to a worker under a new attempt, or to the worker of its pinned input. The caller has removed it
    /// from its queue.
    pub(super) fn assign(&mut self, task: TaskId, slot: PoolSlot, effects: &mut Outputs) {
        let pinned = self.pinned_worker(task).filter(|pinned| *pinned != slot);
        self.pins.may_overcommit |= pinned.is_some();
        self.send(task, pinned.unwrap_or(slot), 0, effects);
    }

    /// Sends a task to a worker under a new attempt. `unfinished` inputs are still being computed on that worker.
    pub(super) fn send(&mut self, task: TaskId, slot: PoolSlot, unfinished: u32, effects: &mut Outputs) {
        let fetch_us = self.set_fetch_us(task);
        let Some(job) = self.jobs.job_mut(task.job) else { return };
        let Some(record) = job.get(task.index) else { return };
        let Some(worker_id) = self.pool.get(slot).map(|worker| worker.id) else { return };
        let inputs = record
            .input_sizes()
            .map(|(input, share)| {
                let record = job.get(input);
                let (nbytes, holders) = match record.map(|record| &record.state) {
                    Some(StateData::Memory { nbytes, holders }) => {
                        (share(*nbytes), holder_ids(&self.pool, holders, task.index))
                    }
                    // The worker computes this input itself, and already has that assignment.
                    _ => (0, [worker_id].into_iter().collect()),
                };
                let attempt = record.map_or(Attempt(0), |record| record.attempt);
                InputAt { task: TaskId::new(task.job, input), nbytes, attempt, holders }
            })
            .collect();
        let Some(record) = job.get_mut(task.index) else { return };
        record.attempt.0 = record.attempt.max(self.attempts.after).0.wrapping_add(1);
        let class = self.classes.get(record.class).filter(|class| !class.requirements.are_only_capabilities());
        let assignment = Assignment {
            task,
            attempt: record.attempt,
            kind: self.kinds.id(record.kind),
            payload: record.payload.clone(),
            inputs,
            priority: record.priority,
            inline_result: record.wanted,
            may_be_told_late: !record.has_ahead_dependents,
            timeout_ms: record.timeout_ms,
            requirements: class.map(|class| Arc::clone(&class.requirements)),
            part: record.part,
        };
        let slots = self.classes.slots(record.class);
        let expected_us =
            self.kinds.expected_us(record.kind, self.rules).saturating_add(fetch_us).saturating_mul(slots);
        let may_send_dependents = record.has_ahead_dependents && record.dependents.len() <= DEPENDENTS_MAX;
        let phase = if unfinished > 0 { ProcessingPhase::Ahead { unfinished } } else { ProcessingPhase::Sent };
        let claim_us = waiting_claim_us(self.kinds.measured_us(record.kind), || {
            self.pool.get(slot).map_or(0, PoolWorker::next_start_us)
        })
        .saturating_mul(slots);
        if let Some((class, worker)) = class.zip(self.pool.get_mut(slot)) {
            worker.acquire_resources(&class.requirements, phase);
        }
        job.usage.served_at = Some(self.now);
        let position = self.pool.add_task(slot, task, expected_us, phase, self.now);
        job.set_state(task.index, StateData::Processing { worker: slot, position, expected_us, claim_us, phase });
        self.send_assignment(worker_id, assignment, effects);
        if may_send_dependents {
            self.pending.ahead.push((task, slot));
        }
    }
}

/// The ids of an output's holders. If there are many, `seed` selects some of them, so that the fetches are spread.
pub(super) fn holder_ids(pool: &WorkerPool, holders: &[PoolSlot], seed: u32) -> SmallVec<WorkerId, 2> {
    let start = if holders.len() > HOLDERS_MAX { seed as usize % holders.len() } else { 0 };
    let selected = holders[start..].iter().chain(&holders[..start]).take(HOLDERS_MAX);
    selected.filter_map(|slot| pool.get(*slot).map(|worker| worker.id)).collect()
}

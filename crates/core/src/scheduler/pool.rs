//! The worker pool: per-worker state (Dask's `WorkerState`), indexed by load.
//!
//! A worker is assigned enough work to keep its threads busy for `saturation_us`, based on each function's mean run
//! time, and at least one task more than it has threads, so that a free thread never waits for the scheduler. All other
//! tasks stay queued on the scheduler, where they can still go to another worker. Sent-ahead tasks occupy no thread
//! until their inputs finish, so they have a separate budget of the same size. Suspended tasks do not count; threads
//! that cancelled tasks still occupy do. A paused, quarantined or retiring worker counts as full.
//!
//! Workers are bucketed by [`LoadLevel`]. Placement compares [`SAMPLE_SIZE`] workers of the least loaded bucket, so its
//! cost does not grow with the number of workers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::allocation::{CORES, DeviceRequest, GPU, shared_cores};
use crate::ids::{TaskId, Time, WorkerId};
use crate::protocol::V11;
use crate::spec::{Amount, Requirements, Resources};
use crate::wire::{WorkerInfo, WorkerStatus};

use super::builds::Build;
use super::devices::DeviceLoad;
use super::job_queues::JobQueues;
use super::record::ProcessingPhase;

/// The maximum number of tasks that a thread is given in advance, however short they are. As many again may be sent
/// ahead of their inputs.
const IN_FLIGHT_TASKS_MAX: u64 = 1_000;

/// The assumed run time of a task whose function never ran, in microseconds. Two such tasks fill a thread.
pub(super) const UNKNOWN_US: u32 = 5_000;

/// The maximum number of threads that the scheduler accepts from a worker's description.
const NTHREADS_MAX: u32 = 4_096;

/// The maximum size of an output that the scheduler accepts, in bytes, so that sums over many outputs cannot overflow.
pub(super) const NBYTES_MAX: u64 = 1 << 46;

/// The maximum number of unacknowledged replica drops that are tracked per worker. Beyond it the oldest are discarded,
/// so the scheduler may count a replica that the worker is about to drop.
const PENDING_DROPS_MAX: usize = 100_000;

/// The number of workers that are compared when one is chosen.
const SAMPLE_SIZE: usize = 16;

/// A worker's index in the pool. It is reused once the worker is gone and no record refers to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PoolSlot(pub(super) u32);

/// How saturated a worker is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LoadLevel {
    /// A thread has nothing to do.
    Idle = 0,
    /// Every thread has a task, and no task is waiting.
    Low = 1,
    /// Tasks are waiting for a thread, and more may be assigned.
    Medium = 2,
    /// The worker is saturated, or accepts no tasks.
    Full = 3,
}

/// A registered worker.
#[derive(Debug)]
pub(super) struct PoolWorker {
    pub(super) id: WorkerId,
    pub(super) info: WorkerInfo,
    /// The protocol of the worker's link.
    pub(super) protocol: u32,
    pub(super) build: Arc<Build>,
    nthreads: u32,
    /// The amount of work that each thread is given in advance, in microseconds.
    saturation_us: u64,
    /// All and only the tasks in state processing here. Each task's record knows its position.
    pub(super) processing: Vec<TaskId>,
    /// The number of `processing` tasks that were sent ahead of their inputs, and the sum of their expected run times.
    ahead: usize,
    ahead_us: u64,
    /// The number of `processing` tasks that wait for tasks which they have submitted themselves. Their expected run
    /// time is 0.
    suspended: usize,
    /// The number of threads that cancelled tasks occupy, as the worker reports it.
    stopping: usize,
    /// The number of `processing` tasks with a pending steal request.
    pub(super) steal_requests: usize,
    /// The sum of the expected run times of `processing`.
    pub(super) occupancy_us: u64,
    /// The time when the idle worker last got a task, or when a task last ended here.
    pub(super) progress_at: Time,
    /// The worker's last report on its memory and threads.
    pub(super) status: WorkerStatus,
    /// True if the worker is retiring.
    pub(super) is_retiring: bool,
    /// True if the worker gets no tasks for a while because of its [failures](super::failures).
    pub(super) is_quarantined: bool,
    /// The number of `Free` messages sent to the worker; wraps around.
    pub(super) frees_sent: u32,
    /// The replicas that the worker was told to drop while other replicas remain, each with the sequence number of its
    /// `Free` message, until the worker acknowledges that message.
    pending_drops: VecDeque<(u32, TaskId)>,
    /// The amounts of the worker's resources that are in use.
    used: Resources,
    /// The slots that tasks with several cores occupy beyond their first, unless they are suspended.
    pub(super) extra_slots: usize,
    /// `None` if the worker declares no devices.
    pub(super) devices: Option<DeviceLoad>,
    /// Tasks whose inputs are computed here, but that did not fit into the send-ahead budget. Entries may be stale.
    pub(super) deferred_ahead: VecDeque<TaskId>,
    /// Tasks that wait for capacity here because most of their input bytes are here.
    pub(super) queue: JobQueues,
    /// The latest tasks that were assigned although the worker was full, at most one per thread. Entries may be stale.
    pub(super) overtakers: Vec<TaskId>,
    /// The outputs on this worker. Dropped ones are removed lazily, once they are the majority.
    outputs: Vec<TaskId>,
    /// The number of outputs on this worker, excluding dropped ones.
    pub(super) output_count: usize,
    /// The size of these outputs in bytes.
    pub(super) nbytes: u64,
    /// The bucket of [`WorkerPool::by_load`] that contains the worker, and its position there.
    bucket: LoadLevel,
    bucket_position: usize,
    /// The worker's position among the workers with a queue.
    queue_position: Option<usize>,
}

/// True if message `number` is among the first `received` ones. Both numbers wrap around.
fn is_received(number: u32, received: u32) -> bool {
    received.wrapping_sub(number) < u32::MAX / 2
}

impl PoolWorker {
    /// The number of tasks that the worker's threads run, or will run as soon as they are free.
    pub(super) fn in_flight(&self) -> usize {
        self.processing.len() - self.ahead - self.suspended
    }

    /// The number of slots that tasks in flight need, and that cancelled tasks still occupy.
    fn busy(&self) -> usize {
        self.in_flight() + self.extra_slots + self.stopping
    }

    /// The number of slots that no task needs.
    pub(super) fn free_slots(&self) -> usize {
        (self.nthreads as usize).saturating_sub(self.busy())
    }

    /// The number of assigned tasks that wait for a thread.
    pub(super) fn waiting_tasks(&self) -> usize {
        self.busy().saturating_sub(self.nthreads as usize).min(self.in_flight())
    }

    pub(super) fn nthreads(&self) -> u32 {
        self.nthreads
    }

    /// The worker's current load level. The pool's buckets are updated by the end of the event.
    pub(super) fn load_level(&self) -> LoadLevel {
        let in_flight = self.busy() as u64;
        let nthreads = u64::from(self.nthreads);
        let in_flight_us = self.occupancy_us - self.ahead_us;
        if !self.accepts_tasks() {
            LoadLevel::Full
        } else if in_flight < nthreads {
            LoadLevel::Idle
        } else if in_flight == nthreads {
            LoadLevel::Low
        } else if in_flight_us < self.saturation_us * nthreads && in_flight < IN_FLIGHT_TASKS_MAX * nthreads {
            LoadLevel::Medium
        } else {
            LoadLevel::Full
        }
    }

    /// Records that the worker was just told to drop a replica while others remain.
    pub(super) fn record_pending_drop(&mut self, task: TaskId) {
        if self.pending_drops.len() >= PENDING_DROPS_MAX {
            self.pending_drops.pop_front();
        }
        self.pending_drops.push_back((self.frees_sent, task));
    }

    /// True if the worker will drop a replica that it reports. `frees_received` is the number of `Free` messages that
    /// it had received when it sent the report.
    pub(super) fn is_drop_pending(&mut self, task: TaskId, frees_received: u32) -> bool {
        while self.pending_drops.front().is_some_and(|(number, _)| is_received(*number, frees_received)) {
            self.pending_drops.pop_front();
        }
        self.pending_drops.iter().any(|(_, dropped)| *dropped == task)
    }

    /// The expected time that the worker's threads need for all tasks that it has, in microseconds.
    pub(super) fn wait_us(&self) -> u64 {
        self.occupancy_us / u64::from(self.nthreads)
    }

    /// The expected time until a further task would start, in microseconds.
    pub(super) fn next_start_us(&self) -> u64 {
        let tasks_before = (self.busy() + 1).saturating_sub(self.nthreads as usize);
        self.wait_us() / self.busy().max(1) as u64 * tasks_before as u64
    }

    fn enter_phase(&mut self, phase: ProcessingPhase, expected_us: u32) {
        let expected_us = u64::from(expected_us);
        self.occupancy_us += expected_us;
        match phase {
            ProcessingPhase::Ahead { .. } => {
                self.ahead += 1;
                self.ahead_us += expected_us;
            }
            ProcessingPhase::Suspended => self.suspended += 1,
            ProcessingPhase::StealRequested { .. } => self.steal_requests += 1,
            ProcessingPhase::Sent | ProcessingPhase::Started => {}
        }
    }

    fn leave_phase(&mut self, phase: ProcessingPhase, expected_us: u32) {
        let expected_us = u64::from(expected_us);
        self.occupancy_us -= expected_us;
        match phase {
            ProcessingPhase::Ahead { .. } => {
                self.ahead -= 1;
                self.ahead_us -= expected_us;
            }
            ProcessingPhase::Suspended => self.suspended -= 1,
            ProcessingPhase::StealRequested { .. } => self.steal_requests -= 1,
            ProcessingPhase::Sent | ProcessingPhase::Started => {}
        }
    }

    /// The numbers of sent-ahead tasks, suspended tasks and pending steal requests.
    pub(super) fn phases(&self) -> (usize, usize, usize) {
        (self.ahead, self.suspended, self.steal_requests)
    }

    /// True if the worker may be assigned tasks.
    pub(super) fn accepts_tasks(&self) -> bool {
        self.accepts_data() && !self.is_quarantined
    }

    /// True if the worker may receive replicas.
    pub(super) fn accepts_data(&self) -> bool {
        !self.status.paused && !self.is_retiring
    }

    /// The worker's total amount of a resource. Its cores are its threads, or those that it shares with others.
    pub(super) fn total_amount(&self, resource: &str) -> Option<Amount> {
        if resource == CORES && self.protocol >= V11 {
            let shared = self.info.resources.keys().find_map(|name| shared_cores(name));
            return Some(Amount::whole(self.nthreads.max(shared.unwrap_or(0)).into()));
        }
        self.info.resources.get(resource).copied()
    }

    /// The amount of a resource that is not in use.
    pub(super) fn free_amount(&self, resource: &str) -> Amount {
        let used = self.used.get(resource).copied().unwrap_or_default();
        Amount(self.total_amount(resource).unwrap_or_default().0.saturating_sub(used.0))
    }

    /// True if the use of this resource does not keep a task with these needs from being assigned.
    pub(super) fn has_free_resource(&self, name: &str, needs: &Resources) -> bool {
        match self.device_request(needs) {
            Some((load, request)) if name == GPU => load.accepts(request),
            _ => needs.get(name).is_none_or(|needed| self.free_amount(name) >= *needed),
        }
    }

    /// As [`PoolWorker::has_free_resource`], for all resources.
    pub(super) fn has_free_resources(&self, needs: &Resources) -> bool {
        needs.keys().all(|name| self.has_free_resource(name, needs))
    }

    /// The load of the worker's devices and a task's request for them, if both exist.
    pub(super) fn device_request(&self, needs: &Resources) -> Option<(&DeviceLoad, DeviceRequest)> {
        Some((self.devices.as_ref()?, DeviceRequest::of(needs)?))
    }

    /// The number of slots that a task with these requirements occupies here.
    pub(super) fn slots_of(&self, requirements: &Requirements) -> usize {
        requirements.slots().min(self.nthreads).max(1) as usize
    }

    /// True if a task would have to wait here for its cores or devices.
    pub(super) fn delays_allocation(&self, requirements: &Requirements) -> bool {
        (requirements.cores().is_some() && self.slots_of(requirements) > self.free_slots())
            || self.device_request(&requirements.resources).is_some_and(|(load, request)| !load.fits(request))
    }

    /// Counts the resources, cores and devices of a task that enters this phase.
    pub(super) fn acquire_resources(&mut self, requirements: &Requirements, phase: ProcessingPhase) {
        let is_suspended = phase == ProcessingPhase::Suspended;
        self.extra_slots += if is_suspended { 0 } else { self.slots_of(requirements) - 1 };
        if let Some((load, request)) = self.devices.as_mut().zip(DeviceRequest::of(&requirements.resources)) {
            load.add(request, is_suspended);
        }
        for (name, needed) in requirements.used() {
            self.used.entry(name.clone()).or_default().0 += needed.0;
        }
    }

    /// Frees the resources, cores and devices of a task that leaves this phase.
    pub(super) fn release_resources(&mut self, requirements: &Requirements, phase: ProcessingPhase) {
        let is_suspended = phase == ProcessingPhase::Suspended;
        self.extra_slots -= if is_suspended { 0 } else { self.slots_of(requirements) - 1 };
        if let Some((load, request)) = self.devices.as_mut().zip(DeviceRequest::of(&requirements.resources)) {
            load.remove(request, is_suspended);
        }
        for (name, needed) in requirements.used() {
            if let Some(used) = self.used.get_mut(name) {
                used.0 = used.0.saturating_sub(needed.0);
            }
        }
        self.used.retain(|_, used| used.0 > 0);
    }

    pub(super) fn used(&self) -> &Resources {
        &self.used
    }

    /// The outputs on this worker, possibly including dropped ones.
    pub(super) fn outputs(&self) -> &[TaskId] {
        &self.outputs
    }
}

/// The registered workers.
#[derive(Debug, Default)]
pub(super) struct WorkerPool {
    slots: Vec<Option<Box<PoolWorker>>>,
    free: Vec<PoolSlot>,
    by_id: BTreeMap<WorkerId, PoolSlot>,
    /// The amount of work that a thread is given in advance, in microseconds.
    saturation_us: u64,
    /// The workers, bucketed by [`LoadLevel`].
    by_load: [Vec<PoolSlot>; 4],
    /// All and only the workers with tasks in their queue.
    with_queue: Vec<PoolSlot>,
    /// The round-robin cursor into `with_queue`.
    queue_cursor: usize,
    cursor: usize,
    nthreads: u64,
}

impl WorkerPool {
    pub(super) fn new(saturation_us: u64) -> WorkerPool {
        WorkerPool { saturation_us, ..WorkerPool::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The number of threads of all workers.
    pub(super) fn nthreads(&self) -> u64 {
        self.nthreads
    }

    /// One more than the highest slot so far.
    pub(super) fn slots_len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn slot(&self, id: WorkerId) -> Option<PoolSlot> {
        self.by_id.get(&id).copied()
    }

    pub(super) fn get(&self, slot: PoolSlot) -> Option<&PoolWorker> {
        self.slots.get(slot.0 as usize)?.as_deref()
    }

    pub(super) fn get_mut(&mut self, slot: PoolSlot) -> Option<&mut PoolWorker> {
        self.slots.get_mut(slot.0 as usize)?.as_deref_mut()
    }

    /// The workers, ordered by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (PoolSlot, &PoolWorker)> {
        self.by_id.values().filter_map(|slot| self.get(*slot).map(|worker| (*slot, worker)))
    }

    pub(super) fn insert(
        &mut self,
        id: WorkerId,
        info: WorkerInfo,
        protocol: u32,
        build: Arc<Build>,
        now: Time,
    ) -> PoolSlot {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            PoolSlot(self.slots.len() as u32 - 1)
        });
        let nthreads = info.nthreads.clamp(1, NTHREADS_MAX);
        self.nthreads += u64::from(nthreads);
        self.by_id.insert(id, slot);
        self.slots[slot.0 as usize] = Some(Box::new(PoolWorker {
            id,
            devices: DeviceLoad::new(&info.resources),
            extra_slots: 0,
            info,
            protocol,
            build,
            nthreads,
            saturation_us: self.saturation_us,
            processing: Vec::new(),
            ahead: 0,
            ahead_us: 0,
            suspended: 0,
            stopping: 0,
            steal_requests: 0,
            occupancy_us: 0,
            progress_at: now,
            status: WorkerStatus::default(),
            is_retiring: false,
            is_quarantined: false,
            frees_sent: 0,
            pending_drops: VecDeque::new(),
            used: Resources::new(),
            deferred_ahead: VecDeque::new(),
            queue: JobQueues::default(),
            overtakers: Vec::new(),
            outputs: Vec::new(),
            output_count: 0,
            nbytes: 0,
            bucket: LoadLevel::Full,
            bucket_position: self.by_load[LoadLevel::Full as usize].len(),
            queue_position: None,
        }));
        self.by_load[LoadLevel::Full as usize].push(slot);
        self.update_load_level(slot);
        slot
    }

    /// Removes a worker and returns its last state. The slot is free only after [`WorkerPool::reuse`].
    pub(super) fn remove(&mut self, slot: PoolSlot) -> Option<Box<PoolWorker>> {
        self.leave_bucket(slot);
        self.leave_queue_list(slot);
        let worker = self.slots.get_mut(slot.0 as usize)?.take()?;
        self.nthreads -= u64::from(worker.nthreads);
        self.by_id.remove(&worker.id);
        Some(worker)
    }

    /// Frees the slot of a removed worker, once no record names it.
    pub(super) fn reuse(&mut self, slot: PoolSlot) {
        self.free.push(slot);
    }

    /// Adds a task to a worker's list and returns its position there.
    pub(super) fn add_task(
        &mut self,
        slot: PoolSlot,
        task: TaskId,
        expected_us: u32,
        phase: ProcessingPhase,
        now: Time,
    ) -> u32 {
        let Some(worker) = self.get_mut(slot) else { return 0 };
        if worker.busy() < worker.nthreads as usize {
            worker.progress_at = now;
        }
        worker.processing.push(task);
        worker.enter_phase(phase, expected_us);
        let position = worker.processing.len() as u32 - 1;
        self.update_load_level(slot);
        position
    }

    /// Removes a task from a worker's list and returns the task that has moved to its position. The caller must call
    /// [`WorkerPool::update_load_level`] afterwards.
    pub(super) fn remove_task(
        &mut self,
        slot: PoolSlot,
        position: u32,
        expected_us: u32,
        phase: ProcessingPhase,
        now: Time,
    ) -> Option<TaskId> {
        let worker = self.get_mut(slot)?;
        if position as usize >= worker.processing.len() {
            return None;
        }
        worker.progress_at = now;
        worker.processing.swap_remove(position as usize);
        worker.leave_phase(phase, expected_us);
        worker.processing.get(position as usize).copied()
    }

    /// Moves a task of a worker from one phase to another, each given with the expected run time in it.
    pub(super) fn change_phase(&mut self, slot: PoolSlot, from: (ProcessingPhase, u32), to: (ProcessingPhase, u32)) {
        let Some(worker) = self.get_mut(slot) else { return };
        worker.leave_phase(from.0, from.1);
        worker.enter_phase(to.0, to.1);
        self.update_load_level(slot);
    }

    /// True if the worker may get another task ahead of its inputs.
    pub(super) fn has_ahead_capacity(&self, slot: PoolSlot) -> bool {
        self.get(slot).is_some_and(|worker| {
            let nthreads = u64::from(worker.nthreads);
            worker.accepts_tasks()
                && worker.ahead_us < self.saturation_us * nthreads
                && (worker.ahead as u64) < IN_FLIGHT_TASKS_MAX * nthreads
        })
    }

    /// True if at least half of the worker's send-ahead budget is free.
    pub(super) fn is_ahead_budget_half_free(&self, slot: PoolSlot) -> bool {
        self.get(slot).is_some_and(|worker| {
            let nthreads = u64::from(worker.nthreads);
            worker.ahead_us * 2 <= self.saturation_us * nthreads
                && worker.ahead as u64 * 2 <= IN_FLIGHT_TASKS_MAX * nthreads
        })
    }

    /// Stores a worker's report. Returns true if the worker has become paused, or is paused no longer.
    pub(super) fn set_status(&mut self, slot: PoolSlot, status: WorkerStatus) -> bool {
        let Some(worker) = self.get_mut(slot) else { return false };
        let is_changed = worker.status.paused != status.paused;
        worker.status = status;
        self.update_load_level(slot);
        is_changed
    }

    /// Stores the number of threads that cancelled tasks occupy, as the worker reports it.
    pub(super) fn set_stopping(&mut self, slot: PoolSlot, slots: u32) {
        let Some(worker) = self.get_mut(slot) else { return };
        worker.stopping = slots.min(worker.nthreads) as usize;
        self.update_load_level(slot);
    }

    pub(super) fn set_retiring(&mut self, slot: PoolSlot, is_retiring: bool) {
        let Some(worker) = self.get_mut(slot) else { return };
        worker.is_retiring = is_retiring;
        self.update_load_level(slot);
    }

    pub(super) fn set_quarantined(&mut self, slot: PoolSlot, is_quarantined: bool) {
        let Some(worker) = self.get_mut(slot) else { return };
        worker.is_quarantined = is_quarantined;
        self.update_load_level(slot);
    }

    /// A sample of the workers that have nothing to do.
    pub(super) fn idle(&self) -> SmallVec<PoolSlot, SAMPLE_SIZE> {
        self.by_load[LoadLevel::Idle as usize].iter().copied().take(SAMPLE_SIZE).collect()
    }

    /// The saturated workers. Those that became saturated most recently tend to be at the end.
    pub(super) fn saturated(&self) -> &[PoolSlot] {
        &self.by_load[LoadLevel::Full as usize]
    }

    /// The worker with the most waiting work, of a sample of those that may have any.
    pub(super) fn busiest(&mut self) -> Option<PoolSlot> {
        [LoadLevel::Full, LoadLevel::Medium].into_iter().find_map(|load| {
            let list = std::mem::take(&mut self.by_load[load as usize]);
            let cost = |worker: &PoolWorker| {
                let is_busy = worker.waiting_tasks() > 0 && worker.steal_requests == 0;
                if is_busy { u64::MAX - worker.wait_us() } else { u64::MAX }
            };
            let found = self.sample(&list, cost);
            self.by_load[load as usize] = list;
            found.filter(|slot| self.get(*slot).is_some_and(|worker| cost(worker) < u64::MAX))
        })
    }

    /// True if the buckets show an idle worker while another one may have tasks waiting.
    pub(super) fn is_imbalanced(&self) -> bool {
        let has_workers = |load: LoadLevel| !self.by_load[load as usize].is_empty();
        has_workers(LoadLevel::Idle) && (has_workers(LoadLevel::Medium) || has_workers(LoadLevel::Full))
    }

    fn sample_bucket(&mut self, load: LoadLevel) -> Option<PoolSlot> {
        let list = std::mem::take(&mut self.by_load[load as usize]);
        let found = self.sample(&list, PoolWorker::wait_us);
        self.by_load[load as usize] = list;
        found
    }

    /// Adds an output to a worker. The task's record must list the worker as a holder.
    pub(super) fn add_output(&mut self, slot: PoolSlot, task: TaskId, nbytes: u64) {
        let Some(worker) = self.get_mut(slot) else { return };
        worker.outputs.push(task);
        worker.output_count += 1;
        worker.nbytes = worker.nbytes.saturating_add(nbytes);
    }

    /// Removes an output from a worker's totals. Returns true if the worker's list of outputs should be compacted.
    pub(super) fn remove_output(&mut self, slot: PoolSlot, nbytes: u64) -> bool {
        let Some(worker) = self.get_mut(slot) else { return false };
        worker.output_count = worker.output_count.saturating_sub(1);
        worker.nbytes = worker.nbytes.saturating_sub(nbytes);
        if worker.output_count == 0 {
            worker.outputs.clear();
            if worker.outputs.capacity() > 1024 {
                worker.outputs = Vec::new();
            }
        }
        worker.outputs.len() > 64 + 2 * worker.output_count
    }

    /// Removes dropped outputs from a worker's list.
    pub(super) fn compact_outputs(&mut self, slot: PoolSlot, has_output: impl Fn(TaskId) -> bool) {
        let Some(worker) = self.get_mut(slot) else { return };
        worker.outputs.retain(|task| has_output(*task));
        worker.outputs.sort_unstable();
        worker.outputs.dedup();
        worker.outputs.shrink_to(2 * worker.output_count + 64);
    }

    /// Updates the list of workers with a queue. Call this after a change of the worker's queue.
    pub(super) fn queue_changed(&mut self, slot: PoolSlot) {
        let Some(worker) = self.get(slot) else { return };
        match (worker.queue.is_empty(), worker.queue_position) {
            (true, Some(_)) => self.leave_queue_list(slot),
            (false, None) => {
                let position = self.with_queue.len();
                self.with_queue.push(slot);
                if let Some(worker) = self.get_mut(slot) {
                    worker.queue_position = Some(position);
                }
            }
            _ => {}
        }
    }

    /// True if a task waits in any worker's queue.
    pub(super) fn has_queues(&self) -> bool {
        !self.with_queue.is_empty()
    }

    /// One of the workers with a queue: the next one after each [`WorkerPool::rotate_queues`].
    pub(super) fn current_queue(&self) -> Option<PoolSlot> {
        self.with_queue.get(self.queue_cursor.checked_rem(self.with_queue.len())?).copied()
    }

    pub(super) fn rotate_queues(&mut self) {
        self.queue_cursor = self.queue_cursor.wrapping_add(1);
    }

    /// The worker with the longest queue, of a sample.
    pub(super) fn longest_queue(&mut self) -> Option<PoolSlot> {
        let list = std::mem::take(&mut self.with_queue);
        let found = self.sample(&list, |worker| u64::MAX - worker.queue.len() as u64);
        self.with_queue = list;
        found
    }

    /// The least busy worker in a sample of the least loaded bucket; `None` if all workers are above `load`.
    pub(super) fn least_busy(&mut self, load: LoadLevel) -> Option<PoolSlot> {
        [LoadLevel::Idle, LoadLevel::Low, LoadLevel::Medium]
            .into_iter()
            .take_while(|level| *level <= load)
            .find(|level| !self.by_load[*level as usize].is_empty())
            .and_then(|level| self.sample_bucket(level))
    }

    fn sample(&mut self, list: &[PoolSlot], cost: impl Fn(&PoolWorker) -> u64) -> Option<PoolSlot> {
        if list.is_empty() {
            return None;
        }
        let (start, count) = if list.len() <= SAMPLE_SIZE {
            (0, list.len())
        } else {
            self.cursor = (self.cursor + SAMPLE_SIZE) % list.len();
            (self.cursor, SAMPLE_SIZE)
        };
        (0..count)
            .filter_map(|step| list.get((start + step) % list.len()))
            .filter_map(|slot| self.get(*slot).map(|worker| (cost(worker), *slot)))
            .min()
            .map(|found| found.1)
    }

    /// Moves a worker to the bucket of its load level. After a task ends, the caller defers this until the next task is
    /// assigned, which usually follows immediately.
    pub(super) fn update_load_level(&mut self, slot: PoolSlot) {
        let Some(worker) = self.get(slot) else { return };
        let load = worker.load_level();
        if load == worker.bucket {
            return;
        }
        self.leave_bucket(slot);
        let position = self.by_load[load as usize].len();
        self.by_load[load as usize].push(slot);
        if let Some(worker) = self.get_mut(slot) {
            worker.bucket = load;
            worker.bucket_position = position;
        }
    }

    fn leave_bucket(&mut self, slot: PoolSlot) {
        let Some(worker) = self.get(slot) else { return };
        let (load, position) = (worker.bucket, worker.bucket_position);
        let list = &mut self.by_load[load as usize];
        list.swap_remove(position);
        if let Some(moved) = list.get(position).copied()
            && let Some(moved) = self.get_mut(moved)
        {
            moved.bucket_position = position;
        }
    }

    fn leave_queue_list(&mut self, slot: PoolSlot) {
        let Some(worker) = self.get_mut(slot) else { return };
        let Some(position) = worker.queue_position.take() else { return };
        self.with_queue.swap_remove(position);
        if let Some(moved) = self.with_queue.get(position).copied()
            && let Some(moved) = self.get_mut(moved)
        {
            moved.queue_position = Some(position);
        }
    }

    /// Panics if the lists do not agree with the workers.
    pub(super) fn check(&self) {
        let bucketed_workers: usize = self.by_load.iter().map(Vec::len).sum();
        assert_eq!(bucketed_workers, self.len(), "every worker is in one bucket");
        for (slot, worker) in self.iter() {
            assert_eq!(self.by_load[worker.bucket as usize].get(worker.bucket_position), Some(&slot));
            let load = worker.load_level();
            assert_eq!(worker.bucket, load, "worker {:?} is in the wrong bucket", worker.id);
            assert_eq!(worker.queue.is_empty(), worker.queue_position.is_none());
            if let Some(position) = worker.queue_position {
                assert_eq!(self.with_queue.get(position), Some(&slot));
            }
        }
        assert_eq!(
            self.with_queue.len(),
            self.iter().filter(|(_, worker)| !worker.queue.is_empty()).count(),
            "only workers with a queue are listed as such"
        );
    }
}

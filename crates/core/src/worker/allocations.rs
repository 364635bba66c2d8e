//! Gives tasks their cores and devices.
//!
//! **Cores.** A task with several cores occupies as many slots. It stays at the head of the ready queue until they are
//! free, so smaller tasks cannot starve it. While one is running, nothing is dispatched ahead of a free slot.
//!
//! **Devices.** A fraction lies on one device: the fullest on which it fits. A task that does not fit *reserves* the
//! least used devices, which later tasks then avoid unless they have a higher user priority. A suspended task keeps its
//! devices and may be waiting for such a later task, so its devices are never reserved.
//!
//! A pinned output uses no share, but its process stays on its devices. Tasks prefer other devices, except the
//! dependents that run in that process.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::allocation::{Allocation, DeviceRequest, WHOLE_DEVICE, device_ids};
use crate::ids::{Attempt, TaskId};
use crate::spec::{Requirements, Resources};
use crate::wire::PinKind;

use super::{AssignedState, AssignedTask, Worker};

/// The cores and devices of the worker's tasks.
#[derive(Debug)]
pub(super) struct Allocations {
    device_count: usize,
    /// All and only the running tasks with cores or devices, each with its share of these devices.
    running: BTreeMap<TaskId, (Allocation, u64)>,
    /// The devices of the tasks whose outputs are pinned.
    pinned: BTreeMap<TaskId, Vec<usize>>,
    reservation: Option<Reservation>,
}

/// The devices that are kept for a ready task.
#[derive(Debug)]
struct Reservation {
    task: TaskId,
    serial: u64,
    user_priority: i32,
    devices: Vec<usize>,
}

/// The state of one device.
#[derive(Clone, Copy, Debug, Default)]
struct DeviceUsage {
    /// The thousandths that running tasks use.
    used: u64,
    pinned_outputs: usize,
    has_suspended_task: bool,
}

impl Allocations {
    pub(super) fn new(resources: &Resources) -> Allocations {
        let device_count = device_ids(resources).len();
        Allocations { device_count, running: BTreeMap::new(), pinned: BTreeMap::new(), reservation: None }
    }

    pub(super) fn has_devices(&self) -> bool {
        self.device_count > 0
    }

    pub(super) fn release(&mut self, task: TaskId) {
        self.running.remove(&task);
    }
}

impl Worker {
    /// The cores and devices of an attempt that was dispatched and has not ended; `None` if it has neither.
    pub fn allocation(&self, task: TaskId, attempt: Attempt) -> Option<&Allocation> {
        let (allocation, _) = self.allocations.running.get(&task)?;
        (self.running.get(&task)?.attempt == attempt).then_some(allocation)
    }

    /// The number of slots that a task with these requirements occupies here.
    pub(super) fn slots_of(&self, requirements: Option<&Requirements>) -> usize {
        requirements.map_or(1, |required| required.slots().min(self.config.nthreads)) as usize
    }

    /// False if the task has to wait for slots because it, or a running task, has several cores.
    #[inline]
    pub(super) fn has_cores_for(&self, assigned: &AssignedTask) -> bool {
        if assigned.requirements.is_none() && self.allocations.running.is_empty() {
            return true;
        }
        let slots = self.slots_of(assigned.requirements.as_deref());
        let (mut has_several_cores, mut occupied) = (slots > 1, self.occupied_slots());
        for running in self.allocations.running.keys().filter_map(|task| self.running.get(task)) {
            let extra_slots = self.slots_of(running.requirements.as_deref()) - 1;
            has_several_cores |= extra_slots > 0;
            occupied += if running.is_suspended { 0 } else { extra_slots };
        }
        !has_several_cores || occupied + slots <= self.config.nthreads as usize
    }

    fn device_request(&self, assigned: &AssignedTask) -> Option<DeviceRequest> {
        let required = assigned.requirements.as_ref().filter(|_| self.allocations.has_devices())?;
        let request = DeviceRequest::of(&required.resources)?;
        Some(DeviceRequest { count: request.count.min(self.allocations.device_count), ..request })
    }

    fn device_usage(&self) -> Vec<DeviceUsage> {
        let mut usage = vec![DeviceUsage::default(); self.allocations.device_count];
        for (task, (allocation, share)) in &self.allocations.running {
            let is_suspended = self.running.get(task).is_some_and(|running| running.is_suspended);
            for device in &allocation.devices {
                usage[*device].used += share;
                usage[*device].has_suspended_task |= is_suspended;
            }
        }
        self.allocations.pinned.values().flatten().for_each(|device| usage[*device].pinned_outputs += 1);
        usage
    }

    /// The devices that a task could ever get: those of the process that holds its input, or else all.
    fn candidate_devices(&self, assigned: &AssignedTask, request: DeviceRequest) -> Vec<usize> {
        let is_local = |input: &&TaskId| self.pins.get(input).is_some_and(|(_, kind)| *kind == PinKind::Local);
        let pinned = assigned.inputs.iter().find(is_local).and_then(|input| self.allocations.pinned.get(input));
        let pinned = pinned.filter(|devices| devices.len() == request.count);
        pinned.cloned().unwrap_or_else(|| (0..self.allocations.device_count).collect())
    }

    /// The devices on which a ready task can start now, which are none if it needs none. `None` if it has to wait.
    pub(super) fn find_devices(&self, task: TaskId, assigned: &AssignedTask) -> Option<Vec<usize>> {
        let Some(request) = self.device_request(assigned) else { return Some(Vec::new()) };
        let (usage, mut devices) = (self.device_usage(), self.candidate_devices(assigned, request));
        let reservation = self.allocations.reservation.as_ref();
        let reservation =
            reservation.filter(|other| other.task != task && other.user_priority <= assigned.priority.user);
        devices.retain(|device| {
            usage[*device].used + request.share <= WHOLE_DEVICE
                && reservation.is_none_or(|other| !other.devices.contains(device))
        });
        devices.sort_by_key(|device| (usage[*device].pinned_outputs, Reverse(usage[*device].used)));
        devices.truncate(request.count);
        devices.sort_unstable();
        (devices.len() == request.count).then_some(devices)
    }

    /// Reserves devices for a task that lacks nothing else, unless another task has a reservation.
    pub(super) fn reserve_devices(&mut self, task: TaskId) {
        let Some(assigned) = self.assignments.get(&task).filter(|_| self.allocations.reservation.is_none()) else {
            return;
        };
        let Some(request) = self.device_request(assigned) else { return };
        let (usage, mut devices) = (self.device_usage(), self.candidate_devices(assigned, request));
        devices.retain(|device| !usage[*device].has_suspended_task);
        devices.sort_by_key(|device| usage[*device].used);
        devices.truncate(request.count);
        if devices.len() == request.count {
            let (serial, user_priority) = (assigned.serial, assigned.priority.user);
            self.allocations.reservation = Some(Reservation { task, serial, user_priority, devices });
        }
    }

    /// Ends this task's reservation, if it has one.
    pub(super) fn end_reservation(&mut self, task: TaskId) {
        if self.allocations.reservation.take_if(|reservation| reservation.task == task).is_some() {
            self.requeue_constrained();
        }
    }

    /// Ends a reservation whose task is gone, or one of whose devices has a suspended task.
    pub(super) fn review_reservation(&mut self) {
        let Some(Reservation { task, serial, devices, .. }) = &self.allocations.reservation else { return };
        let is_ready = |assigned: &AssignedTask| assigned.serial == *serial && assigned.state == AssignedState::Ready;
        let usage = self.device_usage();
        if !self.assignments.get(task).is_some_and(is_ready)
            || devices.iter().any(|device| usage[*device].has_suspended_task)
        {
            self.end_reservation(*task);
        }
    }

    /// Records the cores and devices of a task that is dispatched.
    pub(super) fn allocate(&mut self, task: TaskId, devices: Vec<usize>) {
        let Some(assigned) = self.assignments.get(&task) else { return };
        let cores = assigned.requirements.as_ref().and_then(|required| required.cores());
        let share = self.device_request(assigned).map_or(0, |request| request.share);
        if cores.is_some() || !devices.is_empty() {
            self.allocations.running.insert(task, (Allocation { cores, devices }, share));
            self.end_reservation(task);
        }
    }

    /// Records the devices of an output that was pinned, or forgets those of one that was unpinned.
    pub(super) fn update_pinned_devices(&mut self, task: TaskId) {
        if !self.pins.contains_key(&task) {
            self.allocations.pinned.remove(&task);
        } else if let Some((allocation, _)) = self.allocations.running.get(&task) {
            self.allocations.pinned.insert(task, allocation.devices.clone());
        }
        self.requeue_constrained();
    }

    /// Panics if a device is overcommitted, or if a task that has ended has an allocation.
    pub(super) fn check_allocations(&self) {
        assert!(self.device_usage().iter().all(|device| device.used <= WHOLE_DEVICE), "a device is overcommitted");
        for task in self.allocations.running.keys() {
            assert!(self.running.contains_key(task), "{task} has an allocation and is not running");
        }
    }
}

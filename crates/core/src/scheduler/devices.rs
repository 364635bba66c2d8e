//! Scheduling for workers that declare devices.
//!
//! The worker [allocates](crate::worker) its devices, and the scheduler only counts requests. So a task may be assigned
//! and then wait for a device, and is stolen once another worker is certain to start it.

use std::collections::BTreeMap;

use crate::allocation::{DeviceRequest, WHOLE_DEVICE, device_ids};
use crate::ids::TaskId;
use crate::protocol::Outputs;
use crate::spec::Resources;

use super::cluster_state::ClusterState;
use super::pool::{LoadLevel, PoolSlot, PoolWorker};
use super::record::ProcessingPhase;

/// The maximum number of a worker's pinned outputs that are examined when a task is placed.
const PINS_MAX: usize = 64;

/// The requests for devices that are assigned to one worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DeviceLoad {
    device_count: usize,
    /// No entry is zero.
    requests: BTreeMap<DeviceRequest, RequestCount>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct RequestCount {
    tasks: usize,
    /// The number of these tasks that are suspended.
    suspended: usize,
}

impl DeviceLoad {
    /// `None` for a worker without devices.
    pub(super) fn new(resources: &Resources) -> Option<DeviceLoad> {
        let device_count = device_ids(resources).len();
        (device_count > 0).then(|| DeviceLoad { device_count, requests: BTreeMap::new() })
    }

    pub(super) fn add(&mut self, request: DeviceRequest, is_suspended: bool) {
        let count = self.requests.entry(request).or_default();
        count.tasks += 1;
        count.suspended += usize::from(is_suspended);
    }

    pub(super) fn remove(&mut self, request: DeviceRequest, is_suspended: bool) {
        let Some(count) = self.requests.get_mut(&request) else { return };
        count.tasks -= 1;
        count.suspended -= usize::from(is_suspended);
        if count.tasks == 0 {
            self.requests.remove(&request);
        }
    }

    /// The thousandths of devices that no task has requested.
    fn free(&self) -> u64 {
        let used = self.requests.iter().map(|(request, count)| (request.count * count.tasks) as u64 * request.share);
        (self.device_count as u64 * WHOLE_DEVICE).saturating_sub(used.sum())
    }

    /// True if enough is free for the request, though possibly on too many devices.
    pub(super) fn fits(&self, request: DeviceRequest) -> bool {
        (request.count as u64).saturating_mul(request.share) <= self.free()
    }

    /// True if the request cannot start before a suspended task has ended, which may be waiting for it.
    fn is_blocked(&self, request: DeviceRequest) -> bool {
        let kept = self.requests.iter().map(|(other, count)| (other.count * count.suspended) as u64 * other.share);
        (request.count as u64).saturating_mul(request.share)
            > (self.device_count as u64 * WHOLE_DEVICE).saturating_sub(kept.sum())
    }

    /// True if the worker may be assigned this request. Unless it is blocked, one task of each size is assigned
    /// although it does not fit:
    ///
    /// - if something is free, since smaller tasks would otherwise take it each time, and starve this one;
    /// - if a task is suspended, since it may wait for this one while a larger task waits for its device.
    pub(super) fn accepts(&self, request: DeviceRequest) -> bool {
        let same_size = self.requests.get(&request).copied().unwrap_or_default();
        let may_wait = || self.free() > 0 || self.requests.values().any(|count| count.suspended > 0);
        same_size.tasks < request.capacity(self.device_count)
            && (self.fits(request)
                || (same_size.tasks == same_size.suspended && may_wait() && !self.is_blocked(request)))
    }

    /// The number of devices that the tasks would use if none shared one.
    fn devices_max(&self) -> usize {
        self.requests.iter().map(|(request, count)| request.count * count.tasks).sum()
    }

    /// True if the request would start at once, wherever the worker has put its other tasks.
    pub(super) fn has_unused_devices(&self, request: DeviceRequest) -> bool {
        self.devices_max().saturating_add(request.count) <= self.device_count
    }

    fn may_have_waiting_tasks(&self) -> bool {
        self.devices_max() > self.device_count
    }
}

impl ClusterState {
    /// The number of pinned outputs, such as actors, for each device of this worker; 0 if the task needs none of them.
    /// Their processes go on using their devices.
    pub(super) fn pins_per_device(&self, slot: PoolSlot, worker: &PoolWorker, needs: &Resources) -> usize {
        let Some((load, _)) = worker.device_request(needs) else { return 0 };
        let has_devices = |task: &TaskId| {
            let class = self.jobs.get(*task).and_then(|record| self.classes.get(record.class));
            class.is_some_and(|class| DeviceRequest::of(&class.requirements.resources).is_some())
        };
        self.pins.tasks_at(slot).take(PINS_MAX).filter(has_devices).count() / load.device_count
    }

    /// Asks for one task that may be waiting for a device, for each worker with unused devices. Called on each tick.
    pub(super) fn steal_device_tasks(&mut self, effects: &mut Outputs) {
        if self.classes.is_empty() || !self.stealing.is_enabled {
            return;
        }
        let workers_if = |predicate: fn(&PoolWorker, &DeviceLoad) -> bool| -> Vec<PoolSlot> {
            let is_match = |worker: &PoolWorker| worker.devices.as_ref().is_some_and(|load| predicate(worker, load));
            self.pool.iter().filter(|(_, worker)| is_match(worker)).map(|(slot, _)| slot).collect()
        };
        let victims = workers_if(|_, load| load.may_have_waiting_tasks());
        let mut thieves =
            workers_if(|worker, load| worker.load_level() == LoadLevel::Idle && load.devices_max() < load.device_count);
        for victim in victims {
            if thieves.is_empty() {
                break;
            }
            let tasks = self.pool.get(victim).map_or_else(Vec::new, |worker| worker.processing.clone());
            for task in tasks.into_iter().rev() {
                let class = self.jobs.get(task).and_then(|record| self.classes.get(record.class));
                if class.is_some_and(|class| DeviceRequest::of(&class.requirements.resources).is_some())
                    && self.phase_of(task) == Some(ProcessingPhase::Sent)
                    && let Some(index) = thieves.iter().position(|thief| self.may_move(task, *thief))
                {
                    self.request_steal(task, victim, thieves.swap_remove(index), effects);
                }
            }
        }
    }
}

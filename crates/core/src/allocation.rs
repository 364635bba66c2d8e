//! The resources that mean more than a count: a task's cores, and a worker's devices.
//!
//! Both are encoded as [`Resources`], so no message has a field for them. In a recording of protocol 10, a worker
//! has neither, and never gets a task with cores.

use crate::spec::{Amount, Resources};

/// The resource that gives a task's number of slots. No worker declares it.
pub const CORES: &str = "starling::cores";

/// The resource by which a task requests devices.
pub const GPU: &str = "GPU";

/// The prefix of a capability that declares one device. The device's id follows.
const DEVICE_PREFIX: &str = "starling::device:";

/// The prefix of a capability by which a worker shares cores with others in its process. Their number follows.
const SHARED_CORES_PREFIX: &str = "starling::shared-cores:";

/// The amount of [`GPU`] that one device has.
pub(crate) const WHOLE_DEVICE: u64 = Amount::whole(1).0;

/// The cores and devices of a running task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Allocation {
    /// The number of cores, if the task has requested any.
    pub cores: Option<u32>,
    /// The devices in ascending order, as indices into [`device_ids`].
    pub devices: Vec<usize>,
}

/// Adds devices with these distinct ids to a worker's resources.
pub fn declare_devices(resources: &mut Resources, ids: &[String]) {
    if !ids.is_empty() {
        resources.extend(ids.iter().map(|id| (format!("{DEVICE_PREFIX}{id}"), Amount(0))));
        resources.insert(GPU.to_owned(), Amount::whole(ids.len() as u64));
    }
}

/// The id of the device that this resource of a worker declares, if any.
pub fn device_id(resource: &str) -> Option<&str> {
    resource.strip_prefix(DEVICE_PREFIX)
}

/// The ids of a worker's devices. Numbers are in ascending order.
pub fn device_ids(resources: &Resources) -> Vec<&str> {
    let mut ids: Vec<&str> = resources.keys().filter_map(|name| device_id(name)).collect();
    ids.sort_by_key(|id| (id.len(), *id));
    ids
}

/// Lets a worker accept tasks with up to this many cores. Such a task takes all its slots, and the process that hosts
/// the worker has to keep the other cores free.
pub fn declare_shared_cores(resources: &mut Resources, cores: u32) {
    resources.insert(format!("{SHARED_CORES_PREFIX}{cores}"), Amount(0));
}

/// The number of cores that this resource of a worker declares as shared, if any.
pub fn shared_cores(resource: &str) -> Option<u32> {
    resource.strip_prefix(SHARED_CORES_PREFIX)?.parse().ok()
}

/// A task's request for devices: a fraction of one, or several whole ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DeviceRequest {
    pub(crate) count: usize,
    /// The thousandths of each device.
    pub(crate) share: u64,
}

impl DeviceRequest {
    /// An amount above 1 is rounded up. `None` if the task requests no [`GPU`].
    pub(crate) fn of(needs: &Resources) -> Option<DeviceRequest> {
        let Amount(amount) = *needs.get(GPU).filter(|amount| amount.0 > 0)?;
        let count = usize::try_from(amount.div_ceil(WHOLE_DEVICE)).unwrap_or(usize::MAX);
        Some(DeviceRequest { count, share: amount.min(WHOLE_DEVICE) })
    }

    /// The number of such requests that fit on this many devices.
    pub(crate) fn capacity(self, devices: usize) -> usize {
        devices / self.count * (WHOLE_DEVICE / self.share) as usize
    }
}

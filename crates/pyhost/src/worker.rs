//! The state that all Python processes of one worker share.

use std::sync::{Arc, OnceLock};

use serde_json::{Value, json};
use starling_client::{CurrentNode, TaskAllocations};
use starling_core::allocation::{Allocation, device_id, device_ids, shared_cores};
use starling_core::ids::NodeId;
use starling_core::spec::Amount;
use starling_core::wire::WorkerInfo;
use starling_runtime::memory::TaskProcessMemory;
use tokio::sync::Semaphore;

use crate::address;
use crate::events::WorkerLog;
use crate::finishing::FinishingCalls;
use crate::interpreter::{python_of, version_of};
use crate::memory::WorkerMemory;
use crate::native_calls::NativeCalls;
use crate::overlap::Overlap;
use crate::plugins::sync::PluginSync;
use crate::pool::PythonHost;
use crate::setup::{SetupLog, SetupProgress};
use crate::shared_cores::SharedCores;
use crate::speculation::SiblingGroups;
use crate::start_up::StartUpTimes;
use crate::store_traffic::StoreTraffic;

/// The maximum number of concurrent out-of-band calls on a worker. Further calls wait.
const CALLS_MAX: usize = 8;

/// The Python side of a worker.
pub(crate) struct PythonWorker {
    pub(crate) node: NodeId,
    pub(crate) setup: SetupLog,
    /// The worker's progress through that list, if its slots are threads.
    pub(crate) thread_setup: Arc<SetupProgress>,
    pub(crate) plugins: PluginSync,
    pub(crate) log: WorkerLog,
    pub(crate) native_calls: NativeCalls,
    pub(crate) store_traffic: StoreTraffic,
    pub(crate) start_up: StartUpTimes,
    pub(crate) overlap: Overlap,
    pub(crate) finishing: FinishingCalls,
    pub(crate) siblings: SiblingGroups,
    /// `None` without a memory limit, or without processes.
    pub(crate) memory: Option<Arc<WorkerMemory>>,
    /// Set once the node has described the worker.
    pub(crate) slots: OnceLock<usize>,
    shared_cores: OnceLock<Option<Arc<SharedCores>>>,
    /// Limits the calls that need no slot.
    pub(crate) calls: Semaphore,
    devices: OnceLock<Vec<String>>,
    pub(crate) allocations: Arc<TaskAllocations>,
}

impl PythonWorker {
    pub(crate) fn new(node: NodeId, memory: Option<Arc<WorkerMemory>>) -> PythonWorker {
        PythonWorker {
            node,
            setup: SetupLog::default(),
            thread_setup: Arc::default(),
            plugins: PluginSync::default(),
            log: WorkerLog::default(),
            native_calls: NativeCalls::default(),
            store_traffic: StoreTraffic::default(),
            start_up: StartUpTimes::default(),
            overlap: Overlap::default(),
            finishing: FinishingCalls::default(),
            siblings: SiblingGroups::default(),
            memory,
            slots: OnceLock::new(),
            shared_cores: OnceLock::new(),
            calls: Semaphore::new(CALLS_MAX),
            devices: OnceLock::new(),
            allocations: Arc::default(),
        }
    }

    /// The allocation that the process of the current task must have. Threads have none of their own.
    pub(crate) fn current_allocation(&self) -> Allocation {
        self.allocations.current().filter(|_| PythonHost::threads().is_none()).unwrap_or_default()
    }

    /// The Python state of this node's worker.
    pub(crate) fn of(node: &CurrentNode) -> Arc<PythonWorker> {
        let worker = node.extension(|| {
            let memory = PythonHost::threads().is_none().then(|| TaskProcessMemory::of(node.store(), node.memory()));
            let memory = memory.flatten().map(|memory| node.store().extension(|| WorkerMemory::new(memory)));
            PythonWorker {
                allocations: node.extension(TaskAllocations::default),
                ..PythonWorker::new(node.node(), memory)
            }
        });
        // A request may arrive before the node has described its worker.
        if let Some(info) = node.worker_info() {
            worker.slots.get_or_init(|| info.nthreads as usize);
            worker.devices.get_or_init(|| device_ids(&info.resources).into_iter().map(str::to_owned).collect());
            worker.shared_cores.get_or_init(|| {
                let total = info.resources.keys().find_map(|name| shared_cores(name))?;
                Some(node.store().extension(|| SharedCores::new(total)))
            });
        }
        worker
    }

    /// The cores that the worker shares with others, if it does.
    pub(crate) fn shared_cores(&self) -> Option<&SharedCores> {
        self.shared_cores.get()?.as_deref()
    }

    /// The ids of the devices that the worker declares.
    pub(crate) fn devices(&self) -> &[String] {
        self.devices.get().map_or(&[], Vec::as_slice)
    }
}

/// A worker as Python sees it.
pub(crate) fn describe(worker: &WorkerInfo, address: &str) -> Value {
    let user_resources =
        worker.resources.iter().filter(|resource| version_of(*resource).or(device_id(resource.0)).is_none());
    let user_resources = user_resources.filter(|(name, _)| shared_cores(name).is_none());
    let resources: serde_json::Map<String, Value> =
        user_resources.map(|(name, Amount(amount))| (name.clone(), json!(*amount as f64 / 1000.0))).collect();
    json!({
        "address": address,
        "id": worker.node.hex(),
        "name": worker.name,
        "host": worker.host,
        "nthreads": worker.nthreads,
        "memory_limit": worker.memory_limit,
        "resources": resources,
        "devices": device_ids(&worker.resources),
        "python": python_of(&worker.resources),
    })
}

/// The worker of this node as Python sees it. A node that runs no tasks has only a name and an address.
pub(crate) fn describe_local_worker(node: &CurrentNode) -> Value {
    let (id, info) = (node.node(), node.worker_info());
    let address = address::worker_address(id, info.map_or("", |info| &info.host), &address::addrs_of(node.mesh(), id));
    info.map_or_else(|| json!({"name": node.name(), "address": address}), |info| describe(info, &address))
}

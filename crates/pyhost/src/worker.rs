//! What the Python processes of one worker have in common.

use std::sync::Arc;

use starling_client::CurrentNode;
use starling_core::ids::NodeId;
use starling_runtime::memory::TaskProcessMemory;
use tokio::sync::Semaphore;

use crate::memory::WorkerMemory;
use crate::setup::SetUpList;

/// The largest number of a client's calls that run beside the worker's tasks. Further ones wait.
const CALLS_MAX: usize = 8;

/// The Python side of a worker.
pub(crate) struct PythonWorker {
    pub(crate) node: NodeId,
    pub(crate) setup: SetUpList,
    /// `None` without a memory limit.
    pub(crate) memory: Option<WorkerMemory>,
    /// Limits the calls that need no slot.
    pub(crate) calls: Semaphore,
}

impl PythonWorker {
    pub(crate) fn new(node: NodeId, memory: Option<TaskProcessMemory>) -> PythonWorker {
        let (memory, calls) = (memory.map(WorkerMemory::new), Semaphore::new(CALLS_MAX));
        PythonWorker { node, setup: SetUpList::default(), memory, calls }
    }

    /// That of this node.
    pub(crate) fn of(node: &CurrentNode) -> Arc<PythonWorker> {
        node.extension(|| PythonWorker::new(node.node(), TaskProcessMemory::of(node.store(), node.memory())))
    }
}

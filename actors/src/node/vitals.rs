//! Worker metrics, measured on demand.

use std::sync::Arc;

use starling_runtime::mesh::{Link, Mesh};
use starling_runtime::processes::ProcessMeter;
use starling_runtime::store::{MemoryConfig, Store};
use tokio::sync::Mutex;

use super::execution_counters::ExecutionCounters;
use crate::node_config::NodeConfig;
use starling_link::{WorkerVitals, question};

/// Serves requests for a node's [`WorkerVitals`]. Clones share their state.
#[derive(Clone)]
pub(crate) struct VitalsServer {
    /// Locked during a measurement, so a hung disk blocks only one thread, however many requests arrive.
    measured: Arc<Mutex<MeasuredNode>>,
}

struct MeasuredNode {
    name: String,
    memory: MemoryConfig,
    mesh: Mesh,
    store: Arc<Store>,
    counters: Arc<ExecutionCounters>,
    processes: ProcessMeter,
}

impl VitalsServer {
    pub(crate) fn new(
        config: &NodeConfig,
        mesh: &Mesh,
        store: &Arc<Store>,
        counters: &Arc<ExecutionCounters>,
    ) -> VitalsServer {
        let measured = MeasuredNode {
            name: config.name.clone(),
            memory: config.memory.clone(),
            mesh: mesh.clone(),
            store: Arc::clone(store),
            counters: Arc::clone(counters),
            processes: ProcessMeter::start(mesh.node(), config.role.runs_tasks().then_some(store)),
        };
        VitalsServer { measured: Arc::new(Mutex::new(measured)) }
    }

    /// Responds to the request that opened this link.
    pub(crate) async fn answer(self, link: Link) {
        let measuring = async {
            let mut measured = self.measured.lock_owned().await;
            match tokio::task::spawn_blocking(move || measured.vitals()).await {
                Ok(vitals) => vitals,
                // The node is shutting down, which closes the link.
                Err(_) => std::future::pending().await,
            }
        };
        question::answer(link, measuring).await;
    }
}

impl MeasuredNode {
    /// Reads the system metrics. May block on the disk.
    fn vitals(&mut self) -> WorkerVitals {
        let processes = self.processes.measure();
        WorkerVitals {
            node: self.mesh.node(),
            name: self.name.clone(),
            process_bytes: processes.memory_bytes,
            cpu_percent: processes.cpu_percent,
            memory_limit: Some(self.memory.limit).filter(|limit| *limit > 0),
            spill_at: self.memory.spill_bytes(),
            pause_at: self.memory.pause_bytes(),
            memory_outputs: self.store.nbytes(),
            disk_outputs: self.store.spilled_bytes(),
            spilled: self.store.spilled_bytes_total(),
            disk_free: self.store.disk_free(),
            received: self.mesh.fetched_bytes(),
            sent: self.mesh.sent_bytes(),
            finished: self.counters.finished(),
            failed: self.counters.failed(),
            run_us: self.counters.run_us(),
        }
    }
}

//! Gives a node's account of itself to whoever asks for it. Nothing is measured before that.

use std::sync::Arc;

use starling_runtime::mesh::{Link, Mesh};
use starling_runtime::processes::ProcessMeter;
use starling_runtime::store::{MemoryConfig, Store};
use tokio::sync::Mutex;

use super::tally::ExecutionTally;
use crate::node_config::NodeConfig;
use starling_link::{WorkerVitals, question};

/// Answers questions for a node's [`WorkerVitals`]. Clones belong to the same node.
#[derive(Clone)]
pub(crate) struct VitalsTeller {
    /// Locked while a thread measures. So a disk that does not answer blocks one thread, however many questions come.
    measured: Arc<Mutex<MeasuredNode>>,
}

struct MeasuredNode {
    name: String,
    memory: MemoryConfig,
    mesh: Mesh,
    store: Arc<Store>,
    tally: Arc<ExecutionTally>,
    processes: ProcessMeter,
}

impl VitalsTeller {
    pub(crate) fn new(
        config: &NodeConfig,
        mesh: &Mesh,
        store: &Arc<Store>,
        tally: &Arc<ExecutionTally>,
    ) -> VitalsTeller {
        let measured = MeasuredNode {
            name: config.name.clone(),
            memory: config.memory.clone(),
            mesh: mesh.clone(),
            store: Arc::clone(store),
            tally: Arc::clone(tally),
            processes: ProcessMeter::start(mesh.node(), config.role.runs_tasks().then_some(store)),
        };
        VitalsTeller { measured: Arc::new(Mutex::new(measured)) }
    }

    /// Answers the question that has opened this link.
    pub(crate) async fn answer(self, link: Link) {
        let measuring = async {
            let mut measured = self.measured.lock_owned().await;
            match tokio::task::spawn_blocking(move || measured.vitals()).await {
                Ok(vitals) => vitals,
                // The node ends, and the link with it.
                Err(_) => std::future::pending().await,
            }
        };
        question::answer(link, measuring).await;
    }
}

impl MeasuredNode {
    /// Reads the system's figures. May wait for the disk.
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
            finished: self.tally.finished(),
            failed: self.tally.failed(),
            run_us: self.tally.run_us(),
        }
    }
}

//! Synchronizes a worker's setup calls with the cluster's plugin [registry].

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use starling_client::coordination::CoordinationError;
use starling_client::{Cluster, CurrentNode, RegistrationListener};
use starling_runtime::executor::{is_cancelled, preparing};
use starling_runtime::task::inventory;
use tokio::runtime::Handle;

use super::{Plugin, registry};
use crate::error::HostError;
use crate::pool::PythonHost;
use crate::requests;
use crate::value::PyValue;
use crate::worker::PythonWorker;

/// The pause after a failed read, and between two checks for a cancellation.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The number of reads after which a worker continues without a plugin that it cannot fetch.
const READS_MAX: usize = 20;
/// How long a list stays valid if a plugin is missing from it.
const INCOMPLETE_VALID: Duration = Duration::from_secs(30);
/// How long a list stays valid if it was read while a client held the registry's lock.
const CHANGING_VALID: Duration = Duration::from_millis(500);

inventory::submit! { RegistrationListener(on_registration) }

/// A node's plugin synchronization state.
#[derive(Default)]
pub(crate) struct PluginSync {
    /// The number of invalidations so far.
    outdated: AtomicU64,
    /// One more than the invalidation count at the start of the last read; 0 before the first read.
    synced: AtomicU64,
    /// Locked during a read. Holds the ids of the plugins that the last read could not fetch.
    reading: tokio::sync::Mutex<Vec<String>>,
    /// The setup calls that this node keeps for workers, by the ids of their plugins.
    pub(crate) held: Mutex<HashMap<String, PyValue>>,
}

impl PluginSync {
    pub(crate) fn invalidate(&self) {
        self.outdated.fetch_add(1, Ordering::AcqRel);
    }

    /// Records a read of the registry that started when the invalidation count was `outdated`.
    pub(crate) fn set_synced(&self, outdated: u64) {
        self.synced.store(outdated + 1, Ordering::Release);
    }

    pub(crate) fn is_current(&self) -> bool {
        self.synced.load(Ordering::Acquire) > self.outdated.load(Ordering::Acquire)
    }
}

/// Sets the worker's processes up without waiting for a task, if there is anything to set up.
fn on_registration(node: CurrentNode, slots: usize) {
    let Ok(host) = PythonHost::get() else { return };
    let worker = PythonWorker::of(&node);
    worker.plugins.invalidate();
    tokio::spawn(async move {
        let is_synced = sync(host, &node, &worker).await.is_ok();
        if is_synced && (worker.setup.has_plugins() || host.interpreter.has_preload()) {
            // The next task reports a failure.
            tokio::task::spawn_blocking(move || requests::prepare(host, &node, slots));
        }
    });
}

/// Blocks until the worker's list reflects all invalidations so far. Waits for a leader if the list is stale.
pub(crate) fn sync_blocking(host: &PythonHost, node: &CurrentNode, worker: &PythonWorker) -> Result<(), HostError> {
    if worker.plugins.is_current() {
        return Ok(());
    }
    let mut syncing = Box::pin(sync(host, node, worker));
    preparing(|| {
        while !is_cancelled() {
            let step = async { tokio::time::timeout(RETRY_INTERVAL, &mut syncing).await };
            if let Ok(synced) = Handle::current().block_on(step) {
                return synced;
            }
        }
        Err(HostError::Cancelled)
    })
}

async fn sync(host: &PythonHost, node: &CurrentNode, worker: &PythonWorker) -> Result<(), HostError> {
    let mut lacking = worker.plugins.reading.lock().await;
    if worker.plugins.is_current() {
        return Ok(());
    }
    let outdated = worker.plugins.outdated.load(Ordering::Acquire);
    let valid_for = loop {
        if host.is_closed() || node.mesh().is_closed() {
            return Err(HostError::Closed);
        }
        if let Ok(cluster) = node.connect_apart().await {
            let reading =
                async { Ok((registry::is_changing(&cluster).await?, read(&cluster, worker, &mut lacking).await?)) };
            let outcome = reading.await;
            match outcome {
                Ok((is_changing, plugins)) => {
                    let before = worker.setup.environment();
                    worker.setup.set_plugins(plugins);
                    if worker.setup.environment() != before {
                        host.retire_all(worker);
                    }
                    break if is_changing {
                        Some(CHANGING_VALID)
                    } else {
                        (!lacking.is_empty()).then_some(INCOMPLETE_VALID)
                    };
                }
                Err(CoordinationError::SchedulerLost(_)) => {}
                Err(error) => {
                    tracing::error!(%error, "the plugins cannot be read: this worker keeps those that it has");
                    break Some(INCOMPLETE_VALID);
                }
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    worker.plugins.set_synced(outdated);
    if let Some(valid_for) = valid_for {
        invalidate_later(node, outdated, valid_for);
    }
    Ok(())
}

/// Invalidates the list after a delay, unless the invalidation count has changed from `outdated` meanwhile.
fn invalidate_later(node: &CurrentNode, outdated: u64, delay: Duration) {
    let worker = Arc::downgrade(&PythonWorker::of(node));
    tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        if let Some(worker) = worker.upgrade() {
            worker.plugins.outdated.fetch_max(outdated + 1, Ordering::AcqRel);
        }
    });
}

/// Reads the registered plugins with their setup calls. Updates `lacking`, the ids of the plugins that could not be
/// fetched, and does not wait for those again.
async fn read(
    cluster: &Cluster,
    worker: &PythonWorker,
    lacking: &mut Vec<String>,
) -> Result<Vec<(Plugin, PyValue)>, CoordinationError> {
    let (mut plugins, mut missing) = (Vec::<(Plugin, PyValue)>::new(), Vec::new());
    for _ in 0..READS_MAX {
        let mut fetched: HashMap<_, _> = plugins.drain(..).map(|(plugin, call)| (plugin.id, call)).collect();
        missing.clear();
        for entry in registry::entries(cluster).await? {
            let known = fetched.remove(&entry.plugin.id).or_else(|| call_of(worker, &entry.plugin.id));
            match if known.is_some() { known } else { entry.fetch(cluster).await? } {
                Some(call) => plugins.push((entry.plugin, call)),
                None => missing.push(entry.plugin),
            }
        }
        if missing.iter().all(|plugin| lacking.contains(&plugin.id)) {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    for Plugin { name, .. } in missing.iter().filter(|plugin| !lacking.contains(&plugin.id)) {
        tracing::error!(name, "no node that holds this large plugin or upload answers: register it again");
    }
    *lacking = missing.into_iter().map(|plugin| plugin.id).collect();
    Ok(plugins)
}

/// The setup call of the plugin with this id, if the node has it.
pub(crate) fn call_of(worker: &PythonWorker, id: &str) -> Option<PyValue> {
    worker.setup.plugin_call(id).or_else(|| worker.plugins.held.lock().get(id).cloned())
}

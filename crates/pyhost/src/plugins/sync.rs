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
const INCOMPLETE_LIST_TTL: Duration = Duration::from_secs(30);
/// How long a list stays valid if it was read while a client held the registry's lock.
const CHANGING_LIST_TTL: Duration = Duration::from_millis(500);

inventory::submit! { RegistrationListener(on_registration) }

/// A node's plugin synchronization state.
#[derive(Default)]
pub(crate) struct PluginSync {
    /// The number of invalidations so far.
    invalidations: AtomicU64,
    /// One more than the invalidation count at the start of the last read; 0 before the first read.
    synced: AtomicU64,
    /// Locked during a read. Holds the ids of the plugins that the last read could not fetch.
    read_lock: tokio::sync::Mutex<Vec<String>>,
    /// The setup calls that this node keeps for workers, by the ids of their plugins.
    pub(crate) stored_calls: Mutex<HashMap<String, PyValue>>,
}

impl PluginSync {
    pub(crate) fn invalidate(&self) {
        self.invalidations.fetch_add(1, Ordering::AcqRel);
    }

    /// Records a read of the registry that started when the invalidation count was `invalidations`.
    pub(crate) fn set_synced(&self, invalidations: u64) {
        self.synced.store(invalidations + 1, Ordering::Release);
    }

    pub(crate) fn is_current(&self) -> bool {
        self.synced.load(Ordering::Acquire) > self.invalidations.load(Ordering::Acquire)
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
    let mut unfetchable = worker.plugins.read_lock.lock().await;
    if worker.plugins.is_current() {
        return Ok(());
    }
    let invalidations = worker.plugins.invalidations.load(Ordering::Acquire);
    let ttl = loop {
        if host.is_closed() || node.mesh().is_closed() {
            return Err(HostError::Closed);
        }
        if let Ok(cluster) = node.connect_apart().await {
            let read_registry =
                async { Ok((registry::is_changing(&cluster).await?, read(&cluster, worker, &mut unfetchable).await?)) };
            let outcome = read_registry.await;
            match outcome {
                Ok((is_changing, plugins)) => {
                    let old_environment = worker.setup.environment();
                    worker.setup.set_plugins(plugins);
                    if worker.setup.environment() != old_environment {
                        host.retire_all(worker);
                    }
                    break if is_changing {
                        Some(CHANGING_LIST_TTL)
                    } else {
                        (!unfetchable.is_empty()).then_some(INCOMPLETE_LIST_TTL)
                    };
                }
                Err(CoordinationError::SchedulerLost(_)) => {}
                Err(error) => {
                    tracing::error!(%error, "the plugins cannot be read: this worker keeps those that it has");
                    break Some(INCOMPLETE_LIST_TTL);
                }
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    worker.plugins.set_synced(invalidations);
    if let Some(ttl) = ttl {
        invalidate_later(node, invalidations, ttl);
    }
    Ok(())
}

/// Invalidates the list after a delay, unless the invalidation count has changed from `invalidations` meanwhile.
fn invalidate_later(node: &CurrentNode, invalidations: u64, delay: Duration) {
    let worker = Arc::downgrade(&PythonWorker::of(node));
    tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        if let Some(worker) = worker.upgrade() {
            worker.plugins.invalidations.fetch_max(invalidations + 1, Ordering::AcqRel);
        }
    });
}

/// Reads the registered plugins with their setup calls. Updates `unfetchable`, the ids of the plugins that could not be
/// fetched, and does not wait for those again.
async fn read(
    cluster: &Cluster,
    worker: &PythonWorker,
    unfetchable: &mut Vec<String>,
) -> Result<Vec<(Plugin, PyValue)>, CoordinationError> {
    let (mut plugins, mut missing) = (Vec::<(Plugin, PyValue)>::new(), Vec::new());
    for _ in 0..READS_MAX {
        let mut fetched: HashMap<_, _> = plugins.drain(..).map(|(plugin, call)| (plugin.id, call)).collect();
        missing.clear();
        for entry in registry::entries(cluster).await? {
            let cached = fetched.remove(&entry.plugin.id).or_else(|| cached_setup_call(worker, &entry.plugin.id));
            match if cached.is_some() { cached } else { entry.fetch(cluster).await? } {
                Some(call) => plugins.push((entry.plugin, call)),
                None => missing.push(entry.plugin),
            }
        }
        if missing.iter().all(|plugin| unfetchable.contains(&plugin.id)) {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    for Plugin { name, .. } in missing.iter().filter(|plugin| !unfetchable.contains(&plugin.id)) {
        tracing::error!(name, "no node that holds this large plugin or upload answers: register it again");
    }
    *unfetchable = missing.into_iter().map(|plugin| plugin.id).collect();
    Ok(plugins)
}

/// The setup call of the plugin with this id, if the node has it.
pub(crate) fn cached_setup_call(worker: &PythonWorker, id: &str) -> Option<PyValue> {
    worker.setup.plugin_call(id).or_else(|| worker.plugins.stored_calls.lock().get(id).cloned())
}

//! Registers and unregisters [plugins](crate::plugins) for a client.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::json;
use starling_client::Cluster;
use starling_core::ids::JobId;

use super::replies::Failure;
use super::workers::send_to_workers;
use crate::origin;
use crate::plugins::{Plugin, registry};
use crate::requests::Request;
use crate::value::PyValue;

/// The options of a `RunOn` that registers a [`Plugin`].
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Registration {
    name: String,
    id: String,
    environment: BTreeMap<String, String>,
    needs_keys: bool,
    /// True if an existing plugin of the same name is kept.
    idempotent: bool,
}

/// Registers a plugin. The last buffer of `calls` is the teardown call, and the rest is the setup call. Returns JSON
/// with the id now registered under its name, and the current number of workers.
pub(super) async fn register(
    cluster: &Cluster,
    origin: JobId,
    options: Registration,
    mut calls: PyValue,
) -> Result<PyValue, Failure> {
    let Registration { name, id, environment, needs_keys, idempotent } = options;
    let plugin = Plugin { name, id, environment, needs_keys, teardown: calls.split_off_last() };
    let registered =
        registry::register(cluster, plugin, origin::attach(calls, origin), idempotent, announce(cluster)).await;
    let id = registered.map_err(|error| Failure::other(error.to_string()))?;
    let workers = broadcast(cluster, &Request::PluginsChanged).await.map_err(Failure::other)?;
    Ok(PyValue::of(json!({"id": id, "workers": workers}).to_string().into()))
}

/// Unregisters the plugin with this name or id. Returns its id, or `None` if there is none.
pub(super) async fn unregister(cluster: &Cluster, name: &str) -> Result<Option<String>, String> {
    let id = registry::unregister(cluster, name, announce(cluster)).await.map_err(|error| error.to_string())?;
    broadcast(cluster, &Request::PluginsChanged).await?;
    Ok(id)
}

/// Notifies the workers of an upcoming change.
async fn announce(cluster: &Cluster) {
    // Without a cluster, the change fails as well.
    let _ = broadcast(cluster, &Request::PluginsChanged).await;
}

/// Sends a request to the workers that the scheduler has now, and returns their number. There is no need to wait for
/// others: they read the registry when they register.
pub(super) async fn broadcast(cluster: &Cluster, request: &Request) -> Result<usize, String> {
    let reports = cluster.scheduler_info().await.map_err(|error| error.to_string())?.workers;
    let workers: Vec<_> = reports.into_iter().map(|report| report.info).collect();
    send_to_workers(cluster, &workers, request).await;
    Ok(workers.len())
}

//! The cluster's plugin registry, and the storage of the plugins' setup calls.
//!
//! The list is a ledger variable, protected by a lock. Setup calls are stored in the ledger in chunks, up to
//! [`LEDGER_BYTES_MAX`]. The remaining calls are held in memory by the nodes that can lead and the workers using them.

use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use starling_client::coordination::{CoordinationError, Variable};
use starling_client::{Cluster, PythonHandler};
use starling_core::coordination::Coordination;
use starling_core::ids::NodeId;
use starling_runtime::mesh::Role;
use starling_runtime::value::{Buffer, Encoded};

use super::Plugin;
use crate::requests::{Answer, Request};
use crate::value::PyValue;

/// The name of the variable and of its lock, and the prefix of the chunks' names.
const REGISTRY_NAME: &str = "starling.python.plugins";
/// The topic whose last event says whether some plugin needs the keys of tasks.
const KEYS_TOPIC: &str = "starling.python.keys";
const PLUGINS_MAX: usize = 1_000;
/// The largest size of all calls together.
const BYTES_MAX: usize = 512 * 1024 * 1024;
/// The largest size of the calls in the ledger, which also has to hold users' queues and variables.
const LEDGER_BYTES_MAX: usize = 16 * 1024 * 1024;
const CHUNK_BYTES: usize = 1_000_000;
/// An upper bound on a valid call's chunks. It is checked, because any client can write an entry that claims more.
pub(super) const CHUNKS_MAX: usize = 2 * BYTES_MAX / CHUNK_BYTES;
const LEADER_ROLES: [Role; 2] = [Role::Scheduler, Role::Auto];

/// The reasons why a plugin is not registered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistryError {
    #[error(
        "a cluster keeps at most {PLUGINS_MAX} plugins and uploads with {} MiB together: unregister some, or put large \
         files where workers can read them",
        BYTES_MAX >> 20
    )]
    Full,
    #[error("no scheduler stored the plugin: register it again")]
    NotStored,
    #[error("the plugin cannot be encoded: {0}")]
    Codec(#[from] postcard::Error),
    #[error("the plugin cannot be stored: {0}")]
    Ledger(#[from] CoordinationError),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Registry {
    /// In the order in which their names were first registered.
    pub(super) entries: Vec<Entry>,
    /// Entries whose calls are being stored or deleted. If their client crashes meanwhile, the next change deletes
    /// them.
    unlisted: Vec<Entry>,
}

/// A plugin, and the location of its setup call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) plugin: Plugin,
    nbytes: usize,
    /// The number of chunks in the ledger; 0 if nodes hold the call.
    chunks: usize,
}

/// The registered plugins.
pub(crate) async fn entries(cluster: &Cluster) -> Result<Vec<Entry>, CoordinationError> {
    Ok(Registry::read(cluster).await?.entries)
}

/// The names of the plugins and uploads in the state of a ledger.
pub fn stored_plugin_names(state: &Coordination) -> Vec<String> {
    let encoded = state.variables().get(REGISTRY_NAME).and_then(|bytes| postcard::from_bytes::<Encoded>(bytes).ok());
    let registry: Registry = encoded.and_then(|encoded| encoded.decode().ok()).unwrap_or_default();
    registry.entries.into_iter().map(|entry| entry.plugin.name).collect()
}

/// True if a client may be about to change the registry.
pub(crate) async fn is_changing(cluster: &Cluster) -> Result<bool, CoordinationError> {
    cluster.lock(REGISTRY_NAME).is_locked().await
}

/// Adds a plugin. An existing plugin of the same name is replaced, unless `is_idempotent` is set. Returns the id now
/// registered under the name. `announce` is awaited just before the change.
pub(crate) async fn register(
    cluster: &Cluster,
    plugin: Plugin,
    call: PyValue,
    is_idempotent: bool,
    announce: impl Future<Output = ()>,
) -> Result<String, RegistryError> {
    let _guard = cluster.lock(REGISTRY_NAME).acquire().await?;
    let mut registry = Registry::read(cluster).await?;
    let replaced = registry.entries.iter().position(|entry| entry.plugin.name == plugin.name);
    if let Some(index) = replaced.filter(|_| is_idempotent) {
        return Ok(registry.entries[index].plugin.id.clone());
    }
    let (id, nbytes) = (plugin.id.clone(), call.nbytes());
    let other_entries = || registry.entries.iter().filter(|entry| entry.plugin.name != plugin.name);
    if other_entries().count() >= PLUGINS_MAX || total_bytes(other_entries(), nbytes) > BYTES_MAX {
        return Err(RegistryError::Full);
    }
    let ledger_bytes = total_bytes(other_entries().filter(|entry| entry.chunks > 0), nbytes);
    let encoded = if ledger_bytes <= LEDGER_BYTES_MAX { postcard::to_stdvec(&call)? } else { Vec::new() };
    let entry = Entry { plugin, nbytes, chunks: encoded.len().div_ceil(CHUNK_BYTES) };

    registry.unlisted.push(entry.clone());
    registry.write(cluster).await?;
    if let Err(error) = entry.store(cluster, call, &encoded).await {
        registry.delete_unlisted(cluster).await?;
        return Err(error);
    }
    registry.unlisted.pop();
    match replaced {
        Some(index) => registry.unlisted.push(std::mem::replace(&mut registry.entries[index], entry)),
        None => registry.entries.push(entry),
    }
    announce.await;
    registry.commit(cluster).await?;
    Ok(id)
}

/// The size of the calls of these entries and of a new one.
pub(super) fn total_bytes<'a>(entries: impl Iterator<Item = &'a Entry>, new_bytes: usize) -> usize {
    entries.map(|entry| entry.nbytes).fold(new_bytes, usize::saturating_add)
}

/// Removes the plugin with this name or id. Returns its id, or `None` if there is none. `announce` is as for
/// [`register`].
pub(crate) async fn unregister(
    cluster: &Cluster,
    name: &str,
    announce: impl Future<Output = ()>,
) -> Result<Option<String>, CoordinationError> {
    let _guard = cluster.lock(REGISTRY_NAME).acquire().await?;
    let mut registry = Registry::read(cluster).await?;
    let is_named = |entry: &Entry| entry.plugin.name == name || entry.plugin.id == name;
    let Some(index) = registry.entries.iter().position(is_named) else { return Ok(None) };
    let entry = registry.entries.remove(index);
    let id = entry.plugin.id.clone();
    registry.unlisted.push(entry);
    announce.await;
    registry.commit(cluster).await?;
    Ok(Some(id))
}

impl Registry {
    async fn read(cluster: &Cluster) -> Result<Registry, CoordinationError> {
        Ok(cluster.variable(REGISTRY_NAME).try_get().await?.unwrap_or_default())
    }

    async fn write(&self, cluster: &Cluster) -> Result<(), CoordinationError> {
        cluster.variable(REGISTRY_NAME).set(self).await
    }

    async fn commit(self, cluster: &Cluster) -> Result<(), CoordinationError> {
        self.write(cluster).await?;
        let need_keys = |entries: &[Entry]| entries.iter().any(|entry| entry.plugin.needs_keys);
        if need_keys(&self.entries) || need_keys(&self.unlisted) {
            cluster.log_event(KEYS_TOPIC, &need_keys(&self.entries)).await?;
        }
        self.delete_unlisted(cluster).await
    }

    async fn delete_unlisted(mut self, cluster: &Cluster) -> Result<(), CoordinationError> {
        if self.unlisted.is_empty() {
            return Ok(());
        }
        for entry in std::mem::take(&mut self.unlisted) {
            entry.delete(cluster).await?;
        }
        self.write(cluster).await
    }
}

impl Entry {
    /// The names of the variables that hold the chunks.
    pub(super) fn chunk_names(&self) -> Vec<String> {
        (0..self.chunks.min(CHUNKS_MAX)).map(|index| format!("{REGISTRY_NAME}.{}.{index}", self.plugin.id)).collect()
    }

    fn variables(&self, cluster: &Cluster) -> Vec<Variable<Buffer>> {
        self.chunk_names().into_iter().map(|name| cluster.variable(name)).collect()
    }

    async fn store(&self, cluster: &Cluster, call: PyValue, encoded: &[u8]) -> Result<(), RegistryError> {
        if self.chunks == 0 && !self.replicate(cluster, Some(call)).await {
            return Err(RegistryError::NotStored);
        }
        for (variable, chunk) in self.variables(cluster).iter().zip(encoded.chunks(CHUNK_BYTES)) {
            variable.set(&Buffer(chunk.to_vec().into())).await?;
        }
        Ok(())
    }

    async fn delete(&self, cluster: &Cluster) -> Result<(), CoordinationError> {
        if self.chunks == 0 {
            self.replicate(cluster, None).await;
        }
        try_join_all(self.variables(cluster).iter().map(Variable::delete)).await.map(drop)
    }

    /// Stores the call on the nodes that can lead, or deletes it there. Returns true if at least one node confirmed.
    async fn replicate(&self, cluster: &Cluster, call: Option<PyValue>) -> bool {
        let request = Request::HoldPlugin { id: self.plugin.id.clone(), call }.encode();
        let calls =
            members(cluster, &LEADER_ROLES).into_iter().map(|node| send_request(cluster, node, request.clone()));
        join_all(calls).await.iter().any(|answer| matches!(answer, Some(Answer::Done)))
    }

    /// The setup call. `None` if it was deleted meanwhile, or if no node that holds it can be reached.
    pub(crate) async fn fetch(&self, cluster: &Cluster) -> Result<Option<PyValue>, CoordinationError> {
        if self.chunks == 0 {
            let request = Request::FetchPlugin { id: self.plugin.id.clone() }.encode();
            for node in [members(cluster, &LEADER_ROLES), members(cluster, &[Role::Worker])].concat() {
                if let Some(Answer::Returned { value, .. }) = send_request(cluster, node, request.clone()).await {
                    return Ok(Some(value));
                }
            }
            return Ok(None);
        }
        let mut encoded = Vec::new();
        for variable in self.variables(cluster) {
            let Some(chunk) = variable.try_get().await? else { return Ok(None) };
            encoded.extend_from_slice(&chunk);
        }
        Ok(postcard::from_bytes(&encoded).ok())
    }
}

fn members(cluster: &Cluster, roles: &[Role]) -> Vec<NodeId> {
    let members = cluster.mesh().members().into_iter();
    members.filter(|member| roles.contains(&member.info.role)).map(|member| member.node).collect()
}

async fn send_request(cluster: &Cluster, node: NodeId, request: bytes::Bytes) -> Option<Answer> {
    postcard::from_bytes(&PythonHandler::ask(cluster.mesh(), node, request).await.ok()??).ok()
}

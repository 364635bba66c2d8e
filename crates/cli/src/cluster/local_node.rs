//! Lets the commands that watch a cluster find the user's node on this machine, if nothing else names a cluster.
//!
//! Each node keeps a locked file in the user's private directory below `/tmp`, which needs no writable home. A file
//! without a lock is that of a killed node. It has no secret, at most the path of one.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_actors::Node;
use starling_runtime::mesh::Multiaddr;

use crate::cluster::connect::resolve_connection;
use crate::cluster::connection::{ConnectionOptions, Credentials};
use crate::cluster::local_secret::{create_private_dir, is_locked, private_dir};
use crate::cluster::status::query_first_node;
use crate::error::CliError;

const EXTENSION: &str = "node";

#[derive(Debug, Serialize, Deserialize)]
struct LocalNode {
    id: String,
    address: String,
    may_lead: bool,
    credentials: Credentials,
    surroundings: Surroundings,
}

/// What a command must share with a node. Containers and test runs may have the same `/tmp` and user.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Surroundings {
    home: Option<OsString>,
    network_namespace: Option<PathBuf>,
}

impl Surroundings {
    fn here() -> Surroundings {
        Surroundings { home: std::env::var_os("HOME"), network_namespace: fs::read_link("/proc/self/ns/net").ok() }
    }
}

/// The file of a running node. It is removed on drop.
pub(crate) struct Announcement {
    path: PathBuf,
    _locked: File,
}

impl Announcement {
    pub(crate) fn write(node: &Node, address: &Multiaddr, credentials: Credentials) -> io::Result<Announcement> {
        let local_node = LocalNode {
            id: node.id().hex(),
            address: address.to_string(),
            may_lead: node.role().may_lead(),
            credentials,
            surroundings: Surroundings::here(),
        };
        let path = create_private_dir()?.join(format!("{:016x}.{EXTENSION}", rand::random::<u64>()));
        // The file is complete and locked before others see it.
        let draft = path.with_extension("draft");
        let mut file = File::create_new(&draft)?;
        let written = file.lock().and_then(|()| file.write_all(&serde_json::to_vec(&local_node)?));
        written.and_then(|()| fs::rename(&draft, &path)).inspect_err(|_| drop(fs::remove_file(&draft)))?;
        drop(running_files());
        Ok(Announcement { path, _locked: file })
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        // A leftover file loses its lock when this process exits.
        let _ = fs::remove_file(&self.path);
    }
}

/// The files of the running nodes. Those of others are removed.
fn running_files() -> Vec<PathBuf> {
    let entries = private_dir().and_then(fs::read_dir).into_iter().flatten().flatten();
    let files = entries.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|end| end == EXTENSION));
    let (running, stale): (Vec<_>, Vec<_>) = files.partition(|path| is_locked(path));
    stale.into_iter().for_each(|path| drop(fs::remove_file(path)));
    running
}

/// The options as they are if they name a cluster, and otherwise with the address of the user's node on this machine.
/// Several nodes count as one if they belong to the same cluster.
pub(crate) async fn or_local(options: &ConnectionOptions) -> Result<ConnectionOptions, CliError> {
    let file = options.config_file()?;
    if options.join_target(&file)?.is_some() {
        return Ok(options.clone());
    }
    let read = |path: PathBuf| serde_json::from_slice::<LocalNode>(&fs::read(path).ok()?).ok();
    let mut nodes: Vec<LocalNode> = running_files().into_iter().filter_map(read).collect();
    nodes.retain(|node| node.surroundings == Surroundings::here());
    // Only a node that may lead knows the voters.
    nodes.sort_by(|one, other| (other.may_lead, &one.address).cmp(&(one.may_lead, &other.address)));
    let first = nodes.first().ok_or(CliError::NoCluster)?;
    let local = options.joining(first.address.clone(), &first.credentials);
    if nodes.len() > 1 {
        let (addrs, connect_options) = resolve_connection(&local, Duration::ZERO).await?;
        let members = query_first_node(&addrs, &connect_options).await.map(|status| status.members).unwrap_or_default();
        if !nodes.iter().all(|node| members.iter().any(|member| member.node.hex() == node.id)) {
            let addresses: Vec<&str> = nodes.iter().map(|node| node.address.as_str()).collect();
            return Err(CliError::SeveralLocalClusters(addresses.join(", ")));
        }
    }
    Ok(local)
}

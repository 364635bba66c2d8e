//! In-memory links between nodes in one process, as in a local cluster. They bypass sockets and encryption. The nodes
//! still connect and authenticate as usual.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::NodeId;
use tokio::runtime::Handle;
use tokio_util::compat::TokioAsyncReadCompatExt;

use super::admission::Plane;
use super::shared::MeshShared;
use super::usage::ConnUsage;
use super::{Link, LinkTerms, MeshEvent, PeerAccount};

/// The buffer size in each direction, in bytes.
const PIPE_BYTES: usize = 64 * 1024;
/// The longest time that a link waits for the peer to learn of a node that has just connected.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_millis(200);

/// The meshes that take part, each with its runtime. `None` until [`link_in_memory`] is called.
type Meshes = Option<Vec<(Weak<MeshShared>, Handle)>>;

static MESHES: Mutex<Meshes> = Mutex::new(None);

fn meshes() -> MutexGuard<'static, Meshes> {
    MESHES.lock()
}

/// Makes links between all nodes that this process starts from now on bypass the network.
pub fn link_in_memory() {
    meshes().get_or_insert_default();
}

/// Lets other nodes find a mesh that runs on the current runtime.
pub(super) fn register(mesh: &Arc<MeshShared>) {
    if let Some(meshes) = meshes().as_mut().filter(|_| mesh.switch.is_none()) {
        meshes.retain(|(mesh, _)| mesh.strong_count() > 0);
        meshes.push((Arc::downgrade(mesh), Handle::current()));
    }
}

/// Opens a link to a node of this process. `None` if there is no such node that has admitted this one.
pub(super) async fn open(local: &MeshShared, node: NodeId, hello: &Bytes, terms: LinkTerms) -> Option<Link> {
    if local.switch.is_some() {
        return None;
    }
    let (peer, runtime) = meshes().iter().flatten().find_map(|(mesh, runtime)| {
        let mesh = mesh.upgrade().filter(|mesh| mesh.node == node && !mesh.drain.is_cancelled())?;
        Some((mesh, runtime.clone()))
    })?;
    if !local.table().has_control(node) || local.drain.is_cancelled() || hello.len() > local.limits.frame_bytes_max {
        return None;
    }
    terms.check(node, peer.keyring().credentials()).ok()?;
    let mut view = peer.view.subscribe();
    let introduced = view.wait_for(|view| view.members.contains_key(&local.node));
    drop(tokio::time::timeout(INTRODUCTION_TIMEOUT, introduced).await.ok()?.ok()?);
    connect(local, &peer, &runtime, hello.clone()).await
}

/// Opens a link to `peer`, which runs on `runtime` and may be this node itself. `None` if it has ended.
pub(super) async fn connect(local: &MeshShared, peer: &MeshShared, runtime: &Handle, hello: Bytes) -> Option<Link> {
    let (local_end, peer_end) = tokio::io::duplex(PIPE_BYTES);
    let link = {
        let _entered = runtime.enter();
        peer.link(peer_end.compat(), local.node, local.keyring().credentials(), PeerAccount::default())
    };
    peer.inbound_events.send(MeshEvent::Link { link, hello }).await.ok()?;
    // The link needs the connection, by which the two nodes know each other.
    let usage = local.table().conn(peer.node, Plane::Control).map_or_else(ConnUsage::new, |conn| conn.usage);
    Some(local.link(usage.count(local_end.compat()), peer.node, peer.keyring().credentials(), PeerAccount::default()))
}

//! The Raft transport over the mesh. Each voter has one long-lived link, on which request ids match responses to
//! requests.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use starling_quorum::{Quorum, Transport, TransportError};
use starling_runtime::mesh::{Link, LinkReceiver, LinkSender, Mesh, Offence};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use starling_link::Hello;
use starling_link::background::spawn;

/// The longest time for opening a link.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of requests from one peer that are served concurrently.
const CONCURRENT_REQUESTS_MAX: usize = 32;
/// The maximum number of in-flight requests to one peer.
const IN_FLIGHT_MAX: usize = 1_024;

/// Sends requests to other nodes over the mesh. Clones share the links.
#[derive(Clone)]
pub(crate) struct MeshTransport {
    peers: Arc<PeerLinks>,
}

struct PeerLinks {
    mesh: Mesh,
    links: Mutex<HashMap<NodeId, PeerSlot>>,
}

/// The link to a peer, if there is one. Locked while it is being opened.
type PeerSlot = Arc<tokio::sync::Mutex<Option<Arc<PeerLink>>>>;

/// A link and its in-flight requests.
struct PeerLink {
    tx: LinkSender,
    pending: Mutex<PendingResponses>,
}

#[derive(Default)]
struct PendingResponses {
    next: u64,
    senders: HashMap<u64, oneshot::Sender<Bytes>>,
}

impl MeshTransport {
    pub(crate) fn new(mesh: Mesh) -> MeshTransport {
        MeshTransport { peers: Arc::new(PeerLinks { mesh, links: Mutex::default() }) }
    }
}

impl Transport for MeshTransport {
    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let peers = Arc::clone(&self.peers);
        async move { PendingCall::register(peers.open(to).await?)?.send(&request).await }.boxed()
    }
}

impl PeerLinks {
    /// Returns the link to a node, and opens it if there is none.
    async fn open(&self, node: NodeId) -> Result<Arc<PeerLink>, TransportError> {
        let slot = Arc::clone(self.links.lock().entry(node).or_default());
        let mut slot = slot.lock().await;
        if let Some(peer) = slot.as_ref().filter(|peer| !peer.tx.is_closed()) {
            return Ok(Arc::clone(peer));
        }
        let opened = timeout(OPEN_TIMEOUT, Hello::Quorum.open(&self.mesh, node)).await;
        let link = opened
            .map_err(|_| TransportError("a link could not be opened in time".to_owned()))?
            .map_err(transport_error)?;
        let peer = Arc::new(PeerLink { tx: link.tx, pending: Mutex::default() });
        spawn(route_responses(Arc::downgrade(&peer), link.rx));
        *slot = Some(Arc::clone(&peer));
        Ok(peer)
    }
}

fn transport_error(error: impl std::fmt::Display) -> TransportError {
    TransportError(error.to_string())
}

/// An in-flight request. If it is dropped, the response is ignored.
struct PendingCall {
    peer: Arc<PeerLink>,
    request_id: u64,
    response: oneshot::Receiver<Bytes>,
}

impl PendingCall {
    fn register(peer: Arc<PeerLink>) -> Result<PendingCall, TransportError> {
        let (response_tx, response) = oneshot::channel();
        let request_id = {
            let mut pending = peer.pending();
            if pending.senders.len() >= IN_FLIGHT_MAX {
                return Err(TransportError(format!("{IN_FLIGHT_MAX} requests wait for answers already")));
            }
            pending.next += 1;
            let request_id = pending.next;
            pending.senders.insert(request_id, response_tx);
            request_id
        };
        Ok(PendingCall { peer, request_id, response })
    }

    async fn send(mut self, request: &Bytes) -> Result<Bytes, TransportError> {
        self.peer.tx.send(encode_frame(self.request_id, request)).await.map_err(transport_error)?;
        (&mut self.response).await.map_err(|_| TransportError("the link was closed".to_owned()))
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.peer.pending().senders.remove(&self.request_id);
    }
}

impl PeerLink {
    fn pending(&self) -> parking_lot::MutexGuard<'_, PendingResponses> {
        self.pending.lock()
    }
}

fn encode_frame(request_id: u64, body: &Bytes) -> Bytes {
    let mut frame = BytesMut::with_capacity(8 + body.len());
    frame.put_u64_le(request_id);
    frame.extend_from_slice(body);
    frame.freeze()
}

fn decode_frame(mut frame: Bytes) -> Option<(u64, Bytes)> {
    let request_id = u64::from_le_bytes(*frame.first_chunk()?);
    Some((request_id, frame.split_off(8)))
}

/// Routes responses to the pending requests, which fail when the link closes.
async fn route_responses(peer: Weak<PeerLink>, mut rx: LinkReceiver) {
    while let Some(frame) = rx.recv().await {
        let Some(peer) = peer.upgrade() else { return };
        let response_tx = decode_frame(frame).and_then(|(request_id, body)| {
            let response_tx = peer.pending().senders.remove(&request_id)?;
            Some((response_tx, body))
        });
        if let Some((response_tx, body)) = response_tx {
            // An error means that the request was cancelled.
            let _ = response_tx.send(body);
        }
    }
    if let Some(peer) = peer.upgrade() {
        peer.pending().senders.clear();
    }
}

/// Answers a peer's requests until the link is closed, several at a time.
pub(crate) async fn serve(link: Link, quorum: Quorum) {
    let Link { peer, tx, mut rx } = link;
    let permits = Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX));
    while let Some(frame) = rx.recv().await {
        let Some((request_id, request)) = decode_frame(frame) else {
            return rx.account().report(Offence::Malformed, &"a request to the quorum is too short");
        };
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let (quorum, tx) = (quorum.clone(), tx.clone());
        spawn(async move {
            let response = quorum.answer(peer, request).await;
            // An error means that the peer has gone.
            let _ = tx.send(encode_frame(request_id, &response)).await;
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {
    use starling_quorum::QuorumConfig;
    use starling_runtime::mesh::{MemberInfo, MeshConfig, MeshEvent, MeshLimits, Role, parse_addr};
    use starling_runtime::store::Store;
    use tokio::sync::mpsc;

    use super::*;
    use crate::node::served_store::ServedStore;

    async fn mesh() -> (Mesh, mpsc::Receiver<MeshEvent>) {
        let member = MemberInfo { name: "node".into(), role: Role::Auto, room: 0, keeps: false };
        let listen = vec![parse_addr("/ip4/127.0.0.1/tcp/0").unwrap()];
        let config = MeshConfig { keypair: None, listen, secret: None, member, limits: MeshLimits::default() };
        Mesh::start(config, ServedStore::new(Store::unlimited())).await.unwrap()
    }

    /// Serves the quorum's links and ignores all other events.
    async fn serve_links(mut events: mpsc::Receiver<MeshEvent>, quorum: Quorum) {
        while let Some(event) = events.recv().await {
            if let MeshEvent::Link { link, .. } = event {
                tokio::spawn(serve(link, quorum.clone()));
            }
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn concurrent_requests_get_their_own_responses_and_a_lost_peer_is_an_error() {
        let ((client, _events), (server, server_events)) = (mesh().await, mesh().await);
        client.join(&server.listen_addrs()[0]).await.unwrap();
        let quorum = Quorum::start(QuorumConfig::new(server.node()), Arc::new(MeshTransport::new(server.clone())))
            .await
            .unwrap();
        let serving = tokio::spawn(serve_links(server_events, quorum.clone()));
        let transport = MeshTransport::new(client.clone());
        let calls = (0..50_u8).map(|request_id| transport.call(server.node(), Bytes::from(vec![request_id; 3])));
        for response in futures::future::join_all(calls).await {
            // The bytes are not a valid request, so the response is a refusal.
            assert!(!response.unwrap().is_empty());
        }
        assert_eq!(transport.peers.links.lock().len(), 1);

        let peer = transport.peers.open(server.node()).await.unwrap();
        assert!(peer.pending().senders.is_empty());
        serving.abort();
        server.close();
        let error =
            timeout(Duration::from_secs(30), transport.call(server.node(), Bytes::from_static(b"x"))).await.unwrap();
        assert!(error.is_err());
    }
}

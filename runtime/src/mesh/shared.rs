//! The state shared by a mesh's handle, driver and serving tasks: identity, limits, the connection table and the
//! membership view. It also selects or dials the connection to a node.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use libp2p::swarm::ConnectionId;
use libp2p::{Multiaddr, PeerId, Stream};
use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::NodeId;
use starling_membership::{Overlay, Process};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::access::binding::{ClusterKnowledge, ClusterNews};
use super::access::{Access, AccessReport, Admitted, Keyring};
use super::accounts::{PeerAccount, PeerAccounts};
use super::admission::Plane;
use super::direct::ExpectedConnections;
use super::isolation::NetworkSwitch;
use super::link::{self, Link, LinkLimits, LinkSender};
use super::net::{self, Conn, OpenError};
use super::pool::StreamPool;
use super::seeds::{AnsweredJoins, JoinOutcome, PendingJoins};
use super::traffic::BlockTraffic;
use super::wire::PeerMsg;
use super::{BlockStore, DownReason, Member, MemberInfo, MeshError, MeshEvent, MeshLimits, Refusal, node_of};
use crate::secret::Authority;

/// The timeout for a dial-back that was requested through a relay.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a dial may be pending before a dial-back is requested as well.
const DIAL_BACK_AFTER: Duration = Duration::from_millis(500);

/// The number of relays that pass on a request to dial back.
const DIAL_BACK_RELAYS: usize = 2;

/// The time in which a rotation of the secret is expected to reach all nodes.
const ROTATION_SPREAD_MAX: Duration = Duration::from_secs(5);

/// The number of members that are remembered with the reason why they are down.
const DOWN_MEMBERS_MAX: usize = 8192;

/// Carries the answer to a dial: the node at the other end, once it is admitted and, on the control plane, has
/// introduced itself.
pub(crate) type DialReply = oneshot::Sender<Result<NodeId, MeshError>>;

/// A command to the driver.
pub(crate) enum Cmd {
    /// Connect with any node at the address, on the control plane.
    Join { addr: Multiaddr, peer: Option<PeerId>, reply: DialReply },
    /// A join at an address has ended.
    JoinEnded { addr: Multiaddr, outcome: JoinOutcome },
    /// Connect with a node.
    Dial { node: NodeId, addrs: Vec<Multiaddr>, plane: Plane, reply: DialReply },
    /// The handshake on a connection has succeeded, with the secret of this authority.
    Admitted { conn: Conn, plane: Plane, authority: Authority, stream: Stream, reply: Option<DialReply> },
    /// The node at the other end of a control connection has sent a message.
    Message { conn: ConnectionId, node: NodeId, access: Access, msg: PeerMsg },
    /// Close a connection.
    Close { conn: ConnectionId },
    /// Change the data that this node announces about itself.
    Introduce { info: MemberInfo, done: oneshot::Sender<()> },
    /// Announce that this node is leaving.
    Leave { done: oneshot::Sender<()> },
}

/// The connections to one node, in admission order. Connections of the same plane are interchangeable.
#[derive(Default)]
pub(crate) struct PeerConns {
    control: Vec<(Conn, LinkSender)>,
    bulk: Vec<Conn>,
}

/// All and only admitted connections.
#[derive(Default)]
pub(crate) struct ConnTable {
    peers: HashMap<NodeId, PeerConns>,
}

impl ConnTable {
    pub(crate) fn insert_control(&mut self, node: NodeId, conn: Conn, tx: LinkSender) {
        self.peers.entry(node).or_default().control.push((conn, tx));
    }

    pub(crate) fn insert_bulk(&mut self, node: NodeId, conn: Conn) {
        self.peers.entry(node).or_default().bulk.push(conn);
    }

    /// Removes a connection that is closed. Returns its plane if it was admitted.
    pub(crate) fn remove(&mut self, node: NodeId, id: ConnectionId) -> Option<Plane> {
        let peer = self.peers.get_mut(&node)?;
        let control = peer.control.extract_if(.., |(conn, _)| conn.id == id).next().map(|_| Plane::Control);
        let bulk = peer.bulk.extract_if(.., |conn| conn.id == id).next().map(|_| Plane::Bulk);
        if peer.control.is_empty() && peer.bulk.is_empty() {
            self.peers.remove(&node);
        }
        control.or(bulk)
    }

    pub(crate) fn conn(&self, node: NodeId, plane: Plane) -> Option<Conn> {
        let peer = self.peers.get(&node)?;
        match plane {
            Plane::Control => peer.control.iter().map(|(conn, _)| conn).find(|conn| conn.is_open()).cloned(),
            Plane::Bulk => peer.bulk.iter().find(|conn| conn.is_open()).cloned(),
        }
    }

    /// The sender of messages to a connected node, on the latest connection: earlier ones may have died silently.
    pub(crate) fn sender_to(&self, node: NodeId) -> Option<&LinkSender> {
        self.peers.get(&node)?.control.iter().rfind(|(conn, _)| conn.is_open()).map(|(_, tx)| tx)
    }

    /// The sender of messages on one control connection.
    pub(crate) fn sender_on(&self, node: NodeId, id: ConnectionId) -> Option<&LinkSender> {
        self.peers.get(&node)?.control.iter().find(|(conn, _)| conn.id == id).map(|(_, tx)| tx)
    }

    pub(crate) fn has_control(&self, node: NodeId) -> bool {
        self.sender_to(node).is_some()
    }

    /// The access that a node has proved on its control connections, if it has any.
    pub(crate) fn access_of(&self, node: NodeId) -> Option<Access> {
        self.peers.get(&node)?.control.iter().map(|(conn, _)| conn.admitted().access()).max()
    }

    pub(crate) fn has_peer_with(&self, access: Access) -> bool {
        self.peers.keys().any(|node| self.access_of(*node) >= Some(access))
    }

    /// The nodes with a control connection, and the senders to them.
    pub(crate) fn neighbours(&self) -> impl Iterator<Item = (NodeId, &LinkSender)> {
        self.peers.keys().filter_map(|node| Some((*node, self.sender_to(*node)?)))
    }

    /// All connections with a node.
    pub(crate) fn conns(&self, node: NodeId) -> Vec<Conn> {
        self.peers.get(&node).map_or_else(Vec::new, |peer| {
            peer.control.iter().map(|(conn, _)| conn).chain(&peer.bulk).cloned().collect()
        })
    }

    /// The connections that this node has dialed.
    pub(crate) fn dialed(&self) -> Vec<(NodeId, ConnectionId)> {
        let all = self.peers.keys().flat_map(|node| self.conns(*node).into_iter().map(|conn| (*node, conn)));
        all.filter(|(_, conn)| conn.dialer).map(|(node, conn)| (node, conn.id)).collect()
    }

    pub(crate) fn can_admit(&self, node: NodeId, peers_max: usize) -> bool {
        self.peers.len() < peers_max || self.peers.contains_key(&node)
    }

    pub(crate) fn peer_count(&self) -> usize {
        self.peers.len()
    }
}

/// The members, as of the latest gossip.
#[derive(Clone, Debug, Default)]
pub(crate) struct MembersView {
    /// The live members, this node among them.
    pub(crate) members: BTreeMap<NodeId, Arc<Member>>,
    /// The members that went down lately.
    pub(crate) down: BTreeMap<NodeId, DownRecord>,
}

impl MembersView {
    /// Records that a node is down. Returns true if it was a member until now.
    pub(crate) fn remove(&mut self, node: NodeId, down: DownRecord) -> bool {
        if self.down.len() >= DOWN_MEMBERS_MAX {
            self.down.clear();
        }
        self.down.insert(node, down);
        self.members.remove(&node).is_some()
    }
}

/// Why a member is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DownRecord {
    pub(crate) reason: DownReason,
    /// True if the member is known to be gone, rather than merely unresponsive.
    pub(crate) has_ended: bool,
}

pub(crate) struct MeshShared {
    pub(crate) node: NodeId,
    pub(crate) keyring: watch::Sender<Arc<Keyring>>,
    /// The report of the latest keyring that this node has tried to save.
    pub(crate) access_report: watch::Sender<AccessReport>,
    pub(crate) access_file: OnceLock<PathBuf>,
    pub(crate) cluster_knowledge: Mutex<ClusterKnowledge>,
    /// What this node tells its peers about the cluster.
    pub(crate) cluster_news: watch::Sender<ClusterNews>,
    /// The nodes of protocol 15 that this node has refused, and that have not spoken a later one since.
    pub(crate) outdated_nodes: Mutex<HashSet<NodeId>>,
    /// Set when a peer with the secret reports that this node's ticket has expired or was revoked.
    pub(crate) dismissal: watch::Sender<Option<Refusal>>,
    process_id: u64,
    started: Instant,
    /// Describes the process that keeps this node's identity, once a peer has refused this one for it.
    pub(crate) original: watch::Sender<Option<String>>,
    pub(crate) limits: MeshLimits,
    pub(crate) store: Arc<dyn BlockStore>,
    pub(crate) listen_addrs: Vec<Multiaddr>,
    /// True if this node has an address that others may dial.
    pub(crate) dialable: bool,
    pub(crate) cmds: mpsc::Sender<Cmd>,
    /// Carries links that peers opened, and refusals, to the owner.
    pub(crate) inbound_events: mpsc::Sender<MeshEvent>,
    pub(crate) view: watch::Sender<Arc<MembersView>>,
    pub(crate) overlay: watch::Sender<Overlay>,
    /// The nodes that are redialed whenever they are disconnected, regardless of gossip, with their addresses.
    pub(crate) always_dialed: watch::Sender<Vec<(NodeId, Vec<Multiaddr>)>>,
    table: Mutex<ConnTable>,
    /// Notified whenever a connection is admitted or closed.
    pub(crate) table_changed: watch::Sender<()>,
    pub(crate) pending_joins: PendingJoins,
    pub(crate) answered_joins: AnsweredJoins,
    pub(crate) accounts: PeerAccounts,
    pub(crate) pool: StreamPool,
    pub(crate) traffic: BlockTraffic,
    /// The dedicated block connections that peers are about to dial.
    pub(crate) expected_conns: ExpectedConnections,
    /// Set on the nodes of a test cluster.
    pub(crate) switch: Option<NetworkSwitch>,
    /// Permits for streams that are relayed for others.
    pub(crate) relays: Arc<Semaphore>,
    /// Per node, a token that flushes and closes its links. Has an entry for each node that has had links since it was
    /// last down.
    node_drains: Mutex<HashMap<NodeId, CancellationToken>>,
    /// Flushes and closes all links.
    pub(crate) drain: CancellationToken,
    /// Stops everything immediately.
    pub(crate) cancel: CancellationToken,
    pub(crate) links: TaskTracker,
    pub(crate) tasks: TaskTracker,
}

impl MeshShared {
    pub(crate) fn process(&self) -> Process {
        Process { id: self.process_id, uptime: self.started.elapsed() }
    }

    pub(crate) fn new(
        node: NodeId,
        keyring: Keyring,
        limits: MeshLimits,
        store: Arc<dyn BlockStore>,
        expected_conns: ExpectedConnections,
        (listen_addrs, dialable): (Vec<Multiaddr>, bool),
        cmds: mpsc::Sender<Cmd>,
        inbound_events: mpsc::Sender<MeshEvent>,
        switch: Option<NetworkSwitch>,
    ) -> MeshShared {
        let cancel = CancellationToken::new();
        let view = watch::Sender::new(Arc::default());
        MeshShared {
            node,
            access_report: watch::Sender::new(AccessReport::of(&keyring, None)),
            keyring: watch::Sender::new(Arc::new(keyring)),
            access_file: OnceLock::new(),
            cluster_knowledge: Mutex::default(),
            cluster_news: watch::Sender::default(),
            outdated_nodes: Mutex::default(),
            dismissal: watch::Sender::default(),
            process_id: rand::random(),
            started: Instant::now(),
            original: watch::Sender::default(),
            store,
            listen_addrs,
            dialable,
            cmds,
            inbound_events,
            accounts: PeerAccounts::new(limits.clone(), view.subscribe()),
            view,
            overlay: watch::Sender::default(),
            always_dialed: watch::Sender::default(),
            table: Mutex::default(),
            table_changed: watch::Sender::new(()),
            pending_joins: PendingJoins::default(),
            answered_joins: AnsweredJoins::default(),
            pool: StreamPool::new(limits.bulk_streams_per_node, switch.is_none()),
            switch,
            traffic: BlockTraffic::default(),
            expected_conns,
            relays: Arc::new(Semaphore::new(limits.relays_max)),
            node_drains: Mutex::default(),
            drain: cancel.child_token(),
            cancel,
            links: TaskTracker::new(),
            tasks: TaskTracker::new(),
            limits,
        }
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, ConnTable> {
        self.table.lock()
    }

    pub(crate) fn keyring(&self) -> Arc<Keyring> {
        self.keyring.borrow().clone()
    }

    /// Replaces the keyring if `change` returns a new one. Returns true in that case.
    pub(crate) fn change_keyring(&self, change: impl FnOnce(&Keyring) -> Option<Keyring>) -> bool {
        self.keyring.send_if_modified(|keyring| change(keyring).map(|changed| *keyring = Arc::new(changed)).is_some())
    }

    /// Runs a task that ends with the mesh.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Spawns a type-erased future, since tokio's task code is monomorphized for each future type.
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let cancel = self.cancel.clone();
        self.tasks.spawn(async move {
            cancel.run_until_cancelled(task).await;
        });
    }

    /// Starts a link with a node, which ends when the node is down.
    pub(crate) fn link(&self, stream: impl link::Io, node: NodeId, peer: Admitted, account: PeerAccount) -> Link {
        let mut drains = self.node_drains.lock();
        let drain = drains.entry(node).or_insert_with(|| self.drain.child_token()).clone();
        link::spawn(stream, node, peer, account, self.link_limits(), drain, &self.links)
    }

    /// The account for a stream with `node` on a connection, which may be one with a relay.
    pub(crate) fn account_on(&self, conn: &Conn, node: NodeId) -> PeerAccount {
        match node_of(&conn.peer).filter(|peer| *peer != node) {
            Some(relay) => self.accounts.open(conn, relay, true).relaying_for(node),
            None => self.accounts.open(conn, node, false),
        }
    }

    /// Ends the links with a node that is down. A node that leaves ends them itself.
    pub(crate) fn end_links(&self, node: NodeId, reason: DownReason) {
        let drain = self.node_drains.lock().remove(&node);
        if let Some(drain) = drain.filter(|_| reason == DownReason::Silent) {
            drain.cancel();
        }
    }

    fn link_limits(&self) -> LinkLimits {
        let MeshLimits { frame_bytes_max, link_queue_frames, link_queue_bytes, stall_timeout, .. } = self.limits;
        LinkLimits {
            frame_bytes_max,
            queue_frames: link_queue_frames,
            queue_bytes: link_queue_bytes,
            stall_timeout,
            shares_memory: true,
        }
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<Member> {
        self.view.borrow().members.get(&node).map(|member| Member::clone(member))
    }

    /// A connection with the node on the plane: an existing one, or else a new one.
    pub(crate) async fn connection(&self, node: NodeId, plane: Plane) -> Result<Conn, MeshError> {
        if let Some(conn) = self.table().conn(node, plane) {
            return Ok(conn);
        }
        let no_route = |why: &str| MeshError::NoRoute { node, why: why.to_owned() };
        // Bulk streams to one node start concurrently. The first dials on behalf of all.
        let gate = self.pool.gate(node, plane);
        let mut failed_at = gate.lock().await;
        if let Some(conn) = self.table().conn(node, plane) {
            return Ok(conn);
        }
        let mut addrs = self.member(node).map_or_else(Vec::new, |member| member.addrs);
        let control = self.table().conn(node, Plane::Control);
        if let Some(control) = control.as_ref().filter(|control| control.dialer) {
            // The address that has worked once comes first.
            addrs.retain(|addr| *addr != control.remote);
            addrs.insert(0, control.remote.clone());
        }
        if failed_at.is_some_and(|at| at.elapsed() < self.limits.redial_after) {
            return Err(no_route("it could not be dialed a moment ago"));
        }
        let why = if addrs.is_empty() { "it has no address to dial" } else { "it could not be dialed" };
        let mut refusal_error = None;
        let dialed = async {
            if addrs.is_empty() {
                return None;
            }
            match self.dial_through_rotation(node, &addrs, plane).await {
                Ok(conn) => Some(conn),
                Err(error) => {
                    tracing::debug!(%node, %plane, %error, "a node could not be dialed");
                    if matches!(error, MeshError::Refused { .. } | MeshError::Closed) {
                        refusal_error = Some(error);
                    }
                    None
                }
            }
        };
        let conn = tokio::select! {
            Some(conn) = dialed => Some(conn),
            Some(conn) = self.await_dial_back(node, plane, addrs.is_empty()) => Some(conn),
            else => None,
        };
        *failed_at = if conn.is_some() { None } else { Some(Instant::now()) };
        conn.ok_or_else(|| refusal_error.unwrap_or_else(|| no_route(why)))
    }

    /// Requests a dial-back, and waits for the connection.
    async fn await_dial_back(&self, node: NodeId, plane: Plane, immediately: bool) -> Option<Conn> {
        // Give a direct dial time to succeed first.
        if !immediately && let Some(conn) = self.wait_for_conn(node, plane, DIAL_BACK_AFTER).await {
            return Some(conn);
        }
        let (forwarders, timeout) = if self.table().has_control(node) {
            (vec![node], self.limits.handshake_timeout)
        } else if self.dialable {
            (self.relay_candidates(node), DIAL_BACK_TIMEOUT)
        } else {
            return None;
        };
        let request = PeerMsg::DialBack { from: self.node, to: node, plane }.encode();
        for peer in forwarders.into_iter().take(DIAL_BACK_RELAYS) {
            self.table().sender_to(peer).and_then(|sender| sender.try_send(request.clone()).ok());
        }
        self.wait_for_conn(node, plane, timeout).await
    }

    async fn wait_for_conn(&self, node: NodeId, plane: Plane, timeout: Duration) -> Option<Conn> {
        let mut changes = self.table_changed.subscribe();
        let connected = changes.wait_for(|()| self.table().conn(node, plane).is_some());
        drop(tokio::time::timeout(timeout, connected).await);
        self.table().conn(node, plane)
    }

    /// Dials again while a rotation of the secret may have reached only one of the two nodes.
    async fn dial_through_rotation(&self, node: NodeId, addrs: &[Multiaddr], plane: Plane) -> Result<Conn, MeshError> {
        let started = Instant::now();
        loop {
            let outcome = self.dial(node, addrs.to_vec(), plane).await;
            let rotated_at = match &outcome {
                Err(MeshError::Refused { refusal: Refusal::Rotated, .. }) => Some(started),
                Err(MeshError::Refused { .. }) => self.keyring().rotated_at(),
                _ => None,
            };
            if rotated_at.is_none_or(|at| at.elapsed() >= ROTATION_SPREAD_MAX) {
                return outcome;
            }
            tokio::time::sleep(ROTATION_SPREAD_MAX / 20).await;
        }
    }

    pub(crate) async fn dial(&self, node: NodeId, addrs: Vec<Multiaddr>, plane: Plane) -> Result<Conn, MeshError> {
        let (reply, answer) = oneshot::channel();
        self.cmds.send(Cmd::Dial { node, addrs, plane, reply }).await.map_err(|_| MeshError::Closed)?;
        // Keep waiting while the node is a member: failure detection soon removes an unresponsive one.
        let unresponsive = async {
            tokio::time::sleep(self.limits.handshake_timeout).await;
            drop(self.view.subscribe().wait_for(|view| !view.members.contains_key(&node)).await);
        };
        tokio::select! {
            answer = answer => answer.map_err(|_| MeshError::Closed)??,
            () = unresponsive => return Err(MeshError::NoRoute { node, why: "it does not answer".to_owned() }),
        };
        let closed_error = || MeshError::NoRoute { node, why: "the connection closed at once".to_owned() };
        self.table().conn(node, plane).ok_or_else(closed_error)
    }

    /// After a stalled transfer, closes the connection unless the node still responds on it. Returns true if it was
    /// closed.
    pub(crate) async fn close_if_dead(&self, conn: &Conn) -> bool {
        if conn.is_open() {
            let answer = tokio::time::timeout(self.limits.handshake_timeout, conn.open(net::BULK)).await;
            if matches!(answer, Ok(Ok(_) | Err(OpenError::Unsupported(_)))) {
                return false;
            }
            self.close_dead(conn).await;
        }
        true
    }

    /// Closes a dead connection. The next use redials.
    pub(crate) async fn close_dead(&self, conn: &Conn) {
        tracing::info!(addr = %conn.remote, "a connection is dead; it will be redialed on next use");
        // A graceful close may take long.
        conn.closed.cancel();
        drop(self.cmds.send(Cmd::Close { conn: conn.id }).await);
    }

    /// The nodes that may relay to an unconnected node, the likeliest first: connected nodes that others can dial, and
    /// the hubs before others.
    pub(crate) fn relay_candidates(&self, target: NodeId) -> Vec<NodeId> {
        let view = self.view.borrow().clone();
        let hubs = self.overlay.borrow().hubs.clone();
        let table = self.table();
        let mut candidates: Vec<_> = table
            .neighbours()
            .filter(|&(node, _)| node != target)
            .filter_map(|(node, _)| {
                let member = view.members.get(&node)?;
                let rank = (member.addrs.is_empty(), hubs.iter().position(|hub| *hub == node).unwrap_or(usize::MAX));
                Some((rank, node))
            })
            .collect();
        candidates.sort_unstable();
        candidates.into_iter().map(|(_, node)| node).collect()
    }
}

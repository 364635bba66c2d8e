//! The peer-to-peer network layer: authentication, membership, control messages and data transfer between nodes.
//!
//! libp2p provides identity, encryption and streams. The mesh adds authentication (`admission`), gossip-based
//! membership (`starling_membership`), ordered message streams ([`Link`]), and transfers of encoded values, called
//! blocks, between stores ([`Mesh::fetch`], [`Mesh::put`]). It knows nothing about tasks but their ids, and its owner
//! decides how to react when a member is down.
//!
//! A node keeps permanent connections to a few members, and connects to the others on demand.
//!
//! A pair of nodes has up to two connections, one per *plane*: control and bulk. Both use the node's one identity and
//! are authenticated with the cluster's secret or a ticket (`access`); the handshake binds each to its plane. A node
//! that cannot dial a peer asks to be dialed back, and if neither can dial, a third node relays. Most blocks travel
//! over a faster side channel that the bulk connection negotiates: see `bulk`.
//!
//! ```text
//! Mesh (handle) --commands--> driver: swarm + membership      one task, never waits for another
//!      |                        |  spawns: admission, links, bulk serving, relays
//!      +--- streams of admitted connections, directly (shared table) ---+
//! ```

mod access;
mod accounts;
mod addr;
mod admission;
mod block;
mod bulk;
mod bulk_io;
mod dial_errors;
mod direct;
mod driver;
mod error;
mod events;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod http;
#[cfg(target_os = "linux")]
mod huge_pages;
mod in_process;
mod isolation;
#[cfg(all(test, target_os = "linux"))]
mod layout_tests;
mod link;
mod listen;
mod log_limit;
mod muxer;
mod net;
mod pool;
mod profile;
mod raw;
mod redial;
mod relay;
#[cfg(target_os = "linux")]
mod same_host;
mod seeds;
mod shared;
mod siblings;
mod sockets;
mod traffic;
mod usage;
mod wire;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use libp2p::identity::Keypair;
use serde::{Deserialize, Serialize};
use starling_core::ids::{Attempt, NodeId, TaskId};
use starling_membership::{GOSSIP_PEERS, Ident, Membership};
use tokio::sync::{mpsc, oneshot};

pub use access::{Access, AccessReport, LinkTerms, add_revocations};
#[doc(hidden)]
pub use accounts::{Budget, Offence, PeerAccount};
pub(crate) use addr::{ADDRS_MAX, host_and_port};
pub use addr::{DEFAULT_PORT, node_of, parse_addr, peer_of};
pub use admission::{PREVIOUS_RELEASE, Refusal};
pub use error::MeshError;
#[doc(hidden)]
pub use in_process::link_in_memory;
#[doc(hidden)]
pub use isolation::NetworkSwitch;
pub use libp2p::multiaddr::Protocol;
pub use libp2p::{Multiaddr, identity};
pub use link::{Link, LinkError, LinkReceiver, LinkSender};
#[doc(hidden)]
pub use log_limit::LogLimit;

use profile::{MemberProfile, NAME_BYTES_MAX};
use shared::{Cmd, MeshShared};

use crate::secret::ClusterSecret;
use crate::value::Encoded;

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Schedules tasks, and takes precedence over `Auto` members as leader.
    Scheduler,
    /// Runs tasks, and schedules them if elected leader.
    Auto,
    /// Runs tasks.
    Worker,
    /// Submits tasks.
    Client,
    /// Hosts actors.
    Service,
}

/// The data that a member announces about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// A display name of at most 128 bytes.
    pub name: String,
    /// The member's role.
    pub role: Role,
    /// The member's memory limit, in megabytes.
    pub room: u64,
    /// True if the member keeps its node id across restarts.
    pub keeps: bool,
}

/// A live member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's id.
    pub node: NodeId,
    /// The data that the member announces about itself.
    pub info: MemberInfo,
    /// The addresses at which the member can be dialed; empty if there are none.
    pub addrs: Vec<Multiaddr>,
    /// Increases whenever the node restarts, or refutes a report that it is down.
    pub incarnation: u64,
}

/// The reason why a member is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DownReason {
    /// The member announced that it leaves.
    Left,
    /// The member responds to neither direct nor indirect probes, or its process has exited.
    Silent,
    /// The member is a client whose idle connection with this node was closed. It may still use the cluster.
    Disconnected,
}

/// The limits of a mesh, the same on every node of a cluster.
#[derive(Clone, Debug)]
pub struct MeshLimits {
    /// The largest frame of a link, in bytes.
    pub frame_bytes_max: usize,
    /// The largest block, in bytes.
    pub block_bytes_max: u64,
    /// The largest number of frames that wait to be written on one link.
    pub link_queue_frames: usize,
    /// The largest number of bytes that wait to be written on one link.
    pub link_queue_bytes: usize,
    /// The largest number of events that wait for the mesh's owner.
    pub event_queue: usize,
    /// The maximum number of inbound connections pending admission. Further connections are refused.
    pub strangers_max: usize,
    /// The timeout for connecting and for the dialer to start the handshake. The handshake itself may take twelve times
    /// as long, to allow for overloaded nodes.
    pub handshake_timeout: Duration,
    /// The timeout of [`Mesh::join`] per address. A handshake continues afterwards, and the next call reuses it.
    pub join_timeout: Duration,
    /// The maximum number of connected nodes. At the limit, this node neither dials nor admits new peers.
    pub peers_max: usize,
    /// The smallest buffer in bytes that two nodes of one host share instead of copying it over a connection.
    /// `u64::MAX` to share none.
    pub shared_bytes_min: u64,
    /// The largest number of bulk streams to one node.
    pub bulk_streams_per_node: usize,
    /// The timeout for a stalled transfer, and for an idle connection.
    pub stall_timeout: Duration,
    /// The backoff after a failed bulk dial.
    pub redial_after: Duration,
    /// The largest number of streams that are relayed for others at a time.
    pub relays_max: usize,
}

impl MeshLimits {
    /// The timeout for a handshake in progress. When hundreds of nodes join at once, every handshake is slow, and none
    /// would finish if they were aborted and retried.
    fn slow_handshake_timeout(&self) -> Duration {
        self.handshake_timeout.saturating_mul(12)
    }
}

impl Default for MeshLimits {
    fn default() -> MeshLimits {
        MeshLimits {
            frame_bytes_max: 64 * 1024 * 1024,
            block_bytes_max: 16 * 1024 * 1024 * 1024,
            link_queue_frames: 4096,
            link_queue_bytes: 64 * 1024 * 1024,
            event_queue: 1024,
            strangers_max: 256,
            handshake_timeout: Duration::from_secs(5),
            join_timeout: Duration::from_secs(10),
            peers_max: 8192,
            shared_bytes_min: 256 * 1024,
            bulk_streams_per_node: 8,
            stall_timeout: Duration::from_secs(30),
            redial_after: Duration::from_secs(5),
            relays_max: 64,
        }
    }
}

/// The configuration of a mesh.
#[derive(Debug)]
pub struct MeshConfig {
    /// The node's identity, an ed25519 key; `None` to generate one.
    pub keypair: Option<Keypair>,
    /// The addresses to listen on; empty for a node that only dials out.
    pub listen: Vec<Multiaddr>,
    /// The cluster's secret or a ticket; `None` for a cluster that admits everybody.
    pub secret: Option<ClusterSecret>,
    /// The data that the node announces about itself.
    pub member: MemberInfo,
    /// The limits of the mesh.
    pub limits: MeshLimits,
}

/// A store that blocks are fetched from and put into.
pub trait BlockStore: Send + Sync + 'static {
    /// The encoded block of a task. Called on a thread that may block, since encoding may take long.
    fn get(&self, task: TaskId) -> Option<Encoded>;

    /// The encoded block of a task, if it is the output of this attempt. A store that does not know the attempts gives
    /// `None`.
    fn get_try(&self, _task: TaskId, _attempt: Attempt) -> Option<Encoded> {
        None
    }

    /// Stores a block that a peer sent. Called on a thread that may block. The text of an error goes to the peer.
    fn put(&self, task: TaskId, value: Encoded) -> Result<(), String>;
}

/// An event that the mesh reports to its owner.
#[derive(Debug)]
pub enum MeshEvent {
    /// A member has joined or come back, or its incarnation, data or addresses have changed.
    MemberUp(Member),
    /// A member is down. The links with it close by themselves, even if it comes back at once.
    MemberDown {
        /// The member.
        node: NodeId,
        /// The reason.
        reason: DownReason,
    },
    /// An admitted peer opened a link. The members that were known by then were reported before.
    Link {
        /// The link.
        link: Link,
        /// The message that the peer sent on opening the link.
        hello: Bytes,
    },
    /// A peer that is older than [`PREVIOUS_RELEASE`] opened a link through a relay. The link must not be served, but
    /// the owner may send the reason before it drops the link.
    OutdatedLink(Link),
    /// A peer that connected was not admitted. The event is for the log, and is left out if too many events wait.
    Refused {
        /// The peer's address.
        addr: Multiaddr,
        /// The reason.
        refusal: Refusal,
    },
}

/// A handle to a running mesh. Clones share the mesh, which stops when the last one is dropped.
#[derive(Clone)]
pub struct Mesh {
    handle: Arc<MeshHandle>,
}

struct MeshHandle {
    shared: Arc<MeshShared>,
    http: http::HttpHint,
}

impl Drop for MeshHandle {
    fn drop(&mut self) {
        self.shared.cancel.cancel();
    }
}

impl fmt::Debug for Mesh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Mesh({})", self.node())
    }
}

/// The largest number of commands that wait for the driver.
const COMMAND_QUEUE_LEN: usize = 256;

/// The time that each step of [`Mesh::shutdown`] may take.
const SHUTDOWN_STEP_TIMEOUT: Duration = Duration::from_millis(1500);

impl Mesh {
    /// Starts a node on the current tokio runtime, and returns once it is listening. The owner must drain the events,
    /// since inbound links and membership changes wait while the queue is full.
    pub async fn start(
        config: MeshConfig,
        blocks: Arc<dyn BlockStore>,
    ) -> Result<(Mesh, mpsc::Receiver<MeshEvent>), MeshError> {
        Mesh::start_boxed(config, blocks, None).await
    }

    /// As [`start`](Mesh::start), with a switch by which a test can isolate the node.
    #[doc(hidden)]
    pub async fn start_with_switch(
        config: MeshConfig,
        blocks: Arc<dyn BlockStore>,
        switch: Option<NetworkSwitch>,
    ) -> Result<(Mesh, mpsc::Receiver<MeshEvent>), MeshError> {
        Mesh::start_boxed(config, blocks, switch).await
    }

    async fn start_inner(
        config: MeshConfig,
        blocks: Arc<dyn BlockStore>,
        switch: Option<NetworkSwitch>,
    ) -> Result<(Mesh, mpsc::Receiver<MeshEvent>), MeshError> {
        let MeshConfig { keypair, listen, secret, member, limits } = config;
        if member.name.len() > NAME_BYTES_MAX {
            let size = member.name.len() as u64;
            return Err(MeshError::TooLarge { what: "the node's name".to_owned(), size, max: NAME_BYTES_MAX as u64 });
        }
        let keyring = access::Keyring::new(secret);
        require_role(keyring.credentials().access(), member.role)?;
        let keypair = keypair.unwrap_or_else(Keypair::generate_ed25519);
        let node = node_of(&keypair.public().to_peer_id()).ok_or(MeshError::KeyType)?;
        let expected_conns = direct::ExpectedConnections::default();
        let http = http::HttpHint::default();
        let mut swarm = net::swarm(&keypair, &limits, expected_conns.clone(), http.clone(), switch.clone())?;
        let (listen_addrs, startup_events) = listen::listen(&mut swarm, &listen).await?;
        let advertised = addr::advertised_addrs(&listen_addrs);
        let dialable = !advertised.is_empty();
        let profile = MemberProfile { info: member, addrs: advertised };
        let membership = Membership::new(Ident::new(node, listen::incarnation(), profile));
        let (cmds, commands) = mpsc::channel(COMMAND_QUEUE_LEN);
        let (inbound_events, inbound_events_rx) = mpsc::channel(16);
        let (events, events_rx) = mpsc::channel(limits.event_queue.max(1));
        let addrs = (listen_addrs, dialable);
        let shared =
            MeshShared::new(node, keyring, limits, blocks, expected_conns, addrs, cmds, inbound_events, switch);
        let shared = Arc::new(shared);
        in_process::register(&shared);
        shared.spawn(access::persistence::persist_keyrings(shared.clone(), shared.keyring.subscribe()));
        let driver = driver::MeshDriver::new(shared.clone(), swarm, membership);
        shared.tasks.spawn(driver.run(commands, startup_events));
        shared.spawn(events::forward_events(shared.view.subscribe(), inbound_events_rx, events, node));
        let pooled = shared.clone();
        shared.spawn(async move { pooled.pool.reap_idle_streams().await });
        Ok((Mesh { handle: Arc::new(MeshHandle { shared, http }) }, events_rx))
    }

    /// The id of this node.
    pub fn node(&self) -> NodeId {
        self.shared().node
    }

    /// The addresses on which this node listens, with the ports that the system gave it.
    pub fn listen_addrs(&self) -> Vec<Multiaddr> {
        self.shared().listen_addrs.clone()
    }

    /// Sets the dashboard port that is shown to HTTP clients on the mesh's port. Only the first call has an effect.
    #[doc(hidden)]
    pub fn announce_dashboard(&self, port: u16) {
        self.handle.http.set_dashboard_port(port);
    }

    /// Connects to the node at an address, and discovers the other members through it. The address is kept as a seed
    /// even on failure, and is redialed whenever no member is known there.
    pub async fn join(&self, addr: &Multiaddr) -> Result<NodeId, MeshError> {
        self.join_boxed(addr).await
    }

    /// Connects to whichever node is at an address, as [`join`](Self::join) does, but keeps no seed.
    #[doc(hidden)]
    pub fn dial<'a>(&'a self, addr: &'a Multiaddr) -> BoxFuture<'a, Result<NodeId, MeshError>> {
        Box::pin(seeds::try_all(self.shared(), addr, None))
    }

    /// The address, as it was given to [`join`](Self::join), at which this node has answered.
    #[doc(hidden)]
    pub fn join_address_of(&self, node: NodeId) -> Option<Multiaddr> {
        self.shared().answered_joins.address_of(node)
    }

    /// Adds a seed address like [`join`](Self::join), without waiting for a connection.
    pub async fn join_later(&self, addr: &Multiaddr) -> Result<(), MeshError> {
        seeds::join_later(self.shared(), addr).await
    }

    /// Redials these nodes whenever they are disconnected, even if they have left or gossip has forgotten them.
    /// Replaces the list from the previous call.
    pub fn keep_dialing(&self, nodes: Vec<(NodeId, Vec<Multiaddr>)>) {
        self.shared().always_dialed.send_if_modified(|always_dialed| {
            let is_changed = *always_dialed != nodes;
            *always_dialed = nodes;
            is_changed
        });
    }

    /// Waits for a member for which `predicate` returns true, and returns it.
    pub async fn met(&self, predicate: impl Fn(&Member) -> bool) -> Member {
        let mut view = self.shared().view.subscribe();
        loop {
            if let Some(member) = view.borrow_and_update().members.values().find(|member| predicate(member)) {
                return Member::clone(member);
            }
            // This cannot fail, since `self` holds the sender.
            let _ = view.changed().await;
        }
    }

    /// Changes the data that this node announces about itself.
    pub async fn introduce(&self, info: MemberInfo) -> Result<(), MeshError> {
        require_role(self.access(), info.role)?;
        let (done, answer) = oneshot::channel();
        self.shared().cmds.send(Cmd::Introduce { info, done }).await.map_err(|_| MeshError::Closed)?;
        answer.await.map_err(|_| MeshError::Closed)
    }

    /// The live members, this node among them, as of the latest gossip.
    pub fn members(&self) -> Vec<Member> {
        self.shared().view.borrow().members.values().map(|member| Member::clone(member)).collect()
    }

    /// Returns whether a live member matches. Unlike [`members`](Mesh::members), it copies none.
    #[doc(hidden)]
    pub fn has_member(&self, predicate: impl Fn(&Member) -> bool) -> bool {
        self.shared().view.borrow().members.values().any(|member| predicate(member))
    }

    /// A live member.
    pub fn member(&self, node: NodeId) -> Option<Member> {
        self.shared().member(node)
    }

    /// True for a member, and for an unknown node that may be a client. Clients connect unprompted only to the dialable
    /// nodes of a small mesh.
    pub fn may_be_up(&self, node: NodeId) -> bool {
        let view = self.shared().view.borrow();
        let knows_all_clients = self.shared().dialable && view.members.len() <= GOSSIP_PEERS;
        view.members.contains_key(&node)
            || !knows_all_clients && view.down.get(&node).is_none_or(|down| down.reason == DownReason::Disconnected)
    }

    /// The nodes with which this node currently has a control connection.
    pub fn peers(&self) -> Vec<NodeId> {
        self.shared().table().neighbours().map(|(node, _)| node).collect()
    }

    /// This node's permanent neighbours in the overlay. A message that every node forwards along these edges, in both
    /// directions, reaches all members except clients.
    pub fn gossip_peers(&self) -> Vec<NodeId> {
        let shared = self.shared();
        let mut peers = shared.overlay.borrow().gossip_peers.clone();
        let overlay_len = peers.len();
        peers.retain(|peer| shared.table().has_control(*peer));
        if peers.len() < overlay_len {
            // Behind a firewall, only a relay may lead to the others.
            let relay = shared.relay_candidates(shared.node).first().copied();
            peers.extend(relay.filter(|relay| !peers.contains(relay)));
        }
        peers
    }

    /// True if a former member is known to be gone: it left, or its process exited and its connections were closed. A
    /// node behind a network partition is only unresponsive, and may return.
    pub fn has_ended(&self, node: NodeId) -> bool {
        let view = self.shared().view.borrow();
        !view.members.contains_key(&node) && view.down.get(&node).is_some_and(|down| down.has_ended)
    }

    /// True if a former member has stopped responding, and is not known to have [ended](Mesh::has_ended).
    #[doc(hidden)]
    pub fn is_unresponsive(&self, node: NodeId) -> bool {
        let view = self.shared().view.borrow();
        !view.members.contains_key(&node) && view.down.get(&node).is_some_and(|down| !down.has_ended)
    }

    /// True if a former member announced that it was leaving, to this node or to another.
    pub fn has_left(&self, node: NodeId) -> bool {
        let view = self.shared().view.borrow();
        !view.members.contains_key(&node) && view.down.get(&node).is_some_and(|down| down.reason == DownReason::Left)
    }

    /// Opens a link to a node, which receives `hello` with it. A third node relays the link if neither end can dial the
    /// other.
    pub async fn open_link(&self, node: NodeId, hello: Bytes) -> Result<Link, MeshError> {
        self.open_link_boxed(node, hello, LinkTerms::ANY).await
    }

    /// Like [`open_link`](Mesh::open_link), with access and protocol requirements. `hello` is not sent to a node that
    /// does not meet them.
    pub async fn open_link_on(&self, node: NodeId, hello: Bytes, terms: LinkTerms) -> Result<Link, MeshError> {
        self.open_link_boxed(node, hello, terms).await
    }

    async fn link_to(&self, node: NodeId, hello: Bytes, terms: LinkTerms) -> Result<Link, MeshError> {
        let shared = self.shared();
        self.access().require(terms.opener, terms.what)?;
        let send_error = |error: LinkError| match error {
            LinkError::TooLarge { size, max } => {
                MeshError::TooLarge { what: "the hello".to_owned(), size: size as u64, max: max as u64 }
            }
            error => MeshError::Broken { node, source: std::io::Error::other(error) },
        };
        if node == shared.node {
            terms.check(node, shared.keyring().credentials())?;
            let runtime = tokio::runtime::Handle::current();
            return in_process::connect(shared, shared, &runtime, hello).await.ok_or(MeshError::Closed);
        }
        if let Some(link) = in_process::open(shared, node, &hello, terms).await {
            return Ok(link);
        }
        let relay::OpenedStream { stream, conn, peer } = relay::open(shared, node, relay::StreamService::Link).await?;
        terms.check(node, peer)?;
        let link = shared.link(stream, node, peer, shared.account_on(&conn, node));
        link.tx.send(hello).await.map_err(send_error)?;
        Ok(link)
    }

    /// Fetches blocks from a node's store, in order. `on_block` is called as each arrives, with `None` for a missing or
    /// corrupt block. After an error, the status of the remaining blocks is unknown.
    pub async fn fetch(
        &self,
        node: NodeId,
        tasks: &[TaskId],
        on_block: &mut (dyn FnMut(TaskId, Option<Encoded>) + Send),
    ) -> Result<(), MeshError> {
        self.fetch_boxed(node, tasks, on_block).await
    }

    /// Fetches the output of one attempt of a task from a node's store; `None` if the node does not have that output.
    pub async fn fetch_try(&self, node: NodeId, task: TaskId, attempt: Attempt) -> Result<Option<Encoded>, MeshError> {
        self.fetch_try_boxed(node, task, attempt).await
    }

    /// Puts a block into a node's store.
    pub async fn put(&self, node: NodeId, task: TaskId, value: Encoded) -> Result<(), MeshError> {
        self.put_boxed(node, task, value).await
    }

    /// The bytes of the blocks that this node has fetched from each other one since its start.
    pub fn fetched_bytes(&self) -> Vec<(NodeId, u64)> {
        self.shared().traffic.all_fetched()
    }

    /// The bytes of the blocks that other nodes have fetched from this one since its start.
    pub fn sent_bytes(&self) -> u64 {
        self.shared().traffic.sent()
    }

    /// Stops the mesh immediately without notifying peers: closes all links and frees the port. For a dropped node.
    pub fn close(&self) {
        self.handle.shared.cancel.cancel();
    }

    /// True if this node's mesh has stopped or is stopping.
    pub fn is_closed(&self) -> bool {
        self.shared().cancel.is_cancelled()
    }

    /// Leaves gracefully: notifies the peers, flushes all links, and closes the connections. Takes a
    /// few seconds at most. Every later operation fails, with [`MeshError::Closed`] or a similar error.
    pub async fn shutdown(&self) {
        let shared = self.shared();
        let (done, answer) = oneshot::channel();
        let leave = async {
            shared.cmds.send(Cmd::Leave { done }).await.ok()?;
            answer.await.ok()
        };
        drop(tokio::time::timeout(SHUTDOWN_STEP_TIMEOUT, leave).await);
        shared.drain.cancel();
        shared.links.close();
        drop(tokio::time::timeout(SHUTDOWN_STEP_TIMEOUT, shared.links.wait()).await);
        shared.cancel.cancel();
        shared.tasks.close();
        drop(tokio::time::timeout(SHUTDOWN_STEP_TIMEOUT, shared.tasks.wait()).await);
    }

    /// True while another node or a client fetches a block from this node.
    #[doc(hidden)]
    pub fn is_sending(&self) -> bool {
        self.shared().traffic.is_sending()
    }

    fn shared(&self) -> &Arc<MeshShared> {
        &self.handle.shared
    }
}

fn require_role(access: Access, role: Role) -> Result<(), MeshError> {
    let what = if matches!(role, Role::Scheduler | Role::Auto) { "leading a cluster" } else { "running a node" };
    access.require(Access::needed_for(role), what)
}

/// Boxed implementations of the public methods, so that downstream crates do not compile their futures again.
impl Mesh {
    #[inline(never)]
    fn start_boxed(
        config: MeshConfig,
        blocks: Arc<dyn BlockStore>,
        switch: Option<NetworkSwitch>,
    ) -> BoxFuture<'static, Result<(Mesh, mpsc::Receiver<MeshEvent>), MeshError>> {
        Box::pin(Mesh::start_inner(config, blocks, switch))
    }

    #[inline(never)]
    fn join_boxed<'a>(&'a self, addr: &'a Multiaddr) -> BoxFuture<'a, Result<NodeId, MeshError>> {
        Box::pin(seeds::join(self.shared(), addr, None))
    }

    #[inline(never)]
    fn open_link_boxed(&self, node: NodeId, hello: Bytes, terms: LinkTerms) -> BoxFuture<'_, Result<Link, MeshError>> {
        Box::pin(self.link_to(node, hello, terms))
    }

    #[inline(never)]
    fn fetch_boxed<'a>(
        &'a self,
        node: NodeId,
        tasks: &'a [TaskId],
        on_block: &'a mut (dyn FnMut(TaskId, Option<Encoded>) + Send),
    ) -> BoxFuture<'a, Result<(), MeshError>> {
        Box::pin(bulk::fetch(self.shared(), node, tasks, on_block))
    }

    #[inline(never)]
    fn fetch_try_boxed(
        &self,
        node: NodeId,
        task: TaskId,
        attempt: Attempt,
    ) -> BoxFuture<'_, Result<Option<Encoded>, MeshError>> {
        Box::pin(bulk::fetch_try(self.shared(), node, task, attempt))
    }

    #[inline(never)]
    fn put_boxed(&self, node: NodeId, task: TaskId, value: Encoded) -> BoxFuture<'_, Result<(), MeshError>> {
        Box::pin(bulk::put(self.shared(), node, task, value))
    }
}

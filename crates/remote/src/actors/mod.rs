//! A node's remote actor system: the actors that it hosts, and its links to actors on other nodes.
//!
//! - `serve` takes the messages that arrive on a link.
//! - `names` finds the holder of a name.
//! - `spawned` hosts spawned actors, and replicates their snapshots.
//! - `draining` lets the actors of a leaving node finish.
//! - `deadlock_search` looks for cycles among the waits of all nodes.

mod deadlock_search;
pub(crate) mod draining;
mod names;
mod serve;
mod spawned;

use std::any::Any;
use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use starling_codec::DecodeError;
use starling_core::directory::{Answer, Ask};
use starling_core::ids::NodeId;
use starling_runtime::command::command_name;
use starling_runtime::executor::current_task;
use starling_runtime::mesh::{LinkTerms, Mesh, Role};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until, timeout};

use crate::deadlock::waits::Waits;
use crate::error::RemoteError;
use crate::flow::send_order::{SendOrder, SendOrders};
use crate::flow::send_queue::SendQueue;
use crate::hosting::hosted::HostedActor;
use crate::hosting::snapshots::Snapshots;
use crate::hosting::table::ActorTable;
use crate::hosting::totals::ActorSeries;
use crate::links::peer::{LinkLost, RemotePeer, RemoteTarget};
use crate::links::route_cache::RouteCache;
use crate::mailbox::metrics::{ActorMetrics, restart_sampling};
use crate::protocol::end_reason::EndReason;
use crate::protocol::wire::{ActorId, LINK_TERMS, ToHost};

/// The timeout of a request to another node.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which a node with actors restarts the sampling of their handling times.
const SAMPLING_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which a node without actors checks whether its mesh has ended.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// The number of nodes that are queried concurrently.
pub(crate) const CONCURRENT_QUERIES: usize = 32;

/// Remote actors as one node or client sees them. Clones share their state.
#[doc(alias("registry", "ActorRegistry"))]
#[derive(Clone)]
pub struct Actors {
    shared: Arc<ActorsShared>,
}

struct ActorsShared {
    mesh: Mesh,
    /// The first bytes of a link to actors.
    hello: Bytes,
    runtime: Handle,
    table: ActorTable,
    waits: Waits,
    snapshots: Snapshots,
    send_orders: SendOrders,
    routes: RouteCache,
    peers: Mutex<HashMap<NodeId, Weak<RemotePeer>>>,
    /// The queues of the links that other nodes have opened.
    reply_queues: Mutex<Vec<Weak<SendQueue>>>,
    directory: OnceLock<Arc<dyn Directory>>,
    is_closed: AtomicBool,
}

/// The central directory of names, which a cluster with a scheduler has.
pub trait Directory: Send + Sync + 'static {
    /// Returns whether the mesh has nodes that may lead. If not, names are looked up by asking every node.
    fn is_there(&self) -> bool;

    /// Sends a request to the leader. `Err` if no leader is found in time or no answer comes. The leader may have
    /// received the request even then.
    fn ask(&self, actors: &Actors, request: Ask) -> BoxFuture<'static, Result<Answer, String>>;

    /// Reports that an actor of this node no longer holds its name.
    fn release(&self, name: String, actor: u64);
}

/// The context that tasks find on the node that runs them.
pub struct TaskHost {
    /// The node's remote actors.
    pub actors: Actors,
    /// Data of the node's owner.
    pub owner: Arc<dyn Any + Send + Sync>,
}

thread_local! {
    /// The node for which a message is being decoded on this thread.
    static SCOPE: RefCell<Option<Actors>> = const { RefCell::new(None) };
}

/// Runs `decode`. Addresses that it decodes belong to `actors`.
pub(crate) fn scope<R>(actors: &Actors, decode: impl FnOnce() -> R) -> R {
    let previous = SCOPE.replace(Some(actors.clone()));
    let decoded = decode();
    SCOPE.set(previous);
    decoded
}

impl Actors {
    /// Who may send messages to actors, and who may answer them.
    pub const TERMS: LinkTerms = LINK_TERMS;

    /// Creates a node's remote actors, on the current tokio runtime. Links that are opened with `hello` must be passed
    /// to [`Actors::serve`] on the other side.
    pub fn new(mesh: Mesh, hello: Bytes) -> Actors {
        let shared = Arc::new_cyclic(|shared| ActorsShared {
            table: ActorTable::new(mesh.node()),
            mesh,
            hello,
            runtime: Handle::current(),
            waits: Actors::create_waits(shared.clone()),
            snapshots: Snapshots::default(),
            send_orders: SendOrders::default(),
            routes: RouteCache::new(Handle::current()),
            peers: Mutex::default(),
            reply_queues: Mutex::default(),
            directory: OnceLock::new(),
            is_closed: AtomicBool::new(false),
        });
        Actors { shared }
    }

    /// The register of waits, which starts this node's search for deadlocks.
    fn create_waits(shared: Weak<ActorsShared>) -> Waits {
        Waits::new(move || {
            // Whoever waits has a clone of the actors.
            let Some(shared) = shared.upgrade() else { return };
            let actors = Actors { shared };
            actors.runtime().spawn(actors.clone().search_while_waiting());
        })
    }

    /// Sets the directory that names are looked up and claimed in. Only the first call counts.
    pub fn set_directory(&self, directory: Arc<dyn Directory>) {
        // Later calls have no effect.
        let _ = self.shared.directory.set(directory);
    }

    /// The remote actors that a decoded address belongs to: those of the message that is being decoded, or of the task
    /// that runs on this thread.
    pub(crate) fn current() -> Option<Actors> {
        if let Some(actors) = SCOPE.with_borrow(Option::clone) {
            return Some(actors);
        }
        let host = current_task()?.extension?.downcast::<TaskHost>().ok()?;
        Some(host.actors.clone())
    }

    /// Decodes a value. Addresses inside it belong to these actors.
    ///
    /// # Errors
    /// The bytes are not a value of type `T`.
    pub fn decode<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, postcard::Error> {
        self.decode_value(bytes).map_err(|error| match error {
            DecodeError::Postcard(error) => error,
            DecodeError::ByName(_) | DecodeError::Conflict(_) => postcard::Error::SerdeDeCustom,
        })
    }

    /// As [`decode`](Actors::decode), with the reason of an error.
    #[doc(hidden)]
    pub fn decode_value<T: DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, DecodeError> {
        scope(self, || starling_codec::decode(bytes))
    }

    /// The id of this node.
    pub fn node(&self) -> NodeId {
        self.shared.mesh.node()
    }

    /// Removes hosted actors that have stopped, until the mesh shuts down.
    pub async fn look_after(&self) {
        let table = &self.shared.table;
        let mut sample_at = Instant::now();
        while !self.shared.mesh.is_closed() {
            tokio::select! {
                () = table.observations.wait_for_unobserved() => self.release(table.remove_ended()),
                () = table.filled.notified() => sample_at = Instant::now() + SAMPLING_INTERVAL,
                () = sleep_until(sample_at) => {
                    restart_sampling();
                    sample_at = Instant::now() + if table.is_empty() { IDLE_INTERVAL } else { SAMPLING_INTERVAL };
                }
            }
        }
        self.close();
    }

    pub(crate) fn release(&self, released: impl IntoIterator<Item = (String, ActorId)>) {
        let Some(directory) = self.shared.directory.get() else { return };
        released.into_iter().for_each(|(name, actor)| directory.release(name, actor));
    }

    /// Stops hosting all actors, so that they can end. Calls then fail with [`RemoteError::Closed`].
    pub fn close(&self) {
        self.shared.is_closed.store(true, Ordering::Release);
        self.shared.table.clear();
        self.shared.routes.clear();
        self.peers().clear();
    }

    /// Returns whether [`close`](Actors::close) was called. This is cheap enough for each message.
    pub(crate) fn was_closed(&self) -> bool {
        self.shared.is_closed.load(Ordering::Acquire)
    }

    /// Fails once this node has left the mesh.
    pub(crate) fn check_open(&self) -> Result<(), RemoteError> {
        if self.was_closed() || self.shared.mesh.is_closed() { Err(RemoteError::Closed) } else { Ok(()) }
    }

    /// The directory, if the mesh has nodes that may lead.
    pub(crate) fn directory(&self) -> Option<&Arc<dyn Directory>> {
        self.shared.directory.get().filter(|directory| directory.is_there())
    }

    /// Sends a request to the leader.
    ///
    /// # Errors
    /// The reason why there is no answer. The leader may have received the request even then.
    pub async fn ask_directory(&self, request: Ask) -> Result<Answer, String> {
        self.check_open().map_err(|error| error.to_string())?;
        match self.directory() {
            Some(directory) => directory.ask(self, request).await,
            None => Err(format!("the mesh has no scheduler: start one with `{} --role scheduler`", command_name())),
        }
    }

    /// Releases a name that an actor of this node holds. Returns whether the name was registered.
    ///
    /// The actor starts no further handler for messages to that name, and their senders are told.
    pub fn unregister(&self, name: &str) -> bool {
        let Some(hosted) = self.shared.table.holder(name) else { return false };
        hosted.status.set_end_reason(EndReason::Unregistered);
        self.shared.table.remove(hosted.id);
        self.release([(name.to_owned(), hosted.id)]);
        true
    }

    /// Notes why a hosted actor ends, before its mailbox closes or it is let go. The first reason counts.
    #[doc(hidden)]
    pub fn set_end_reason(&self, actor: u64, reason: EndReason) {
        if let Some(hosted) = self.hosted(actor) {
            hosted.status.set_end_reason(reason);
        }
    }

    /// The metrics of all actors that this node hosts, ordered by name.
    pub fn metrics(&self) -> Vec<ActorMetrics> {
        self.shared.table.metrics()
    }

    /// The metrics of the actors with the deepest mailboxes. It visits all actors, so call it where blocking is allowed.
    #[doc(hidden)]
    pub fn busiest_metrics(&self, count: usize) -> Vec<ActorMetrics> {
        self.shared.table.busiest_metrics(count)
    }

    /// The counters of all actors that this node has ever hosted. It visits all actors, so call it where blocking is allowed.
    #[doc(hidden)]
    pub fn series(&self) -> Vec<ActorSeries> {
        self.shared.table.series()
    }

    /// Sends a request to a node and waits for the answer.
    pub(crate) async fn ask_node<'a, T: DeserializeOwned>(
        &self,
        node: NodeId,
        item: impl FnOnce(u32) -> ToHost<'a>,
    ) -> (NodeId, Result<T, String>) {
        // The link lives only as long as this value.
        let peer = self.peer(node);
        let answer = timeout(REQUEST_TIMEOUT, peer.request(item)).await;
        (node, answer.unwrap_or_else(|_| Err("it does not answer".to_owned())))
    }

    /// The other nodes that may host actors.
    pub(crate) fn remote_hosts(&self) -> Vec<NodeId> {
        let members = self.shared.mesh.members();
        let hosts = members.iter().filter(|member| member.info.role != Role::Client && member.node != self.node());
        hosts.map(|member| member.node).collect()
    }

    pub(crate) fn hosted(&self, actor: ActorId) -> Option<Arc<HostedActor>> {
        self.shared.table.get(actor)
    }

    pub(crate) fn named(&self, name: &str) -> Option<Arc<HostedActor>> {
        self.shared.table.named(name)
    }

    pub(crate) fn local_members(&self, group: &str) -> Vec<Arc<HostedActor>> {
        self.shared.table.group(group)
    }

    /// The runtime on which the node has started.
    #[doc(hidden)]
    pub fn runtime(&self) -> &Handle {
        &self.shared.runtime
    }

    pub(crate) fn table(&self) -> &ActorTable {
        &self.shared.table
    }

    pub(crate) fn routes(&self) -> &RouteCache {
        &self.shared.routes
    }

    pub(crate) fn waits(&self) -> &Waits {
        &self.shared.waits
    }

    pub(crate) fn snapshots(&self) -> &Snapshots {
        &self.shared.snapshots
    }

    /// The order of this node's calls through an address. All addresses with the same name share it.
    pub(crate) fn send_order(&self, name: Option<&str>) -> Arc<SendOrder> {
        match name {
            Some(name) => self.shared.send_orders.of_name(name, self.runtime()),
            None => SendOrder::without_name(self.runtime()),
        }
    }

    pub(crate) fn add_reply_queue(&self, queue: &Arc<SendQueue>) {
        let mut queues = self.shared.reply_queues.lock();
        if queues.len() == queues.capacity() {
            queues.retain(|queue| queue.strong_count() > 0);
        }
        queues.push(Arc::downgrade(queue));
    }

    pub(crate) fn reply_queues(&self) -> Vec<Arc<SendQueue>> {
        self.shared.reply_queues.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn open_peers(&self) -> Vec<Arc<RemotePeer>> {
        self.peers().values().filter_map(Weak::upgrade).collect()
    }

    fn peers(&self) -> MutexGuard<'_, HashMap<NodeId, Weak<RemotePeer>>> {
        self.shared.peers.lock()
    }

    pub(crate) fn peer(&self, node: NodeId) -> Arc<RemotePeer> {
        let mut peers = self.peers();
        if let Some(peer) = peers.get(&node).and_then(Weak::upgrade).filter(|peer| peer.is_usable()) {
            return peer;
        }
        peers.retain(|_, peer| peer.strong_count() > 0);
        let _entered = self.shared.runtime.enter();
        let peer = RemotePeer::open(self.shared.mesh.clone(), node, self.shared.hello.clone());
        peers.insert(node, Arc::downgrade(&peer));
        peer
    }

    pub(crate) fn target(&self, node: NodeId, actor: ActorId) -> Result<Arc<RemoteTarget>, LinkLost> {
        if !self.may_be_up(node) {
            return Err(LinkLost("it has left the mesh, or does not answer".into()));
        }
        let peer = self.peer(node);
        peer.linger(self.runtime());
        peer.target(actor)
    }

    /// Returns whether the node is a member of the mesh, or may be a client.
    pub(crate) fn may_be_up(&self, node: NodeId) -> bool {
        self.shared.mesh.may_be_up(node)
    }

    /// Returns whether the node is a live member of the mesh.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.shared.mesh.member(node).is_some()
    }
}

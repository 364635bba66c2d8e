//! One node of a cluster, with its mesh and its actors.
//!
//! This module imports `client`, because tasks and actors on a node are clients of the cluster. It also imports `link`,
//! `node_config` and `data_dir`. Only `embedded` and `testing` import this module.

mod actor_host;
pub(crate) mod backup;
mod cluster_identity;
mod coordination_actor;
mod crash;
mod default_directory;
mod departure;
mod directory_actor;
mod discovery;
mod doc_examples;
mod draining;
mod duplicates;
#[cfg(feature = "entities")]
pub(crate) mod entities;
mod execution_counters;
mod failure_bursts;
mod founding;
mod handle;
mod join_retries;
mod leader_health;
mod leader_term;
mod leadership;
mod lease_holders;
mod limits;
mod link_acceptor;
mod lost_peers;
mod mesh_transport;
mod missing_voters;
mod node_secret;
mod older_directories;
mod profiler;
mod quorum_member;
mod readiness;
mod registry_actor;
mod retirement;
mod scheduler_actor;
mod served_store;
mod serving;
mod shutdown;
mod snapshots;
mod spans;
pub(crate) mod spawning;
mod starting;
mod status;
mod task_traces;
mod threads;
mod ticket_expiry;
mod vitals;
mod worker_actor;
mod worker_loop;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr, Context};
use futures::future::BoxFuture;
use starling_core::directory::ActorStatus;
use starling_core::ids::{NodeId, TaskId};
use starling_core::protocol::LedgerState;
use starling_core::worker;
use starling_remote::{Actors, InlineActor, RegisterError, RemoteAddr, RemoteError, StartError};
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::{Mesh, Multiaddr};
use starling_runtime::store::Store;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use self::actor_host::ActorHost;
use self::doc_examples::counter_example;
pub use self::handle::NodeHandle;
use self::handle::ResourcesOwner;
pub use self::limits::raise_open_files;
use self::quorum_member::QuorumMember;
pub use self::readiness::{NotReady, UnsafeToStop};
use self::registry_actor::Locations;
use self::shutdown::Shutdown;
use self::threads::StopRequest;
pub use self::threads::Threads;
use crate::data_dir::ClaimedDirectory;
use crate::node_config::{MeshOptions, NodeConfig, NodeRole, Stopped};
use starling_client::Cluster;
use starling_client::ClusterError;
use starling_client::NodeError;
use starling_client::{AccessControl, ActorsError, RemoteActor, Spawning, list_actors, stop_actor};
use starling_link::{DataReport, Leaders, NodeStatus};

/// The longest time that a leaving worker waits for a new scheduler.
const RETIREMENT_RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A member of a cluster that runs inside your program, and hosts actors, entities and tasks.
///
/// Start a node with [`Node::start`], and share it with the rest of the program through [`Node::handle`]. Dropping the
/// node stops it immediately, while [`Node::shutdown`] first finishes the node's work.
///
/// ```no_run
#[doc = counter_example!()]
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// # use starling_actors::{NodeConfig, NodeRole};
/// let node = Node::start(NodeConfig::new(NodeRole::Auto)).await?;
/// let hits = node.register_inline("hits", |_| Counter(0)).await?;
/// hits.send(Add(1)).await?;
/// node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[doc(alias("NodeServer", "ActorSwarm", "ActorSystem"))]
pub struct Node {
    /// A trait object, so that a crate that holds a node need not compile the code that drops its parts.
    running: Box<dyn RunningNode>,
}

trait RunningNode: Send + Sync {
    fn parts(&self) -> &NodeParts;
}

impl RunningNode for NodeParts {
    fn parts(&self) -> &NodeParts {
        self
    }
}

/// The parts of a running node.
struct NodeParts {
    name: String,
    role: NodeRole,
    mesh: Mesh,
    store: Arc<Store>,
    locations: Locations,
    /// The remote actors, which end with the node.
    actors: Actors,
    #[cfg(feature = "entities")]
    entities: entities::NodeEntities,
    handle: NodeHandle,
    shutdown: Arc<Shutdown>,
    /// The system of the node's own actors.
    _host: ActorHost,
    _resources: ResourcesOwner,
    /// The node's data directory. No other node uses it before this value is dropped.
    claimed: Option<ClaimedDirectory>,
    /// True if that directory had a cluster's state at the start.
    has_resumed: bool,
    /// The node's quorum membership, if the node can run the scheduler.
    quorum_member: Option<QuorumMember>,
    leaders: Leaders,
    tasks: Vec<JoinHandle<()>>,
    /// The tasks that found the cluster, or look for a second one.
    _founding: JoinSet<()>,
    /// The task that keeps the worker registered.
    registration_task: Option<JoinHandle<()>>,
    /// The handle for retiring the worker; `None` if the node has no worker.
    retirement: Option<RetirementHandle>,
}

/// The handle for requesting a worker's retirement.
struct RetirementHandle {
    inbox: Inbox<worker_actor::WorkerInput>,
    /// True while the worker is registered at a scheduler.
    is_registered: watch::Receiver<bool>,
}

impl Node {
    /// Starts a node on the current tokio runtime.
    ///
    /// When the call returns, a worker is registered, and the first node of a cluster runs the scheduler. Other
    /// leader-eligible nodes take part in elections, but may not have found each other yet.
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// # use starling_actors::{Node, NodeConfig, NodeRole};
    /// # use starling_runtime::mesh::parse_addr;
    /// # use starling_runtime::secret::ClusterSecret;
    /// let config = NodeConfig {
    ///     listen: vec![parse_addr("/ip4/0.0.0.0/tcp/0")?], // any free port
    ///     join: vec![parse_addr("10.12.0.10:8786")?],
    ///     secret: Some(ClusterSecret::find(None, None)?.0),
    ///     ..NodeConfig::new(NodeRole::Service)
    /// };
    /// let node = Node::start(config).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn start(config: NodeConfig) -> Result<Node, NodeError> {
        Node::start_boxed(config, MeshOptions::default()).await
    }

    /// Starts a node as [`Node::start`] does, with further options.
    ///
    /// ```no_run
    /// # async fn run(config: starling_actors::NodeConfig) -> Result<(), Box<dyn std::error::Error>> {
    /// # use starling_actors::{MeshOptions, Node};
    /// use std::time::Duration;
    ///
    /// let options = MeshOptions::default().death_timeout(Duration::from_secs(60));
    /// let node = Node::start_with(config, options).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn start_with(config: NodeConfig, options: MeshOptions) -> Result<Node, NodeError> {
        Node::start_boxed(config, options).await
    }

    /// Boxes the future of [`Node::start`], so that it is compiled in this crate and not in the caller's.
    #[inline(never)]
    fn start_boxed(config: NodeConfig, options: MeshOptions) -> BoxFuture<'static, Result<Node, NodeError>> {
        Box::pin(Node::start_mesh_and_actors(config, options))
    }

    fn parts(&self) -> &NodeParts {
        self.running.parts()
    }

    /// This node's id.
    pub fn id(&self) -> NodeId {
        self.parts().mesh.node()
    }

    /// The addresses on which the node listens, with the actual ports.
    pub fn listen_addrs(&self) -> Vec<Multiaddr> {
        self.parts().mesh.listen_addrs()
    }

    /// The node's handle on the mesh.
    #[doc(hidden)]
    pub fn mesh(&self) -> &Mesh {
        &self.parts().mesh
    }

    /// Issues and revokes the tickets of this node's cluster, and rotates its secret.
    pub fn access_control(&self) -> AccessControl {
        AccessControl::of(self.mesh())
    }

    /// The state of the cluster as this node sees it.
    pub fn status(&self) -> NodeStatus {
        let NodeParts { mesh, name, leaders, quorum_member, .. } = self.parts();
        let status = status::gather(mesh, name, leaders, quorum_member.as_ref(), None);
        #[cfg(feature = "entities")]
        let status = entities::with_clock_skews(status, self.entities());
        status
    }

    /// True if this node knows a leader that is still a member of the mesh.
    pub fn has_leader(&self) -> bool {
        self.handle().has_leader()
    }

    /// Succeeds once this node is ready to serve, and can replace another node. Use this method in a readiness probe.
    ///
    /// A ready node knows the leader. A leader-eligible node must also have copied the cluster's state, and have become a
    /// voter if it is due to be one. From then on, the check fails only while there is no leader that commits, or while
    /// the node's own disk hangs.
    ///
    /// ```no_run
    /// # async fn run(node: starling_actors::Node) -> () {
    /// let (status, body) = match node.check_ready() {
    ///     Ok(()) => (200, "ready".to_owned()),
    ///     Err(reason) => (503, reason.to_string()),
    /// };
    /// # }
    /// ```
    ///
    /// # Errors
    /// The reason why the node is not ready.
    pub fn check_ready(&self) -> Result<(), NotReady> {
        self.handle().check_ready()
    }

    /// Succeeds if the cluster keeps a majority of voters with all its state when this node [shuts down](Node::shutdown)
    /// now, and other hosts can serve its entities.
    ///
    /// # Errors
    /// The reason why the cluster needs the node.
    pub fn check_safe_to_stop(&self) -> Result<(), UnsafeToStop> {
        self.handle().check_safe_to_stop()
    }

    /// The data directory from which this node has resumed, and the cluster's state as far as the node knows it now.
    /// `None` if the node has started without stored state.
    #[doc(hidden)]
    pub fn resumed(&self) -> Option<(&Path, Arc<LedgerState>)> {
        let NodeParts { claimed: Some(claimed), quorum_member: Some(member), has_resumed: true, .. } = self.parts()
        else {
            return None;
        };
        Some((&claimed.path, member.quorum.ledger()))
    }

    /// Returns a cloneable handle to this node, for request handlers and background tasks.
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let handle = node.handle();
    /// tokio::spawn(async move { handle.lookup::<Counter>("hits").await?.send(Add(1)).await });
    /// # Ok(())
    /// # }
    /// ```
    pub fn handle(&self) -> NodeHandle {
        self.parts().handle.clone()
    }

    /// The node's role in the cluster, which a joining node learns from the mesh.
    pub fn role(&self) -> NodeRole {
        self.parts().role
    }

    /// Returns a client of this node's cluster, with which the program submits tasks.
    ///
    /// The client uses the node's connections. All calls return the same client, which the tasks and actors on this node
    /// use as well.
    ///
    /// ```no_run
    /// # async fn run(node: starling_actors::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let cluster = node.cluster().await?;
    /// cluster.wait_for_workers(2).await?;
    /// println!("tasks can use {} threads", cluster.nthreads());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClusterError::NoScheduler`] if the cluster has no leader, or another connection error.
    pub async fn cluster(&self) -> Result<Cluster, ClusterError> {
        self.parts().handle.cluster().await
    }

    /// Returns the node's registry of actors, which also has the groups.
    pub fn actors(&self) -> &Actors {
        &self.parts().actors
    }

    /// Starts an ordinary actix actor on the given threads. See [`NodeHandle::start_actor_on`].
    ///
    /// # Errors
    /// As [`NodeHandle::start_actor_on`].
    pub fn start_actor_on<A: Actor<Context = Context<A>>>(
        &self,
        threads: Threads,
        create_actor: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
    ) -> std::io::Result<Addr<A>> {
        self.parts().handle.start_actor_on(threads, create_actor)
    }

    /// Finds the ordinary actor with this name, or else starts it on this node. See [`NodeHandle::lookup_or_start`].
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let room = node.lookup_or_start("room/kitchen", Threads::Shared, |_| Room).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`NodeHandle::lookup_or_start`].
    pub async fn lookup_or_start<A: Actor<Context = Context<A>>>(
        &self,
        name: impl Into<String>,
        threads: Threads,
        create_actor: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
    ) -> Result<RemoteAddr<A>, StartError> {
        self.parts().handle.lookup_or_start(name, threads, create_actor).await
    }

    /// Finds the inline actor with this name, or else starts it on this node. See
    /// [`NodeHandle::lookup_or_start_inline`].
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let hits = node.lookup_or_start_inline("hits/index.html", |_| Counter(0)).await?;
    /// let total = hits.send(Add(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`NodeHandle::lookup_or_start_inline`].
    pub async fn lookup_or_start_inline<A: InlineActor>(
        &self,
        name: impl Into<String>,
        create_actor: impl FnOnce(RemoteAddr<A>) -> A + Send + 'static,
    ) -> Result<RemoteAddr<A>, StartError> {
        self.parts().handle.lookup_or_start_inline(name, create_actor).await
    }

    /// Starts an inline actor under a cluster-wide name. See [`NodeHandle::register_inline`].
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let hits = node.register_inline("hits", |_| Counter(0)).await?;
    /// let total = hits.send(Add(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`NodeHandle::register_inline`].
    pub async fn register_inline<A: InlineActor>(
        &self,
        name: impl Into<String>,
        create_actor: impl FnOnce(RemoteAddr<A>) -> A,
    ) -> Result<RemoteAddr<A>, RegisterError> {
        self.parts().handle.register_inline(name, create_actor).await
    }

    /// Starts an actor with a thread and a tokio runtime of its own. The sockets that it opens end with that thread, so
    /// prefer [`start_actor_on`](Node::start_actor_on).
    ///
    /// The thread exits when the actor has ended, and so have the actors and futures that it has started there. If
    /// any were started through the handle from `Arbiter::current()`, it exits only with `Arbiter::stop` or the node.
    ///
    /// # Errors
    /// Fails if the node's actix system has ended, as it does with the node.
    pub fn start_actor<A: Actor<Context = Context<A>>>(
        &self,
        create_actor: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
    ) -> std::io::Result<Addr<A>> {
        self.parts().handle.start_actor(None, create_actor)
    }

    /// Registers a running ordinary actor under a cluster-wide name. See [`Actors::register`].
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let room = node.start_actor_on(Threads::Shared, |_| Room)?;
    /// node.register("lobby", room).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Actors::register`].
    pub async fn register<A: Actor<Context = Context<A>>>(
        &self,
        name: impl Into<String>,
        addr: Addr<A>,
    ) -> Result<RemoteAddr<A>, RegisterError> {
        self.parts().actors.register(name, addr).await
    }

    /// Returns the address of the actor with this name, on whichever node the actor runs. See [`Actors::lookup`].
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let hits = node.lookup::<Counter>("hits").await?;
    /// let total = hits.send(Add(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Actors::lookup`].
    #[doc(alias = "where_is")]
    pub async fn lookup<A: Actor>(&self, name: impl Into<String>) -> Result<RemoteAddr<A>, RemoteError> {
        self.parts().actors.lookup(name).await
    }

    /// Starts an actor that the cluster places on a node, and restarts after failures. See [`Cluster::spawn`].
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let hits = node.spawn::<Counter>("hits", 0).await?;
    /// let total = hits.send(Add(1)).await?; // waits while the actor restarts
    /// node.stop_actor("hits").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias("supervise", "spawn_linked"))]
    pub fn spawn<A: RemoteActor>(&self, name: impl Into<String>, args: A::Args) -> Spawning<A> {
        Spawning::new(self.actors(), name.into(), args)
    }

    /// Permanently stops a spawned actor, and deletes its snapshots. See [`Cluster::stop_actor`].
    ///
    /// # Errors
    /// As [`Cluster::stop_actor`].
    #[doc(alias = "stop_gracefully")]
    pub async fn stop_actor(&self, name: impl Into<String>) -> Result<(), ActorsError> {
        stop_actor(self.actors(), name.into()).await
    }

    /// Lists the cluster's named actors. See [`Cluster::actors_list`].
    ///
    /// # Errors
    /// As [`Cluster::actors_list`].
    #[doc(alias = "registered")]
    pub async fn actors_list(&self) -> Result<Vec<ActorStatus>, ActorsError> {
        list_actors(self.actors()).await
    }

    /// The outputs and other values on this node.
    pub fn store(&self) -> &Store {
        &self.parts().store
    }

    /// The nodes that hold the output of `task`, with its size in bytes, according to gossip. This works without a
    /// scheduler, and may be stale. Nodes gossip about the outputs of data sets and detached jobs, about replicated
    /// outputs, and about some outputs that are older than a second: those of 1 MiB or more, and those of more than
    /// [`INLINE_RESULT_BYTES_MAX`](starling_core::wire::INLINE_RESULT_BYTES_MAX) bytes that a client holds. The
    /// client's `who_has` asks the scheduler, which knows all outputs.
    pub fn who_has(&self, task: TaskId) -> Vec<(NodeId, u64)> {
        self.parts().locations.read().who_has(task)
    }

    /// The data that the cluster holds, according to gossip: data sets and the other outputs that
    /// [`Node::who_has`] knows, with their partitions, holders and sizes. This works without a scheduler.
    pub fn data(&self) -> DataReport {
        self.parts().locations.report(&self.parts().mesh)
    }

    /// The number of bytes of gossip about data locations that this node has sent.
    pub fn data_bytes_said(&self) -> u64 {
        self.parts().locations.bytes_sent()
    }

    /// Waits until the node has stopped by itself or through a [handle](NodeHandle::shutdown), and returns the reason.
    pub async fn stopped(&self) -> Stopped {
        self.parts().handle.stopped().await
    }

    /// Retires this worker gracefully. Its tasks finish, outputs that only it holds move to other workers, and then the
    /// node stops, as [`stopped`](Node::stopped) reports. Returns whether the worker was retired: `false` after
    /// `time_limit`, after 10 seconds without a scheduler, and immediately on a node without a worker.
    pub async fn retire(&self, time_limit: Duration) -> bool {
        let Some(retirement) = &self.parts().retirement else { return false };
        retirement.inbox.push(worker_actor::WorkerInput::Drain(draining::DrainCommand::Stop));
        retirement.inbox.push(worker_actor::WorkerInput::Event(worker::Event::LeaveWanted));
        timeout(time_limit, self.wait_until_retired(retirement)).await.unwrap_or(false)
    }

    /// Waits until the scheduler has retired the worker. Returns false if the node stopped for another reason, or lost
    /// its scheduler.
    async fn wait_until_retired(&self, retirement: &RetirementHandle) -> bool {
        let mut is_registered = retirement.is_registered.clone();
        let mut stopped = self.parts().handle.stopped.clone();
        // The request is repeated to the next scheduler.
        let scheduler_lost = async {
            loop {
                let is_closed = is_registered.wait_for(|is_registered| !is_registered).await.is_err();
                let reregistered = is_registered.wait_for(|is_registered| *is_registered);
                if is_closed || !matches!(timeout(RETIREMENT_RECONNECT_TIMEOUT, reregistered).await, Ok(Ok(_))) {
                    return;
                }
            }
        };
        tokio::select! {
            // A retired worker is also unregistered, and both channels change at about the same time.
            biased;
            reason = stopped.wait_for(Option::is_some) => matches!(reason.as_deref(), Ok(Some(Stopped::Retired))),
            () = scheduler_lost => false,
        }
    }

    /// Finishes the node's work, notifies the other nodes that it is leaving, and stops it.
    ///
    /// The node's actors accept no new remote messages. Their queued and running handlers get the
    /// [`drain_timeout`](MeshOptions::drain_timeout) to finish, except one that has made this call. Spawned actors then
    /// take their last snapshots and move, the actors that the node has started stop, and the node's tells are
    /// delivered. Later calls through the node's addresses fail with [`RemoteError::Closed`].
    ///
    /// A voter then hands its vote to a learner, for which it waits up to 20 seconds. If there is none, a node that
    /// stores entities logs what is at risk.
    ///
    /// ```no_run
    /// # async fn run(node: starling_actors::Node) -> () {
    /// use std::time::Duration;
    ///
    /// // In a rolling upgrade, first wait until the cluster can do without this node.
    /// while node.check_safe_to_stop().is_err() {
    ///     tokio::time::sleep(Duration::from_secs(1)).await;
    /// }
    /// node.shutdown().await;
    /// # }
    /// ```
    pub async fn shutdown(self) {
        let request = StopRequest::sparing_caller();
        let Some(exempt) = self.actors().exempt_caller() else { return self.leave_with(request).await };
        // The caller's futures end with its actor, if that is a spawned one.
        let leaving = self.parts().shutdown.runtime.clone().spawn(async move {
            self.leave_with(request).await;
            drop(exempt);
            self
        });
        drop(leaving.await);
    }

    pub(crate) fn leave(&self) -> BoxFuture<'_, ()> {
        self.leave_with(StopRequest::default())
    }

    #[inline(never)]
    fn leave_with(&self, request: StopRequest) -> BoxFuture<'_, ()> {
        Box::pin(self.parts().shutdown.run(request))
    }
}

impl Drop for NodeParts {
    fn drop(&mut self) {
        for task in self.tasks.iter().chain(&self.registration_task) {
            task.abort();
        }
        // Others may hold clones of these handles.
        self.actors.close();
        self.mesh.close();
        self.store.close();
        self.shutdown.report_stopped();
    }
}

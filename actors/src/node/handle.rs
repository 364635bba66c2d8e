//! The handle by which a service reaches its node.

use std::fmt;
use std::io;
use std::sync::{Arc, Weak};

use actix::dev::channel;
use actix::{Actor, Addr, Context};
use starling_context::NodeResources;
use starling_core::directory::ActorStatus;
use starling_core::ids::NodeId;
use starling_remote::{Actors, InlineActor, MAILBOX_CAPACITY, RegisterError, RemoteAddr, RemoteError, StartError};
use starling_runtime::mesh::Mesh;
use tokio::sync::watch;

use super::doc_examples::counter_example;
use super::leader_health::LeaderHealth;
use super::quorum_member::QuorumMember;
use super::shutdown::Shutdown;
use super::threads::{ActorThreads, StopRequest, Threads};
use super::{NotReady, UnsafeToStop};
use crate::node_config::Stopped;
use starling_client::{ActorsError, Cluster, ClusterError, NodeClient, RemoteActor, Spawning, list_actors, stop_actor};
use starling_link::{Leaders, NodeLog, NodeStatus, ServedDashboard};

/// A cloneable handle to a node, from [`Node::handle`](super::Node::handle).
///
/// The handle reaches actors, entities, topics and tasks, and is cheap to clone, so it suits the shared state of a web
/// framework. Spawned actors and entities receive the handle as a [resource](NodeHandle::resource).
///
/// A handle does not keep the node running: requests fail once the node has stopped.
#[derive(Clone)]
pub struct NodeHandle {
    pub(super) mesh: Mesh,
    #[cfg(feature = "entities")]
    pub(super) entities: starling_entities::embed::EntityService,
    pub(super) leaders: Leaders,
    pub(super) leader_health: LeaderHealth,
    pub(super) quorum_member: Option<QuorumMember>,
    pub(super) node_client: Arc<NodeClient>,
    pub(super) threads: Arc<ActorThreads>,
    pub(super) shutdown: Weak<Shutdown>,
    pub(super) stopped: watch::Receiver<Option<Stopped>>,
}

/// Drops a node's resources with the node, also if its start fails.
pub(super) struct ResourcesOwner(pub(super) NodeResources);

impl Drop for ResourcesOwner {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHandle").field("node", &self.mesh.node()).finish_non_exhaustive()
    }
}

/// Actors.
impl NodeHandle {
    /// Starts an ordinary actix actor, which `create_actor` creates on its thread. The caller needs no actix system.
    ///
    /// The actor stops as any actix actor does, or when the node shuts down. A panic ends only this actor.
    ///
    /// ```no_run
    /// # use starling_actors::{NodeHandle, Threads};
    /// struct Room;
    ///
    /// impl actix::Actor for Room {
    ///     type Context = actix::Context<Room>;
    /// }
    ///
    /// # fn run(node: NodeHandle) -> std::io::Result<()> {
    /// let room = node.start_actor_on(Threads::Shared, |_| Room)?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the node has stopped, or the system cannot start another thread.
    pub fn start_actor_on<A: Actor<Context = Context<A>>>(
        &self,
        threads: Threads,
        create_actor: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
    ) -> io::Result<Addr<A>> {
        self.start_actor(Some(threads), create_actor)
    }

    pub(super) fn start_actor<A: Actor<Context = Context<A>>>(
        &self,
        threads: Option<Threads>,
        create_actor: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
    ) -> io::Result<Addr<A>> {
        let (sender, mailbox) = channel::channel(MAILBOX_CAPACITY);
        self.threads.start(threads, mailbox, None, create_actor)?;
        Ok(Addr::new(sender))
    }

    /// Finds the ordinary actor with this name, or else starts it on this node.
    ///
    /// If no actor holds the name, this node tries to claim the name, and starts the actor if the claim succeeds. Of all
    /// concurrent calls in the cluster, only one runs its `create_actor`.
    ///
    /// Call this for each request: the node caches where the names are. If the holder on another node turns out to have
    /// ended before it got the address's first message, the address repeats this call, provided that the call is at most
    /// 5 s old. The address keeps `create_actor` until that message.
    ///
    /// The actor is not restarted after it ends or its node is lost. While the name is free, a `send` to this address
    /// therefore fails with [`RemoteError::NotHeld`], and the next call of this method starts a new actor. The actor is
    /// stopped if it loses its name, as after a network partition, or if the name is unregistered.
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: NodeHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let room = node.lookup_or_start("room/kitchen", Threads::Shared, |_| Room).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`StartError`] has the reasons. A node that is shutting down still finds actors, but starts none.
    pub async fn lookup_or_start<A: Actor<Context = Context<A>>>(
        &self,
        name: impl Into<String>,
        threads: Threads,
        create_actor: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
    ) -> Result<RemoteAddr<A>, StartError> {
        let (actor_threads, leader_health) = (self.threads.clone(), self.leader_health.clone());
        let start = move |mailbox, lease| actor_threads.start(Some(threads), mailbox, Some(lease), create_actor);
        self.actors().lookup_or_start(name.into(), move || !leader_health.is_leaving(), start).await
    }

    /// Finds the [inline actor](starling_remote::InlineContext) with this name, or else starts it on this node.
    ///
    /// The rules of [`lookup_or_start`](NodeHandle::lookup_or_start) apply. `create_actor` receives the actor's own
    /// address, and runs in this call, or in the `send` or `tell` that repeats the call.
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: NodeHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let hits = node.lookup_or_start_inline("hits/index.html", |_| Counter(0)).await?;
    /// let total = hits.send(Add(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`lookup_or_start`](NodeHandle::lookup_or_start).
    pub async fn lookup_or_start_inline<A: InlineActor>(
        &self,
        name: impl Into<String>,
        create_actor: impl FnOnce(RemoteAddr<A>) -> A + Send + 'static,
    ) -> Result<RemoteAddr<A>, StartError> {
        let name = match self.actors().find_inline(name.into()) {
            Ok(addr) => return Ok(addr),
            Err(name) => name,
        };
        let (actors, threads, leader_health) =
            (self.actors().clone(), self.threads.clone(), self.leader_health.clone());
        let start = move |mailbox, lease| {
            actors.start_inline(mailbox, lease, create_actor, threads.wait_for_stop_request());
            Ok(())
        };
        // The box keeps the future of the usual call small.
        Box::pin(self.actors().lookup_or_start(name, move || !leader_health.is_leaving(), start)).await
    }

    /// Starts an [inline actor](starling_remote::InlineContext) under a cluster-wide name.
    ///
    /// The node first claims the name, as [`register`](NodeHandle::register) does. `create_actor` then runs in the caller,
    /// and receives the actor's own address.
    ///
    /// The actor ends when it stops itself or panics, when it loses its name, when the name is unregistered, or when the
    /// node shuts down.
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: NodeHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let hits = node.register_inline("hits", |_| Counter(0)).await?;
    /// let total = hits.send(Add(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Actors::register`]. No actor was created then.
    pub async fn register_inline<A: InlineActor>(
        &self,
        name: impl Into<String>,
        create_actor: impl FnOnce(RemoteAddr<A>) -> A,
    ) -> Result<RemoteAddr<A>, RegisterError> {
        let (addr, mailbox, lease) = self.actors().register_inline(name.into()).await?;
        if self.threads.is_stopping() {
            return Err(RegisterError::Stopped);
        }
        self.actors().start_inline(mailbox, lease, create_actor, self.threads.wait_for_stop_request());
        Ok(addr)
    }

    /// As [`Node::actors`](super::Node::actors).
    pub fn actors(&self) -> &Actors {
        self.node_client.actors()
    }

    /// Registers a running ordinary actor under a cluster-wide name. See [`Actors::register`].
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: NodeHandle) -> Result<(), Box<dyn std::error::Error>> {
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
        self.actors().register(name, addr).await
    }

    /// Returns the address of the actor with this name, on whichever node the actor runs. See [`Actors::lookup`].
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: NodeHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let hits = node.lookup::<Counter>("hits").await?;
    /// let total = hits.send(Add(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Actors::lookup`].
    pub async fn lookup<A: Actor>(&self, name: impl Into<String>) -> Result<RemoteAddr<A>, RemoteError> {
        self.actors().lookup(name).await
    }

    /// Starts an actor that the cluster places on a node, and restarts after failures. See [`Cluster::spawn`].
    ///
    /// ```no_run
    #[doc = counter_example!()]
    /// # async fn run(node: NodeHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let hits = node.spawn::<Counter>("hits", 0).await?;
    /// let total = hits.send(Add(1)).await?; // waits while the actor restarts
    /// node.stop_actor("hits").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn spawn<A: RemoteActor>(&self, name: impl Into<String>, args: A::Args) -> Spawning<A> {
        Spawning::new(self.actors(), name.into(), args)
    }

    /// Permanently stops a spawned actor, and deletes its snapshots. See [`Cluster::stop_actor`].
    ///
    /// # Errors
    /// As [`Cluster::stop_actor`].
    pub async fn stop_actor(&self, name: impl Into<String>) -> Result<(), ActorsError> {
        stop_actor(self.actors(), name.into()).await
    }

    /// Lists the cluster's named actors. See [`Cluster::actors_list`].
    ///
    /// # Errors
    /// As [`Cluster::actors_list`].
    pub async fn actors_list(&self) -> Result<Vec<ActorStatus>, ActorsError> {
        list_actors(self.actors()).await
    }
}

/// Resources, and the end of the node.
impl NodeHandle {
    /// Returns the value of type `T` that the program has given to this node, such as a pool of database connections. The
    /// node's resources are dropped with the node.
    ///
    /// ```no_run
    /// # async fn run(node: starling_actors::NodeHandle) -> () {
    /// struct Settings {
    ///     greeting: String,
    /// }
    ///
    /// node.insert_resource(Settings { greeting: "hello".into() });
    /// assert_eq!(node.resource::<Settings>().unwrap().greeting, "hello");
    /// # }
    /// ```
    pub fn resource<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.node_client.resources().get()
    }

    /// Gives the running node a value, which may hold a clone of this handle. Actors and entities may start as soon as the
    /// node does, so give them what they need from the beginning with [`MeshOptions::resource`](crate::MeshOptions::resource).
    pub fn insert_resource<T: Send + Sync + 'static>(&self, value: T) {
        self.node_client.resources().insert(value);
    }

    /// Shuts the node down as [`Node::shutdown`](super::Node::shutdown) does, and waits until the node has stopped.
    ///
    /// The shutdown continues if this future is dropped. The node's owner learns of the shutdown from
    /// [`Node::stopped`](super::Node::stopped), and then drops the node, which releases the data directory.
    ///
    /// In one of the node's own named actors, or in an entity, the call returns at once, so that the handler can finish first.
    ///
    /// ```no_run
    /// # async fn run(node: starling_actors::Node) -> () {
    /// let handle = node.handle();
    /// tokio::spawn(async move { handle.shutdown().await });
    /// println!("{}", node.stopped().await);
    /// # }
    /// ```
    pub async fn shutdown(&self) {
        let Some(shutdown) = self.shutdown.upgrade() else { return };
        let is_in_handler = self.actors().is_called_by_actor();
        #[cfg(feature = "entities")]
        let is_in_handler = is_in_handler || starling_entities::Entities::is_called_by_handler();
        let running = shutdown.runtime.clone().spawn(async move { shutdown.run(StopRequest::default()).await });
        if !is_in_handler {
            // An error means that the node's runtime has ended.
            let _ = running.await;
        }
    }

    /// Waits until the node has stopped or was dropped, and returns the reason.
    pub async fn stopped(&self) -> Stopped {
        let mut stopped = self.stopped.clone();
        let reason = stopped.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| reason.clone()).unwrap_or(Stopped::Shutdown)
    }
}

impl NodeHandle {
    /// As [`Node::id`](super::Node::id).
    pub fn id(&self) -> NodeId {
        self.mesh.node()
    }

    /// As [`Node::mesh`](super::Node::mesh).
    #[doc(hidden)]
    pub fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// As [`Node::status`](super::Node::status).
    pub fn status(&self) -> NodeStatus {
        let status = super::status::gather(
            &self.mesh,
            self.node_client.name(),
            &self.leaders,
            self.quorum_member.as_ref(),
            None,
        );
        #[cfg(feature = "entities")]
        let status = super::entities::with_clock_skews(status, self.entities());
        status
    }

    pub(super) fn has_leader(&self) -> bool {
        let leader = super::status::known_leader(&self.leaders, self.quorum_member.as_ref());
        leader.is_some_and(|(_, leader)| self.mesh.member(leader).is_some())
    }

    /// As [`Node::check_ready`](super::Node::check_ready).
    ///
    /// # Errors
    /// The reason why the node is not ready.
    pub fn check_ready(&self) -> Result<(), NotReady> {
        match self.quorum_member.as_ref().filter(|member| !member.is_surplus()) {
            _ if self.leader_health.is_leaving() => Err(NotReady::Leaving),
            Some(member) if member.quorum.failure().is_some() => Err(NotReady::Stalled),
            Some(member) if self.has_leader() => member.check_ready(),
            None if self.leaders.known().is_some_and(|(_, leader)| self.mesh.member(leader).is_some()) => {
                self.leader_health.check_ready()
            }
            _ => Err(NotReady::NoLeader),
        }
    }

    /// The reason why this node has stopped voting and storing the cluster's state until it is restarted, such as a
    /// disk error. A liveness probe should fail while there is one, as `/health` does.
    pub fn voter_failure(&self) -> Option<String> {
        self.quorum_member.as_ref().filter(|member| !member.is_leaving())?.quorum.failure()
    }

    /// As [`Node::check_safe_to_stop`](super::Node::check_safe_to_stop).
    ///
    /// # Errors
    /// The reason why the cluster needs the node.
    pub fn check_safe_to_stop(&self) -> Result<(), UnsafeToStop> {
        self.quorum_member.as_ref().map_or(Ok(()), QuorumMember::check_safe_to_stop)?;
        #[cfg(feature = "entities")]
        if let Some(type_name) = self.entities().last_hosted_type() {
            return Err(UnsafeToStop::LastHost { type_name });
        }
        Ok(())
    }

    /// The last warnings and errors of these nodes, with the time that each took to answer. Does not need a leader.
    /// Nodes that do not answer within 3 seconds are left out. A node has the lines that its program gave to
    /// [`NodeLog::keep`], as the command line does.
    pub async fn logs(&self, nodes: &[NodeId], lines_max: u32) -> Vec<NodeLog> {
        NodeLog::ask_all(&self.mesh, nodes, lines_max).await
    }

    /// Advertises the node's dashboard to clients. Only the first call has an effect.
    #[doc(hidden)]
    pub fn announce_dashboard(&self, dashboard: ServedDashboard) {
        self.mesh.announce_dashboard(dashboard.addr.port());
        self.node_client.dashboard().get_or_init(|| dashboard);
    }

    /// Returns a client of the node's cluster, as [`Node::cluster`](super::Node::cluster) does.
    ///
    /// ```no_run
    /// # async fn run(node: starling_actors::NodeHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// let cluster = node.cluster().await?;
    /// cluster.wait_for_workers(2).await?;
    /// println!("tasks can use {} threads", cluster.nthreads());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Node::cluster`](super::Node::cluster).
    pub async fn cluster(&self) -> Result<Cluster, ClusterError> {
        self.node_client.cluster().await
    }
}

/// The dashboard calls these methods with or without the feature.
#[cfg(not(feature = "entities"))]
#[doc(hidden)]
impl NodeHandle {
    pub fn own_entity_metrics(&self) -> String {
        String::new()
    }

    pub async fn entity_backlog_metrics(&self) -> String {
        String::new()
    }

    pub async fn entity_feeds(&self) -> Vec<crate::metrics::FeedLag> {
        Vec::new()
    }
}

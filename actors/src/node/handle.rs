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

use super::leader_health::LeaderHealth;
use super::quorum_member::QuorumMember;
use super::shutdown::Shutdown;
use super::threads::{ActorThreads, StopRequest, Threads};
use super::{NotReady, UnsafeToStop};
use crate::node_config::Stopped;
use starling_client::{ActorsError, Cluster, ClusterError, NodeClient, RemoteActor, Spawning, list_actors, stop_actor};
use starling_link::{Leaders, NodeLog, NodeStatus, ServedDashboard};

/// A handle to a node, from [`Node::handle`](super::Node::handle). It reaches actors, entities, topics and tasks, and is
/// cheap to clone, so it suits the state of a web framework. Spawned actors and entities get it as a
/// [resource](NodeHandle::resource).
///
/// It does not keep the node running: its requests fail once the node has stopped.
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

    /// The address of the actor that holds a name. If none does, this node claims the name, and starts the actor if it
    /// wins. So of all concurrent calls in the cluster, only one runs its `create_actor`.
    ///
    /// Call this for each request: the node caches where the names are. If the holder on another node turns out to have
    /// ended before it got the address's first message, the address repeats this call, provided that the call is at most
    /// 5 s old. The address keeps `create_actor` until that message.
    ///
    /// Nobody restarts the actor after its end or the loss of its node. So a `send` to this address does not wait while
    /// the name is free: it fails with [`RemoteError::NotHeld`], and the next call of this function starts a new actor.
    /// The actor is stopped if it loses its name, as after a partition, or if that is unregistered.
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

    /// As [`lookup_or_start`](NodeHandle::lookup_or_start), for an [inline actor](starling_remote::InlineContext).
    /// `create_actor` gets the actor's own address. It runs in this call, or in the `send` or `tell` that repeats the call.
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

    /// Claims a name in the whole cluster as [`register`](NodeHandle::register) does, and then starts an
    /// [inline actor](starling_remote::InlineContext) under it. `create_actor` runs in the caller, and gets the actor's own
    /// address.
    ///
    /// The actor ends when it stops itself or panics, when it loses its name or that is unregistered, or when the node
    /// shuts down.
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

    /// As [`Actors::register`].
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

    /// As [`Actors::lookup`].
    ///
    /// # Errors
    /// As [`Actors::lookup`].
    pub async fn lookup<A: Actor>(&self, name: impl Into<String>) -> Result<RemoteAddr<A>, RemoteError> {
        self.actors().lookup(name).await
    }

    /// As [`Cluster::spawn`].
    pub fn spawn<A: RemoteActor>(&self, name: impl Into<String>, args: A::Args) -> Spawning<A> {
        Spawning::new(self.actors(), name.into(), args)
    }

    /// As [`Cluster::stop_actor`].
    ///
    /// # Errors
    /// As [`Cluster::stop_actor`].
    pub async fn stop_actor(&self, name: impl Into<String>) -> Result<(), ActorsError> {
        stop_actor(self.actors(), name.into()).await
    }

    /// As [`Cluster::actors_list`].
    ///
    /// # Errors
    /// As [`Cluster::actors_list`].
    pub async fn actors_list(&self) -> Result<Vec<ActorStatus>, ActorsError> {
        list_actors(self.actors()).await
    }
}

/// Resources, and the end of the node.
impl NodeHandle {
    /// The value of type `T` that the program has given to this node. All are gone once the node is dropped.
    pub fn resource<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.node_client.resources().get()
    }

    /// Gives the running node a value, which may hold a clone of this handle. Actors and entities may start as soon as the
    /// node does, so give them what they need from the beginning with [`MeshOptions::resource`](crate::MeshOptions::resource).
    pub fn insert_resource<T: Send + Sync + 'static>(&self, value: T) {
        self.node_client.resources().insert(value);
    }

    /// Shuts the node down as [`Node::shutdown`](super::Node::shutdown) does, and waits for that. It goes on if this
    /// future is dropped. The node's owner learns of it from [`Node::stopped`](super::Node::stopped), and then drops the
    /// node, which frees its data directory.
    ///
    /// In one of the node's own named actors, or in an entity, the call returns at once, so that the handler can finish first.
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

    /// As [`Node::cluster`](super::Node::cluster).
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

//! The traits of actors that the cluster can spawn.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use actix::Actor;
use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::directory::Holder;
use starling_core::ids::NodeId;
use starling_remote::{Actors, RemoteAddr};

use crate::cluster::Cluster;
use crate::cluster_error::ClusterError;
use crate::node_client::NodeClient;

/// Any error.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// An actor that the cluster can run on any of its nodes: [`Cluster::spawn`](crate::Cluster::spawn). The `impl` is
/// marked with `#[starling::actor]`. An ordinary actor chooses its `threads` there, and an inline one has no such choice.
///
/// ```ignore
/// #[starling::actor(threads = Shared)]
/// impl RemoteActor for Counter {
///     type Args = u64;
///
///     fn create(from: u64, _: &ActorEnv) -> Result<Counter, BoxError> {
///         Ok(Counter { total: from })
///     }
/// }
/// ```
pub trait RemoteActor: Actor {
    /// The arguments of [`create`](RemoteActor::create). The cluster keeps them, encoded in at most 1 MiB.
    type Args: Serialize + DeserializeOwned + Send;

    /// Creates the actor, on the thread where an ordinary one will run. This may be called several times with the same arguments.
    ///
    /// # Errors
    /// The reason why the actor cannot be created. If it is spawned for the first time, spawning fails. After a move to
    /// another node the cluster retries without limit. Otherwise it counts as a failure of the actor.
    fn create(args: Self::Args, env: &ActorEnv) -> Result<Self, BoxError>;
}

/// An actor that resumes from its last snapshot after a restart. Declared with `#[starling::actor(snapshot)]`.
///
/// The actor's answers, and `flush`, wait until a majority of the voters has synced a snapshot that covers them.
/// Concurrent callers share one write, and an unchanged state is not written again.
pub trait Snapshot: RemoteActor {
    /// The actor's state. If it cannot be encoded in at most 8 MiB, the waiting calls fail with `RemoteError::NotStored`,
    /// and the actor restarts from its last snapshot.
    type State: Serialize + DeserializeOwned;

    /// The time between two snapshots of the changes that nobody waits for, such as those of tells and timers.
    const EVERY: Duration = Duration::from_secs(1);

    /// If true, the actor answers at once, and stores its state only [periodically](Snapshot::EVERY). A panic or the
    /// loss of its node then loses the changes since the last snapshot, although their senders have got answers.
    const MAY_LOSE_ANSWERED_CHANGES: bool = false;

    /// If true, the state is encoded with the names of its fields, once all nodes can read that. A later build may then
    /// add a field with a default, and a build that does not know a field keeps it.
    const IS_BY_NAME: bool = false;

    /// Returns the current state.
    fn snapshot(&self) -> Self::State;

    /// Creates the actor from its last known state, as [`RemoteActor::create`] does without one.
    ///
    /// # Errors
    /// The reason why the actor cannot be created from this state. The cluster keeps the snapshot and retries, and
    /// callers get the error meanwhile.
    fn restore(args: Self::Args, state: Self::State, env: &ActorEnv) -> Result<Self, BoxError>;
}

/// The environment of a spawned actor: its node, its name, and the cluster.
#[derive(Clone)]
pub struct ActorEnv {
    actors: Actors,
    node_client: Arc<NodeClient>,
    name: Arc<str>,
    actor: u64,
}

impl ActorEnv {
    #[doc(hidden)]
    pub fn new(actors: Actors, node_client: Arc<NodeClient>, name: &str, actor: u64) -> ActorEnv {
        ActorEnv { actors, node_client, name: name.into(), actor }
    }

    /// The node's id.
    pub fn node(&self) -> NodeId {
        self.actors.node()
    }

    /// The node's display name.
    pub fn node_name(&self) -> &str {
        self.node_client.name()
    }

    /// The name that the actor holds.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The actor's own address, for other actors. It stays valid when the actor is restarted elsewhere, because it
    /// follows the name.
    pub fn address<A: Actor>(&self) -> RemoteAddr<A> {
        let (node, type_name) = (self.node(), String::new());
        self.actors.address(self.name.to_string(), &Holder { node, actor: self.actor, type_name })
    }

    /// The node's handle on remote actors.
    pub fn actors(&self) -> &Actors {
        &self.actors
    }

    /// The value of type `T` that the program has given to this node, such as a pool of connections. The node's own
    /// `NodeHandle` is always among them. All are gone once the node is dropped.
    pub fn resource<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.node_client.resources().get()
    }

    /// A handle on the cluster, for actors that submit tasks. All actors and tasks of the node share this client, which
    /// connects when it is used for the first time.
    ///
    /// # Errors
    /// [`ClusterError::NoScheduler`] if the cluster has no leader, or another error of connecting.
    pub async fn cluster(&self) -> Result<Cluster, ClusterError> {
        self.node_client.cluster().await
    }
}

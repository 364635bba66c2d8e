//! Spawns, lists and stops actors.

use std::any::type_name;
use std::future::IntoFuture;
use std::marker::PhantomData;
use std::sync::Arc;

use futures::future::BoxFuture;
use starling_codec::{Names, encode_with_layout};
use starling_core::directory::{ARGS_BYTES_MAX, ActorSpec, ActorStatus, Answer, Ask, Holder, Placement, Restart};
use starling_core::ids::NodeId;
use starling_remote::{Actors, RemoteAddr};

use super::remote_actor::{ActorEnv, RemoteActor};
use crate::cluster::Cluster;

/// The reasons why an actor was not spawned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SpawnError {
    /// Another actor holds the name. That may be a permanently failed actor with a snapshot.
    #[error("the name {name} is held by {}", describe_holder(*node))]
    NameTaken {
        /// The name.
        name: String,
        /// The node of the actor that holds the name. It is `NodeId::default()` if that actor has failed permanently.
        node: NodeId,
    },
    /// The arguments cannot be encoded.
    #[error("the arguments of {type_name} cannot be encoded: {message}")]
    Encode {
        /// The actor's type.
        type_name: &'static str,
        /// The reason.
        message: String,
    },
    /// The arguments are too large.
    #[error(
        "arguments of {size} bytes are larger than the limit of {max}: pass a path or a key, and fetch them in \
         `create`"
    )]
    TooLarge {
        /// The size of the encoded arguments in bytes.
        size: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// No node may or can run the actor, or it could not be created. Nothing is left of it.
    #[error("the actor {name} cannot be spawned: {problem}")]
    Refused {
        /// The actor's name.
        name: String,
        /// The reason.
        problem: String,
    },
    /// There is no scheduler, or it does not answer. The actor may be spawned nevertheless.
    #[error("it is not known whether the actor {name} is spawned: {problem}")]
    NotKnown {
        /// The actor's name.
        name: String,
        /// The reason.
        problem: String,
    },
}

fn describe_holder(node: NodeId) -> String {
    if node == NodeId::default() {
        "an actor that has failed permanently: `restore_actor` starts it again, and `stop_actor` discards it".to_owned()
    } else {
        format!("an actor on node {node}")
    }
}

/// The reasons why actors could not be listed or stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ActorsError {
    /// The request was refused, and nothing has changed.
    #[error("{0}")]
    Refused(String),
    /// There is no scheduler, or it does not answer. An actor may be stopped nevertheless.
    #[error("the request about actors was not answered: {0}")]
    NotKnown(String),
}

/// An actor that is spawned when this value is awaited. Returns its address once it runs.
#[must_use = "the actor is spawned when this is awaited"]
pub struct Spawning<A: RemoteActor> {
    actors: Actors,
    name: String,
    args: A::Args,
    placement: Placement,
    restart: Restart,
    actor: PhantomData<fn() -> A>,
}

impl<A: RemoteActor> Spawning<A> {
    #[doc(hidden)]
    pub fn new(actors: &Actors, name: String, args: A::Args) -> Spawning<A> {
        let (actors, placement, restart) = (actors.clone(), Placement::default(), Restart::default());
        Spawning { actors, name, args, placement, restart, actor: PhantomData }
    }

    /// Sets the nodes on which the actor may run. The default is any node.
    pub fn placement(self, placement: Placement) -> Spawning<A> {
        Spawning { placement, ..self }
    }

    /// Sets when the actor is restarted. By default that is after a failure, at most 5 times a minute.
    pub fn restart(self, restart: Restart) -> Spawning<A> {
        Spawning { restart, ..self }
    }

    fn spec(&self) -> Result<ActorSpec, SpawnError> {
        let type_name = type_name::<A>();
        let args = encode_with_layout(&self.args, Names::IfNeeded, ARGS_BYTES_MAX).map_err(|error| {
            SpawnError::Encode { type_name, message: format!("{}: {error}", std::any::type_name::<A::Args>()) }
        })?;
        if args.len() > ARGS_BYTES_MAX {
            return Err(SpawnError::TooLarge { size: args.len(), max: ARGS_BYTES_MAX });
        }
        Ok(ActorSpec {
            name: self.name.clone(),
            id: rand::random(),
            type_name: type_name.to_owned(),
            args: args.into(),
            placement: self.placement.clone(),
            restart: self.restart,
        })
    }
}

impl<A: RemoteActor> IntoFuture for Spawning<A> {
    type Output = Result<RemoteAddr<A>, SpawnError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let spec = self.spec();
        let Spawning { actors, name, .. } = self;
        Box::pin(async move {
            let holder = spawn_boxed(&actors, spec?).await?;
            Ok(actors.address(name, &holder))
        })
    }
}

#[inline(never)]
fn spawn_boxed(actors: &Actors, spec: ActorSpec) -> BoxFuture<'_, Result<Holder, SpawnError>> {
    Box::pin(spawn(actors, spec))
}

/// Asks the directory to spawn an actor, and returns its location.
async fn spawn(actors: &Actors, spec: ActorSpec) -> Result<Holder, SpawnError> {
    let name = spec.name.clone();
    match actors.ask_for_name(&name, Ask::Spawn(Arc::new(spec))).await {
        Ok(Answer::Held(Some(holder))) => Ok(holder),
        Ok(Answer::Taken(node)) => Err(SpawnError::NameTaken { name, node }),
        Ok(Answer::Problem(problem)) => Err(SpawnError::Refused { name, problem }),
        Ok(other) => {
            Err(SpawnError::NotKnown { name, problem: format!("unexpected answer of the scheduler: {other:?}") })
        }
        Err(problem) => Err(SpawnError::NotKnown { name, problem }),
    }
}

/// The implementation of [`Cluster::stop_actor`], which nodes also use.
pub async fn stop_actor(actors: &Actors, name: String) -> Result<(), ActorsError> {
    let answer = tokio::select! {
        answer = actors.ask_directory(Ask::Stop(name.clone())) => answer,
        // The drain waits for the caller.
        () = actors.wait_for_own_stop(&name) => return Ok(()),
    };
    match answer {
        Ok(Answer::Done) => Ok(()),
        Ok(Answer::Problem(problem)) => Err(ActorsError::Refused(problem)),
        Ok(other) => Err(ActorsError::NotKnown(format!("unexpected answer of the scheduler: {other:?}"))),
        Err(problem) => Err(ActorsError::NotKnown(problem)),
    }
}

/// The implementation of [`Cluster::actors_list`], which nodes also use.
pub async fn list_actors(actors: &Actors) -> Result<Vec<ActorStatus>, ActorsError> {
    match actors.ask_directory(Ask::List).await {
        Ok(Answer::Listed(actors)) => Ok(actors),
        Ok(Answer::Problem(problem)) | Err(problem) => Err(ActorsError::NotKnown(problem)),
        Ok(other) => Err(ActorsError::NotKnown(format!("unexpected answer of the scheduler: {other:?}"))),
    }
}

impl Cluster {
    /// Spawns an actor on one of the cluster's nodes, on the threads that its type has chosen. It is restarted when it
    /// fails, or when its node is lost. The actor holds the name in the whole cluster, and runs without any client until it ends by
    /// itself or is [stopped](Cluster::stop_actor).
    ///
    /// A permanently failed actor with a snapshot keeps its name, until it is [restored](Cluster::restore_actor) or
    /// stopped. An actor with snapshots needs voters with data directories, unless the cluster was made in-memory.
    ///
    /// The programs of the nodes must have the actor's type. Start them from the program that spawns it.
    ///
    /// ```ignore
    /// let counter = cluster
    ///     .spawn::<Counter>("hits", 0)
    ///     .placement(Placement::Node("rack1-a".into()))
    ///     .restart(Restart::OnFailure { max: 3, within: Duration::from_secs(60) })
    ///     .await?;
    /// let total = counter.send(Add(1)).await?;
    /// ```
    ///
    /// # Errors
    /// [`SpawnError::NameTaken`] if an actor holds the name. [`SpawnError::Refused`] if no node may or can run the
    /// actor, or if it could not be created. [`SpawnError::TooLarge`] or [`SpawnError::Encode`] for its arguments.
    /// [`SpawnError::NotKnown`] if there is no scheduler, or no answer.
    pub fn spawn<A: RemoteActor>(&self, name: impl Into<String>, args: A::Args) -> Spawning<A> {
        Spawning::new(self.actors(), name.into(), args)
    }

    /// Permanently stops the spawned actor of this name, and deletes its snapshots, also those of actors of this name
    /// that were given up. Its queued and running handlers finish first, within their node's `drain_timeout`. Then the
    /// name is free, and the call returns. A handler of the actor itself does not wait for that.
    ///
    /// The call outlasts a change of the leader, and never stops an actor that is spawned under the name later.
    ///
    /// # Errors
    /// [`ActorsError::Refused`] if no spawned actor has this name. [`ActorsError::NotKnown`] if there is no scheduler,
    /// or no answer.
    pub async fn stop_actor(&self, name: impl Into<String>) -> Result<(), ActorsError> {
        stop_actor(self.actors(), name.into()).await
    }

    /// The actors that hold names, whether registered or spawned, in the order of the names. At most 10,000 are listed:
    /// the spawned ones, one of each node, and the first registered ones.
    ///
    /// # Errors
    /// [`ActorsError::NotKnown`] if there is no scheduler, or no answer.
    pub async fn actors_list(&self) -> Result<Vec<ActorStatus>, ActorsError> {
        list_actors(self.actors()).await
    }
}

impl ActorEnv {
    /// See [`Cluster::spawn`].
    pub fn spawn<A: RemoteActor>(&self, name: impl Into<String>, args: A::Args) -> Spawning<A> {
        Spawning::new(self.actors(), name.into(), args)
    }
}

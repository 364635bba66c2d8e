//! Creates actors from bytes, for each type that is marked with `#[starling::actor]`.

use std::any::{Any, type_name};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures::future::LocalBoxFuture;
use starling_core::directory::{ActorSpec, Incarnation};
use starling_remote::{Actors, HostedContext};
use tokio::sync::watch;

use super::contexts::{SpawnedContext, Supervision};
use super::snapshot_driver::SnapshotDriver;
use super::snapshot_writer::SnapshotWriter;
use super::state_codec::StateCodec;
use crate::node::snapshots::ActorSnapshot;
use crate::node::threads::Threads;
use starling_client::NodeClient;
use starling_client::{ActorEnv, BoxError, RemoteActor, Snapshot};

/// A type of which the cluster can spawn actors.
pub struct ActorDef {
    type_name: fn() -> &'static str,
    pub(super) has_snapshots: bool,
    /// `None` if the type has not chosen.
    pub(super) threads: Option<Threads>,
    start: fn(ActorInit) -> Result<StartedActor, BoxError>,
}

inventory::collect!(ActorDef);

/// The inputs for creating an actor.
pub(super) struct ActorInit {
    pub(super) actors: Actors,
    pub(super) node_client: Arc<NodeClient>,
    pub(super) spec: Arc<ActorSpec>,
    pub(super) incarnation: Incarnation,
    /// Becomes `true` when the actor must stop.
    pub(super) stop: watch::Receiver<bool>,
    /// The last snapshot. At first it has the state to restore, if there is one.
    pub(super) snapshots: watch::Sender<ActorSnapshot>,
    /// The number of the last flush that was requested.
    pub(super) flush_requests: watch::Receiver<u64>,
}

/// An actor that is hosted, and that runs while its future is polled.
pub(super) struct StartedActor {
    pub(super) actor: u64,
    /// `None` if the actor has no snapshots.
    pub(super) driver: Option<SnapshotDriver>,
    pub(super) running: LocalBoxFuture<'static, ()>,
}

impl ActorDef {
    /// Describes a type whose actors are created from their arguments alone.
    pub const fn of<A: RemoteActor<Context: SpawnedContext<A>>>() -> ActorDef {
        ActorDef {
            type_name: type_name::<A>,
            has_snapshots: false,
            threads: A::Context::THREADS,
            start: create_from_args::<A>,
        }
    }

    /// Describes a type whose actors are also restored from snapshots.
    pub const fn with_snapshots<A: Snapshot<Context: SpawnedContext<A>>>() -> ActorDef {
        ActorDef {
            type_name: type_name::<A>,
            has_snapshots: true,
            threads: A::Context::THREADS,
            start: restore_from_snapshot::<A>,
        }
    }

    /// Lets the actors of this type run on these threads.
    ///
    /// # Panics
    /// If the type is an inline actor. That fails the build, since the attribute calls this in a constant.
    #[must_use]
    pub const fn on(self, threads: Threads) -> ActorDef {
        assert!(self.threads.is_none(), "an inline actor has no thread: remove `threads` from `#[starling::actor]`");
        ActorDef { threads: Some(threads), ..self }
    }

    fn linked() -> &'static BTreeMap<&'static str, &'static ActorDef> {
        static LINKED: OnceLock<BTreeMap<&'static str, &'static ActorDef>> = OnceLock::new();
        LINKED.get_or_init(|| inventory::iter::<ActorDef>().map(|def| ((def.type_name)(), def)).collect())
    }

    /// The description of a type of this program, by its name.
    pub(super) fn find(type_name: &str) -> Option<&'static ActorDef> {
        ActorDef::linked().get(type_name).copied()
    }

    /// The names of the types that this program can spawn.
    pub(crate) fn types() -> Vec<String> {
        ActorDef::linked().keys().map(|&name| name.to_owned()).collect()
    }

    /// Creates an actor. Must run on the actor's own thread.
    pub(super) fn start(&self, init: ActorInit) -> Result<StartedActor, BoxError> {
        (self.start)(init)
    }
}

fn decode_args<A: RemoteActor>(init: &ActorInit) -> Result<A::Args, String> {
    let args = init.actors.decode_value(&init.spec.args);
    args.map_err(|error| format!("its arguments do not decode as {}: {error}", type_name::<A::Args>()))
}

fn create_from_args<A: RemoteActor<Context: SpawnedContext<A>>>(init: ActorInit) -> Result<StartedActor, BoxError> {
    let args = decode_args::<A>(&init)?;
    start(init, |env| <A as RemoteActor>::create(args, env), |_| None)
}

fn restore_from_snapshot<A: Snapshot<Context: SpawnedContext<A>>>(init: ActorInit) -> Result<StartedActor, BoxError> {
    let args = decode_args::<A>(&init)?;
    let state = init.snapshots.borrow().state.clone();
    let mut codec = StateCodec::new(init.actors.clone(), A::IS_BY_NAME);
    let state = state.map(|state| codec.decode::<A::State>(&state)).transpose();
    let state =
        state.map_err(|error| format!("its snapshot does not decode as {}: {error}", type_name::<A::State>()))?;
    let (actors, flush_requests) = (init.actors.clone(), init.flush_requests.clone());
    let mut writer = SnapshotWriter { codec, latest: init.snapshots.clone(), flush_requests };
    let take = Box::new(move |actor: &dyn Any, answers: u64| writer.take::<A>(actor, answers));
    start(
        init,
        |env| match state {
            Some(state) => A::restore(args, state, env),
            None => <A as RemoteActor>::create(args, env),
        },
        |actor| {
            let gate = actors.add_snapshot_gate(actor, !A::MAY_LOSE_ANSWERED_CHANGES, take);
            Some(SnapshotDriver::new(actors, actor, gate, A::EVERY))
        },
    )
}

/// Hosts and creates an actor, and stops it on request.
fn start<A: RemoteActor<Context: SpawnedContext<A>>>(
    init: ActorInit,
    create: impl FnOnce(&ActorEnv) -> Result<A, BoxError>,
    create_driver: impl FnOnce(u64) -> Option<SnapshotDriver>,
) -> Result<StartedActor, BoxError> {
    let ActorInit { actors, node_client, spec, incarnation, mut stop, .. } = init;
    let (sender, mailbox) = A::Context::new_mailbox();
    let actor = actors.host(&spec.name, sender, spec.id, incarnation)?;
    let guard = HostingGuard { actors: &actors, actor, is_created: false };
    if *stop.borrow() {
        return Err("its start was cancelled".into());
    }
    let env = ActorEnv::new(actors.clone(), node_client, &spec.name, actor);
    let created = create(&env)?;
    guard.disarm();
    let driver = create_driver(actor);
    let gate = driver.as_ref().map(|driver| driver.gate().clone());
    let stop_requested = Box::pin(async move {
        // An error means that the node has shut down.
        let _ = stop.wait_for(|stop| *stop).await;
    });
    let running =
        A::Context::run(mailbox, created, Supervision { lease: actors.lease_of(actor), actors, gate, stop_requested });
    Ok(StartedActor { actor, driver, running })
}

/// Stops hosting an actor if its creation fails.
struct HostingGuard<'a> {
    actors: &'a Actors,
    actor: u64,
    is_created: bool,
}

impl HostingGuard<'_> {
    fn disarm(mut self) {
        self.is_created = true;
    }
}

impl Drop for HostingGuard<'_> {
    /// Does nothing if the actor was created.
    fn drop(&mut self) {
        if !self.is_created {
            self.actors.let_go(self.actor);
        }
    }
}

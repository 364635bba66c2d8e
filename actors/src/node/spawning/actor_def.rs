//! Creates actors from bytes, for each type that is marked with `#[starling::actor]`.

use std::any::type_name;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::fut::{ActorFutureExt, wrap_future};
use actix::{ActorContext, AsyncContext, Context};
use bytes::Bytes;
use futures::future::LocalBoxFuture;
use starling_core::directory::{ActorSpec, Incarnation};
use starling_remote::{Actors, SNAPSHOT_BYTES_MAX};
use tokio::sync::watch;

use super::state_codec::StateCodec;
use crate::node::snapshots::ActorSnapshot;
use crate::node::threads::Threads;
use starling_client::NodeClient;
use starling_client::{ActorEnv, BoxError, RemoteActor, Snapshot};

/// The shortest time between two snapshots.
const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_millis(10);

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
    /// Changes when the actor must take a snapshot.
    pub(super) flush_requests: watch::Receiver<u64>,
}

/// An actor that is hosted, and that runs while its future is polled.
pub(super) struct StartedActor {
    pub(super) actor: u64,
    pub(super) running: LocalBoxFuture<'static, ()>,
}

impl ActorDef {
    /// Describes a type whose actors are created from their arguments alone.
    pub const fn of<A: RemoteActor>() -> ActorDef {
        ActorDef { type_name: type_name::<A>, has_snapshots: false, threads: None, start: create_from_args::<A> }
    }

    /// Describes a type whose actors are also restored from snapshots.
    pub const fn with_snapshots<A: Snapshot>() -> ActorDef {
        ActorDef { type_name: type_name::<A>, has_snapshots: true, threads: None, start: restore_from_snapshot::<A> }
    }

    /// Lets the actors of this type run on these threads.
    #[must_use]
    pub const fn on(self, threads: Threads) -> ActorDef {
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

fn create_from_args<A: RemoteActor>(init: ActorInit) -> Result<StartedActor, BoxError> {
    let args = decode_args::<A>(&init)?;
    start(init, |env| <A as RemoteActor>::create(args, env), |_| {}, |_| {})
}

fn restore_from_snapshot<A: Snapshot>(init: ActorInit) -> Result<StartedActor, BoxError> {
    let args = decode_args::<A>(&init)?;
    let state = init.snapshots.borrow().state.clone();
    let mut codec = StateCodec::new(init.actors.clone(), A::IS_BY_NAME);
    let state = state.map(|state| codec.decode::<A::State>(&state)).transpose();
    let state =
        state.map_err(|error| format!("its snapshot does not decode as {}: {error}", type_name::<A::State>()))?;
    let (latest, flush_requests) = (init.snapshots.clone(), init.flush_requests.clone());
    let snapshots =
        Rc::new(SnapshotWriter { name: init.spec.name.clone(), codec: codec.into(), latest, flush_requests });
    let on_stop = snapshots.clone();
    start(
        init,
        |env| match state {
            Some(state) => A::restore(args, state, env),
            None => <A as RemoteActor>::create(args, env),
        },
        |context: &mut Context<A>| {
            take_on_flush(context, snapshots.clone(), snapshots.flush_requests.clone());
            context.run_interval(A::EVERY.max(SNAPSHOT_INTERVAL_MIN), move |actor, _| snapshots.take(actor));
        },
        move |actor| on_stop.take(actor),
    )
}

/// Takes a snapshot at each change of `requests`.
fn take_on_flush<A: Snapshot>(
    context: &mut Context<A>,
    snapshots: Rc<SnapshotWriter>,
    mut requests: watch::Receiver<u64>,
) {
    let requested = async move { requests.changed().await.ok().map(|()| requests) };
    context.spawn(wrap_future::<_, A>(requested).map(|requests, actor, context: &mut Context<A>| {
        if let Some(requests) = requests {
            snapshots.take(actor);
            take_on_flush(context, snapshots, requests);
        }
    }));
}

/// Hosts and creates an actor, and stops it on request.
fn start<A: RemoteActor>(
    init: ActorInit,
    create: impl FnOnce(&ActorEnv) -> Result<A, BoxError>,
    install: impl FnOnce(&mut Context<A>),
    on_stop: impl FnOnce(&A) + 'static,
) -> Result<StartedActor, BoxError> {
    let ActorInit { actors, node_client, spec, incarnation, mut stop, .. } = init;
    let mut context = Context::<A>::new();
    let actor = actors.host(&spec.name, context.address(), spec.id, incarnation)?;
    let guard = HostingGuard { actors: &actors, actor, is_created: false };
    let env = ActorEnv::new(actors.clone(), node_client, &spec.name, actor);
    let created = create(&env)?;
    guard.disarm();
    install(&mut context);
    let stopped = async move {
        // An error means that the node has shut down.
        let _ = stop.wait_for(|stop| *stop).await;
    };
    context.spawn(wrap_future::<_, A>(stopped).map(|(), actor, context: &mut Context<A>| {
        on_stop(actor);
        context.stop();
    }));
    Ok(StartedActor { actor, running: Box::pin(context.into_future(created)) })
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

/// Takes the snapshots of one actor.
struct SnapshotWriter {
    name: String,
    codec: RefCell<StateCodec>,
    latest: watch::Sender<ActorSnapshot>,
    flush_requests: watch::Receiver<u64>,
}

impl SnapshotWriter {
    fn take<A: Snapshot>(&self, actor: &A) {
        let flush = *self.flush_requests.borrow();
        let encoded = self.codec.borrow_mut().encode(&actor.snapshot());
        self.publish(encoded, type_name::<A::State>(), flush);
    }

    fn publish(&self, encoded: Result<Bytes, String>, state_type: &str, flush: u64) {
        let state = match encoded {
            Ok(state) if state.len() <= SNAPSHOT_BYTES_MAX => Some(state),
            Ok(state) => {
                let (bytes, max) = (state.len(), SNAPSHOT_BYTES_MAX);
                tracing::error!(actor = self.name, bytes, max, "the state of an actor is too large to be kept");
                None
            }
            Err(error) => {
                tracing::error!(actor = self.name, state_type, %error, "the state of an actor cannot be encoded");
                None
            }
        };
        let has_changed = state.is_some() && state != self.latest.borrow().state;
        self.latest.send_if_modified(|latest| {
            if has_changed {
                latest.state = state;
                latest.changes += 1;
            }
            std::mem::replace(&mut latest.flush, flush) != flush || has_changed
        });
    }
}

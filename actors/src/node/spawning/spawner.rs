//! Starts and stops the actors that the directory spawns on this node.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use starling_core::directory::{ActorSpec, End, FromNode, Incarnation, Restart, SPAWNED_ON_NODE_MAX};
use starling_core::ids::NodeId;
use starling_remote::{Actors, Version};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use super::actor_def::{ActorDef, ActorInit, StartedActor};
use crate::node::actor_host::Arbiters;
use starling_client::NodeClient;
use starling_link::background::spawn_on;
use starling_link::{ActorSpawner, DirectoryLink};

/// How long an actor may take to stop before it is abandoned.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs spawned actors on this node, each with an arbiter of its own.
pub(crate) struct Spawner {
    arbiters: Arbiters,
    runtime: Handle,
    node_client: Arc<NodeClient>,
    state: Mutex<SpawnerState>,
    /// The number of actors, for tasks that wait until there are none.
    count: watch::Sender<usize>,
}

#[derive(Default)]
struct SpawnerState {
    slots: BTreeMap<String, LocalActor>,
    is_leaving: bool,
}

/// An actor that is starting or running.
struct LocalActor {
    incarnation: Incarnation,
    /// Set once the actor is created.
    actor: Option<u64>,
    stop: watch::Sender<bool>,
    /// True if the actor will not be restarted on any node.
    is_over: bool,
}

/// A request from the directory to spawn an actor here.
struct SpawnOrder {
    actors: Actors,
    directory: DirectoryLink,
    spec: Arc<ActorSpec>,
    incarnation: Incarnation,
    stop: watch::Receiver<bool>,
}

impl Spawner {
    /// Creates the spawner. It runs on the current tokio runtime.
    pub(crate) fn new(arbiters: Arbiters, node_client: Arc<NodeClient>) -> Spawner {
        let (runtime, count) = (Handle::current(), watch::Sender::new(0));
        Spawner { arbiters, runtime, node_client, state: Mutex::default(), count }
    }

    fn lock(&self) -> MutexGuard<'_, SpawnerState> {
        self.state.lock()
    }

    /// Stops all actors, and waits until they have stopped and their last snapshots are replicated. Later spawn
    /// requests are ignored.
    pub(crate) async fn leave(&self) {
        {
            let mut state = self.lock();
            state.is_leaving = true;
            for slot in state.slots.values() {
                slot.stop.send_replace(true);
            }
        }
        let mut count = self.count.subscribe();
        if timeout(STOP_TIMEOUT, count.wait_for(|count| *count == 0)).await.is_err() {
            tracing::warn!("not all spawned actors have ended in time");
        }
    }

    /// Runs an actor from its creation to its end, and reports both to the directory.
    async fn supervise(self: Arc<Spawner>, order: SpawnOrder) {
        let (name, spec, incarnation) = (order.spec.name.clone(), order.spec.clone(), order.incarnation);
        let result = self.create_and_run(&order).await;
        let (slot, is_leaving) = {
            let mut state = self.lock();
            (state.slots.remove(&name), state.is_leaving)
        };
        let is_over = match &result {
            Ok(end) => {
                tracing::info!(actor = name, ?end, "a spawned actor has ended");
                let is_last = *end == End::Stopped && spec.restart != Restart::Always;
                // The directory does not wait for the end of an actor that it has stopped.
                let was_stopped = *order.stop.borrow();
                if !was_stopped {
                    order.directory.report(FromNode::Ended { name: name.clone(), incarnation, end: end.clone() });
                }
                slot.is_some_and(|slot| slot.is_over) || is_last && !was_stopped
            }
            Err(problem) => {
                tracing::warn!(actor = name, problem, "an actor could not be created");
                if !is_leaving {
                    let outcome = Err(problem.clone());
                    order.directory.report(FromNode::Started { name: name.clone(), incarnation, outcome });
                }
                false
            }
        };
        if is_over && !is_leaving && ActorDef::find(&spec.type_name).is_some_and(|def| def.has_snapshots) {
            order.actors.drop_snapshots(&name, spec.id).await;
        }
        let count = self.lock().slots.len();
        self.count.send_replace(count);
    }

    /// Creates the actor and waits until it stops. Fails if it cannot be created.
    async fn create_and_run(&self, order: &SpawnOrder) -> Result<End, String> {
        let SpawnOrder { actors, directory, spec, incarnation, stop } = order;
        let (name, incarnation) = (&spec.name, *incarnation);
        let def = ActorDef::find(&spec.type_name)
            .ok_or_else(|| format!("the program of this node cannot create actors of type {}", spec.type_name))?;
        let state = if def.has_snapshots { actors.latest_snapshot(name, spec.id).await } else { None };
        let arbiter = self.arbiters.make().await?;
        let states = watch::Sender::new(None);
        let init = ActorInit {
            actors: actors.clone(),
            node_client: self.node_client.clone(),
            spec: spec.clone(),
            incarnation,
            state: state.map(|snapshot| snapshot.state),
            stop: stop.clone(),
            states: states.clone(),
        };
        let (created, is_created) = oneshot::channel();
        let (ended, has_ended) = oneshot::channel();
        arbiter.spawn_fn(move || drop(actix::spawn(run(def, init, created, ended))));
        let outcome = is_created.await.unwrap_or_else(|_| Err("the node is shutting down".to_owned()));
        let actor = match outcome {
            Ok(actor) => actor,
            Err(problem) => {
                arbiter.stop();
                return Err(problem);
            }
        };
        if let Some(slot) = self.lock().slots.get_mut(name) {
            slot.actor = Some(actor);
        }
        tracing::info!(actor = name, type_name = spec.type_name, "a spawned actor runs");
        directory.report(FromNode::Started { name: name.clone(), incarnation, outcome: Ok(actor) });
        let replicator = SnapshotReplicator { actors, name, spec: spec.id, incarnation, kept: None };
        // If the arbiter stops, the sender is dropped.
        let end = replicator.replicate_until(states.subscribe(), has_ended).await.unwrap_or(End::Panicked);
        actors.let_go(actor);
        arbiter.stop();
        Ok(end)
    }
}

impl ActorSpawner for Spawner {
    fn start(
        self: Arc<Self>,
        actors: &Actors,
        directory: &DirectoryLink,
        spec: Arc<ActorSpec>,
        incarnation: Incarnation,
    ) {
        let name = spec.name.clone();
        let started = |outcome| directory.report(FromNode::Started { name: name.clone(), incarnation, outcome });
        let mut state = self.lock();
        if state.is_leaving {
            return;
        }
        if let Some(slot) = state.slots.get(&name) {
            if slot.incarnation == incarnation {
                slot.actor.into_iter().for_each(|actor| started(Ok(actor)));
                return;
            }
            if slot.incarnation < incarnation {
                slot.stop.send_replace(true);
                drop(state);
                started(Err("an earlier actor of this name has not ended yet on this node".to_owned()));
            }
            return;
        }
        if state.slots.len() >= SPAWNED_ON_NODE_MAX {
            drop(state);
            let problem = format!("{SPAWNED_ON_NODE_MAX} actors are spawned on this node, which is the limit");
            return started(Err(problem));
        }
        let (stop, stopped) = watch::channel(false);
        state.slots.insert(name, LocalActor { incarnation, actor: None, stop, is_over: false });
        self.count.send_replace(state.slots.len());
        drop(state);
        let (actors, directory) = (actors.clone(), directory.clone());
        let order = SpawnOrder { actors, directory, spec, incarnation, stop: stopped };
        spawn_on(&self.runtime, Arc::clone(&self).supervise(order));
    }

    fn stop(&self, name: &str, actor: u64, is_over: bool) -> bool {
        let mut state = self.lock();
        let Some(slot) = state.slots.get_mut(name).filter(|slot| slot.actor == Some(actor)) else { return false };
        slot.is_over = is_over;
        slot.stop.send_replace(true);
        true
    }
}

/// Creates the actor on its arbiter, and runs it until it stops.
async fn run(
    def: &'static ActorDef,
    init: ActorInit,
    created: oneshot::Sender<Result<u64, String>>,
    ended: oneshot::Sender<End>,
) {
    let begun = catch_unwind(AssertUnwindSafe(|| def.begin(init)));
    // The receivers are gone if the node has stopped.
    match begun {
        Ok(Ok(StartedActor { actor, running })) => {
            let _ = created.send(Ok(actor));
            let outcome = AssertUnwindSafe(running).catch_unwind().await;
            let _ = ended.send(if outcome.is_err() { End::Panicked } else { End::Stopped });
        }
        Ok(Err(error)) => drop(created.send(Err(describe(&*error)))),
        Err(_) => drop(created.send(Err("it panicked".to_owned()))),
    }
}

/// Formats an error with its chain of sources.
fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(&format!(": {cause}"));
        source = cause.source();
    }
    text
}

/// Replicates an actor's snapshots to other nodes.
struct SnapshotReplicator<'a> {
    actors: &'a Actors,
    name: &'a str,
    spec: u64,
    incarnation: Incarnation,
    /// The number of the last replicated snapshot, and the nodes that store it.
    kept: Option<(u64, Vec<NodeId>)>,
}

impl SnapshotReplicator<'_> {
    /// Replicates snapshots until the actor has stopped, including its final snapshot.
    async fn replicate_until(
        mut self,
        mut states: watch::Receiver<Option<(u64, Bytes)>>,
        mut has_ended: oneshot::Receiver<End>,
    ) -> Option<End> {
        let end = loop {
            tokio::select! {
                end = &mut has_ended => break end.ok(),
                changed = states.changed() => match changed {
                    Ok(()) => self.keep(&mut states).await,
                    Err(_) => break has_ended.await.ok(),
                },
            }
        };
        self.keep(&mut states).await;
        end
    }

    async fn keep(&mut self, states: &mut watch::Receiver<Option<(u64, Bytes)>>) {
        let Some((number, state)) = states.borrow_and_update().clone() else { return };
        let keepers = self.actors.keepers(self.name);
        // The same snapshot is sent again if the set of replica nodes changes.
        if self.kept.as_ref().is_some_and(|(kept, at)| *kept == number && keepers.iter().all(|node| at.contains(node)))
        {
            return;
        }
        let version = Version { spec: self.spec, incarnation: self.incarnation, number };
        let at = self.actors.keep_snapshot(self.name, version, state).await;
        self.kept = Some((number, at));
    }
}

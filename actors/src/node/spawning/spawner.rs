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
    local_actors: BTreeMap<String, LocalActor>,
    is_leaving: bool,
}

/// An actor that is starting or running.
struct LocalActor {
    incarnation: Incarnation,
    /// Set once the actor is created.
    actor: Option<u64>,
    stop: watch::Sender<bool>,
    /// True if the actor will not be restarted on any node.
    is_final: bool,
}

/// A request from the directory to spawn an actor here.
struct SpawnRequest {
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
            for local_actor in state.local_actors.values() {
                local_actor.stop.send_replace(true);
            }
        }
        let mut count = self.count.subscribe();
        if timeout(STOP_TIMEOUT, count.wait_for(|count| *count == 0)).await.is_err() {
            tracing::warn!("not all spawned actors have ended in time");
        }
    }

    /// Runs an actor from its creation to its end, and reports both to the directory.
    async fn supervise(self: Arc<Spawner>, request: SpawnRequest) {
        let (name, spec, incarnation) = (request.spec.name.clone(), request.spec.clone(), request.incarnation);
        let result = self.create_and_run(&request).await;
        let (local_actor, is_leaving) = {
            let mut state = self.lock();
            (state.local_actors.remove(&name), state.is_leaving)
        };
        let is_final = match &result {
            Ok(end) => {
                tracing::info!(actor = name, ?end, "a spawned actor has ended");
                let is_last = *end == End::Stopped && spec.restart != Restart::Always;
                // The directory does not wait for the end of an actor that it has stopped.
                let was_stopped = *request.stop.borrow();
                if !was_stopped {
                    request.directory.report(FromNode::Ended { name: name.clone(), incarnation, end: end.clone() });
                }
                local_actor.is_some_and(|local_actor| local_actor.is_final) || is_last && !was_stopped
            }
            Err(problem) => {
                tracing::warn!(actor = name, problem, "an actor could not be created");
                if !is_leaving {
                    let outcome = Err(problem.clone());
                    request.directory.report(FromNode::Started { name: name.clone(), incarnation, outcome });
                }
                false
            }
        };
        if is_final && !is_leaving && ActorDef::find(&spec.type_name).is_some_and(|def| def.has_snapshots) {
            request.actors.drop_snapshots(&name, spec.id).await;
        }
        let count = self.lock().local_actors.len();
        self.count.send_replace(count);
    }

    /// Creates the actor and waits until it stops. Fails if it cannot be created.
    async fn create_and_run(&self, request: &SpawnRequest) -> Result<End, String> {
        let SpawnRequest { actors, directory, spec, incarnation, stop } = request;
        let (name, incarnation) = (&spec.name, *incarnation);
        let def = ActorDef::find(&spec.type_name)
            .ok_or_else(|| format!("the program of this node cannot create actors of type {}", spec.type_name))?;
        let state = if def.has_snapshots { actors.latest_snapshot(name, spec.id).await } else { None };
        let arbiter = self.arbiters.create().await?;
        let snapshots = watch::Sender::new(None);
        let init = ActorInit {
            actors: actors.clone(),
            node_client: self.node_client.clone(),
            spec: spec.clone(),
            incarnation,
            state: state.map(|snapshot| snapshot.state),
            stop: stop.clone(),
            snapshots: snapshots.clone(),
        };
        let (created_tx, created_rx) = oneshot::channel();
        let (end_tx, end_rx) = oneshot::channel();
        arbiter.spawn_fn(move || drop(actix::spawn(run(def, init, created_tx, end_tx))));
        let outcome = created_rx.await.unwrap_or_else(|_| Err("the node is shutting down".to_owned()));
        let actor = match outcome {
            Ok(actor) => actor,
            Err(problem) => {
                arbiter.stop();
                return Err(problem);
            }
        };
        if let Some(local_actor) = self.lock().local_actors.get_mut(name) {
            local_actor.actor = Some(actor);
        }
        tracing::info!(actor = name, type_name = spec.type_name, "a spawned actor runs");
        directory.report(FromNode::Started { name: name.clone(), incarnation, outcome: Ok(actor) });
        let replicator = SnapshotReplicator { actors, name, spec: spec.id, incarnation, replicated: None };
        // If the arbiter stops, the sender is dropped.
        let end = replicator.replicate_until(snapshots.subscribe(), end_rx).await.unwrap_or(End::Panicked);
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
        if let Some(local_actor) = state.local_actors.get(&name) {
            if local_actor.incarnation == incarnation {
                local_actor.actor.into_iter().for_each(|actor| started(Ok(actor)));
                return;
            }
            if local_actor.incarnation < incarnation {
                local_actor.stop.send_replace(true);
                drop(state);
                started(Err("an earlier actor of this name has not ended yet on this node".to_owned()));
            }
            return;
        }
        if state.local_actors.len() >= SPAWNED_ON_NODE_MAX {
            drop(state);
            let problem = format!("{SPAWNED_ON_NODE_MAX} actors are spawned on this node, which is the limit");
            return started(Err(problem));
        }
        let (stop, stopped) = watch::channel(false);
        state.local_actors.insert(name, LocalActor { incarnation, actor: None, stop, is_final: false });
        self.count.send_replace(state.local_actors.len());
        drop(state);
        let (actors, directory) = (actors.clone(), directory.clone());
        let request = SpawnRequest { actors, directory, spec, incarnation, stop: stopped };
        spawn_on(&self.runtime, Arc::clone(&self).supervise(request));
    }

    fn stop(&self, name: &str, actor: u64, is_final: bool) -> bool {
        let mut state = self.lock();
        let Some(local_actor) = state.local_actors.get_mut(name).filter(|local_actor| local_actor.actor == Some(actor))
        else {
            return false;
        };
        local_actor.is_final = is_final;
        local_actor.stop.send_replace(true);
        true
    }
}

/// Creates the actor on its arbiter, and runs it until it stops.
async fn run(
    def: &'static ActorDef,
    init: ActorInit,
    created_tx: oneshot::Sender<Result<u64, String>>,
    end_tx: oneshot::Sender<End>,
) {
    let start_result = catch_unwind(AssertUnwindSafe(|| def.start(init)));
    // The receivers are gone if the node has stopped.
    match start_result {
        Ok(Ok(StartedActor { actor, running })) => {
            let _ = created_tx.send(Ok(actor));
            let outcome = AssertUnwindSafe(running).catch_unwind().await;
            let _ = end_tx.send(if outcome.is_err() { End::Panicked } else { End::Stopped });
        }
        Ok(Err(error)) => drop(created_tx.send(Err(describe(&*error)))),
        Err(_) => drop(created_tx.send(Err("it panicked".to_owned()))),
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
    replicated: Option<(u64, Vec<NodeId>)>,
}

impl SnapshotReplicator<'_> {
    /// Replicates snapshots until the actor has stopped, including its final snapshot.
    async fn replicate_until(
        mut self,
        mut snapshots: watch::Receiver<Option<(u64, Bytes)>>,
        mut end_rx: oneshot::Receiver<End>,
    ) -> Option<End> {
        let end = loop {
            tokio::select! {
                end = &mut end_rx => break end.ok(),
                changed = snapshots.changed() => match changed {
                    Ok(()) => self.replicate_latest(&mut snapshots).await,
                    Err(_) => break end_rx.await.ok(),
                },
            }
        };
        self.replicate_latest(&mut snapshots).await;
        end
    }

    async fn replicate_latest(&mut self, snapshots: &mut watch::Receiver<Option<(u64, Bytes)>>) {
        let Some((number, state)) = snapshots.borrow_and_update().clone() else { return };
        let replica_nodes = self.actors.keepers(self.name);
        // The same snapshot is sent again if the set of replica nodes changes.
        if self.replicated.as_ref().is_some_and(|(replicated, stored_on)| {
            *replicated == number && replica_nodes.iter().all(|node| stored_on.contains(node))
        }) {
            return;
        }
        let version = Version { spec: self.spec, incarnation: self.incarnation, number };
        let stored_on = self.actors.keep_snapshot(self.name, version, state).await;
        self.replicated = Some((number, stored_on));
    }
}

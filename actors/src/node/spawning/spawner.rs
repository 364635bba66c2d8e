//! Starts and stops the actors that the directory spawns on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use starling_core::directory::{
    ActorSpec, End, FromNode, Incarnation, Restart, SPAWNED_ON_NODE_MAX, STATE_NOT_STORED, STATE_UNAVAILABLE,
};
use starling_remote::{Actors, DrainDeadlines, EndReason};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, sleep_until, timeout};

use super::actor_def::{ActorDef, ActorInit, StartedActor};
use super::snapshot_driver::SnapshotDriver;
use crate::node::snapshots::{ActorSnapshot, NEEDS_DATA_DIRS, Replicator, SUPERSEDED, SnapshotClient};
use crate::node::threads::ActorThreads;
use starling_client::NodeClient;
use starling_link::background::spawn_on;
use starling_link::{ActorSpawner, DirectoryLink};

/// The least time that an actor gets for its last snapshot and for `stopped`, after its drain.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a start waits for the actor's earlier incarnation on this node, which may be sending its last snapshot.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which a draining actor checks whether it has been stopped for good meanwhile.
const FINAL_STOP_INTERVAL: Duration = Duration::from_millis(50);
/// The end of the message about a state that the program has rejected.
const RESTORE_REMEDY: &str = "; start a node whose binary can restore it, or to discard the state, call `stop_actor` \
                              and spawn the actor again";

/// Runs spawned actors on this node.
pub(crate) struct Spawner {
    threads: Arc<ActorThreads>,
    runtime: Handle,
    node_client: Arc<NodeClient>,
    snapshots: Arc<SnapshotClient>,
    drain_timeout: Duration,
    state: Mutex<SpawnerState>,
    /// The number of actors, for tasks that wait until there are none.
    count: watch::Sender<usize>,
}

#[derive(Default)]
struct SpawnerState {
    local_actors: BTreeMap<String, LocalActor>,
    /// The starts that wait for the end of an earlier incarnation.
    successors: BTreeSet<Incarnation>,
    is_leaving: bool,
}

/// An actor that is starting or running.
struct LocalActor {
    incarnation: Incarnation,
    /// Set once the actor is created.
    actor: Option<u64>,
    /// Set once the actor is to finish its handlers, and then stop.
    drain: watch::Sender<Option<DrainDeadlines>>,
    /// Set once the actor is to stop without further waiting.
    stop: watch::Sender<bool>,
    /// True if the actor will not be restarted on any node.
    is_final: bool,
}

impl LocalActor {
    /// The first request counts.
    fn request_drain(&self, deadlines: DrainDeadlines) {
        if self.drain.borrow().is_none() {
            self.drain.send_replace(Some(deadlines));
        }
    }
}

/// How an actor that was created has ended.
enum Ending {
    Ended(End),
    /// The node has ended the actor, since its state cannot be stored for this reason.
    NotStored(String),
}

/// A request from the directory to spawn an actor here.
struct SpawnRequest {
    actors: Actors,
    directory: DirectoryLink,
    spec: Arc<ActorSpec>,
    incarnation: Incarnation,
    drain: watch::Receiver<Option<DrainDeadlines>>,
    stop: watch::Sender<bool>,
}

impl SpawnRequest {
    async fn wait_for_drain_request(&self) -> DrainDeadlines {
        let requested = self.drain.clone().wait_for(Option::is_some).await.ok().and_then(|deadlines| *deadlines);
        match requested {
            Some(deadlines) => deadlines,
            None => pending().await,
        }
    }
}

impl Spawner {
    /// Creates the spawner. It runs on the current tokio runtime.
    pub(crate) fn new(
        threads: Arc<ActorThreads>,
        node_client: Arc<NodeClient>,
        snapshots: Arc<SnapshotClient>,
        drain_timeout: Duration,
    ) -> Spawner {
        let (runtime, count) = (Handle::current(), watch::Sender::new(0));
        Spawner { threads, runtime, node_client, snapshots, drain_timeout, state: Mutex::default(), count }
    }

    fn lock(&self) -> MutexGuard<'_, SpawnerState> {
        self.state.lock()
    }

    /// Ignores later requests to start actors.
    pub(crate) fn begin_leaving(&self) {
        self.lock().is_leaving = true;
        self.snapshots.begin_leaving();
    }

    /// Drains and stops the actors that run and are selected, and those that are still starting.
    pub(crate) fn release_actors(&self, deadlines: DrainDeadlines, is_selected: impl Fn(u64) -> bool) {
        for local_actor in self.lock().local_actors.values() {
            if local_actor.actor.is_none() {
                local_actor.stop.send_replace(true);
            }
            if local_actor.actor.is_none_or(&is_selected) {
                local_actor.request_drain(deadlines);
            }
        }
    }

    /// Waits until all actors have ended or are abandoned, and their last snapshots are replicated.
    pub(crate) async fn wait_for_actors(&self) {
        // The sender lives as long as `self`.
        let _ = self.count.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Starts an actor once the earlier incarnation on this node has ended.
    async fn start_after_predecessor(
        self: Arc<Spawner>,
        actors: Actors,
        directory: DirectoryLink,
        spec: Arc<ActorSpec>,
        incarnation: Incarnation,
    ) {
        let mut count = self.count.subscribe();
        let has_predecessor =
            || self.lock().local_actors.get(&spec.name).is_some_and(|actor| actor.incarnation < incarnation);
        let ended = async { while has_predecessor() && count.changed().await.is_ok() {} };
        let has_ended = timeout(PREDECESSOR_TIMEOUT, ended).await.is_ok();
        if !self.lock().successors.remove(&incarnation) {
            return;
        }
        if has_ended {
            return self.start(&actors, &directory, spec, incarnation);
        }
        // The directory would give the actor up after repeated failures, and its state with it.
        let has_snapshots = ActorDef::find(&spec.type_name).is_some_and(|def| def.has_snapshots);
        let prefix = if has_snapshots { STATE_UNAVAILABLE } else { "" };
        let outcome = Err(format!("{prefix}an earlier actor of this name has not ended yet on this node"));
        directory.report(FromNode::Started { name: spec.name.clone(), incarnation, outcome });
    }

    /// Runs an actor from its creation to its end, and reports both to the directory.
    async fn supervise(self: Arc<Spawner>, request: SpawnRequest) {
        let (name, spec, incarnation) = (request.spec.name.clone(), request.spec.clone(), request.incarnation);
        let result = Box::pin(self.create_and_run(&request)).await;
        let (local_actor, is_leaving) = {
            let mut state = self.lock();
            (state.local_actors.remove(&name), state.is_leaving)
        };
        let is_final = match &result {
            Ok(Ending::NotStored(problem)) => {
                request.directory.report_not_stored(name.clone(), incarnation, problem);
                false
            }
            Ok(Ending::Ended(end)) => {
                tracing::info!(actor = name, ?end, "a spawned actor has ended");
                let is_last = *end == End::Stopped && spec.restart != Restart::Always;
                let was_stopped = *request.stop.borrow();
                let was_stopped_for_good = local_actor.is_some_and(|local_actor| local_actor.is_final);
                if !was_stopped || was_stopped_for_good {
                    request.directory.report(FromNode::Ended { name: name.clone(), incarnation, end: end.clone() });
                } else if is_leaving {
                    request.directory.report_left(name.clone(), incarnation);
                }
                was_stopped_for_good || is_last && !was_stopped
            }
            Err(problem) => {
                if is_leaving {
                    request.directory.report_left(name.clone(), incarnation);
                } else {
                    tracing::warn!(actor = name, problem, "an actor could not be created");
                    let outcome = Err(problem.clone());
                    request.directory.report(FromNode::Started { name: name.clone(), incarnation, outcome });
                }
                false
            }
        };
        if is_final && !is_leaving && ActorDef::find(&spec.type_name).is_some_and(|def| def.has_snapshots) {
            request.actors.drop_snapshots(&name, spec.id).await;
        }
        let state = self.lock();
        self.count.send_replace(state.local_actors.len());
    }

    /// Creates the actor and waits until it stops. Fails if it cannot be created.
    async fn create_and_run(&self, request: &SpawnRequest) -> Result<Ending, String> {
        let SpawnRequest { actors, directory, spec, incarnation, stop, .. } = request;
        let (name, incarnation) = (&spec.name, *incarnation);
        let def = ActorDef::find(&spec.type_name)
            .ok_or_else(|| format!("this node's binary cannot create actors of type {}", spec.type_name))?;
        let state = if def.has_snapshots { self.load_state(request).await? } else { None };
        // The directory would give the actor up after repeated failures, and its state with it.
        let has_state = state.is_some();
        let start_error =
            |problem: String| if has_state { format!("{STATE_UNAVAILABLE}{problem}{RESTORE_REMEDY}") } else { problem };
        let (snapshots, latest_snapshot) = watch::channel(ActorSnapshot { state, ..ActorSnapshot::default() });
        let init = ActorInit {
            actors: actors.clone(),
            node_client: self.node_client.clone(),
            spec: spec.clone(),
            incarnation,
            stop: stop.subscribe(),
            snapshots,
            flush_requests: self.snapshots.flush_requests(),
        };
        let (created_tx, created_rx) = oneshot::channel();
        let (end_tx, end_rx) = oneshot::channel();
        let create = Box::new(move || run(def, init, created_tx, end_tx).boxed_local());
        let running = self.threads.start_spawned(def.threads, create).await;
        let running =
            running.map_err(|problem| if has_state { format!("{STATE_UNAVAILABLE}{problem}") } else { problem })?;
        let outcome = tokio::select! {
            outcome = created_rx => outcome.ok(),
            () = async { sleep_until(request.wait_for_drain_request().await.blocked).await } => None,
        };
        let outcome = outcome.unwrap_or_else(|| Err("the node is shutting down".to_owned()));
        let (actor, driver) = outcome.map_err(start_error)?;
        let mut replicator = None;
        if def.has_snapshots {
            replicator = Some(Replicator::start(&self.snapshots, spec, incarnation, latest_snapshot).await);
        }
        if let Some(local_actor) = self.lock().local_actors.get_mut(name) {
            local_actor.actor = Some(actor);
        }
        tracing::info!(actor = name, type_name = spec.type_name, "a spawned actor runs");
        directory.report(FromNode::Started { name: name.clone(), incarnation, outcome: Ok(actor) });
        actors.confirm_start(actor);
        let lease = actors.lease_of(actor);
        let ending = async {
            let end = tokio::select! {
                // If its thread ends, the sender is dropped.
                end = end_rx => end.unwrap_or(End::Panicked),
                () = drain_on_request(request, actor) => End::Stopped,
            };
            // A paused actor ends as soon as its drain cuts it, which must not count as stopping itself.
            if lease.is_cut() && request.drain.borrow().is_some() {
                stop.send_replace(true);
            }
            end
        };
        let ending = match replicator.zip(driver) {
            None => Ending::Ended(ending.await),
            Some((replicator, driver)) => self.store_snapshots(request, actor, replicator, driver, ending).await,
        };
        actors.let_go(actor);
        drop(running);
        Ok(ending)
    }

    /// Stores an actor's snapshots and releases its answers, until it has ended and its last snapshot is stored.
    async fn store_snapshots(
        &self,
        request: &SpawnRequest,
        actor: u64,
        mut replicator: Replicator<'_>,
        driver: SnapshotDriver,
        ending: impl Future<Output = End>,
    ) -> Ending {
        let stored = replicator.stored_answers();
        let storing = async {
            tokio::select! {
                () = replicator.run() => {
                    // The voters refuse its snapshots, so it ends like an actor that has lost its name.
                    request.actors.set_end_reason(actor, EndReason::NameLost);
                    request.stop.send_replace(true);
                    request.actors.let_go(actor);
                }
                never = driver.run(&stored, self.snapshots.flush_requests()) => match never {},
                // The actor has left the ledger, so the voters refuse the snapshots of its drain.
                () = self.wait_for_final_stop(request) => driver.release_all().await,
            }
            pending::<End>().await
        };
        let end = tokio::select! {
            end = ending => end,
            end = storing => end,
        };
        if self.is_stopped_for_good(request) {
            driver.release_all().await;
            return Ending::Ended(end);
        }
        if replicator.is_superseded() {
            // The later start may have failed, and then the directory still counts on this actor.
            return Ending::NotStored(SUPERSEDED.to_owned());
        }
        let is_stored = replicator.finish().await;
        let stored = *stored.borrow();
        driver.release_last(stored).await;
        let was_stopped = *request.stop.borrow();
        if let Some(problem) = driver.gate().problem() {
            let actor = &request.spec.name;
            tracing::error!(
                actor,
                problem,
                "the state of an actor cannot be stored, so it returns to its last snapshot"
            );
            return if was_stopped { Ending::Ended(end) } else { Ending::NotStored(problem.to_owned()) };
        }
        // No snapshot can follow a future in which the actor stops itself, but its state is deleted anyway.
        if is_stored && !was_stopped && end == End::Stopped && request.spec.restart != Restart::Always {
            driver.release_all().await;
        }
        Ending::Ended(end)
    }

    fn is_stopped_for_good(&self, request: &SpawnRequest) -> bool {
        self.lock().local_actors.get(&request.spec.name).is_some_and(|local_actor| local_actor.is_final)
    }

    async fn wait_for_final_stop(&self, request: &SpawnRequest) {
        request.wait_for_drain_request().await;
        while !self.is_stopped_for_good(request) {
            sleep(FINAL_STOP_INTERVAL).await;
        }
    }

    /// Finds the state that an actor starts from, unless it is told to stop first.
    async fn load_state(&self, request: &SpawnRequest) -> Result<Option<Bytes>, String> {
        let mut stop = request.stop.subscribe();
        let loaded = tokio::select! {
            loaded = self.snapshots.load(&request.spec, request.incarnation) => loaded,
            _ = stop.wait_for(|stop| *stop) => Err("its start was cancelled".to_owned()),
        };
        loaded.map_err(|problem| {
            if problem.starts_with(NEEDS_DATA_DIRS) { problem } else { format!("{STATE_UNAVAILABLE}{problem}") }
        })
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
            if state.local_actors.get(&name).is_none_or(|local_actor| local_actor.incarnation != incarnation) {
                directory.report_left(name, incarnation);
            }
            return;
        }
        if let Some(local_actor) = state.local_actors.get(&name) {
            if local_actor.incarnation == incarnation {
                local_actor.actor.into_iter().for_each(|actor| started(Ok(actor)));
                return;
            }
            if local_actor.incarnation < incarnation {
                local_actor.actor.into_iter().for_each(|actor| actors.set_end_reason(actor, EndReason::NameLost));
                local_actor.stop.send_replace(true);
                state.successors.insert(incarnation);
                drop(state);
                let (actors, directory) = (actors.clone(), directory.clone());
                spawn_on(
                    &self.runtime,
                    Arc::clone(&self).start_after_predecessor(actors, directory, spec, incarnation),
                );
            }
            return;
        }
        if state.local_actors.len() >= SPAWNED_ON_NODE_MAX {
            drop(state);
            let problem = format!("{SPAWNED_ON_NODE_MAX} actors are spawned on this node, which is the limit");
            return started(Err(problem));
        }
        let (stop, (drain, drain_rx)) = (watch::Sender::new(false), watch::channel(None));
        let local_actor = LocalActor { incarnation, actor: None, drain, stop: stop.clone(), is_final: false };
        state.local_actors.insert(name, local_actor);
        self.count.send_replace(state.local_actors.len());
        drop(state);
        let (actors, directory) = (actors.clone(), directory.clone());
        let request = SpawnRequest { actors, directory, spec, incarnation, drain: drain_rx, stop };
        spawn_on(&self.runtime, Arc::clone(&self).supervise(request));
    }

    fn stop(&self, name: &str, actor: u64, is_final: bool) -> bool {
        let mut state = self.lock();
        let Some(local_actor) = state.local_actors.get_mut(name).filter(|local_actor| local_actor.actor == Some(actor))
        else {
            return false;
        };
        local_actor.is_final = is_final;
        if is_final {
            local_actor.request_drain(DrainDeadlines::after(self.drain_timeout));
        } else {
            local_actor.stop.send_replace(true);
        }
        true
    }

    fn cancel_unknown_starts(&self, actors: &Actors, known: &BTreeSet<Incarnation>) {
        let mut cancelled = BTreeSet::new();
        let mut state = self.lock();
        state.successors.retain(|incarnation| known.contains(incarnation));
        for local_actor in state.local_actors.values().filter(|actor| !known.contains(&actor.incarnation)) {
            local_actor.stop.send_replace(true);
            cancelled.insert(local_actor.incarnation);
        }
        drop(state);
        if cancelled.is_empty() {
            return;
        }
        // An actor that is hosted later finds the request to stop.
        for held in actors.held_names() {
            if held.spawned.is_some_and(|(_, incarnation)| cancelled.contains(&incarnation)) {
                actors.set_end_reason(held.actor, EndReason::NameLost);
                actors.let_go(held.actor);
            }
        }
    }
}

/// Drains and stops an actor once that is requested. Returns if the actor has not ended in time.
async fn drain_on_request(request: &SpawnRequest, actor: u64) {
    let deadlines = request.wait_for_drain_request().await;
    request.actors.finish_handlers(actor, deadlines).await;
    request.stop.send_replace(true);
    sleep_until(deadlines.leaving_at_least(STOP_TIMEOUT).blocked).await;
    tracing::warn!(actor = request.spec.name, "a spawned actor has not stopped in time, and takes no last snapshot");
}

/// Creates the actor on its thread, and runs it until it stops.
async fn run(
    def: &'static ActorDef,
    init: ActorInit,
    created_tx: oneshot::Sender<Result<(u64, Option<SnapshotDriver>), String>>,
    end_tx: oneshot::Sender<End>,
) {
    let (actors, stop) = (init.actors.clone(), init.stop.clone());
    let start_result = catch_unwind(AssertUnwindSafe(|| def.start(init)));
    // The receivers are gone if the node has stopped.
    match start_result {
        Ok(Ok(StartedActor { actor, driver, running })) => {
            let mut running = actors.lease_of(actor).pause_while_expired(running);
            let gate = driver.as_ref().map(|driver| driver.gate().clone());
            drop(created_tx.send(Ok((actor, driver))));
            let outcome = AssertUnwindSafe(&mut running).catch_unwind().await;
            // Dropping the context polls it once more, and `stopping` may then let it handle further messages.
            gate.iter().for_each(|gate| gate.stop_snapshots());
            match &outcome {
                Err(panic) => actors.set_end_reason(actor, EndReason::from_panic(&**panic)),
                Ok(()) if let Some(problem) = gate.as_ref().and_then(|gate| gate.problem()) => {
                    actors.set_end_reason(actor, EndReason::from_panic(&format!("{STATE_NOT_STORED}{problem}")));
                }
                // Other requests to stop have noted their own reasons.
                Ok(()) if *stop.borrow() => actors.set_end_reason(actor, EndReason::NodeShutdown),
                Ok(()) => {}
            }
            // This closes the mailbox, and watchers then get the reason.
            drop(running);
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

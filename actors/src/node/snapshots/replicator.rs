//! Sends the snapshots of one running actor to the keepers, and reports how far a majority has stored them.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use starling_core::directory::{ActorSpec, Incarnation};
use starling_core::ids::NodeId;
use starling_remote::Version;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::client::SnapshotClient;
use super::keepers::{Keepers, Presence, Progress, SentVersion};
use super::links::RequestError;
use super::wire::{SUPERSEDED, SnapshotRecord, SnapshotRequest, SnapshotResponse};

/// The interval at which the keepers are checked, and the caches of other nodes are updated.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two attempts to raise the floor. The first is [`CHECK_INTERVAL`].
const FLOOR_BACKOFF_MAX: Duration = Duration::from_secs(4);
/// The longest time that an actor's start waits for the keepers and the ledger.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that an actor's end waits for a majority of the keepers.
const FINISH_TIMEOUT: Duration = Duration::from_secs(8);
/// The further time that the other keepers get for an actor's last snapshot.
const STRAGGLERS_TIMEOUT: Duration = Duration::from_secs(1);
/// With fewer other keepers on disks, the caches of other nodes get the snapshot as well.
const OTHER_DISKS_MIN: usize = 2;

/// The last snapshot that an actor has taken, or was restored from.
#[derive(Clone, Default)]
pub(crate) struct ActorSnapshot {
    pub(crate) state: Option<Bytes>,
    pub(crate) progress: Progress,
}

pub(crate) struct Replicator<'a> {
    client: &'a SnapshotClient,
    name: &'a str,
    snapshots: watch::Receiver<ActorSnapshot>,
    voters: watch::Receiver<Vec<NodeId>>,
    /// The number of the last outcome of a handler that a majority has stored.
    stored_answers: watch::Sender<u64>,
    completed_flush: watch::Sender<u64>,
    latest: ActorSnapshot,
    /// The last version. There is a new one whenever the state or the keepers change.
    version: Version,
    /// True once the actor has ended.
    is_final: bool,
    keepers: Keepers,
    check_at: Instant,
    /// At most one for each keeper, one for the floor, and one for the caches.
    requests: FuturesUnordered<BoxFuture<'a, Outcome>>,
    floor: Floor,
    caches: Caches,
    /// True from the warning about a keeper's failure until no keeper fails.
    has_warned: bool,
    /// True once a keeper has refused a snapshot because a later incarnation has loaded the state.
    is_superseded: bool,
}

/// The outcome of a request.
enum Outcome {
    Store { node: NodeId, sent: SentVersion, response: Result<SnapshotResponse, RequestError> },
    Floor { voters: Vec<NodeId>, response: Result<SnapshotResponse, RequestError> },
    Caches { number: u64, nodes: Vec<NodeId> },
}

/// This incarnation's attempts to record a stored version in the ledger.
#[derive(Default)]
struct Floor {
    /// The voters at the time of the last success.
    voters: Option<Vec<NodeId>>,
    /// Set after a failure: the time of the next attempt, and the pause that has led to it.
    retry: Option<(Instant, Duration)>,
    is_busy: bool,
    /// True until the first success, if the actor has started without a state. The ledger may then not know that it has
    /// snapshots, and would take their loss for a new start. So no answer is released yet.
    is_awaited: bool,
}

/// The other nodes that have the version of this number in memory.
#[derive(Default)]
struct Caches {
    number: u64,
    nodes: Vec<NodeId>,
    is_busy: bool,
}

impl<'a> Replicator<'a> {
    /// Stores the state from which an actor has started, as the first version of its incarnation.
    pub(crate) async fn start(
        client: &'a SnapshotClient,
        spec: &'a ActorSpec,
        incarnation: Incarnation,
        snapshots: watch::Receiver<ActorSnapshot>,
    ) -> Replicator<'a> {
        let latest = snapshots.borrow().clone();
        let floor = Floor { is_awaited: latest.state.is_none(), ..Floor::default() };
        let mut replicator = Replicator {
            client,
            name: &spec.name,
            snapshots,
            voters: client.watch_voters(),
            stored_answers: watch::Sender::new(0),
            completed_flush: client.add_actor(),
            latest,
            version: Version { spec: spec.id, incarnation, number: 0 },
            is_final: false,
            keepers: Keepers::default(),
            check_at: Instant::now(),
            requests: FuturesUnordered::new(),
            floor,
            caches: Caches::default(),
            has_warned: false,
            is_superseded: false,
        };
        let is_decided = |replicator: &Self| {
            replicator.floor.voters.is_some() || replicator.floor.retry.is_some() || replicator.is_superseded
        };
        // After a timeout, `run` continues.
        let _ = timeout(START_TIMEOUT, replicator.run_until(is_decided)).await;
        replicator
    }

    /// Has the number of the last outcome of a handler that a majority of the voters has stored.
    pub(crate) fn stored_answers(&self) -> watch::Receiver<u64> {
        self.stored_answers.subscribe()
    }

    /// Replicates the actor's snapshots. Returns only if a later incarnation has superseded this one.
    pub(crate) async fn run(&mut self) {
        self.run_until(Replicator::is_superseded).await;
    }

    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded
    }

    /// Replicates the last snapshot of an actor that has ended. Returns whether a majority has its state.
    pub(crate) async fn finish(mut self) -> bool {
        self.latest = self.snapshots.borrow().clone();
        self.is_final = true;
        self.begin_version();
        self.keepers.forget_failures();
        self.check_at = Instant::now();
        let is_idle = |replicator: &Self| replicator.requests.is_empty();
        let is_decided = |replicator: &Self| is_idle(replicator) || replicator.is_version_stored();
        if timeout(FINISH_TIMEOUT, self.run_until(is_decided)).await.is_ok() {
            // A keeper that is late gets the next incarnation's first version.
            let _ = timeout(STRAGGLERS_TIMEOUT, self.run_until(is_idle)).await;
        }
        let progress = self.latest.progress;
        let is_stored = self.keepers.majority_progress(progress) == Some(progress);
        if !is_stored && progress.changes > 0 && !self.client.mesh.is_closed() {
            tracing::warn!(actor = self.name, "no majority of the voters has stored the last snapshot of an actor");
        }
        is_stored
    }

    async fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        self.advance();
        while !is_done(self) {
            self.wait_for_event().await;
            self.advance();
        }
    }

    async fn wait_for_event(&mut self) {
        let wake_at = self.keepers.next_retry(self.version.number).map_or(self.check_at, |at| at.min(self.check_at));
        let wants_snapshot = !self.is_final && !self.keepers.are_all_busy();
        tokio::select! {
            Some(outcome) = self.requests.next() => self.record(outcome),
            Ok(()) = self.snapshots.changed(), if wants_snapshot => {}
            Ok(()) = self.voters.changed() => self.check_at = Instant::now(),
            () = sleep_until(wake_at) => {}
        }
    }

    /// Takes the actor's latest snapshot, starts the requests that are due, and reports the progress.
    fn advance(&mut self) {
        let now = Instant::now();
        let is_check_due = now >= self.check_at;
        let have_keepers_changed = is_check_due && self.check_keepers(now);
        let changes = self.latest.progress.changes;
        if !self.is_final {
            self.latest = self.snapshots.borrow_and_update().clone();
        }
        if have_keepers_changed || self.latest.progress.changes != changes {
            self.begin_version();
        }
        self.send_to_keepers(now);
        if is_check_due {
            self.send_to_caches();
        }
        if !self.is_final {
            self.raise_floor(now);
            raise(&self.completed_flush, self.keepers.completed_flush(self.latest.progress));
        }
        if !self.floor.is_awaited
            && let Some(stored) = self.keepers.majority_progress(self.latest.progress)
        {
            raise(&self.stored_answers, stored.answers);
        }
    }

    /// Returns whether the voters or their processes have changed.
    fn check_keepers(&mut self, now: Instant) -> bool {
        self.check_at = now + CHECK_INTERVAL;
        let (mesh, voters) = (&self.client.mesh, self.voters.borrow_and_update().clone());
        self.keepers.update(&voters, |node| {
            let member = mesh.member(node)?;
            Some(Presence { incarnation: member.incarnation, has_data_dir: member.info.keeps })
        })
    }

    fn begin_version(&mut self) {
        self.version.number += 1;
        if let Some(state) = &self.latest.state {
            self.client.actors.cache_snapshot(self.name, self.version, state.clone());
        }
    }

    fn is_version_stored(&self) -> bool {
        self.keepers.majority_version() == Some(self.version.number)
    }

    fn send_to_keepers(&mut self, now: Instant) {
        let client = self.client;
        let sent = SentVersion { number: self.version.number, progress: self.latest.progress };
        for node in self.keepers.begin_requests(sent.number, now) {
            let record = SnapshotRecord {
                version: self.version,
                durable_keepers: self.keepers.durable(),
                is_final: self.is_final,
                state: self.latest.state.clone(),
            };
            let request = SnapshotRequest::Store { name: self.name.to_owned(), record };
            self.requests.push(Box::pin(async move {
                Outcome::Store { node, sent, response: client.links.ask(node, request).await }
            }));
        }
    }

    /// No answer waits for the caches. They keep what no disk has got while the voters are down.
    fn send_to_caches(&mut self) {
        let (client, name, version) = (self.client, self.name, self.version);
        let other_disks = self.keepers.durable().into_iter().filter(|node| *node != client.mesh.node()).count();
        if self.caches.is_busy || (other_disks >= OTHER_DISKS_MIN && !self.keepers.has_failure()) {
            return;
        }
        let is_cached = |node: &NodeId| self.caches.number == version.number && self.caches.nodes.contains(node);
        let Some(state) = self.latest.state.clone() else { return };
        if client.actors.keepers(name).iter().all(is_cached) {
            return;
        }
        self.caches.is_busy = true;
        self.requests.push(Box::pin(async move {
            Outcome::Caches { number: version.number, nodes: client.actors.keep_snapshot(name, version, state).await }
        }));
    }

    /// Records a version in the ledger, once for each set of voters, when a majority of them has it.
    fn raise_floor(&mut self, now: Instant) {
        let is_raised = self.floor.voters.as_ref().is_some_and(|voters| self.keepers.are(voters));
        if is_raised || self.floor.is_busy || self.floor.retry.is_some_and(|(retry_at, _)| now < retry_at) {
            return;
        }
        let Some(number) = self.keepers.majority_version() else { return };
        let version = Version { number, ..self.version };
        let request = SnapshotRequest::RaiseFloor { name: self.name.to_owned(), version };
        let (client, voters) = (self.client, self.keepers.nodes());
        self.floor.is_busy = true;
        self.requests
            .push(Box::pin(async move { Outcome::Floor { voters, response: client.ask_leader(request).await } }));
    }

    fn record(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Store { node, sent, response } => {
                let stored = self.is_confirmed(node, response).then_some(sent);
                self.keepers.end_request(node, stored, Instant::now());
                self.has_warned &= self.keepers.has_failure();
            }
            Outcome::Floor { voters, response: Ok(_) } => {
                self.floor = Floor { voters: Some(voters), ..Floor::default() };
            }
            Outcome::Floor { response: Err(error), .. } => {
                tracing::debug!(actor = self.name, %error, "the leader did not record a snapshot's version");
                let backoff = self.floor.retry.map_or(CHECK_INTERVAL, |(_, last)| (2 * last).min(FLOOR_BACKOFF_MAX));
                (self.floor.is_busy, self.floor.retry) = (false, Some((Instant::now() + backoff, backoff)));
            }
            Outcome::Caches { number, nodes } => {
                self.caches = Caches { number, nodes, is_busy: false };
                if self.is_final && number != self.version.number {
                    self.send_to_caches();
                }
            }
        }
    }

    /// Returns whether a keeper's copy counts towards the majority. Warns once for a series of failures.
    fn is_confirmed(&mut self, node: NodeId, response: Result<SnapshotResponse, RequestError>) -> bool {
        match response {
            // A majority of outdated voters may have no node in common with one of the current voters.
            Ok(SnapshotResponse::Voters(voters)) if !self.keepers.are(&voters) => {
                self.client.refresh_voters();
                false
            }
            // A keeper of protocol 15 does not name its voters.
            Ok(_) => true,
            Err(RequestError(problem)) if problem == SUPERSEDED => {
                self.is_superseded = true;
                false
            }
            Err(error) => {
                let mesh = &self.client.mesh;
                let is_expected = self.is_final || mesh.is_closed() || mesh.member(node).is_none();
                if !is_expected && !std::mem::replace(&mut self.has_warned, true) {
                    tracing::warn!(actor = self.name, %node, %error, "a voter did not store a snapshot");
                }
                false
            }
        }
    }
}

/// Sets a number that only grows, and wakes its watchers if it has grown.
fn raise(number: &watch::Sender<u64>, to: u64) {
    number.send_if_modified(|number| {
        let has_grown = to > *number;
        *number = to.max(*number);
        has_grown
    });
}

//! Sends the snapshots of one running actor to the keepers.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, join_all};
use starling_core::directory::{ActorSpec, Incarnation};
use starling_core::ids::NodeId;
use starling_remote::Version;
use starling_runtime::mesh::Member;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::client::SnapshotClient;
use super::links::RequestError;
use super::wire::{SnapshotRecord, SnapshotRequest};

/// The interval at which the keepers of an unchanged snapshot are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time until a failed request is repeated, if there is no new snapshot.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The longest time between two attempts to raise the floor. The first is [`CHECK_INTERVAL`].
const FLOOR_BACKOFF_MAX: Duration = Duration::from_secs(60);
/// The longest time that an actor's start waits for the keepers and the ledger.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// With fewer other keepers on disks, the caches of other nodes get the snapshot as well.
const OTHER_DISKS_MIN: usize = 2;

/// The last snapshot that an actor has taken, or was restored from.
#[derive(Clone, Default)]
pub(crate) struct ActorSnapshot {
    pub(crate) state: Option<Bytes>,
    /// The number of times that the state has changed.
    pub(crate) changes: u64,
    /// The number of the last flush that was requested before it was taken.
    pub(crate) flush: u64,
}

pub(crate) struct Replicator<'a> {
    client: &'a SnapshotClient,
    name: &'a str,
    snapshots: watch::Receiver<ActorSnapshot>,
    completed_flush: watch::Sender<u64>,
    /// The last version. There is a new one whenever the state or the keepers change.
    version: Version,
    /// The state's changes and the live keepers with their incarnations, as of that version.
    basis: Option<(u64, Vec<(NodeId, u64)>)>,
    /// The keepers that have not stored that version.
    pending: Vec<NodeId>,
    /// The other nodes that have it in their caches.
    cached_on: Vec<NodeId>,
    /// True if a keeper has refused the last request, or has not answered.
    has_failed: bool,
    retry_at: Instant,
    /// The voters at the time when this incarnation last raised the floor.
    floor_voters: Option<Vec<NodeId>>,
    floor_retry_at: Instant,
    floor_backoff: Duration,
}

impl<'a> Replicator<'a> {
    /// Stores the state from which an actor has started, as the first version of its incarnation.
    pub(crate) async fn start(
        client: &'a SnapshotClient,
        spec: &'a ActorSpec,
        incarnation: Incarnation,
        snapshots: watch::Receiver<ActorSnapshot>,
    ) -> Replicator<'a> {
        let mut replicator = Replicator {
            client,
            name: &spec.name,
            snapshots,
            completed_flush: client.add_actor(),
            version: Version { spec: spec.id, incarnation, number: 0 },
            basis: None,
            pending: Vec::new(),
            cached_on: Vec::new(),
            has_failed: false,
            retry_at: Instant::now(),
            floor_voters: None,
            floor_retry_at: Instant::now(),
            floor_backoff: CHECK_INTERVAL,
        };
        // After a timeout, `run` continues.
        let _ = timeout(START_TIMEOUT, replicator.step()).await;
        replicator
    }

    /// Replicates the actor's snapshots, until the future is dropped.
    pub(crate) async fn run(&mut self) -> std::convert::Infallible {
        loop {
            self.step().await;
            if let Ok(Err(_)) = timeout(CHECK_INTERVAL, self.snapshots.changed()).await {
                // The actor has ended.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Replicates the last snapshot of an actor that has ended.
    pub(crate) async fn finish(mut self) {
        if !self.replicate(true).await && self.snapshots.borrow().changes > 0 && !self.client.mesh.is_closed() {
            tracing::warn!(
                actor = self.name,
                "no voter is up to store the last snapshot: changes since the last voter left may be lost"
            );
        }
    }

    async fn step(&mut self) {
        let voters = Some(self.client.voters());
        if self.replicate(false).await && voters != self.floor_voters && Instant::now() >= self.floor_retry_at {
            let request = SnapshotRequest::RaiseFloor { name: self.name.to_owned(), version: self.version };
            match self.client.ask_leader(request).await {
                Ok(_) => (self.floor_voters, self.floor_backoff) = (voters, CHECK_INTERVAL),
                Err(error) => {
                    tracing::debug!(actor = self.name, %error, "the leader did not record a snapshot's version");
                    self.floor_retry_at = Instant::now() + self.floor_backoff;
                    self.floor_backoff = (2 * self.floor_backoff).min(FLOOR_BACKOFF_MAX);
                }
            }
        }
    }

    /// Sends the latest snapshot to the nodes that lack it. Returns whether any keeper has it.
    async fn replicate(&mut self, is_final: bool) -> bool {
        let ActorSnapshot { state, changes, flush } = self.snapshots.borrow_and_update().clone();
        let SnapshotClient { mesh, actors, links, .. } = self.client;
        let keepers: Vec<Member> = self.client.voters().into_iter().filter_map(|node| mesh.member(node)).collect();
        let basis = Some((changes, keepers.iter().map(|keeper| (keeper.node, keeper.incarnation)).collect()));
        if is_final || basis != self.basis {
            self.basis = basis;
            self.version.number += 1;
            self.pending = keepers.iter().map(|keeper| keeper.node).collect();
            self.cached_on.clear();
            self.retry_at = Instant::now();
        }
        if Instant::now() >= self.retry_at {
            let durable_keepers: Vec<NodeId> =
                keepers.iter().filter(|keeper| keeper.info.keeps).map(|keeper| keeper.node).collect();
            let other_disks = durable_keepers.iter().filter(|node| **node != mesh.node()).count();
            let needs_caches = self.has_failed || other_disks < OTHER_DISKS_MIN;
            let lacks_caches = || actors.keepers(self.name).iter().any(|node| !self.cached_on.contains(node));
            let state_to_cache = state.clone().filter(|_| needs_caches && lacks_caches());
            let (name, version) = (self.name, self.version);
            if let Some(state) = &state {
                actors.cache_snapshot(name, version, state.clone());
            }
            let record = SnapshotRecord { version, durable_keepers, is_final, state };
            let store = |node: &NodeId| {
                links.ask(*node, SnapshotRequest::Store { name: name.to_owned(), record: record.clone() })
            };
            let stores: Vec<_> = self.pending.iter().map(store).collect();
            let cache = async { Some(actors.keep_snapshot(name, version, state_to_cache?).await) };
            let (responses, cached_on) = join(join_all(stores), cache).await;
            let did_send = cached_on.is_some() || !responses.is_empty();
            self.cached_on = cached_on.unwrap_or_else(|| std::mem::take(&mut self.cached_on));
            self.record_outcomes(responses.into_iter().map(Result::err));
            if did_send {
                self.retry_at = Instant::now() + RETRY_INTERVAL;
            }
        }
        if !is_final {
            self.completed_flush.send_replace(flush);
        }
        self.pending.len() < keepers.len()
    }

    /// Takes the error, if any, of each pending keeper. Warns once for a series of failures.
    fn record_outcomes(&mut self, errors: impl Iterator<Item = Option<RequestError>>) {
        for (node, error) in std::mem::take(&mut self.pending).into_iter().zip(errors) {
            let Some(error) = error else { continue };
            let mesh = &self.client.mesh;
            let is_expected = mesh.is_closed() || mesh.member(node).is_none();
            if !self.has_failed && !is_expected {
                tracing::warn!(actor = self.name, %node, %error, "a voter did not store a snapshot");
            }
            self.pending.push(node);
        }
        self.has_failed = !self.pending.is_empty();
    }
}

//! What the snapshots of all actors on a host share: links, the list of voters, and requests to flush.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use starling_link::Leaders;
use starling_remote::Actors;
use starling_runtime::mesh::Mesh;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::links::{RequestError, SnapshotLinks};
use super::wire::{SnapshotRequest, SnapshotResponse};

/// The interval at which a host of actors with snapshots asks for the voters.
const VOTERS_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two such requests.
const VOTERS_INTERVAL_MIN: Duration = Duration::from_millis(20);

pub(crate) struct SnapshotClient {
    pub(super) mesh: Mesh,
    pub(super) actors: Actors,
    pub(super) links: SnapshotLinks,
    pub(super) leaders: Leaders,
    /// The voters that a leader has last reported.
    voters: watch::Sender<Vec<NodeId>>,
    voters_outdated: Notify,
    /// The number of the last flush.
    flush_requests: watch::Sender<u64>,
    /// For each actor, the number of the last flush that it has completed. Closed when the actor has ended.
    flushes: Mutex<Vec<watch::Receiver<u64>>>,
    actor_added: Notify,
    is_leaving: AtomicBool,
}

impl SnapshotClient {
    pub(crate) fn new(mesh: &Mesh, actors: &Actors, leaders: &Leaders) -> SnapshotClient {
        SnapshotClient {
            mesh: mesh.clone(),
            actors: actors.clone(),
            links: SnapshotLinks::new(mesh.clone()),
            leaders: leaders.clone(),
            voters: watch::Sender::default(),
            voters_outdated: Notify::new(),
            flush_requests: watch::Sender::new(0),
            flushes: Mutex::default(),
            actor_added: Notify::new(),
            is_leaving: AtomicBool::new(false),
        }
    }

    /// Keeps the list of voters up to date while this node has actors with snapshots. Never returns.
    pub(crate) async fn follow_voters(self: Arc<Self>) {
        loop {
            if self.running_actors().is_empty() {
                self.actor_added.notified().await;
            }
            sleep(VOTERS_INTERVAL_MIN).await;
            // A timeout is the usual reason to ask.
            let _ = timeout(VOTERS_INTERVAL, self.voters_outdated.notified()).await;
            // Without a leader the voters do not change.
            if let Ok(SnapshotResponse::Voters(voters)) = self.ask_leader(SnapshotRequest::Voters).await {
                self.set_voters(voters);
            }
        }
    }

    /// The voters, in ascending order.
    pub(super) fn watch_voters(&self) -> watch::Receiver<Vec<NodeId>> {
        self.voters.subscribe()
    }

    /// Asks the leader for the voters soon, since a keeper knows other ones.
    pub(super) fn refresh_voters(&self) {
        self.voters_outdated.notify_one();
    }

    pub(super) fn set_voters(&self, mut voters: Vec<NodeId>) {
        voters.sort_unstable();
        if *self.voters.borrow() != voters {
            self.voters.send_replace(voters);
        }
    }

    pub(super) async fn ask_leader(&self, request: SnapshotRequest) -> Result<SnapshotResponse, RequestError> {
        let (_, leader) = self.leaders.known().ok_or_else(|| RequestError("there is no leader".to_owned()))?;
        self.links.ask(leader, request).await
    }

    /// Changes whenever all actors are to take a snapshot.
    pub(crate) fn flush_requests(&self) -> watch::Receiver<u64> {
        self.flush_requests.subscribe()
    }

    /// Makes flushes wait for an actor, which reports the completed ones to the returned sender.
    pub(super) fn add_actor(&self) -> watch::Sender<u64> {
        let (completed, receiver) = watch::channel(0);
        self.flushes.lock().push(receiver);
        self.actor_added.notify_one();
        completed
    }

    fn running_actors(&self) -> Vec<watch::Receiver<u64>> {
        let mut flushes = self.flushes.lock();
        flushes.retain(|flush| flush.has_changed().is_ok());
        flushes.clone()
    }

    /// Makes flushes wait for the ends of the actors, which still change while they drain.
    pub(crate) fn begin_leaving(&self) {
        self.is_leaving.store(true, Ordering::Release);
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    /// Makes all actors take a snapshot, and waits until every live keeper has stored them.
    pub(super) async fn flush(&self) {
        self.flush_requests.send_modify(|number| *number += 1);
        let number = if self.is_leaving() { u64::MAX } else { *self.flush_requests.borrow() };
        // An error means that the actor has ended, and has sent its last snapshot.
        let wait = |mut flush: watch::Receiver<u64>| async move { drop(flush.wait_for(|done| *done >= number).await) };
        join_all(self.running_actors().into_iter().map(wait)).await;
    }
}

//! Asks one actor for its snapshots, and releases its answers once a snapshot that covers them is stored.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use starling_remote::{ActorLease, Actors, SnapshotGate};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The shortest time between two periodic snapshots.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
/// How long the answers of an actor that has ended wait for an expired lease, before they fail.
const LEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The owner of an actor's gate. Dropping it fails the answers that are still held.
pub(super) struct SnapshotDriver {
    actors: Actors,
    actor: u64,
    gate: Arc<SnapshotGate>,
    lease: ActorLease,
    interval: Duration,
}

impl SnapshotDriver {
    pub(super) fn new(actors: Actors, actor: u64, gate: Arc<SnapshotGate>, interval: Duration) -> SnapshotDriver {
        SnapshotDriver { lease: actors.lease_of(actor), actors, actor, gate, interval: interval.max(INTERVAL_MIN) }
    }

    pub(super) fn gate(&self) -> &Arc<SnapshotGate> {
        &self.gate
    }

    /// Runs until the future is dropped. `stored` has the number of the last answer that a majority has stored.
    pub(super) async fn run(&self, stored: &watch::Receiver<u64>, flush_requests: watch::Receiver<u64>) -> Infallible {
        tokio::select! {
            never = self.request_periodically(flush_requests) => never,
            never = self.request_for_answers(stored.clone()) => never,
            never = self.release_when_stored(stored.clone()) => never,
        }
    }

    async fn request_periodically(&self, mut flush_requests: watch::Receiver<u64>) -> Infallible {
        loop {
            tokio::select! {
                () = sleep(self.interval) => {}
                Ok(()) = flush_requests.changed() => {}
            }
            self.actors.request_snapshot(self.actor);
        }
    }

    /// The answers that become ready during one write share the next snapshot.
    async fn request_for_answers(&self, mut stored: watch::Receiver<u64>) -> Infallible {
        loop {
            let awaited = self.gate.wait_for_demand().await;
            self.actors.request_snapshot(self.actor);
            if stored.wait_for(|stored| *stored >= awaited).await.is_err() {
                pending::<()>().await;
            }
        }
    }

    async fn release_when_stored(&self, mut stored: watch::Receiver<u64>) -> Infallible {
        loop {
            let number = *stored.borrow_and_update();
            self.release_up_to(number).await;
            if stored.changed().await.is_err() {
                pending::<()>().await;
            }
        }
    }

    /// The lease is checked after the write: a successor may have loaded the state just before it.
    async fn release_up_to(&self, number: u64) {
        if !self.gate.holds_up_to(number) {
            return;
        }
        if self.lease.wait().await { self.gate.release_up_to(number) } else { self.gate.close() }
    }

    /// Releases the answers that the last snapshot of an actor that has ended covers.
    pub(super) async fn release_last(&self, stored: u64) {
        // After a timeout, the answers fail when this value is dropped.
        let _ = timeout(LEASE_TIMEOUT, self.release_up_to(stored)).await;
    }

    /// Lets an actor answer without snapshots from now on, since it ends for good and its state is deleted.
    pub(super) async fn release_all(&self) {
        if matches!(timeout(LEASE_TIMEOUT, self.lease.wait()).await, Ok(true)) {
            self.gate.open();
        }
    }
}

impl Drop for SnapshotDriver {
    fn drop(&mut self) {
        self.gate.close();
    }
}

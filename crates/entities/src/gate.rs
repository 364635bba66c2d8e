//! Keeps a node from using the stored forms of protocol 16 while the cluster may have a node of release 0.5.0.
//!
//! The node asks the [coordinator](crate::coordinator), which checks all nodes and records the first use in the ledger.
//! From then on the cluster refuses nodes of 0.5.0, so the node asks only once in each session.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::error::EntityError;
use crate::session::Session;
use crate::wire::ToCoordinator;

/// The protocol that has added the features.
pub(crate) const PROTOCOL: u32 = 16;
/// The pause before the node asks again, if it has no session.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The reason why the cluster cannot have a feature, if it cannot.
pub(crate) type Verdict = Result<(), String>;

/// Something that release 0.5.0 would misread or ignore. New variants go at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Feature {
    IdempotencyKeys,
    PostOptions,
    FailedCalls,
    ChangeFeeds,
}

impl Feature {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Feature::IdempotencyKeys => "idempotency keys",
            Feature::PostOptions => "posts with options",
            Feature::FailedCalls => "calls that end with `Context::fail`",
            Feature::ChangeFeeds => "change feeds",
        }
    }
}

/// The error for a request that a leader of release 0.5.0 does not know.
pub(crate) fn old_leader_error(feature: &str) -> String {
    format!("{feature} need release 0.6.0, and the leader runs 0.5.0: upgrade all nodes first")
}

/// The state of the gate in the current session.
#[derive(Default)]
pub(crate) struct Gate {
    is_open: AtomicBool,
    /// Each running entity has at most one waiter.
    waiters: Mutex<HashMap<Feature, Vec<oneshot::Sender<Verdict>>>>,
}

impl Gate {
    /// Passes the coordinator's answer to those who wait for it.
    pub(crate) fn decide(&self, feature: Feature, verdict: &Verdict) {
        self.is_open.fetch_or(verdict.is_ok(), Ordering::Relaxed);
        for waiter in self.waiters.lock().remove(&feature).unwrap_or_default() {
            // An error means that the entity's task was cancelled.
            let _ = waiter.send(verdict.clone());
        }
    }

    /// Forgets the session that has ended. The next one may be with another cluster.
    pub(crate) fn reset(&self) {
        self.is_open.store(false, Ordering::Relaxed);
        self.waiters.lock().clear();
    }
}

impl Session {
    /// Waits until the cluster has a feature, or fails with the reason why it cannot have it.
    pub(crate) async fn require(&self, feature: Feature) -> Result<(), EntityError> {
        while !self.gate.is_open.load(Ordering::Relaxed) {
            match self.ask_for(feature).await {
                Ok(verdict) => return verdict.map_err(EntityError::Unsupported),
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
        Ok(())
    }

    /// The receiver fails if there is no session, or the session ends first.
    fn ask_for(&self, feature: Feature) -> oneshot::Receiver<Verdict> {
        let (waiter, verdict) = oneshot::channel();
        // Under this lock, either the session is gone, or its end will drop the waiter.
        let mut all_waiters = self.gate.waiters.lock();
        match self.protocol() {
            None => {}
            Some(protocol) if protocol < PROTOCOL => drop(waiter.send(Err(old_leader_error(feature.name())))),
            Some(_) => {
                let waiters = all_waiters.entry(feature).or_default();
                if waiters.is_empty() {
                    self.send(&ToCoordinator::Require(feature));
                }
                waiters.push(waiter);
            }
        }
        verdict
    }
}

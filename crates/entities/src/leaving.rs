//! The planned end of a node's entities.
//!
//! All steps share one deadline, so a shutdown spends its `drain_timeout` once:
//!
//! 1. [`begin_shutdown`](EntityService::begin_shutdown): the node starts no more posts and reminders.
//! 2. [`leave_by`](EntityService::leave_by): its handlers finish, and its shards move.
//! 3. [`pause_before_new_leader`](EntityService::pause_before_new_leader): the handlers of the other nodes finish.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::entity_ref::DEADLINE_MAX;
use crate::node::{EntityNode, EntityService};

/// The longest wait for the node's own calls, and for the coordinator after the handlers have had their time.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time for the handlers of a step whose predecessors have used up the deadline.
const STEP_TIME_MIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl EntityService {
    /// Lets the node start no more posts and reminders. It still handles calls.
    pub fn begin_shutdown(&self) {
        self.entities().node.host.is_shutting_down.store(true, Ordering::Relaxed);
    }

    /// Hands the node's shards to other nodes, and waits for the answers to its calls. Without a leader, neither can
    /// finish, so it does not wait.
    pub async fn leave(&self) {
        let node = &self.entities().node;
        leave(node, Instant::now() + node.host.drain_timeout).await;
    }

    /// As [`leave`](EntityService::leave), in a shutdown that ends with
    /// [`pause_before_new_leader`](EntityService::pause_before_new_leader). Handlers are cancelled at the deadline.
    pub async fn leave_by(&self, deadline: Instant) {
        let node = &self.entities().node;
        let deadline = step_deadline(node, deadline);
        // If this node's handlers take all the time, those of the other nodes must finish alongside.
        let hold_others = async {
            if let Some(coordinator) = self.coordinator() {
                coordinator.hold_others_before(deadline).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = leave(node, deadline) => {}
            never = hold_others => never,
        }
    }

    /// If this node leads, lets the running handlers of all hosts finish, and starts no others for a few seconds. Without
    /// the deadline of a shutdown, they get this node's `drain_timeout`.
    pub async fn pause_before_new_leader(&self, deadline: Option<Instant>) {
        let node = &self.entities().node;
        if let Some(coordinator) = self.coordinator() {
            let deadline = deadline.unwrap_or_else(|| Instant::now() + node.host.drain_timeout);
            coordinator.pause(step_deadline(node, deadline)).await;
        }
    }
}

fn step_deadline(node: &EntityNode, deadline: Instant) -> Instant {
    let now = Instant::now();
    deadline.clamp(now + STEP_TIME_MIN.min(node.host.drain_timeout), now + DEADLINE_MAX)
}

async fn leave(node: &EntityNode, deadline: Instant) {
    let started = Instant::now();
    // A leader that has just stopped is about to have a successor.
    let has_no_calls = || node.router.is_idle() || !node.session.had_leader_within(LEAVE_TIMEOUT);
    let is_last_host = || node.session.roster().last_hosts.contains_key(&node.environment.node());
    // Handlers that call each other finish more easily before their shards drain. After that, only another host can
    // answer this node's calls.
    let drain_at = started + (deadline - started) / 5;
    wait_until(started + LEAVE_TIMEOUT, || has_no_calls() || (Instant::now() >= drain_at && !is_last_host())).await;

    let deadline = step_deadline(node, deadline);
    *node.host.leave_deadline.lock() = Some(deadline);
    node.session.leave();
    let has_left = || (node.host.stats().shards == 0 && node.router.is_sent()) || !node.session.is_connected();
    let has_left = wait_until(deadline + LEAVE_TIMEOUT, has_left).await;
    // The calls that have waited for a draining shard are sent only now.
    let calls_deadline = deadline.min(Instant::now() + LEAVE_TIMEOUT).max(started + LEAVE_TIMEOUT);
    if !wait_until(calls_deadline, has_no_calls).await || !has_left {
        tracing::warn!("the node leaves before all calls to entities have finished");
    }
}

/// Returns false if the deadline has come first.
async fn wait_until(deadline: Instant, is_done: impl Fn() -> bool) -> bool {
    let done = async {
        while !is_done() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout_at(deadline, done).await.is_ok()
}

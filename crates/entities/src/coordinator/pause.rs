//! Lets the handlers of all hosts finish before the leader stops. The end of its sessions would cancel them, and one that
//! has committed a change cannot run again.
//!
//! First the nodes hold back new calls, posts and reminders, while handlers still call each other. Then all shards are
//! drained, which also ends endless chains of calls.

use std::time::Duration;

use starling_core::ids::NodeId;
use tokio::time::{Instant, sleep};

use super::{Coordinator, Member, State};
use crate::host::drain::EXCUSE_TIMEOUT;
use crate::wire::FromCoordinator;

/// The longest time for which the cluster's entities are paused, whatever the deadline is.
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The part of that time which running handlers get.
const HANDLERS_TIME_MAX: Duration = Duration::from_secs(16);
/// The time for the leader to go once the shards are drained. If it stays for longer, entities are served again.
const HANDOVER_TIME: Duration = Duration::from_secs(3);
/// The longest time before the deadline at which other nodes are held while the leader's own handlers run.
const EARLY_HOLD_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Coordinator {
    /// Starts to hold back the work of the other nodes, so that their handlers can finish by the deadline. The leader's own
    /// handlers get at least half of the time before that, since they may depend on such work.
    pub(crate) async fn hold_others_before(&self, deadline: Instant) {
        let remaining = deadline - Instant::now();
        sleep(remaining.saturating_sub(EARLY_HOLD_MAX).max(remaining / 2)).await;
        self.state.lock().hold_calls(Some(self.node.environment.node()));
    }

    /// Returns once no handler runs on any host, or at the deadline. Calls wait meanwhile.
    pub(crate) async fn pause(&self, deadline: Instant) {
        let held_since = self.state.lock().hold_calls(None);
        let (now, deadline) = (Instant::now(), deadline.min(held_since + HANDLERS_TIME_MAX));
        let is_open = |member: &Member| member.has_open_calls && !member.peer.outbox.is_closed();
        self.wait_while(now + (deadline - now) / 2, |state| state.members.values().any(is_open)).await;

        let latest_end = held_since + PAUSE_MAX;
        self.state.lock().paused_until = Some(latest_end);
        self.wake.notify_one();
        self.wait_while(deadline + EXCUSE_TIMEOUT, |state| state.placement.has_connected_owners()).await;

        let mut state = self.state.lock();
        state.paused_until = Some(latest_end.min(Instant::now() + HANDOVER_TIME));
        state.release_calls();
    }

    async fn wait_while(&self, deadline: Instant, condition: impl Fn(&State) -> bool) {
        while condition(&self.state.lock()) && self.has_leader_lease() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl State {
    /// Holds back the work of all nodes but one, and returns the time since which any has been held.
    fn hold_calls(&mut self, exception: Option<NodeId>) -> Instant {
        for member in self.members.values_mut().filter(|member| Some(member.peer.node) != exception) {
            // A node answers only the first request.
            member.has_open_calls |= !std::mem::replace(&mut member.is_held, true);
            member.peer.outbox.push(&FromCoordinator::HoldCalls(true));
        }
        *self.held_since.get_or_insert_with(Instant::now)
    }

    fn release_calls(&mut self) {
        self.held_since = None;
        for member in self.members.values_mut() {
            (member.is_held, member.has_open_calls) = (false, false);
            member.peer.outbox.push(&FromCoordinator::HoldCalls(false));
        }
    }

    /// Ends a hold whose shutdown was given up or is stuck.
    pub(super) fn expire_hold(&mut self, now: Instant) {
        if self.held_since.is_some_and(|since| now >= since + PAUSE_MAX) {
            self.release_calls();
        }
    }
}

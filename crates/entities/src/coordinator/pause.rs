//! Lets the handlers of all hosts finish before the leader stops. The end of its sessions would cancel them, and one that
//! has committed a change cannot run again.
//!
//! First the nodes hold back new calls, while handlers still call each other. Then all shards are drained, which also
//! covers posts and reminders.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Coordinator, State};
use crate::host::{COMMITTED_DRAIN_TIMEOUT, DRAIN_TIMEOUT};
use crate::wire::FromCoordinator;

/// The time for the calls in flight to be answered.
const HOLD_TIMEOUT: Duration = Duration::from_secs(3);
/// The time for the leader to go once the shards are drained. If it stays for longer, entities are served again.
const PAUSE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Coordinator {
    /// Returns once no handler runs on any host, or the hosts have had their time. Calls wait meanwhile.
    pub(crate) async fn pause(&self) {
        let is_open = |member: &super::Member| member.has_open_calls && !member.peer.outbox.is_closed();
        self.state.lock().hold_calls(true);
        self.wait_while(HOLD_TIMEOUT, |state| state.members.values().any(is_open)).await;

        let drain_timeout = COMMITTED_DRAIN_TIMEOUT + DRAIN_TIMEOUT;
        self.state.lock().paused_until = Some(Instant::now() + drain_timeout + PAUSE);
        self.wake.notify_one();
        self.wait_while(drain_timeout, |state| state.placement.has_connected_owners()).await;

        let mut state = self.state.lock();
        state.paused_until = Some(Instant::now() + PAUSE);
        state.hold_calls(false);
    }

    async fn wait_while(&self, time_limit: Duration, condition: impl Fn(&State) -> bool) {
        let deadline = Instant::now() + time_limit;
        while condition(&self.state.lock()) && self.has_leader_lease() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl State {
    fn hold_calls(&mut self, are_held: bool) {
        for member in self.members.values_mut() {
            member.has_open_calls = are_held;
            member.peer.outbox.push(&FromCoordinator::HoldCalls(are_held));
        }
    }
}

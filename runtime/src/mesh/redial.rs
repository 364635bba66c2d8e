//! Dial scheduling with exponential backoff. A pure state machine: it takes the time as input and performs no I/O.
//!
//! If two nodes can dial each other, the one with the lower id dials first and the other waits briefly, which avoids
//! most duplicate connections. An unresponsive node is retried with backoff for as long as it is wanted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use libp2p::Multiaddr;
use starling_core::ids::NodeId;
use tokio::time::Instant;

/// The largest number of dials in progress.
const IN_FLIGHT_MAX: usize = 8;

/// The wait after the first failure. It doubles with each further one.
const BACKOFF_MIN: Duration = Duration::from_millis(400);

/// The longest wait between two dials.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// The time after which a dial without a result counts as failed.
const DIAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The jitter of first dials, per member. While hundreds of nodes join, a node's neighbours change many times, and the
/// delay avoids connecting to those that are replaced.
const JITTER_PER_MEMBER: Duration = Duration::from_millis(10);

/// The maximum jitter.
const JITTER_MAX: Duration = Duration::from_secs(3);

struct DialState {
    addrs: Vec<Multiaddr>,
    due_at: Instant,
    failures: u32,
    in_flight: bool,
}

/// The nodes to dial: all and only those that are wanted, not connected and dialable.
pub(crate) struct DialScheduler {
    me: NodeId,
    dialable: bool,
    /// The number of live members.
    pub(crate) members: usize,
    nodes: BTreeMap<NodeId, DialState>,
}

impl DialScheduler {
    pub(crate) fn new(me: NodeId, dialable: bool) -> DialScheduler {
        DialScheduler { me, dialable, members: 1, nodes: BTreeMap::new() }
    }

    /// Sets the nodes that should be connected and are not. The first addresses count if a node is given several times.
    pub(crate) fn set_targets<'a>(&mut self, now: Instant, targets: impl Iterator<Item = (NodeId, &'a [Multiaddr])>) {
        let mut nodes = BTreeMap::new();
        let mut seen = BTreeSet::new();
        let targets: Vec<_> = targets.filter(|(node, addrs)| !addrs.is_empty() && seen.insert(*node)).collect();
        // Many nodes that start together should not all dial at the same time.
        let mesh_jitter = (JITTER_PER_MEMBER * self.members as u32).min(JITTER_MAX);
        let max_jitter = Duration::from_millis(50) + mesh_jitter.max(Duration::from_millis(20) * targets.len() as u32);
        for (node, addrs) in targets {
            let state = match self.nodes.remove(&node) {
                Some(state) if state.addrs == addrs => state,
                Some(state) => DialState { addrs: addrs.to_vec(), ..state },
                None => DialState {
                    addrs: addrs.to_vec(),
                    due_at: now + self.tie_break_delay(node, max_jitter),
                    failures: 0,
                    in_flight: false,
                },
            };
            nodes.insert(node, state);
        }
        self.nodes = nodes;
    }

    /// The delay that lets the other side dial first.
    fn tie_break_delay(&self, node: NodeId, max_jitter: Duration) -> Duration {
        let jitter = max_jitter.mul_f64(rand::random_range(0.0..1.0));
        if self.dialable && node < self.me { Duration::from_millis(400) + 2 * max_jitter + jitter } else { jitter }
    }

    pub(crate) fn connected(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// Dials a node at once, after its connection broke. The other side does the same, and neither waits for the other.
    pub(crate) fn dial_now(&mut self, now: Instant, node: NodeId) {
        if let Some(state) = self.nodes.get_mut(&node) {
            state.due_at = now;
        }
    }

    /// Delays dialing a node that has left, since it cannot restart before it has exited.
    pub(crate) fn postpone(&mut self, node: NodeId, until: Instant) {
        if let Some(state) = self.nodes.get_mut(&node) {
            state.due_at = state.due_at.max(until);
        }
    }

    pub(crate) fn failed(&mut self, now: Instant, node: NodeId) {
        if let Some(state) = self.nodes.get_mut(&node) {
            state.in_flight = false;
            state.due_at = now + backoff(state.failures);
            state.failures = state.failures.saturating_add(1);
        }
    }

    pub(crate) fn wake_at(&self) -> Option<Instant> {
        let capacity = self.in_flight() < IN_FLIGHT_MAX;
        // A dial in progress is checked again when it times out.
        self.nodes.values().filter(|state| state.in_flight || capacity).map(|state| state.due_at).min()
    }

    fn in_flight(&self) -> usize {
        self.nodes.values().filter(|state| state.in_flight).count()
    }

    /// The nodes to dial at `now`. There may be at most `capacity` more connections.
    pub(crate) fn due(&mut self, now: Instant, capacity: usize) -> Vec<(NodeId, Vec<Multiaddr>)> {
        for state in self.nodes.values_mut().filter(|state| state.in_flight && state.due_at <= now) {
            state.in_flight = false;
        }
        let free = IN_FLIGHT_MAX.saturating_sub(self.in_flight());
        let is_ready = |state: &DialState| !state.in_flight && state.due_at <= now;
        let mut ready: Vec<_> = self.nodes.iter_mut().filter(|(_, state)| is_ready(state)).collect();
        // Oldest first, so that many unresponsive nodes cannot starve the others.
        ready.sort_by_key(|(_, state)| state.due_at);
        let mut due = Vec::new();
        for (node, state) in ready {
            if due.len() < free.min(capacity) {
                state.in_flight = true;
                state.due_at = now + DIAL_TIMEOUT;
                due.push((*node, state.addrs.clone()));
            } else if capacity < free {
                // Check again after a delay, to avoid a busy loop. In the other case, the next finished dial triggers
                // the check.
                state.due_at = now + BACKOFF_MIN;
            }
        }
        due
    }
}

/// The backoff after a failure, given the number of earlier `failures`.
pub(crate) fn backoff(failures: u32) -> Duration {
    let base = BACKOFF_MIN.saturating_mul(1 << failures.min(10)).min(BACKOFF_MAX);
    base.mul_f64(rand::random_range(0.8..1.2))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId([5; 32]);
    const LOW: NodeId = NodeId([1; 32]);
    const HIGH: NodeId = NodeId([9; 32]);

    fn addrs() -> Vec<Multiaddr> {
        vec!["/ip4/127.0.0.1/tcp/1".parse().unwrap()]
    }

    fn set_targets(scheduler: &mut DialScheduler, now: Instant, nodes: &[NodeId]) {
        let addrs = addrs();
        scheduler.set_targets(now, nodes.iter().map(|node| (*node, addrs.as_slice())));
    }

    fn due(scheduler: &mut DialScheduler, now: Instant) -> Vec<NodeId> {
        let mut due: Vec<_> = scheduler.due(now, 100).into_iter().map(|(node, _)| node).collect();
        due.sort();
        due
    }

    #[test]
    fn the_lower_id_dials_first_and_the_higher_one_later() {
        let start = Instant::now();
        let mut scheduler = DialScheduler::new(ME, true);
        set_targets(&mut scheduler, start, &[LOW, HIGH]);
        assert_eq!(due(&mut scheduler, start + Duration::from_millis(100)), [HIGH]);
        assert_eq!(due(&mut scheduler, start + Duration::from_millis(900)), [LOW]);
    }

    #[test]
    fn an_undialable_node_dials_without_delay() {
        let start = Instant::now();
        let mut scheduler = DialScheduler::new(ME, false);
        set_targets(&mut scheduler, start, &[LOW, HIGH]);
        assert_eq!(due(&mut scheduler, start + Duration::from_millis(100)), [LOW, HIGH]);
    }

    #[test]
    fn a_failing_node_is_retried_forever_with_backoff() {
        let mut now = Instant::now();
        let mut scheduler = DialScheduler::new(ME, false);
        set_targets(&mut scheduler, now, &[LOW]);
        let mut waits = Vec::new();
        for _ in 0..12 {
            let due_at = scheduler.wake_at().unwrap();
            waits.push(due_at.saturating_duration_since(now));
            now = due_at;
            assert_eq!(due(&mut scheduler, now), [LOW]);
            assert!(due(&mut scheduler, now).is_empty(), "dialed twice at a time");
            scheduler.failed(now, LOW);
        }
        assert!(waits[1] < Duration::from_secs(1) && waits[11] > Duration::from_secs(20), "{waits:?}");
    }

    #[test]
    fn unresponsive_nodes_do_not_starve_others() {
        let mut now = Instant::now();
        let mut scheduler = DialScheduler::new(ME, false);
        let silent = (0..200).map(|number| NodeId(std::array::from_fn(|index| if index == 1 { number } else { 0 })));
        let nodes: Vec<_> = silent.chain([HIGH]).collect();
        set_targets(&mut scheduler, now, &nodes);
        for _ in 0..120 {
            let dialed = due(&mut scheduler, now);
            if dialed.contains(&HIGH) {
                return;
            }
            now += Duration::from_secs(5);
            dialed.into_iter().for_each(|node| scheduler.failed(now, node));
        }
        panic!("it is not dialed within ten minutes");
    }

    #[test]
    fn a_connected_or_unwanted_node_is_not_dialed() {
        let now = Instant::now();
        let mut scheduler = DialScheduler::new(ME, false);
        set_targets(&mut scheduler, now, &[LOW, HIGH]);
        scheduler.connected(LOW);
        set_targets(&mut scheduler, now, &[]);
        assert_eq!(scheduler.wake_at(), None);
    }

    #[test]
    fn a_node_that_has_left_is_dialed_once_it_can_be_back() {
        let now = Instant::now();
        let mut scheduler = DialScheduler::new(ME, false);
        set_targets(&mut scheduler, now, &[LOW]);
        scheduler.postpone(LOW, now + Duration::from_secs(3));
        assert!(due(&mut scheduler, now + Duration::from_secs(2)).is_empty());
        assert_eq!(due(&mut scheduler, now + Duration::from_secs(3)), [LOW]);
    }
}

//! The failure detector: when a silent member is probed, when it is suspected, and when a suspect is declared down. All
//! times are in the node's active time, which excludes stalls. "Slowness" is Lifeguard's multiplier (see `health`).

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::ids::NodeId;

use crate::health::scale_timeout;
use crate::{Departure, State};

pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The silence after which a peer is probed indirectly.
const PROBE_AFTER: Duration = Duration::from_millis(1400);

/// The silence after which a peer is suspected.
pub(crate) const SUSPECT_AFTER: Duration = Duration::from_millis(2400);

/// The multiplier on both timeouts for a member that is not connected, and so sends no heartbeats.
const UNCONNECTED_FACTOR: u32 = 3;

/// The time that a suspect has to refute a confirmed suspicion, in a mesh of up to ten nodes.
const SUSPICION_TIMEOUT: Duration = Duration::from_secs(2);

/// The suspicion timeout for a member that has closed its connection.
const HANG_UP_TIMEOUT: Duration = Duration::from_millis(800);

/// The number of accusers that confirm a suspicion. Each missing accuser adds one more timeout.
const ACCUSERS_MAX: usize = 3;

#[derive(Default)]
pub(crate) struct FailureDetector {
    monitored: BTreeMap<NodeId, MonitoredMember>,
    /// Suspicions of live members only, valid for their current versions.
    suspicions: BTreeMap<NodeId, Suspicion>,
}

/// A member that this node monitors.
struct MonitoredMember {
    last_message_at: Duration,
    probed_at: Duration,
    /// The slowness in the member's last heartbeat.
    slowness: u8,
    /// Additional silence that is tolerated.
    grace: Duration,
}

impl MonitoredMember {
    fn new(now: Duration) -> MonitoredMember {
        MonitoredMember { last_message_at: now, probed_at: now, slowness: 0, grace: Duration::ZERO }
    }

    fn silent_since(&self) -> Duration {
        self.last_message_at + self.grace
    }
}

struct Suspicion {
    since: Duration,
    /// Never empty.
    accusers: Vec<u64>,
    hung_up: bool,
    /// The highest slowness that any accuser reports for the suspect.
    slowness: u8,
    /// True if the suspicion needs no further accusers.
    is_conclusive: bool,
}

/// The monitored members that have been silent for too long.
#[derive(Default)]
pub(crate) struct OverdueMembers {
    pub(crate) to_probe: Vec<NodeId>,
    pub(crate) to_suspect: Vec<NodeId>,
    /// The number of peers whose heartbeat is late.
    pub(crate) late_peers: usize,
}

impl FailureDetector {
    /// Replaces the set of monitored members, each with its grace period.
    pub(crate) fn set_monitored(&mut self, now: Duration, nodes: Vec<(NodeId, Duration)>) {
        let mut previous = std::mem::take(&mut self.monitored);
        for (node, grace) in nodes {
            self.monitored
                .entry(node)
                .or_insert_with(|| previous.remove(&node).unwrap_or(MonitoredMember::new(now)))
                .grace = grace;
        }
    }

    pub(crate) fn is_monitoring(&self, node: NodeId) -> bool {
        self.monitored.contains_key(&node)
    }

    /// Records a message from a member. This restarts the timeout of a suspicion, but does not refute it.
    pub(crate) fn record_message(&mut self, now: Duration, node: NodeId) {
        if let Some(member) = self.monitored.get_mut(&node) {
            member.last_message_at = now;
        }
        if let Some(suspicion) = self.suspicions.get_mut(&node) {
            (suspicion.since, suspicion.hung_up, suspicion.is_conclusive) = (now, false, false);
        }
    }

    pub(crate) fn slowness_of(&self, node: NodeId) -> u8 {
        self.monitored.get(&node).map_or(0, |member| member.slowness)
    }

    /// Records a peer's slowness, and starts monitoring the peer if necessary.
    pub(crate) fn set_slowness(&mut self, now: Duration, node: NodeId, slowness: u8) {
        self.monitored.entry(node).or_insert(MonitoredMember::new(now)).slowness = slowness;
    }

    /// Starts or confirms a suspicion. Returns true if the change should be gossiped.
    pub(crate) fn accuse(&mut self, now: Duration, node: NodeId, accuser: u64, hung_up: bool, slowness: u8) -> bool {
        let new = Suspicion { since: now, accusers: Vec::new(), hung_up, slowness, is_conclusive: false };
        let suspicion = self.suspicions.entry(node).or_insert(new);
        suspicion.hung_up |= hung_up;
        suspicion.slowness = suspicion.slowness.max(slowness);
        let is_new_info = suspicion.accusers.len() < ACCUSERS_MAX && !suspicion.accusers.contains(&accuser);
        if is_new_info {
            suspicion.accusers.push(accuser);
        }
        is_new_info
    }

    /// Marks a suspicion as needing no further accusers.
    pub(crate) fn mark_conclusive(&mut self, node: NodeId) {
        if let Some(suspicion) = self.suspicions.get_mut(&node) {
            suspicion.is_conclusive = true;
        }
    }

    pub(crate) fn drop_suspicion(&mut self, node: NodeId) {
        self.suspicions.remove(&node);
    }

    /// The state of a live member.
    pub(crate) fn state(&self, node: NodeId) -> State {
        let suspicion = self.suspicions.get(&node);
        suspicion.map_or(State::Alive, |suspicion| State::Suspect {
            accuser: suspicion.accusers[0],
            hung_up: suspicion.hung_up,
            slowness: suspicion.slowness,
        })
    }

    pub(crate) fn overdue(&mut self, now: Duration, slowness: u8, is_peer: impl Fn(NodeId) -> bool) -> OverdueMembers {
        let mut overdue = OverdueMembers::default();
        for (&node, member) in
            self.monitored.iter_mut().filter(|(_, member)| now >= member.silent_since() + PROBE_AFTER)
        {
            overdue.late_peers += usize::from(
                is_peer(node) && now >= member.silent_since() + scale_timeout(PROBE_AFTER, member.slowness),
            );
            let factor = if is_peer(node) { 1 } else { UNCONNECTED_FACTOR };
            let slowness = slowness.max(member.slowness);
            if now >= member.silent_since().max(member.probed_at) + scale_timeout(PROBE_AFTER * factor, slowness) {
                member.probed_at = now;
                overdue.to_probe.push(node);
            }
            if now >= member.silent_since() + scale_timeout(SUSPECT_AFTER * factor, slowness) {
                overdue.to_suspect.push(node);
            }
        }
        overdue
    }

    /// The suspects whose timeout has expired, in a mesh of `nodes` nodes.
    pub(crate) fn expired(&self, now: Duration, slowness: u8, nodes: usize) -> Vec<(NodeId, Departure)> {
        let size_factor = (nodes as f64).log10().max(1.0);
        let accusers_expected = ACCUSERS_MAX.min(nodes.saturating_sub(1));
        let if_expired = |(&node, suspicion): (&NodeId, &Suspicion)| {
            let (timeout, departure) = if suspicion.hung_up {
                (scale_timeout(HANG_UP_TIMEOUT, slowness), Departure::Ended)
            } else {
                let suspect_slowness = self.slowness_of(node).max(suspicion.slowness);
                (scale_timeout(SUSPICION_TIMEOUT, slowness.max(suspect_slowness)), Departure::Silent)
            };
            let missing_accusers =
                if suspicion.is_conclusive { 0 } else { accusers_expected.saturating_sub(suspicion.accusers.len()) };
            let member = self.monitored.get(&node).filter(|member| !suspicion.hung_up && !member.grace.is_zero());
            let since = member.map_or(suspicion.since, |member| member.silent_since().max(suspicion.since));
            (now >= since + timeout.mul_f64(size_factor * (1 + missing_accusers) as f64)).then_some((node, departure))
        };
        self.suspicions.iter().filter_map(if_expired).collect()
    }
}

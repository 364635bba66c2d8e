//! Judges members by their writes, since one with a hung disk still exchanges heartbeats.
//!
//! Each member times its writes, probes its disk while it has none, and reports the result with its answers. From
//! that, the leader decides whether the cluster is stalled, and whether the others would do better without it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use tokio::time::Instant;

use crate::conflict::ServiceSpan;
use crate::network::QuorumRpc;
use crate::node::configs;
use crate::raft::Metrics;
use crate::shared::QuorumShared;
use crate::store::DiskLatency;

/// How many times faster than the leader's a disk must be to count as better. A write has up to four syncs, and a probe
/// has one.
const BETTER_FACTOR: u32 = 5;
/// The time for which a member's report is kept.
const REPORT_TTL: Duration = Duration::from_secs(10);

/// What a member adds to its heartbeats and answers.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HealthReport {
    disk: DiskLatency,
    /// The leader's verdict on the cluster.
    pub(crate) is_stalled: bool,
    service: Option<ServiceSpan>,
}

/// What a node knows of the health of the others.
#[derive(Default)]
pub(crate) struct Health {
    /// The last report of each member, with the time of its arrival.
    disks: Mutex<BTreeMap<NodeId, (DiskLatency, Instant)>>,
    /// The verdict of this leader, or of the last heartbeat.
    is_stalled: AtomicBool,
    /// The time of the last heartbeat of a leader that commits without this node.
    dispensable_at: Mutex<Option<Instant>>,
}

impl Health {
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    pub(crate) fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// The members that have reported lately, the latest first.
    pub(crate) fn reporting_members(&self) -> Vec<NodeId> {
        let mut disks = self.disks.lock();
        disks.retain(|_, (_, arrived)| arrived.elapsed() < REPORT_TTL);
        let mut members: Vec<NodeId> = disks.keys().copied().collect();
        members.sort_by_key(|node| std::cmp::Reverse(disks[node].1));
        members
    }
}

impl QuorumRpc {
    pub(crate) fn health_report(&self) -> HealthReport {
        HealthReport {
            disk: self.store.latency.current(),
            is_stalled: self.health.is_stalled(),
            service: self.service.span(),
        }
    }

    pub(crate) fn record_report(&self, member: NodeId, report: HealthReport) {
        if let Some(span) = report.service {
            self.service.merge(span);
        }
        let now = Instant::now();
        let mut disks = self.health.disks.lock();
        disks.retain(|_, (_, arrived)| now < *arrived + REPORT_TTL);
        disks.insert(member, (report.disk, now));
    }
}

impl QuorumShared {
    /// The latency of a member's disk. `None` if it does not answer.
    pub(crate) fn disk_of(&self, node: NodeId) -> Option<DiskLatency> {
        if node == self.config.node {
            return Some(self.store.latency.current());
        }
        let (disk, arrived) = *self.rpc.health.disks.lock().get(&node)?;
        Some(DiskLatency { idle: disk.idle.saturating_add(arrived.elapsed()), ..disk })
    }

    pub(crate) fn has_hung_disk(&self, node: NodeId) -> bool {
        self.disk_of(node).is_some_and(|disk| disk.pending >= self.config.timeouts.hung_write())
    }

    pub(crate) fn has_slow_disk(&self, node: NodeId) -> bool {
        self.disk_of(node).is_some_and(|disk| disk.expected() >= self.config.timeouts.slow_write())
    }

    /// Returns whether openraft waits for a hung write. Whatever it is given meanwhile piles up.
    pub(crate) fn is_write_hung(&self) -> bool {
        self.store.latency.data_wait() >= Some(self.config.timeouts.hung_write())
    }

    /// Notes a heartbeat of a leader with a quorum. During a hung write, openraft does not learn of such a leader.
    pub(crate) fn note_leader_health(&self, report: Option<HealthReport>, lagging: &[NodeId]) {
        let is_dispensable = report.is_some_and(|report| !report.is_stalled) && lagging == [self.config.node];
        *self.rpc.health.dispensable_at.lock() = is_dispensable.then(Instant::now);
    }

    pub(crate) fn is_dispensable(&self, now: Instant) -> bool {
        let noted_at = *self.rpc.health.dispensable_at.lock();
        self.is_write_hung() && noted_at.is_some_and(|at| now < at + self.config.timeouts.lease)
    }

    /// Returns whether this leader's next commit would stall, even if none is waiting.
    pub(crate) fn cannot_commit(&self, metrics: &Metrics, now: Instant) -> bool {
        let can_write =
            |node| self.disk_of(node).is_none_or(|disk| disk.pending < self.config.timeouts.stalled_commit());
        let lacks_writers = self.has_lease(metrics, now) && !self.has_majority(metrics, now, can_write);
        lacks_writers || !can_write(self.config.node) || self.store.disk_full().is_some()
    }

    /// The reason why this leader should resign, if the other voters can do better.
    pub(crate) fn reason_to_resign(&self, metrics: &Metrics, now: Instant) -> Option<&'static str> {
        let timeouts = self.config.timeouts;
        let own = self.store.latency.current();
        let is_other = |node| node != self.config.node;
        if self.rpc.table.as_ref().is_some_and(|table| table.take_read_failure()) {
            let is_healthy = |node| is_other(node) && !self.has_slow_disk(node);
            return self.has_majority(metrics, now, is_healthy).then_some("its table cannot be read");
        }
        // Running jobs need no write, and their spills may keep the disk busy. A failover would only delay them.
        let needs_disk = self.store.latency.data_wait().is_some() || self.store.hard_state().needs_table();
        let (delay, reason) = match own {
            _ if !needs_disk => return None,
            DiskLatency { pending, .. } if pending >= timeouts.hung_write() => (pending, "its disk hangs"),
            DiskLatency { sustained, .. } if sustained >= timeouts.slow_write() => (sustained, "its disk is slow"),
            _ => return None,
        };
        let is_better = |node| match self.disk_of(node) {
            // A write from before the trouble proves nothing, since all disks may have the same.
            Some(disk) => disk.expected() < delay / BETTER_FACTOR && disk.idle < delay * 3 / 4,
            None => delay >= timeouts.stalled_commit(),
        };
        self.has_majority(metrics, now, |node| is_other(node) && is_better(node)).then_some(reason)
    }

    /// Returns whether a majority of the voters answers this leader and meets the condition.
    fn has_majority(&self, metrics: &Metrics, now: Instant, condition: impl Fn(NodeId) -> bool) -> bool {
        let answers = |node| {
            node == self.config.node
                || self.rpc.lease.has_acked(metrics.current_term, node, now, self.config.timeouts.lease)
        };
        let count =
            |voters: &BTreeSet<NodeId>| voters.iter().filter(|node| answers(**node) && condition(**node)).count();
        configs(metrics).iter().all(|voters| count(voters) * 2 > voters.len())
    }

    /// Describes the hung disks that this node knows of, for the operator.
    pub(crate) fn describe_hung_disks(&self) -> Vec<String> {
        let mut members = self.rpc.health.reporting_members();
        members.sort();
        members.retain(|node| self.has_hung_disk(*node));
        let mut problems = Vec::from_iter(members.iter().map(|node| format!("the disk of node {node} hangs")));
        if self.has_hung_disk(self.config.node) {
            problems.push(format!("this node's disk hangs: a write to {} does not finish", self.store.path()));
        }
        problems
    }
}

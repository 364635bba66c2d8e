//! The state that a node's handles share with its driver, and the [`View`] derived from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft::ServerState;
use parking_lot::Mutex;
use starling_core::election::Rank;
use starling_core::ids::{NodeId, Term};
use starling_core::protocol::V16;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::answer::IncomingSnapshot;
use crate::config::QuorumConfig;
use crate::conflict::{Resolution, Rival};
use crate::error::ProposeError;
use crate::handover::Departure;
use crate::machine::AppliedLedger;
use crate::network::QuorumRpc;
use crate::node::configs;
use crate::raft::{Metrics, Raft};
use crate::store::QuorumStore;
use crate::view::{NO_LEADER, NO_QUORUM, PROBLEM_SEPARATOR, View};

/// The state that the handles of a node share with its driver.
pub(crate) struct QuorumShared {
    pub(crate) config: QuorumConfig,
    pub(crate) raft: Raft,
    pub(crate) metrics: watch::Receiver<Metrics>,
    pub(crate) rpc: Arc<QuorumRpc>,
    pub(crate) store: Arc<QuorumStore>,
    pub(crate) applied: Arc<AppliedLedger>,
    pub(crate) view: watch::Sender<View>,
    pub(crate) hints: Mutex<MeshHints>,
    /// Wakes the driver when there is something for it to do.
    pub(crate) wake: Notify,
    /// The time until which this leader waits for another voter to be elected. `None` unless it is handing over.
    pub(crate) transfer_deadline: Mutex<Option<Instant>>,
    /// The number of voters, including this node, that responded in its last pre-vote round.
    pub(crate) responsive_voters: Mutex<Option<usize>>,
    /// Locked while the node bootstraps or joins a cluster.
    pub(crate) bootstrap_lock: tokio::sync::Mutex<()>,
    /// Locked while the membership changes.
    pub(crate) membership_lock: tokio::sync::Mutex<()>,
    pub(crate) incoming_snapshot: tokio::sync::Mutex<IncomingSnapshot>,
    /// The members that have told this leader that they leave, and have not answered since.
    pub(crate) leaving: Mutex<BTreeMap<NodeId, Departure>>,
    /// True once this node is about to stop. It then does not take over from a leader.
    pub(crate) is_leaving: AtomicBool,
    /// The nodes that this leader does not promote, because they are being retired.
    pub(crate) retiring: Mutex<BTreeSet<NodeId>>,
    /// What the driver must do about another cluster, or about a rollback.
    pub(crate) resolution: Mutex<Option<Resolution>>,
    /// The restored cluster that this node has met while it had no quorum.
    pub(crate) rival: Mutex<Option<Rival>>,
    pub(crate) started_at: Instant,
}

/// The nodes that the mesh has reported.
#[derive(Clone, Default)]
pub(crate) struct MeshHints {
    /// The nodes that could vote, including this one.
    pub(crate) live: Vec<(NodeId, Rank)>,
    /// The nodes that are gone.
    pub(crate) down: BTreeSet<NodeId>,
    /// True until the mesh has tried all addresses that it was given.
    pub(crate) is_searching: bool,
}

impl QuorumShared {
    pub(crate) fn metrics(&self) -> Metrics {
        self.metrics.borrow().clone()
    }

    pub(crate) fn set_candidates(&self, mut live: Vec<(NodeId, Rank)>) {
        let local = (self.config.node, self.config.rank);
        live.retain(|(node, _)| *node != local.0);
        live.push(local);
        let mut hints = self.hints.lock();
        hints.down.retain(|down| live.iter().all(|(node, _)| node != down));
        hints.live = live;
        drop(hints);
        self.wake.notify_one();
    }

    pub(crate) fn set_down(&self, node: NodeId) {
        let mut hints = self.hints.lock();
        hints.live.retain(|(other, _)| *other != node || node == self.config.node);
        hints.down.insert(node);
        drop(hints);
        self.retiring.lock().remove(&node);
        self.wake.notify_one();
    }

    /// Returns whether openraft runs. It reports the error with which it stops, but not a panic.
    pub(crate) fn is_running(&self) -> bool {
        self.metrics.has_changed().is_ok() && self.metrics.borrow().running_state.is_ok()
    }

    /// Returns whether this node is the elected leader, with or without a quorum.
    pub(crate) fn is_elected(&self, metrics: &Metrics) -> bool {
        metrics.running_state.is_ok()
            && self.metrics.has_changed().is_ok()
            && metrics.state == ServerState::Leader
            && metrics.current_leader == Some(self.config.node)
            && metrics.vote.committed
    }

    /// Returns whether a quorum has answered this leader within its lease.
    pub(crate) fn has_lease(&self, metrics: &Metrics, now: Instant) -> bool {
        let (term, node) = (metrics.current_term, self.config.node);
        self.rpc.lease.is_held(term, node, configs(metrics), now, self.config.timeouts.lease)
    }

    /// Returns whether this node is the only voter.
    pub(crate) fn is_only_voter(&self, metrics: &Metrics) -> bool {
        let configs = configs(metrics);
        let is_only_self = |voters: &BTreeSet<NodeId>| voters.len() == 1 && voters.contains(&self.config.node);
        !configs.is_empty() && configs.iter().all(is_only_self)
    }

    /// Returns whether a write that other voters rely on is waiting for disk space. A single voter remains the leader
    /// in that case, but adds no entries.
    pub(crate) fn is_blocked_on_disk(&self, metrics: &Metrics) -> bool {
        self.store.disk_full().is_some() && !self.is_only_voter(metrics)
    }

    pub(crate) fn has_leader_lease(&self, now: Instant) -> Option<Term> {
        let metrics = self.metrics();
        let term = metrics.current_term;
        let leads = self.is_elected(&metrics)
            && metrics.last_applied.is_some_and(|id| id.leader_id.term == term)
            && self.transfer_deadline.lock().is_none()
            && self.has_lease(&metrics, now)
            && self.store.failure().is_none()
            && self.store.halted().is_none()
            && !self.is_blocked_on_disk(&metrics);
        leads.then_some(Term(term))
    }

    pub(crate) fn not_leader_error(&self) -> ProposeError {
        let metrics = self.metrics();
        if !self.is_running() {
            ProposeError::Closed
        } else if let Some(reason) = self.store.disk_full() {
            ProposeError::Full(reason)
        } else if self.is_elected(&metrics) && !self.has_resigned(&metrics) && self.transfer_deadline.lock().is_none() {
            ProposeError::NoQuorum
        } else {
            let leader = metrics.current_leader.filter(|leader| *leader != self.config.node);
            ProposeError::NotLeader { leader }
        }
    }

    /// Returns whether this node has heard from its leader within the follower's lease.
    pub(crate) fn follows(&self, metrics: &Metrics, now: Instant) -> bool {
        let is_other_leader = metrics.current_leader.is_some_and(|leader| leader != self.config.node);
        is_other_leader && self.rpc.lease.leader_silence(now) <= self.config.timeouts.follower_lease()
    }

    /// The reason why this node cannot participate, if there is one.
    pub(crate) fn problem(&self) -> Option<String> {
        if let Some(reason) = self.store.halted() {
            return Some(reason);
        }
        if let Some(failure) = self.store.failure() {
            return Some(format!("this node neither votes nor leads until it is started again: {failure}"));
        }
        if let Some(full) = self.store.disk_full() {
            let metrics = self.metrics();
            let consequence = match self.is_only_voter(&metrics) {
                true => "nothing new is stored until there is disk space",
                false => "this node neither votes nor leads until there is disk space",
            };
            return Some(format!("{consequence}, and it retries automatically: {full}"));
        }
        let local_problem = self.metrics.borrow().running_state.clone().err();
        let reason = local_problem.map(|error| error.to_string());
        (!self.is_running()).then(|| {
            format!("the quorum has stopped on this node: {}", reason.as_deref().unwrap_or("openraft has panicked"))
        })
    }

    /// See [`Quorum::failure`](crate::Quorum::failure).
    pub(crate) fn failure(&self) -> Option<String> {
        let has_failed = self.store.failure().is_some() || !self.is_running();
        if has_failed && self.store.halted().is_none() { self.problem() } else { None }
    }

    pub(crate) fn update_view(&self) {
        let view = self.current_view(Instant::now());
        self.view.send_if_modified(|last| {
            let is_changed = *last != view;
            *last = view;
            is_changed
        });
    }

    pub(crate) fn current_view(&self, now: Instant) -> View {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let (voters, learners): (Vec<_>, Vec<_>) =
            (membership.voter_ids().collect(), membership.learner_ids().collect());
        let local_problem = self.problem();
        let is_elected = self.is_elected(&metrics);
        let leads = self.has_leader_lease(now);
        let is_following = local_problem.is_none() && self.follows(&metrics, now);
        let follows = is_following && self.rpc.lease.leader_had_quorum(now, self.config.timeouts.follower_lease());
        let has_quorum = local_problem.is_none() && if is_elected { self.has_lease(&metrics, now) } else { follows };
        let leader = if follows { metrics.current_leader } else { leads.map(|_| self.config.node) };
        let has_lost_quorum = !has_quorum && voters.contains(&self.config.node);
        let is_cluster_stalled = leader.is_some() && self.rpc.health.is_stalled();
        let problem = local_problem.or_else(|| {
            let no_quorum =
                has_lost_quorum.then(|| self.describe_lost_quorum(&metrics, &voters, is_elected, is_following, now));
            let mut problems = self.describe_hung_disks();
            problems.extend(is_cluster_stalled.then(|| "the leader cannot commit".to_owned()));
            problems.extend(no_quorum);
            problems.extend(self.rpc.recent_problems(now));
            (!problems.is_empty()).then(|| problems.join(PROBLEM_SEPARATOR))
        });
        let committed = self.applied.membership();
        let is_changing = leader.is_some() && (configs(&metrics).len() > 1 || committed != *metrics.membership_config);
        let former_voters = committed.membership().get_joint_config().first().or(configs(&metrics).first());
        let former_voters = former_voters.cloned().unwrap_or_default();
        let has_table = self.store.hard_state().needs_table();
        let founded = Some(self.applied.ledger().terms_after).filter(|term| *term != Term::default());
        View {
            term: Term(metrics.current_term),
            leader,
            is_leader: leads.is_some(),
            has_quorum,
            is_stalled: is_cluster_stalled
                || self.store.latency.current().pending >= self.config.timeouts.stalled_commit(),
            is_dispensable: self.is_dispensable(now),
            is_bound: (has_table && self.store.has_data()) || (has_quorum && voters.len() > 1),
            settled_voters: if is_changing { former_voters.into_iter().collect() } else { voters.clone() },
            voters,
            learners,
            lagging: if leader.is_some() { self.rpc.lagging.lock().clone() } else { Vec::new() },
            founded: founded.or_else(|| self.store.founding_term()).unwrap_or_default(),
            has_table,
            needs_protocol_16: self.store.hard_state().log_protocol() >= Some(V16),
            is_halted: self.store.halted().is_some() && !self.is_rolled_back(),
            problem,
        }
    }

    fn describe_lost_quorum(
        &self,
        metrics: &Metrics,
        voters: &[NodeId],
        is_elected: bool,
        is_following: bool,
        now: Instant,
    ) -> String {
        let acked_followers = || {
            let voters = voters.iter().copied().filter(|voter| *voter != self.config.node).collect();
            self.rpc.lease.count_acks(metrics.current_term, &voters, now, self.config.timeouts.lease)
        };
        let responsive = if is_elected {
            1 + acked_followers()
        } else {
            self.responsive_voters.lock().unwrap_or(1 + usize::from(is_following))
        };
        if responsive * 2 > voters.len() {
            format!("{NO_LEADER}: {responsive} of {} voters answer", voters.len())
        } else {
            format!("{NO_QUORUM}: {responsive} of {} voters answers", voters.len())
        }
    }
}

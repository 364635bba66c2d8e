//! The timer loop of a Raft node: sends the leader's heartbeats, starts an election when there is no leader, and
//! replaces failed voters. Everything else happens inside openraft or in the request handlers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use starling_core::election;
use starling_core::ids::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::compaction::Compaction;
use crate::conflict::Resolution;
use crate::members::{self, MembershipChange};
use crate::node::configs;
use crate::raft::{AppendRequest, AppendResponse, LogId, Metrics, Vote};
use crate::shared::QuorumShared;
use crate::wire::{QuorumAnswer, QuorumRequest};

/// The number of this driver's heartbeats per openraft heartbeat. Openraft's heartbeats carry the commit index, in case
/// a follower has missed it.
const HEARTBEATS_PER_RAFT_HEARTBEAT: u32 = 4;

/// The reason why the driver has returned.
#[derive(PartialEq, Eq)]
pub(crate) enum DriverEnd {
    /// Openraft has stopped.
    Stopped,
    /// The node must [abandon](Resolution::Abandon) its cluster.
    Abandoned,
}

/// Runs until the node must stop or start again, or until this task is aborted.
pub(crate) async fn run(shared: Arc<QuorumShared>) -> DriverEnd {
    let mut metrics = shared.metrics.clone();
    let mut driver = QuorumDriver::new(shared);
    loop {
        let tick = Instant::now() + driver.shared.config.timeouts.lease / 4;
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() { break },
            () = driver.shared.wake.notified() => {}
            Some(outcome) = driver.tasks.join_next() => {
                driver.handle_outcome(outcome.unwrap_or(BackgroundOutcome::Nothing));
            }
            () = sleep_until(tick.min(driver.wake_at)) => {}
        }
        metrics.mark_unchanged();
        driver.shared.reconsider_rival();
        let resolution = driver.shared.resolution.lock().take();
        match resolution {
            Some(Resolution::Abandon) => return DriverEnd::Abandoned,
            Some(Resolution::Halt(reason)) => driver.shared.halt(reason).await,
            None => {}
        }
        driver.wake_at = Instant::now() + driver.shared.config.timeouts.lease / 4;
        if driver.shared.is_running() && driver.shared.store.halted().is_none() {
            driver.step(Instant::now()).await;
        }
        driver.report_failure();
        driver.shared.update_view();
        driver.shared.record_service();
    }
    driver.report_failure();
    driver.shared.update_view();
    DriverEnd::Stopped
}

/// The last entry of a leader's log, if the leader has applied it and all members have stored it.
fn idle_log_end(metrics: &Metrics) -> Option<LogId> {
    let end = metrics.last_applied.filter(|applied| Some(applied.index) == metrics.last_log_index)?;
    metrics.replication.as_ref()?.values().all(|matching| *matching == Some(end)).then_some(end)
}

/// The outcome of a background task of the driver.
enum BackgroundOutcome {
    Nothing,
    /// A pre-vote round has finished.
    PreVoted {
        can_win: bool,
    },
    /// The membership change has succeeded, failed or timed out.
    MembersChanged,
    Probed,
    /// The other nodes were asked whether this node's unused cluster may begin to serve.
    Surveyed {
        may_serve: bool,
    },
}

struct QuorumDriver {
    shared: Arc<QuorumShared>,
    tasks: JoinSet<BackgroundOutcome>,
    /// The latest time at which the driver runs its next step.
    wake_at: Instant,
    heartbeat_at: Instant,
    heartbeats: u32,
    campaign_at: Instant,
    /// The last vote that this node has seen.
    vote: Vote,
    /// The number of election attempts since this node last heard from a leader.
    election_attempts: u32,
    is_pre_voting: bool,
    is_changing_members: bool,
    member_change_at: Instant,
    /// The time since which new learners have waited to be added.
    learners_wanted_at: Option<Instant>,
    compaction: Compaction,
    /// The earliest time at which nodes of other clusters are asked again.
    strangers_at: Instant,
    /// The term that `leading_since` and `last_answers` belong to.
    term: u64,
    /// The time at which this node began to lead in `term`.
    leading_since: Instant,
    /// The time at which each member last answered this leader.
    last_answers: BTreeMap<NodeId, Instant>,
    /// The time since which a pinned voter has been ready to lead instead of this node.
    transfer_ready_since: Option<Instant>,
    /// The earliest time for the next handover, after one has failed.
    next_transfer_at: Instant,
    next_resignation_at: Instant,
    /// The last applied entry, and the time since which this leader has waited for the next one.
    awaited_commit: Option<(Option<LogId>, Instant)>,
    is_probing: bool,
    is_surveying: bool,
    has_reported_failure: bool,
}

impl QuorumDriver {
    fn new(shared: Arc<QuorumShared>) -> QuorumDriver {
        let now = Instant::now();
        QuorumDriver {
            shared,
            tasks: JoinSet::new(),
            wake_at: now,
            heartbeat_at: now,
            heartbeats: 0,
            campaign_at: now,
            vote: Vote::default(),
            election_attempts: 0,
            is_pre_voting: false,
            is_changing_members: false,
            member_change_at: now,
            learners_wanted_at: None,
            compaction: Compaction::new(now),
            strangers_at: now,
            term: 0,
            leading_since: now,
            last_answers: BTreeMap::new(),
            transfer_ready_since: None,
            next_transfer_at: now,
            next_resignation_at: now,
            awaited_commit: None,
            is_probing: false,
            is_surveying: false,
            has_reported_failure: false,
        }
    }

    /// Logs once that the disk or openraft has failed, since openraft's own errors are [demoted](crate::demotion).
    fn report_failure(&mut self) {
        if !self.has_reported_failure
            && let Some(failure) = self.shared.failure()
            && !self.shared.store.is_stopping()
        {
            self.has_reported_failure = true;
            tracing::error!("{failure}");
        }
    }

    fn handle_outcome(&mut self, outcome: BackgroundOutcome) {
        match outcome {
            BackgroundOutcome::Nothing => {}
            BackgroundOutcome::PreVoted { can_win } => {
                self.is_pre_voting = false;
                if can_win {
                    self.campaign(Instant::now(), self.shared.config.timeouts.follower_lease());
                }
            }
            BackgroundOutcome::MembersChanged => self.is_changing_members = false,
            BackgroundOutcome::Probed => self.is_probing = false,
            BackgroundOutcome::Surveyed { may_serve } => {
                self.is_surveying = false;
                if may_serve && self.shared.resolution.lock().is_none() && self.shared.store.halted().is_none() {
                    self.campaign_alone(Instant::now());
                }
            }
        }
    }

    async fn step(&mut self, now: Instant) {
        let metrics = self.shared.metrics();
        if self.shared.is_blocked_on_disk(&metrics) {
            // Let the other voters elect another leader.
            return;
        }
        self.probe_idle_disk();
        if self.shared.is_elected(&metrics) {
            self.step_as_leader(&metrics, now).await;
        } else {
            self.transfer_ready_since = None;
            *self.shared.transfer_deadline.lock() = None;
            self.awaited_commit = None;
            self.shared.leaving.lock().clear();
            self.shared.retiring.lock().clear();
            self.step_as_follower(&metrics, now);
        }
        self.ask_strangers(now);
        self.compaction.step(&self.shared, &metrics, now).await;
    }

    fn probe_idle_disk(&mut self) {
        let disk = self.shared.store.latency.current();
        if self.is_probing || !disk.pending.is_zero() || disk.idle < self.shared.config.timeouts.probe_interval() {
            return;
        }
        self.is_probing = true;
        let store = Arc::clone(&self.shared.store);
        self.tasks.spawn(async move {
            store.probe().await;
            BackgroundOutcome::Probed
        });
    }

    fn ask_strangers(&mut self, now: Instant) {
        if now < self.strangers_at {
            return;
        }
        for node in std::mem::take(&mut *self.shared.rpc.strangers.lock()) {
            self.strangers_at = now + self.shared.config.timeouts.heartbeat;
            let shared = Arc::clone(&self.shared);
            self.tasks.spawn(async move {
                shared.compare_clusters(node).await;
                BackgroundOutcome::Nothing
            });
        }
    }

    /// Makes the next step run at this time at the latest.
    fn wake_by(&mut self, at: Instant) {
        self.wake_at = self.wake_at.min(at);
    }

    async fn step_as_leader(&mut self, metrics: &Metrics, now: Instant) {
        if self.term != metrics.current_term {
            self.term = metrics.current_term;
            self.last_answers = metrics.membership_config.nodes().map(|(node, _)| (*node, now)).collect();
            (self.leading_since, self.heartbeat_at, self.election_attempts, self.transfer_ready_since) =
                (now, now, 0, None);
        }
        let members = metrics.membership_config.nodes().map(|(node, _)| *node);
        *self.shared.rpc.lagging.lock() = members.filter(|node| !self.is_ready(metrics, *node, now)).collect();
        self.watch_commits(metrics, now);
        if self.shared.has_resigned(metrics) {
            // Without heartbeats, the voters elect a leader even if no successor takes over.
            return;
        }
        let deadline = *self.shared.transfer_deadline.lock();
        if let Some(deadline) = deadline {
            if now < deadline {
                return self.wake_by(deadline);
            }
            // During a hung write, this node does not learn of its successor.
            if !self.shared.is_write_hung() {
                tracing::warn!("no other node took over, so this node stays the leader");
            }
            *self.shared.transfer_deadline.lock() = None;
            self.next_transfer_at = now + self.shared.config.timeouts.replace_voter_after;
        }
        if now >= self.heartbeat_at {
            self.heartbeat_at = now + self.shared.config.timeouts.heartbeat;
            self.send_heartbeats(metrics, now);
            self.heartbeats = self.heartbeats.wrapping_add(1);
            // While openraft waits for the disk it would queue these heartbeats, and send them all afterwards.
            if self.heartbeats.is_multiple_of(HEARTBEATS_PER_RAFT_HEARTBEAT)
                && self.shared.store.disk_full().is_none()
                && !self.shared.is_write_hung()
            {
                // Only openraft's own requests find out whether a member has its lost entries back.
                match idle_log_end(metrics).filter(|_| !self.has_rolled_back_member(metrics)) {
                    Some(end) => self.repeat_commit(metrics, end),
                    None => drop(self.shared.raft.trigger_heartbeat().await),
                }
            }
        }
        self.wake_by(self.heartbeat_at);
        if self.shared.has_leader_lease(now).is_some() {
            self.maintain_members(metrics, now);
            self.transfer_to_pinned_voter(metrics, now);
        }
        if now >= self.next_resignation_at
            && let Some(reason) = self.shared.reason_to_resign(metrics, now)
        {
            tracing::warn!("this node resigns as the leader: {reason}");
            let election_time = self.shared.config.timeouts.follower_lease() * 4;
            *self.shared.transfer_deadline.lock() = Some(now + election_time);
            self.next_resignation_at = now + election_time * 2;
        }
    }

    fn has_rolled_back_member(&self, metrics: &Metrics) -> bool {
        let mut members = metrics.membership_config.nodes();
        members.any(|(node, _)| self.shared.rpc.acknowledged.lost(self.term, *node).is_some())
    }

    /// Decides whether the cluster is stalled.
    fn watch_commits(&mut self, metrics: &Metrics, now: Instant) {
        let applied = metrics.last_applied;
        self.awaited_commit.take_if(|(before, _)| *before != applied);
        if metrics.last_log_index > applied.map(|id| id.index) {
            self.awaited_commit.get_or_insert((applied, now));
        }
        let time_limit = self.shared.config.timeouts.stalled_commit();
        let is_overdue = self.awaited_commit.is_some_and(|(_, since)| now >= since + time_limit);
        self.shared.rpc.health.set_stalled(is_overdue || self.shared.cannot_commit(metrics, now));
    }

    /// Sends all members a heartbeat, which reports whether this leader has a quorum. A newly elected leader has one.
    fn send_heartbeats(&mut self, metrics: &Metrics, now: Instant) {
        let is_newly_elected = now.saturating_duration_since(self.leading_since) < self.shared.config.timeouts.lease;
        let has_quorum = is_newly_elected || self.shared.has_lease(metrics, now);
        let members = metrics.membership_config.nodes().map(|(node, _)| *node);
        for to in members.filter(|node| *node != self.shared.config.node) {
            let (shared, vote) = (Arc::clone(&self.shared), metrics.vote);
            self.tasks.spawn(async move {
                if let Some(acknowledged) = shared.rpc.acknowledged.lost(vote.leader_id.term, to) {
                    // The member must not count towards the lease. One of protocol 15 refuses this request.
                    drop(shared.rpc.exchange(to, QuorumRequest::RolledBack { vote, acknowledged }).await);
                    return BackgroundOutcome::Nothing;
                }
                let answer = shared.rpc.send_request(to, QuorumRequest::Heartbeat { vote, has_quorum }).await;
                match answer {
                    Ok(QuorumAnswer::Heartbeat(AppendResponse::HigherVote(_))) => {
                        // Openraft's own heartbeat gets the same answer and makes this leader a follower.
                        if !shared.is_write_hung() {
                            let _ = shared.raft.trigger_heartbeat().await;
                        }
                    }
                    Ok(QuorumAnswer::Heartbeat(_)) => shared.rpc.lease.record_ack(vote.leader_id.term, to, now),
                    Ok(_) | Err(_) => {}
                }
                BackgroundOutcome::Nothing
            });
        }
    }

    /// Sends all members the request that openraft's heartbeat would send, since openraft logs each heartbeat that it is
    /// asked for at the level `INFO`. `end` is the last entry, which is committed.
    fn repeat_commit(&mut self, metrics: &Metrics, end: LogId) {
        let members = metrics.membership_config.nodes().map(|(node, _)| *node);
        for to in members.filter(|node| *node != self.shared.config.node) {
            let (shared, vote) = (Arc::clone(&self.shared), metrics.vote);
            self.tasks.spawn(async move {
                let request =
                    AppendRequest { vote, prev_log_id: Some(end), entries: Vec::new(), leader_commit: Some(end) };
                let answer = shared.rpc.send_request(to, QuorumRequest::Append(request)).await;
                let is_rejected = matches!(answer, Ok(QuorumAnswer::Append(answer)) if !answer.is_success());
                // The member has lost entries, or follows another leader. Openraft must get that answer itself.
                if is_rejected && !shared.is_write_hung() {
                    let _ = shared.raft.trigger_heartbeat().await;
                }
                BackgroundOutcome::Nothing
            });
        }
    }

    fn maintain_members(&mut self, metrics: &Metrics, now: Instant) {
        let timeouts = self.shared.config.timeouts;
        let members: BTreeSet<NodeId> = metrics.membership_config.nodes().map(|(node, _)| *node).collect();
        self.last_answers.retain(|node, _| members.contains(node));
        self.shared.rpc.protocols.lock().retain(|node, _| members.contains(node));
        self.shared.rpc.acknowledged.retain(|node| members.contains(node));
        let has_returned = |node: NodeId, left_at: Instant| {
            let since = now.saturating_duration_since(left_at + timeouts.lease);
            self.shared.rpc.lease.has_acked(self.term, node, now, since)
        };
        self.shared.leaving.lock().retain(|node, left| members.contains(node) && !has_returned(*node, left.at));
        for node in members {
            let is_responsive = self.shared.rpc.lease.has_acked(self.term, node, now, timeouts.lease);
            let last_answer = self.last_answers.entry(node).or_insert(now);
            if (is_responsive && !self.shared.has_hung_disk(node)) || node == self.shared.config.node {
                *last_answer = now;
            }
        }
        let can_write = self.shared.store.disk_full().is_none() && !self.shared.is_write_hung();
        if self.is_changing_members || now < self.member_change_at || !can_write {
            return;
        }
        let live = self.shared.hints.lock().live.clone();
        let retiring = self.shared.retiring.lock().clone();
        let is_ready = |node| self.is_ready(metrics, node, now) && !retiring.contains(&node);
        let is_gone = |node| {
            self.last_answers
                .get(&node)
                .is_some_and(|last_answer| now.saturating_duration_since(*last_answer) >= timeouts.replace_voter_after)
        };
        let leaving = self.shared.leaving.lock().clone();
        let change = members::next_change(metrics, &live, is_ready, is_gone, &leaving, self.shared.config.voters_max);
        let wanted_at = self.learners_wanted_at.take().unwrap_or(now);
        let Some(change) = change else { return };
        // A lease outlasts its voters, which may be back with empty disks. They must not join a cluster without a quorum.
        let is_confirmed =
            self.shared.rpc.lease.is_held(self.term, self.shared.config.node, configs(metrics), now, now - wanted_at);
        if matches!(change, MembershipChange::AddLearners(_)) && !is_confirmed {
            self.learners_wanted_at = Some(wanted_at);
            return;
        }
        tracing::info!(?change, "changing the quorum's membership");
        self.is_changing_members = true;
        self.member_change_at = now + timeouts.heartbeat;
        let shared = Arc::clone(&self.shared);
        self.tasks.spawn(async move {
            // The change is stale once the table has been created meanwhile, so it does not wait for the lock.
            if let Ok(_membership_guard) = shared.membership_lock.try_lock()
                && !shared.promotes_retiring_node(&change)
            {
                members::apply_change(&shared.raft, change, timeouts.lease * 4).await;
            }
            BackgroundOutcome::MembersChanged
        });
    }

    /// Returns whether the node is responsive, can write, and lags by at most a few log entries.
    fn is_ready(&self, metrics: &Metrics, node: NodeId, now: Instant) -> bool {
        let matching = metrics.replication.as_ref().and_then(|all| all.get(&node).copied().flatten());
        let is_caught_up = matching.map(|id| id.index + members::LAG_ENTRIES_MAX) >= metrics.last_log_index;
        let is_responsive = self.shared.rpc.lease.has_acked(self.term, node, now, self.shared.config.timeouts.lease);
        (node == self.shared.config.node || (is_caught_up && is_responsive)) && !self.shared.has_hung_disk(node)
    }

    /// Leadership transfer: steps down once a pinned voter has caught up. If that voter cannot be named as the successor,
    /// it wins the election because it has the shortest election delay.
    fn transfer_to_pinned_voter(&mut self, metrics: &Metrics, now: Instant) {
        let (node, timeouts) = (self.shared.config.node, self.shared.config.timeouts);
        let is_voter = |other: &NodeId| configs(metrics).iter().all(|voters| voters.contains(other));
        let is_successor = |(other, rank): &(NodeId, election::Rank)| {
            *other != node
                && rank.pinned
                && is_voter(other)
                && self.is_ready(metrics, *other, now)
                && !self.shared.has_slow_disk(*other)
        };
        let successor =
            self.shared.hints.lock().live.iter().find(|candidate| is_successor(candidate)).map(|(other, _)| *other);
        let Some(successor) = successor.filter(|_| !self.shared.config.rank.pinned && !self.is_changing_members) else {
            self.transfer_ready_since = None;
            return;
        };
        let since = *self.transfer_ready_since.get_or_insert(now);
        if now >= self.next_transfer_at.max(since + timeouts.hand_over_after) {
            tracing::info!(better = %successor, "handing over to a pinned node");
            *self.shared.transfer_deadline.lock() = Some(now + timeouts.follower_lease() * 4);
            if self.shared.successors().contains(&successor) {
                let shared = Arc::clone(&self.shared);
                self.tasks.spawn(async move {
                    shared.transfer_leadership(vec![successor]).await;
                    BackgroundOutcome::Nothing
                });
            }
        }
    }

    fn step_as_follower(&mut self, metrics: &Metrics, now: Instant) {
        let (node, timeouts) = (self.shared.config.node, self.shared.config.timeouts);
        let configs = configs(metrics);
        let voters: BTreeSet<NodeId> = configs.iter().flatten().copied().collect();
        if !voters.contains(&node) || self.shared.is_write_hung() {
            return;
        }
        if self.shared.is_only_voter(metrics) {
            if now >= self.campaign_at {
                if self.shared.store.is_unused() { self.survey(now) } else { self.campaign_alone(now) }
            }
            return self.wake_by(self.campaign_at);
        }
        if self.vote != metrics.vote {
            self.vote = metrics.vote;
            if metrics.vote.leader_id.voted_for != Some(node) {
                // The node that got this vote needs time to win the election.
                self.campaign_at = self.campaign_at.max(now + self.retry_delay(&voters));
            }
        }
        let delay = self.election_delay(metrics, &voters);
        let silence = self.shared.rpc.lease.leader_silence(now);
        if silence < timeouts.heartbeat {
            self.election_attempts = 0;
            *self.shared.responsive_voters.lock() = None;
        }
        let campaign_time = (now + delay.saturating_sub(silence)).max(self.campaign_at);
        if self.is_pre_voting {
            return;
        }
        if now < campaign_time {
            return self.wake_by(campaign_time);
        }
        self.election_attempts = self.election_attempts.saturating_add(1);
        self.is_pre_voting = true;
        self.campaign_at = now + self.retry_delay(&voters);
        self.pre_vote(metrics, voters);
    }

    fn campaign_alone(&mut self, now: Instant) {
        self.campaign(now, Duration::ZERO);
        self.campaign_at = now + self.shared.config.timeouts.lease;
    }

    fn survey(&mut self, now: Instant) {
        self.campaign_at = now + self.shared.config.timeouts.heartbeat;
        if !std::mem::replace(&mut self.is_surveying, true) {
            let shared = Arc::clone(&self.shared);
            self.tasks.spawn(async move { BackgroundOutcome::Surveyed { may_serve: shared.survey().await } });
        }
    }

    /// The election timeout: how long this node waits without hearing from a leader before it campaigns.
    fn election_delay(&self, metrics: &Metrics, voters: &BTreeSet<NodeId>) -> Duration {
        let timeouts = self.shared.config.timeouts;
        let hints = self.shared.hints.lock();
        let leader = metrics.current_leader.filter(|leader| *leader != self.shared.config.node);
        let is_down = leader.is_none_or(|leader| hints.down.contains(&leader));
        let margin = if is_down { Duration::from_millis(5) } else { timeouts.heartbeat };
        // Any voter with a healthy disk goes first.
        let margin = if self.shared.has_slow_disk(self.shared.config.node) { margin + timeouts.lease } else { margin };
        let position = election::position(self.shared.config.node, voters, &hints.live, leader);
        timeouts.follower_lease() + margin + timeouts.rank_delay * u32::try_from(position).unwrap_or(u32::MAX).min(16)
    }

    /// The backoff before the next election attempt. It grows with each attempt and differs between nodes, to break
    /// split votes.
    fn retry_delay(&self, voters: &BTreeSet<NodeId>) -> Duration {
        let timeouts = self.shared.config.timeouts;
        let hints = self.shared.hints.lock();
        let position = election::position(self.shared.config.node, voters, &hints.live, None);
        let jitter_seed = self
            .shared
            .config
            .node
            .0
            .iter()
            .fold(self.election_attempts, |sum, byte| sum.wrapping_mul(31).wrapping_add(u32::from(*byte)));
        let steps = 2 + u32::try_from(position).unwrap_or(0).min(8) + self.election_attempts.min(4);
        timeouts.rank_delay * steps + timeouts.rank_delay * (jitter_seed % 64) / 64
    }

    /// Runs a pre-vote round, so that this node campaigns only if it can win. A hopeless election would raise the term,
    /// and so depose a healthy leader.
    fn pre_vote(&mut self, metrics: &Metrics, voters: BTreeSet<NodeId>) {
        let shared = Arc::clone(&self.shared);
        let configs = configs(metrics).to_vec();
        let time_limit = shared.config.timeouts.rank_delay * 2;
        self.tasks.spawn(async move {
            let node = shared.config.node;
            let last = shared.store.last();
            let ask = |to: NodeId| {
                let shared = &shared;
                let request = QuorumRequest::PreVote(last);
                async move { (to, timeout(time_limit, shared.rpc.send_request(to, request)).await) }
            };
            let mut answers: FuturesUnordered<_> =
                voters.iter().filter(|voter| **voter != node).map(|to| ask(*to)).collect();
            let (mut responses, mut granted) = (1, BTreeSet::from([node]));
            while let Some((voter, answer)) = answers.next().await {
                let Ok(Ok(QuorumAnswer::PreVote(is_granted))) = answer else { continue };
                responses += 1;
                if is_granted {
                    granted.insert(voter);
                }
            }
            drop(answers);
            *shared.responsive_voters.lock() = Some(responses);
            // A long election is no outage.
            if responses * 2 > voters.len() && shared.rpc.service.span().is_some() {
                shared.rpc.service.confirm();
            }
            let can_win = configs.iter().all(|config| config.intersection(&granted).count() * 2 > config.len());
            BackgroundOutcome::PreVoted { can_win }
        });
    }

    fn campaign(&mut self, now: Instant, lease: Duration) {
        let shared = &self.shared;
        if shared.store.disk_full().is_some() {
            return;
        }
        let election =
            shared.rpc.lease.campaign_if_leader_silent(now, lease, || shared.raft.trigger_election().now_or_never());
        if election.is_some() {
            tracing::info!(node = %shared.config.node, "standing for election");
        }
    }
}

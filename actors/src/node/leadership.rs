//! Leadership changes: activates and deactivates the scheduler on this node.
//!
//! [`starling_quorum`] elects the leader. An elected node restores its actors from the ledger and announces itself to
//! the mesh. A node that loses its leadership or its lease deactivates the actors.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::ids::{JobId, NodeId, Term};
use starling_core::protocol::LedgerEntry;
use starling_core::record::Header;
use starling_core::scheduler::{self, Scheduler};
use starling_quorum::{ProposeError, View};
use starling_runtime::inbox::Inbox;
use starling_runtime::mesh::{Member, Mesh, Role};
use starling_runtime::recorder::Recording;
use starling_runtime::unix_time;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::leader_term::LeaderTerm;
use super::quorum_member::QuorumMember;
use super::{coordination_actor, directory_actor, scheduler_actor};
use crate::node_config::RecordConfig;
use starling_link::background::spawn;
use starling_link::{Hello, Leaders};

/// The timeout for announcing the new leader to one node.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that a new scheduler waits for the workers that the mesh knows.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The recovery timeout of a single scheduler after a restart. Its workers back off for up to 2 s between dials, and
/// again between attempts to register.
const RESTART_RECOVERY_TIMEOUT: Duration = Duration::from_secs(6);
/// The time until a failed write to the ledger is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The inboxes of the actors that are active only on the leader.
#[derive(Clone)]
pub(crate) struct LeaderInboxes {
    pub(crate) scheduler: Inbox<scheduler_actor::SchedulerInput>,
    pub(crate) coordination: Inbox<coordination_actor::CoordinationInput>,
    pub(crate) directory: Inbox<directory_actor::DirectoryInput>,
    /// The term in which this node leads, if it does.
    pub(crate) term: watch::Receiver<Option<Term>>,
}

/// Begins and ends the terms of a node that may lead.
pub(crate) struct Leadership {
    pub(crate) quorum_member: QuorumMember,
    pub(crate) mesh: Mesh,
    pub(crate) leaders: Leaders,
    pub(crate) inboxes: LeaderInboxes,
    /// The configuration of the scheduler.
    pub(crate) config: scheduler::Config,
    pub(crate) record: Option<RecordConfig>,
    /// The term in which this node leads, if it does.
    pub(crate) term: watch::Sender<Option<Term>>,
}

impl Leadership {
    /// Follows the elections, beginning and ending terms. Returns when the quorum shuts down.
    pub(crate) async fn run(self) {
        let mut views = self.quorum_member.quorum.view();
        let mut applied = self.quorum_member.quorum.applied();
        let mut active_term: Option<Term> = None;
        let mut previous = View::default();
        loop {
            let view = views.borrow_and_update().clone();
            log_changes(&previous, &view, &self.quorum_member);
            if previous.voters != view.voters {
                self.quorum_member.report_candidates();
            }
            self.leaders.bind(Some(view.founded).filter(|founded| view.is_bound && *founded != Term::default()));
            if let Some((term, leader)) = self.quorum_member.leader() {
                self.leaders.observe_leader(term, leader);
            }
            let leading_term = view.is_leader.then_some(view.term);
            if active_term.is_some() && active_term != leading_term {
                self.end_term();
                active_term = None;
            }
            if let Some(term) = leading_term.filter(|_| active_term.is_none()) {
                match self.begin_term(term).await {
                    Ok(()) => active_term = Some(term),
                    Err(error) => {
                        tracing::warn!(%error, "could not start as leader; trying again");
                        sleep(RETRY_INTERVAL).await;
                        continue;
                    }
                }
            }
            previous = view;
            let is_closed = tokio::select! {
                changed = views.changed() => changed.is_err(),
                // With this entry, the number of the leader's term may become known.
                changed = applied.changed() => changed.is_err(),
            };
            if is_closed {
                return self.end_term();
            }
        }
    }

    fn end_term(&self) {
        if self.term.send_replace(None).is_some() {
            tracing::info!("this node is no longer the leader");
            self.inboxes.scheduler.push(scheduler_actor::SchedulerInput::EndTerm);
            self.inboxes.coordination.push(coordination_actor::CoordinationInput::EndTerm);
            self.inboxes.directory.push(directory_actor::DirectoryInput::EndTerm);
        }
    }

    /// Activates the actors for the Raft term `raft_term`.
    async fn begin_term(&self, raft_term: Term) -> Result<(), ProposeError> {
        let quorum = &self.quorum_member.quorum;
        let is_first = quorum.ledger().terms_after == Term::default();
        if is_first {
            let base_term = Term::before_founding(unix_time::now_ms() / 1_000, rand::random());
            quorum.propose(LedgerEntry::Founded(base_term)).await?;
            quorum.propose(LedgerEntry::JobsBelow(JobId(rand::random()))).await?;
        }
        let ledger = quorum.ledger();
        let first_job = ledger.jobs_below;
        quorum.propose(LedgerEntry::JobsBelow(Scheduler::jobs_below(first_job))).await?;
        let term = self.quorum_member.term(raft_term);
        let header = Header {
            config: self.config.clone(),
            term,
            first_job,
            has_ledger: true,
            started_unix_ms: unix_time::now_ms(),
        };
        let recording = self.record.as_ref().and_then(|record| start_recording(record, &header));
        let (expected, recovery_timeout) =
            if is_first { (Vec::new(), RECOVERY_TIMEOUT) } else { self.expected_workers() };
        tracing::info!(
            term = term.number(),
            kept = ledger.kept.len(),
            workers = expected.len(),
            "this node is the leader"
        );
        self.leaders.observe_leader(term, self.mesh.node());
        let leader_term = LeaderTerm { id: term, raft_term, quorum: quorum.clone() };
        self.inboxes.directory.push(directory_actor::DirectoryInput::BeginTerm(Box::new(
            directory_actor::DirectoryTerm {
                term: leader_term.clone(),
                mesh: self.mesh.clone(),
                ledger: quorum.ledger(),
                expected: self.expected_nodes(),
                has_unknown_lease_holders: !is_first && !self.is_standalone(),
            },
        )));
        self.inboxes.scheduler.push(scheduler_actor::SchedulerInput::BeginTerm(Box::new(
            scheduler_actor::SchedulerTerm {
                term: leader_term.clone(),
                header,
                recording,
                mesh: self.mesh.clone(),
                restored: ledger.restored(),
                expected,
                recovery_timeout,
            },
        )));
        self.inboxes.coordination.push(coordination_actor::CoordinationInput::BeginTerm(leader_term));
        self.term.send_replace(Some(term));
        self.announce_leader(term);
        Ok(())
    }

    /// The nodes that run workers, and how long to wait for them. A restarted single scheduler is elected before the
    /// mesh has discovered its workers, so it also expects the workers from before the restart.
    fn expected_workers(&self) -> (Vec<NodeId>, Duration) {
        let is_only_voter = self.quorum_member.quorum.view().borrow().voters.len() == 1;
        let mut former_workers = self.quorum_member.take_former_peers();
        former_workers.retain(|peer| is_only_voter && runs_worker(peer));
        let recovery_timeout = if former_workers.is_empty() { RECOVERY_TIMEOUT } else { RESTART_RECOVERY_TIMEOUT };
        let members = self.mesh.members();
        let workers: BTreeSet<NodeId> = members
            .iter()
            .filter(|member| runs_worker(member))
            .chain(&former_workers)
            .map(|member| member.node)
            .collect();
        (workers.into_iter().collect(), recovery_timeout)
    }

    /// The nodes that may hold actor names, according to the mesh. A restarted single scheduler is elected before the
    /// mesh has discovered them, and would spawn their actors twice. So it also expects a dummy id that never reports,
    /// which makes the directory wait for its full timeout.
    fn expected_nodes(&self) -> Vec<NodeId> {
        let quorum = &self.quorum_member.quorum;
        let is_only_voter = quorum.view().borrow().voters.len() == 1;
        let placeholder = (is_only_voter && !quorum.ledger().actors.is_empty()).then(NodeId::default);
        let members = self.mesh.members();
        let member_ids = members.iter().filter(|member| member.info.role != Role::Client).map(|member| member.node);
        member_ids.chain(placeholder).collect()
    }

    /// Returns whether no other node or client can have had a link to this cluster's leader.
    fn is_standalone(&self) -> bool {
        let is_only_voter = self.quorum_member.quorum.view().borrow().voters.len() == 1;
        is_only_voter && self.mesh.listen_addrs().is_empty() && self.quorum_member.saved_peers().is_empty()
    }

    /// Announces this leader to every node, so that none waits for the previous scheduler.
    fn announce_leader(&self, term: Term) {
        for member in self.mesh.members().into_iter().filter(|member| member.node != self.mesh.node()) {
            let mesh = self.mesh.clone();
            spawn(async move {
                // A node that misses the announcement finds the leader by polling.
                let announced = timeout(ANNOUNCE_TIMEOUT, Hello::Leads { term }.open(&mesh, member.node)).await;
                if let Ok(Err(error)) = announced {
                    tracing::debug!(node = %member.node, %error, "a node could not be notified of the leader");
                }
            });
        }
    }
}

fn runs_worker(member: &Member) -> bool {
    matches!(member.info.role, Role::Worker | Role::Auto)
}

/// Starts the recording. If that fails, the scheduler works without one.
fn start_recording(record: &RecordConfig, header: &Header) -> Option<Recording> {
    match Recording::start(&record.path, header, record.limit_bytes) {
        Ok(recording) => Some(recording),
        Err(error) => {
            tracing::error!(%error, "the scheduler's events are not recorded");
            None
        }
    }
}

fn log_changes(previous: &View, current: &View, member: &QuorumMember) {
    if previous.problem != current.problem
        && !member.is_leaving()
        && let Some(problem) = &current.problem
    {
        if current.lacks_only_leader() && !member.has_lost_voter() {
            tracing::info!(problem, "the quorum has no leader");
        } else {
            tracing::warn!(problem, "the quorum has a problem");
        }
    }
    if previous.voters != current.voters {
        let voters: Vec<String> = current.voters.iter().map(ToString::to_string).collect();
        tracing::info!(voters = voters.join(", "), "the quorum's voters have changed");
    }
}

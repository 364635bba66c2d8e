//! Begins and ends the terms in which this node leads and holds the scheduler.
//!
//! The quorum elects the leader ([`starling_quorum`]). A node that is elected has its actors begin the term with the
//! contents of the ledger, and tells the mesh. A node that ceases to lead, or cannot be sure to, has them end it.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::ids::{JobId, NodeId, Term};
use starling_core::ledger::Entry;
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

/// The longest time for telling one node that this node leads.
const TELL_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that a new scheduler waits for the workers that the mesh knows.
const RECOVERY: Duration = Duration::from_secs(2);
/// The same for a lone scheduler that was started again. Its workers pause for up to 2 s between two dials, and again
/// between two tries to register.
const RECOVERY_AFTER_RESTART: Duration = Duration::from_secs(6);
/// The time until a failed write to the ledger is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The inboxes of the actors that work while their node leads.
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
    /// Begins and ends terms as the quorum decides. Returns when the quorum has ended.
    pub(crate) async fn run(self) {
        let mut views = self.quorum_member.quorum.view();
        let mut applied = self.quorum_member.quorum.applied();
        let mut office: Option<Term> = None;
        let mut previous = View::default();
        loop {
            let view = views.borrow_and_update().clone();
            log_changes(&previous, &view);
            if previous.voters != view.voters {
                self.quorum_member.tell_members();
            }
            if let Some((term, leader)) = self.quorum_member.leader() {
                self.leaders.hear(term, leader);
            }
            let leads = view.is_leader.then_some(view.term);
            if office.is_some() && office != leads {
                self.end();
                office = None;
            }
            if let Some(term) = leads.filter(|_| office.is_none()) {
                match self.begin(term).await {
                    Ok(()) => office = Some(term),
                    Err(error) => {
                        tracing::warn!(%error, "could not start as leader; trying again");
                        sleep(RETRY_INTERVAL).await;
                        continue;
                    }
                }
            }
            previous = view;
            let is_over = tokio::select! {
                changed = views.changed() => changed.is_err(),
                // With this entry, the number of the leader's term may become known.
                changed = applied.changed() => changed.is_err(),
            };
            if is_over {
                return self.end();
            }
        }
    }

    fn end(&self) {
        if self.term.send_replace(None).is_some() {
            tracing::warn!("this node does not lead any more");
            self.inboxes.scheduler.push(scheduler_actor::SchedulerInput::EndTerm);
            self.inboxes.coordination.push(coordination_actor::CoordinationInput::EndTerm);
            self.inboxes.directory.push(directory_actor::DirectoryInput::EndTerm);
        }
    }

    /// Has the actors begin the term that the quorum counts as `of_quorum`.
    async fn begin(&self, of_quorum: Term) -> Result<(), ProposeError> {
        let quorum = &self.quorum_member.quorum;
        let is_first = quorum.ledger().terms_after == Term::default();
        if is_first {
            let before = Term::before_founding(unix_time::now_ms() / 1_000, rand::random());
            quorum.propose(Entry::Founded(before)).await?;
            quorum.propose(Entry::JobsBelow(JobId(rand::random()))).await?;
        }
        let ledger = quorum.ledger();
        let first_job = ledger.jobs_below;
        quorum.propose(Entry::JobsBelow(Scheduler::jobs_below(first_job))).await?;
        let term = self.quorum_member.term(of_quorum);
        let header = Header {
            config: self.config.clone(),
            term,
            first_job,
            has_ledger: true,
            started_unix_ms: unix_time::now_ms(),
        };
        let recording = self.record.as_ref().and_then(|record| start_recording(record, &header));
        let (expected, recovery_timeout) = if is_first { (Vec::new(), RECOVERY) } else { self.expected_workers() };
        tracing::info!(term = term.number(), kept = ledger.kept.len(), workers = expected.len(), "this node leads");
        self.leaders.hear(term, self.mesh.node());
        let leader_term = LeaderTerm { id: term, of_quorum, quorum: quorum.clone() };
        self.inboxes.directory.push(directory_actor::DirectoryInput::BeginTerm(Box::new(
            directory_actor::DirectoryTerm {
                term: leader_term.clone(),
                spawned: quorum.ledger().actors.values().cloned().collect(),
                expected: if is_first { Vec::new() } else { self.nodes() },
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
        self.tell_all(term);
        Ok(())
    }

    /// The nodes that run workers, and the longest time to wait for them. A lone scheduler leads again before the mesh
    /// has found its workers, so it also expects those that it had before its start.
    fn expected_workers(&self) -> (Vec<NodeId>, Duration) {
        let is_lone = self.quorum_member.quorum.view().borrow().voters.len() == 1;
        let mut former = self.quorum_member.take_former_peers();
        former.retain(|peer| is_lone && runs_worker(peer));
        let recovery_timeout = if former.is_empty() { RECOVERY } else { RECOVERY_AFTER_RESTART };
        let members = self.mesh.members();
        let workers: BTreeSet<NodeId> =
            members.iter().filter(|member| runs_worker(member)).chain(&former).map(|member| member.node).collect();
        (workers.into_iter().collect(), recovery_timeout)
    }

    /// The nodes that may hold names of actors, according to the mesh. A lone scheduler leads again before the mesh has
    /// found them, and would start their spawned actors a second time. So it also expects an id that never reports, and
    /// the directory waits for its whole time.
    fn nodes(&self) -> Vec<NodeId> {
        let quorum = &self.quorum_member.quorum;
        let is_lone = quorum.view().borrow().voters.len() == 1;
        let unknown = (is_lone && !quorum.ledger().actors.is_empty()).then(NodeId::default);
        let members = self.mesh.members();
        let known = members.iter().filter(|member| member.info.role != Role::Client).map(|member| member.node);
        known.chain(unknown).collect()
    }

    /// Tells every node that this one leads, so that none waits for a scheduler that is gone.
    fn tell_all(&self, term: Term) {
        for member in self.mesh.members().into_iter().filter(|member| member.node != self.mesh.node()) {
            let mesh = self.mesh.clone();
            spawn(async move {
                // A node that hears nothing finds the leader by asking.
                let told = timeout(TELL_TIMEOUT, Hello::Leads { term }.open(&mesh, member.node)).await;
                if let Ok(Err(error)) = told {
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

fn log_changes(before: &View, now: &View) {
    if before.problem != now.problem
        && let Some(problem) = &now.problem
    {
        tracing::warn!(problem, "the quorum has a problem");
    }
    if before.voters != now.voters {
        let voters: Vec<String> = now.voters.iter().map(ToString::to_string).collect();
        tracing::info!(voters = voters.join(", "), "the quorum's voters have changed");
    }
}

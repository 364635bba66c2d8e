//! Polls the members of a cluster to confirm that they have applied a secret rotation or a revocation.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use starling_core::ids::NodeId;
use starling_link::{Hello, question};
use starling_runtime::mesh::{AccessReport, Member, Mesh, MeshError};
use tokio::time::{Instant, sleep, timeout};

/// How long unconfirmed members are polled.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for one request, including the time to connect.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between polling rounds.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of concurrent requests.
const CONCURRENT_REQUESTS_MAX: usize = 64;
/// The maximum number of members that a message lists for one problem.
const LISTED_MEMBERS_MAX: usize = 20;

/// The members' replies to a revocation or a rotation. Clients are not polled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Confirmation {
    /// The number of members that have applied the change.
    pub confirmed: usize,
    /// The members that have not confirmed the change.
    pub unconfirmed: Vec<MemberProblem>,
    /// The members that have applied the change but could not persist it.
    pub not_saved: Vec<MemberProblem>,
}

/// A member, and what is wrong with it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberProblem {
    /// The member's id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// A human-readable description of the problem.
    pub problem: String,
}

/// The reasons why a member has not given the expected report.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReportFailure {
    #[error("it is down")]
    Down,
    #[error("it does not answer")]
    TimedOut,
    #[error("it has not received the change")]
    NotApplied,
    #[error(transparent)]
    Failed(MeshError),
}

pub(super) type MemberReply = (Member, Result<AccessReport, ReportFailure>);
type IsExpected<'a> = &'a (dyn Fn(&AccessReport) -> bool + Sync);

/// Polls each member, at least once, until its report is as expected. No round starts later than `time_limit` after the
/// first one has finished. Members that leave gracefully in the meantime are omitted.
pub(super) async fn poll_members(
    mesh: &Mesh,
    mut members: Vec<Member>,
    time_limit: Duration,
    is_expected: IsExpected<'_>,
) -> Vec<MemberReply> {
    let (mut replies, mut deadline) = (Vec::new(), None);
    while !members.is_empty() {
        let requests: Vec<_> = members.drain(..).map(|member| request_report(mesh, member, is_expected)).collect();
        let round: Vec<MemberReply> = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS_MAX).collect().await;
        let can_retry = Instant::now() < *deadline.get_or_insert_with(|| Instant::now() + time_limit);
        for (member, reply) in round {
            match reply {
                Err(_) if mesh.has_left(member.node) => {}
                Err(_) if mesh.member(member.node).is_none() => replies.push((member, Err(ReportFailure::Down))),
                Err(ReportFailure::TimedOut | ReportFailure::NotApplied | ReportFailure::Failed(_)) if can_retry => {
                    members.push(member)
                }
                reply => replies.push((member, reply)),
            }
        }
        if !members.is_empty() {
            sleep(RETRY_INTERVAL).await;
        }
    }
    replies.sort_by(|(left, _), (right, _)| left.info.name.cmp(&right.info.name));
    replies
}

async fn request_report(mesh: &Mesh, member: Member, is_expected: IsExpected<'_>) -> MemberReply {
    let reply = match timeout(REQUEST_TIMEOUT, question::ask(mesh, member.node, &Hello::Access)).await {
        Ok(Ok(report)) if is_expected(&report) => Ok(report),
        Ok(Ok(_)) => Err(ReportFailure::NotApplied),
        Ok(Err(error)) => Err(ReportFailure::Failed(error)),
        Err(_) => Err(ReportFailure::TimedOut),
    };
    (member, reply)
}

impl Confirmation {
    pub(super) fn of(replies: Vec<MemberReply>) -> Confirmation {
        let mut confirmation = Confirmation::default();
        for (member, reply) in replies {
            match reply {
                Ok(report) => {
                    confirmation.confirmed += 1;
                    confirmation.not_saved.extend(report.not_saved.map(|reason| MemberProblem::of(&member, &reason)));
                }
                Err(reason) => confirmation.unconfirmed.push(MemberProblem::of(&member, &reason)),
            }
        }
        confirmation
    }
}

impl MemberProblem {
    pub(super) fn of(member: &Member, problem: &dyn fmt::Display) -> MemberProblem {
        MemberProblem { node: member.node, name: member.info.name.clone(), problem: problem.to_string() }
    }

    /// Formats the members on one line, grouped by problem: `a, b (it is down); c (it does not answer)`.
    pub fn list(members: &[MemberProblem]) -> String {
        let mut by_problem: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for member in members {
            by_problem.entry(&member.problem).or_default().push(&member.name);
        }
        let groups = by_problem.into_iter().map(|(problem, names)| match names.split_at_checked(LISTED_MEMBERS_MAX) {
            Some((listed, more @ [_, ..])) => format!("{} and {} more ({problem})", listed.join(", "), more.len()),
            _ => format!("{} ({problem})", names.join(", ")),
        });
        groups.collect::<Vec<_>>().join("; ")
    }
}

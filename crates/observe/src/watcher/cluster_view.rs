//! Converts the cluster's query results to API types.

use starling_actors::{MemberStatus, NodeStatus};
use starling_core::ids::{NodeId, Term};
use starling_core::query::WorkerReport;
use starling_core::share::JobShare;
use starling_core::wire::JobSummary;
use starling_runtime::mesh::Role;

use crate::api::{ClusterView, Counts, JobView, NodeView, Outcomes, TaskCounts, WorkerView};

/// The view of a cluster's nodes, with its fault tolerance and any error from querying the scheduler.
pub(super) fn of(status: &NodeStatus, losses: Vec<String>, problem: Option<String>) -> ClusterView {
    let quorum = status.quorum.as_ref();
    let voters = quorum.map_or(&[][..], |quorum| &quorum.voters);
    let away = quorum.map_or(&[][..], |quorum| &quorum.away);
    let is_member = |node: NodeId| status.members.iter().any(|member| member.node == node);
    // A node without a vote may report a leader that is gone.
    let leader = status.leader.filter(|leader| is_member(*leader));
    let view = |member: &MemberStatus, is_up| NodeView {
        node: member.node.to_string(),
        name: member.name.clone(),
        role: role_text(member.role),
        leads: leader == Some(member.node),
        votes: voters.contains(&member.node),
        is_up,
        addrs: member.addrs.clone(),
    };
    let is_away = |member: &&MemberStatus| away.iter().any(|away| away.node == member.node);
    let connected = status.members.iter().filter(|member| member.role != Role::Client && !is_away(member));
    let connected = connected.map(|member| view(member, true));
    let mut nodes: Vec<NodeView> = connected.chain(away.iter().map(|member| view(member, false))).collect();
    nodes.sort_by(|left, right| (&left.name, &left.node).cmp(&(&right.name, &right.node)));
    ClusterView {
        is_stale: leader.is_none() || problem.is_some(),
        served_by: status.name.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        term: status.term.map_or(0, Term::number),
        leader: nodes.iter().find(|node| node.leads).map(|node| node.name.clone()),
        nodes,
        problems: quorum.and_then(|quorum| quorum.problem.clone()).into_iter().chain(problem).collect(),
        losses,
    }
}

fn role_text(role: Role) -> &'static str {
    match role {
        Role::Scheduler => "scheduler",
        Role::Auto => "auto",
        Role::Worker => "worker",
        Role::Client => "client",
        Role::Service => "service",
    }
}

/// The number of tasks of a job that the scheduler knows.
pub(super) fn known_tasks(job: &JobSummary) -> u64 {
    job.released + job.waiting + job.queued + job.no_worker + job.processing + job.memory + job.erred
}

/// The view of a job, without its per-function task counts.
pub(super) fn job_view(job: &JobSummary, outcomes: Outcomes, shares: &[JobShare]) -> JobView {
    let share = shares.binary_search_by_key(&job.job, |share| share.job).map(|index| shares[index]).unwrap_or_default();
    let states = Counts {
        waiting: job.waiting,
        queued: job.queued,
        no_worker: job.no_worker,
        processing: job.processing,
        memory: job.memory,
        erred: job.erred,
        released: job.released,
    };
    JobView {
        name: job.name.clone(),
        has_client: job.has_client,
        is_detached: job.is_detached,
        data_sets: job.data_sets.clone(),
        weight: share.weight.get(),
        // Rounded, because every change is sent to the viewers.
        threads: (share.threads * 10.0).round() / 10.0,
        run_us: share.run_us,
        counts: TaskCounts { states, outcomes },
        functions: Default::default(),
    }
}

/// A worker as the scheduler knows it.
pub(super) fn worker_view(report: &WorkerReport) -> WorkerView {
    let WorkerReport { info, status, .. } = report;
    let threads = info.nthreads.max(1);
    WorkerView {
        name: info.name.clone(),
        node: info.node.to_string(),
        host: info.host.clone(),
        threads,
        processing: report.processing,
        queued: report.queued,
        backlog_us: report.occupancy_us,
        busy: report.processing.min(u64::from(threads)) as f32 / threads as f32,
        is_paused: status.paused,
        threads_abandoned: status.threads_abandoned,
        memory_limit: info.memory_limit,
        memory: status.memory_bytes,
        on_disk: status.spilled_bytes,
        outputs: report.outputs,
        vitals: None,
    }
}

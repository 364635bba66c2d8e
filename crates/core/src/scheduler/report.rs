//! Paginated answers to clients' [`Query`] requests.

use std::collections::BTreeMap;

use crate::ids::{JobId, TaskId, WorkerId};
use crate::query::{NbytesOf, Query, REPORT_MAX, Report, WorkerReport};
use crate::wire::JobSummary;

use super::Scheduler;
use super::cluster_state::ClusterState;
use super::pool::PoolWorker;
use super::record::{Job, StateData};

impl Scheduler {
    /// Answers a query. The cost is one pass over the worker's tasks or outputs, or over the job's tasks.
    pub(super) fn report(&self, query: &Query) -> Report {
        let cluster = &self.cluster;
        match *query {
            Query::HasWhat { worker, job, after } => {
                let (tasks, more) = page(cluster.has_what(worker).into_iter(), job, after);
                let outputs = tasks.into_iter().map(|task| (task, cluster.nbytes(task).unwrap_or(0))).collect();
                Report::Outputs { outputs, more }
            }
            Query::Processing { worker, job, after } => {
                let processing = cluster.pool.slot(worker).and_then(|slot| cluster.pool.get(slot));
                let processing = processing.map_or(&[][..], |worker| &worker.processing);
                let (tasks, more) = page(processing.iter().copied(), job, after);
                Report::Tasks { tasks: tasks.into_iter().map(|task| (task, cluster.name_of(task))).collect(), more }
            }
            Query::Nbytes { job } => Report::Nbytes(cluster.nbytes_by_name(job)),
            Query::Workers { after } => cluster.worker_reports(after),
            Query::Progress { job } => {
                Report::Progress(cluster.progress(job).into_iter().map(|(progress, _)| progress).collect())
            }
            Query::InState { state, job, limit } => cluster.tasks_in(state, job, limit),
            Query::Graph { job, tasks_max } => Report::Graph(cluster.graph(job, tasks_max)),
            Query::JobOutcomes => {
                let with_outcomes = |summary: JobSummary| {
                    let outcomes = cluster.jobs.job(summary.job).map(|job| job.outcomes).unwrap_or_default();
                    (summary, outcomes)
                };
                Report::JobOutcomes(self.summaries().into_iter().map(with_outcomes).collect())
            }
            Query::FunctionOutcomes => Report::FunctionOutcomes(cluster.progress(None)),
            Query::Failures { since } => Report::Failures(self.failure_history.page(since, self.term, cluster.now)),
        }
    }
}

impl ClusterState {
    pub(super) fn name_of(&self, task: TaskId) -> String {
        self.jobs.get(task).map_or_else(String::new, |record| self.kinds.name(record.kind))
    }

    fn nbytes_by_name(&self, job: Option<JobId>) -> Vec<NbytesOf> {
        let mut by_kind: BTreeMap<u32, NbytesOf> = BTreeMap::new();
        let mut count = |job: &Job| {
            for (_, record) in job.iter() {
                let StateData::Memory { nbytes, .. } = record.state else { continue };
                let sum = by_kind.entry(record.kind).or_default();
                sum.outputs += 1;
                sum.nbytes = sum.nbytes.saturating_add(nbytes);
            }
        };
        match job {
            Some(job) => self.jobs.job(job).into_iter().for_each(&mut count),
            None => self.jobs.iter().for_each(|(_, job)| count(job)),
        }
        let with_name = |(kind, sum): (u32, NbytesOf)| NbytesOf { name: self.kinds.name(kind), ..sum };
        let mut totals: Vec<NbytesOf> = by_kind.into_iter().map(with_name).collect();
        totals.sort_by(|left, right| left.name.cmp(&right.name));
        // Labels of different functions may have the same text.
        totals.dedup_by(|next, sum| {
            let is_same = next.name == sum.name;
            if is_same {
                sum.outputs += next.outputs;
                sum.nbytes = sum.nbytes.saturating_add(next.nbytes);
            }
            is_same
        });
        totals
    }

    fn worker_reports(&self, after: Option<WorkerId>) -> Report {
        let mut workers: Vec<&PoolWorker> =
            self.pool.iter().map(|(_, worker)| worker).filter(|worker| Some(worker.id) > after).collect();
        workers.sort_by_key(|worker| worker.id);
        let more = workers.len() > REPORT_MAX;
        let workers = workers.into_iter().take(REPORT_MAX).map(report_of).collect();
        Report::Workers { workers, more }
    }
}

fn report_of(worker: &PoolWorker) -> WorkerReport {
    WorkerReport {
        worker: worker.id,
        info: worker.info.clone(),
        status: worker.status,
        processing: worker.processing.len() as u64,
        queued: worker.queue.len() as u64,
        outputs: worker.output_count as u64,
        nbytes: worker.nbytes,
        occupancy_us: worker.occupancy_us,
    }
}

/// The next page of these tasks, in order, and whether another one follows.
fn page(tasks: impl Iterator<Item = TaskId>, job: Option<JobId>, after: Option<TaskId>) -> (Vec<TaskId>, bool) {
    let is_selected = |task: &TaskId| job.is_none_or(|job| task.job == job) && Some(*task) > after;
    let mut tasks: Vec<TaskId> = tasks.filter(is_selected).collect();
    let more = tasks.len() > REPORT_MAX;
    if more {
        tasks.select_nth_unstable(REPORT_MAX);
        tasks.truncate(REPORT_MAX);
    }
    tasks.sort_unstable();
    (tasks, more)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_results_are_paginated() {
        let count = REPORT_MAX as u32 + 10;
        let all = || (0..count).rev().map(|index| TaskId::new(JobId(0), index));
        let (first, more) = page(all(), None, None);
        assert_eq!((first.len(), more), (REPORT_MAX, true));
        let (rest, more) = page(all(), None, first.last().copied());
        assert_eq!((rest.len(), more), (10, false));
        assert!(first.iter().chain(&rest).map(|task| task.index).eq(0..count));
        assert_eq!(page(all(), Some(JobId(1)), None), (Vec::new(), false));
    }
}

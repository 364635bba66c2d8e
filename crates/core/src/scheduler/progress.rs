//! Progress and graph queries. Each costs one pass over the tasks of the selected jobs.

use std::collections::BTreeMap;

use crate::ids::{JobId, TaskId};
use crate::outcomes::Outcomes;
use crate::query::{FunctionProgress, GraphNode, JobGraph, REPORT_MAX, Report};
use crate::task_state::TaskState;

use super::cluster_state::ClusterState;
use super::kinds::is_label;
use super::outcomes::Outcome;
use super::record::{Job, KIND_LABEL_MIN};
use super::view::StateCounts;

/// The states that a known task can have.
const STATES: [TaskState; 7] = [
    TaskState::Released,
    TaskState::Waiting,
    TaskState::Queued,
    TaskState::NoWorker,
    TaskState::Processing,
    TaskState::Memory,
    TaskState::Erred,
];

/// The number of edges per listed task above which tasks are grouped by function.
const EDGES_PER_TASK_MAX: usize = 4;

/// The outcomes of tasks, for each function of this binary and for each label.
#[derive(Debug, Default)]
pub(super) struct KindCounts {
    /// The counts, by the functions' numbers.
    counts: Vec<Outcomes>,
    /// The counts of labelled tasks, by the labels' numbers.
    labelled: BTreeMap<u32, Outcomes>,
}

impl KindCounts {
    /// Counts a task. Scattered values and functions that this binary lacks do not count.
    pub(super) fn add_one(&mut self, kind: u32, outcome: Outcome) {
        if kind >= KIND_LABEL_MIN {
            if is_label(kind) {
                *self.labelled.entry(kind).or_default().count_mut(outcome) += 1;
            }
            return;
        }
        let index = kind as usize;
        if index >= self.counts.len() {
            self.counts.resize(index + 1, Outcomes::default());
        }
        if let Some(outcomes) = self.counts.get_mut(index) {
            *outcomes.count_mut(outcome) += 1;
        }
    }

    fn iter(&self) -> impl Iterator<Item = (u32, Outcomes)> {
        let functions = (0..).zip(self.counts.iter().copied()).filter(|(_, outcomes)| outcomes.total() > 0);
        functions.chain(self.labelled.iter().map(|(kind, outcomes)| (*kind, *outcomes)))
    }
}

/// The tasks of one function in a job.
#[derive(Default)]
struct FunctionCounts {
    states: StateCounts,
    forgotten: u64,
    outcomes: Outcomes,
}

impl StateCounts {
    /// The states that have tasks, each with their number.
    fn nonzero_counts(&self) -> Vec<(TaskState, u64)> {
        STATES.into_iter().map(|state| (state, self.get(state))).filter(|(_, count)| *count > 0).collect()
    }
}

impl ClusterState {
    fn jobs_of(&self, job: Option<JobId>) -> impl Iterator<Item = (JobId, &Job)> {
        self.jobs.iter().filter(move |(id, _)| job.is_none_or(|job| job == *id))
    }

    pub(super) fn progress(&self, job: Option<JobId>) -> Vec<(FunctionProgress, Outcomes)> {
        let mut progress: Vec<(FunctionProgress, Outcomes)> =
            self.jobs_of(job).flat_map(|(id, job)| self.progress_of(id, job)).take(REPORT_MAX).collect();
        progress.sort_by(|(left, _), (right, _)| (left.job, &left.name).cmp(&(right.job, &right.name)));
        progress
    }

    fn progress_of(&self, id: JobId, job: &Job) -> Vec<(FunctionProgress, Outcomes)> {
        let mut by_kind: BTreeMap<u32, FunctionCounts> = BTreeMap::new();
        for (kind, outcomes) in job.forgotten.iter() {
            by_kind.insert(kind, FunctionCounts { forgotten: outcomes.total(), outcomes, ..FunctionCounts::default() });
        }
        for (_, record) in job.iter().filter(|(_, record)| !record.is_set) {
            let counts = by_kind.entry(record.kind).or_default();
            counts.states.add(record.state.view(), 1);
            counts.outcomes.replace(None, record.counted_outcome());
        }
        // Labels of different functions may have the same text.
        let mut by_name: BTreeMap<String, FunctionCounts> = BTreeMap::new();
        for (kind, counts) in by_kind {
            let sums = by_name.entry(self.kinds.name(kind)).or_default();
            sums.forgotten += counts.forgotten;
            sums.outcomes += counts.outcomes;
            STATES.into_iter().for_each(|state| sums.states.add(state, counts.states.get(state)));
        }
        let progress = |(name, FunctionCounts { states, forgotten, outcomes })| {
            (FunctionProgress { job: id, name, states: states.nonzero_counts(), forgotten }, outcomes)
        };
        by_name.into_iter().map(progress).collect()
    }

    pub(super) fn tasks_in(&self, state: TaskState, job: Option<JobId>, limit: u32) -> Report {
        let limit = (limit as usize).min(REPORT_MAX);
        let mut tasks = Vec::new();
        for (id, job) in self.jobs_of(job).filter(|(_, job)| job.counts.get(state) > 0) {
            let remaining = (limit + 1).saturating_sub(tasks.len());
            let in_state = job.iter().filter(|(_, record)| record.state.view() == state).take(remaining);
            tasks.extend(in_state.map(|(index, _)| TaskId::new(id, index)));
        }
        let more = tasks.len() > limit;
        tasks.truncate(limit);
        tasks.sort_unstable();
        Report::Tasks { tasks: tasks.into_iter().map(|task| (task, self.name_of(task))).collect(), more }
    }

    pub(super) fn graph(&self, job: JobId, tasks_max: u32) -> JobGraph {
        let Some(records) = self.jobs.job(job) else { return JobGraph::default() };
        let tasks_max = (tasks_max as usize).min(REPORT_MAX);
        let edges = || records.iter().map(|(_, record)| record.inputs.len()).sum::<usize>();
        let is_grouped = records.len() > tasks_max || edges() > tasks_max * EDGES_PER_TASK_MAX;
        // A task's node is found by its index, or by its function.
        let key = |index: u32, kind: u32| if is_grouped { kind } else { index };
        let mut positions: BTreeMap<u32, u32> = BTreeMap::new();
        let mut nodes: Vec<(GraphNode, StateCounts)> = Vec::new();
        let mut edge_counts: BTreeMap<(u32, u32), u64> = BTreeMap::new();
        for (index, record) in records.iter() {
            let position = *positions.entry(key(index, record.kind)).or_insert_with(|| {
                let task = (!is_grouped).then_some(TaskId::new(job, index));
                let node = GraphNode { name: self.kinds.name(record.kind), task, states: Vec::new() };
                nodes.push((node, StateCounts::default()));
                nodes.len() as u32 - 1
            });
            if let Some((_, counts)) = nodes.get_mut(position as usize) {
                counts.add(record.state.view(), 1);
            }
            // An input has a smaller index than the task, so its node exists.
            let inputs = record.inputs.iter().filter_map(|input| Some((*input, records.get(*input)?.kind)));
            for input in inputs.filter_map(|(input, kind)| positions.get(&key(input, kind))) {
                *edge_counts.entry((*input, position)).or_default() += 1;
            }
        }
        let nodes = nodes.into_iter().map(|(node, counts)| GraphNode { states: counts.nonzero_counts(), ..node });
        let edges = edge_counts.into_iter().map(|((input, task), count)| (input, task, count));
        JobGraph { nodes: nodes.collect(), edges: edges.collect() }
    }
}

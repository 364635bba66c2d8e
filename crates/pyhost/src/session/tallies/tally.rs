//! [`Tally`], the counts of one computation's tasks by function. It has no clock, and sends nothing.

use std::collections::{BTreeSet, VecDeque};

use serde::Serialize;
use starling_core::fixed::FixedMap;
use starling_core::ids::{JobId, TaskId, WorkerId};
use starling_core::task_stream::{TaskOutcome, TaskRecord};

use super::chains::Chains;
use crate::start_up::START_UP_MIN;

/// The tasks of further functions are counted together, under [`OTHER_FUNCTIONS`].
const FUNCTIONS_MAX: usize = 256;
const OTHER_FUNCTIONS: &str = "other functions";
/// The number of ends in a report. They tell when the running tasks have begun.
const RECENT_ENDS_MAX: usize = 128;
/// Further runs count with their start-up.
const LONG_RUNS_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct Tally {
    /// In the order of their first tasks.
    functions: Vec<FunctionCounts>,
    /// The positions in `functions`, by name.
    positions: FixedMap<String, usize>,
    /// All and only the tasks whose end is not counted yet, with the positions of their functions. So a task that runs
    /// again after a loss counts once.
    unfinished: FixedMap<TaskId, usize>,
    /// The same for the tasks that have finished before the tally began, while their run times are not known.
    untimed: FixedMap<TaskId, usize>,
    chains: Chains,
    /// The counted tasks whose run times may include a start-up, until their workers have been asked.
    long_runs: Vec<LongRun>,
    /// The start of the first counted task that is not among `long_runs`. All times are by the scheduler's clock.
    first_start_us: Option<u64>,
    /// The latest comes last.
    recent_ends_us: VecDeque<u64>,
    has_gap: bool,
}

struct LongRun {
    record: TaskRecord,
    /// The position of its function.
    position: usize,
}

/// What the latest page of the task stream says about the cluster.
#[derive(Clone, Copy, Default)]
pub(super) struct ClusterView {
    /// By the scheduler's clock.
    pub(super) now_us: u64,
    pub(super) threads: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
struct FunctionCounts {
    name: String,
    tasks: u64,
    finished: u64,
    failed: u64,
    /// The tasks that workers have now. Filled only in a [`Report`].
    assigned: u64,
    /// The unfinished tasks on the longest chain. Filled only in a [`Report`].
    in_chain: u64,
    /// The finished tasks whose run times are known.
    timed: u64,
    /// The total run time of those, without their start-up.
    run_us: u64,
}

/// What Python's `_computations/counts.py` reads.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    functions: Vec<FunctionCounts>,
    /// The time from the start of the first counted task to the end of the last.
    span_us: u64,
    /// How long ago the latest tasks have ended, the earliest first.
    end_ages_us: Vec<u64>,
    /// Those of all workers.
    threads: u64,
    job: u32,
    /// True if more tasks may have ended than were counted.
    has_gap: bool,
}

impl Tally {
    /// Its inputs have been added before, or are not counted.
    pub(super) fn add(&mut self, task: TaskId, name: &str, inputs: &[TaskId]) {
        let position = self.position_of(name);
        self.functions[position].tasks += 1;
        self.unfinished.insert(task, position);
        self.chains.add(task, inputs);
    }

    pub(super) fn add_input_set(&mut self, set: TaskId, members: &[TaskId]) {
        self.chains.add(set, members);
    }

    /// Adds a task that has finished earlier. Its run time counts if the scheduler still has its record.
    pub(super) fn add_finished(&mut self, task: TaskId, name: &str) {
        let position = self.position_of(name);
        self.functions[position].tasks += 1;
        self.functions[position].finished += 1;
        self.untimed.insert(task, position);
    }

    fn position_of(&mut self, name: &str) -> usize {
        if let Some(position) = self.positions.get(name) {
            return *position;
        }
        if self.functions.len() >= FUNCTIONS_MAX && name != OTHER_FUNCTIONS {
            return self.position_of(OTHER_FUNCTIONS);
        }
        self.positions.insert(name.to_owned(), self.functions.len());
        self.functions.push(FunctionCounts { name: name.to_owned(), ..FunctionCounts::default() });
        self.functions.len() - 1
    }

    pub(super) fn unfinished_count(&self) -> usize {
        self.unfinished.len()
    }

    /// Counts the end of a task, unless it is another computation's.
    pub(super) fn count(&mut self, record: &TaskRecord) {
        if record.outcome == TaskOutcome::Retried {
            return;
        }
        let is_finished = record.outcome == TaskOutcome::Finished;
        let position = match self.unfinished.remove(&record.task) {
            Some(position) => {
                let function = &mut self.functions[position];
                *(if is_finished { &mut function.finished } else { &mut function.failed }) += 1;
                position
            }
            None if is_finished && let Some(position) = self.untimed.remove(&record.task) => position,
            None => return,
        };
        let function = &mut self.functions[position];
        function.timed += u64::from(is_finished);
        function.run_us = function.run_us.saturating_add(record.run_us);
        if self.recent_ends_us.len() == RECENT_ENDS_MAX {
            self.recent_ends_us.pop_front();
        }
        self.recent_ends_us.push_back(record.ended.0);
        if u128::from(record.run_us) >= START_UP_MIN.as_micros() && self.long_runs.len() < LONG_RUNS_MAX {
            self.long_runs.push(LongRun { record: *record, position });
        } else {
            self.note_start(start_of(record));
        }
    }

    fn note_start(&mut self, start_us: u64) {
        self.first_start_us = Some(self.first_start_us.map_or(start_us, |first_us| first_us.min(start_us)));
    }

    /// The workers for which [`Tally::subtract_start_ups`] is due.
    pub(super) fn workers_to_ask(&self) -> BTreeSet<WorkerId> {
        self.long_runs.iter().map(|run| run.record.worker).collect()
    }

    /// Takes a worker's answer, which has the start-up times of some tasks.
    pub(super) fn subtract_start_ups(&mut self, worker: WorkerId, start_ups_us: &FixedMap<TaskId, u64>) {
        let answered: Vec<LongRun> = self.long_runs.extract_if(.., |run| run.record.worker == worker).collect();
        for LongRun { record, position } in answered {
            let start_up_us = start_ups_us.get(&record.task).map_or(0, |start_up_us| record.run_us.min(*start_up_us));
            let function = &mut self.functions[position];
            function.run_us = function.run_us.saturating_sub(start_up_us);
            self.note_start(start_of(&record).saturating_add(start_up_us));
        }
    }

    /// Notes that some records are lost. That matters only while a task is missing.
    pub(super) fn note_gap(&mut self) {
        self.has_gap |= !self.unfinished.is_empty();
    }

    /// Notes that another scheduler has taken over, with another clock and without the records of the last one.
    pub(super) fn note_new_leader(&mut self) {
        self.note_gap();
        self.first_start_us = None;
        self.recent_ends_us.clear();
        self.long_runs.clear();
    }

    /// `assigned` has tasks of any computation that workers have now.
    pub(super) fn report(&mut self, job: JobId, cluster: ClusterView, assigned: &[TaskId]) -> Report {
        let mut functions = self.functions.clone();
        for position in assigned.iter().filter_map(|task| self.unfinished.get(task)) {
            functions[*position].assigned += 1;
        }
        let mean_us = |function: &FunctionCounts| function.run_us.checked_div(function.timed).unwrap_or(0);
        let chain = self.chains.find_longest(|task| Some(mean_us(&functions[*self.unfinished.get(&task)?])));
        for position in chain.iter().filter_map(|task| self.unfinished.get(task)) {
            functions[*position].in_chain += 1;
        }
        let starts_us = self.long_runs.iter().map(|run| start_of(&run.record)).chain(self.first_start_us);
        let span = starts_us.min().zip(self.recent_ends_us.back());
        Report {
            functions,
            span_us: span.map_or(0, |(first_us, last_us)| last_us.saturating_sub(first_us)),
            end_ages_us: self.recent_ends_us.iter().map(|end_us| cluster.now_us.saturating_sub(*end_us)).collect(),
            threads: cluster.threads,
            job: job.0,
            has_gap: self.has_gap && !self.unfinished.is_empty(),
        }
    }
}

fn start_of(record: &TaskRecord) -> u64 {
    record.ended.0.saturating_sub(record.run_us)
}

#[cfg(test)]
mod tests {
    use starling_core::ids::{Attempt, KindId, Time};

    use super::*;

    fn task(index: u32) -> TaskId {
        TaskId::new(JobId(1), index)
    }

    fn record(task: TaskId, outcome: TaskOutcome) -> TaskRecord {
        let (kind, worker, attempt) = (KindId(0), WorkerId(0), Attempt(0));
        TaskRecord { task, kind, worker, attempt, ended: Time(50), run_us: 20, nbytes: 0, outcome }
    }

    fn report(tally: &mut Tally, assigned: &[TaskId]) -> Report {
        tally.report(JobId(1), ClusterView { now_us: 20_000_000, threads: 1 }, assigned)
    }

    fn two_loads() -> Tally {
        let mut tally = Tally::default();
        tally.add(task(0), "load", &[]);
        tally.add(task(1), "load", &[]);
        tally
    }

    #[test]
    fn a_task_that_runs_again_counts_once() {
        let mut tally = two_loads();
        for outcome in [TaskOutcome::Retried, TaskOutcome::Finished, TaskOutcome::Finished] {
            tally.count(&record(task(0), outcome));
        }
        let counts = FunctionCounts { tasks: 2, finished: 1, assigned: 1, timed: 1, ..FunctionCounts::default() };
        let expected = FunctionCounts { name: "load".into(), run_us: 20, ..counts };
        assert_eq!(report(&mut tally, &[task(0), task(1), task(2)]).functions, [expected]);
    }

    #[test]
    fn a_start_up_counts_neither_for_the_function_nor_for_the_span() {
        let mut tally = two_loads();
        tally.count(&TaskRecord {
            ended: Time(11_000_000),
            run_us: 11_000_000,
            ..record(task(0), TaskOutcome::Finished)
        });
        assert_eq!(tally.workers_to_ask(), [WorkerId(0)].into());
        tally.subtract_start_ups(WorkerId(0), &[(task(0), 10_000_000)].into_iter().collect());
        let report = report(&mut tally, &[]);
        assert_eq!((report.functions[0].run_us, report.span_us), (1_000_000, 1_000_000));
        assert_eq!(report.end_ages_us, [9_000_000]);
        assert!(tally.workers_to_ask().is_empty());
    }

    #[test]
    fn a_task_that_has_finished_earlier_adds_only_its_run_time() {
        let mut tally = Tally::default();
        tally.add_finished(task(0), "load");
        tally.add_finished(task(1), "load");
        tally.count(&record(task(0), TaskOutcome::Finished));
        let load = &report(&mut tally, &[]).functions[0];
        assert_eq!((load.finished, load.timed, load.run_us), (2, 1, 20));
    }

    #[test]
    fn a_task_of_another_job_does_not_count() {
        let mut tally = two_loads();
        tally.count(&record(TaskId::new(JobId(2), 0), TaskOutcome::Finished));
        assert_eq!(tally.unfinished_count(), 2);
    }

    #[test]
    fn a_gap_matters_until_all_tasks_are_counted() {
        let mut tally = two_loads();
        tally.note_gap();
        tally.count(&record(task(0), TaskOutcome::Finished));
        assert!(report(&mut tally, &[]).has_gap);
        tally.count(&record(task(1), TaskOutcome::Failed));
        assert!(!report(&mut tally, &[]).has_gap);
    }

    #[test]
    fn functions_beyond_the_limit_are_counted_together() {
        let mut tally = Tally::default();
        for index in 0..FUNCTIONS_MAX as u32 + 5 {
            tally.add(task(index), &index.to_string(), &[]);
        }
        let last = report(&mut tally, &[]).functions.pop().unwrap();
        assert_eq!((last.name.as_str(), last.tasks), (OTHER_FUNCTIONS, 5));
    }
}

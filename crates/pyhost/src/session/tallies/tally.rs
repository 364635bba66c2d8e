//! [`Tally`], the counts of one computation's tasks by function. It has no clock, and sends nothing.

use serde::Serialize;
use starling_core::fixed::FixedMap;
use starling_core::ids::TaskId;
use starling_core::task_stream::{TaskOutcome, TaskRecord};

/// The tasks of further functions are counted together, under [`OTHER_FUNCTIONS`].
const FUNCTIONS_MAX: usize = 256;
const OTHER_FUNCTIONS: &str = "other functions";

#[derive(Default)]
pub(super) struct Tally {
    /// In the order of their first tasks.
    functions: Vec<FunctionCounts>,
    /// The positions in `functions`, by name.
    positions: FixedMap<String, usize>,
    /// All and only the tasks whose end is not counted yet, with the positions of their functions. So a task that runs
    /// again after a loss counts once.
    unfinished: FixedMap<TaskId, usize>,
    /// The start of the first counted task and the end of the last, by the scheduler's clock.
    span_us: Option<(u64, u64)>,
    has_gap: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
struct FunctionCounts {
    name: String,
    tasks: u64,
    finished: u64,
    failed: u64,
    /// The tasks that workers have now. Filled only in a [`Report`].
    assigned: u64,
    /// The total run time of the finished tasks.
    run_us: u64,
}

/// What Python's `_computations/counts.py` reads.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    functions: Vec<FunctionCounts>,
    /// The time from the start of the first counted task to the end of the last.
    span_us: u64,
    /// True if more tasks may have ended than were counted.
    has_gap: bool,
}

impl Tally {
    pub(super) fn add(&mut self, task: TaskId, name: &str) {
        let position = self.position_of(name);
        self.functions[position].tasks += 1;
        self.unfinished.insert(task, position);
    }

    /// Adds a task that has finished earlier. Its run time is not known.
    pub(super) fn add_finished(&mut self, name: &str) {
        let position = self.position_of(name);
        self.functions[position].tasks += 1;
        self.functions[position].finished += 1;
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
        let Some(position) = self.unfinished.remove(&record.task) else { return };
        let function = &mut self.functions[position];
        if record.outcome == TaskOutcome::Finished {
            function.finished += 1;
        } else {
            function.failed += 1;
        }
        function.run_us = function.run_us.saturating_add(record.run_us);
        let started_us = record.ended.0.saturating_sub(record.run_us);
        let first_us = self.span_us.map_or(started_us, |(first_us, _)| first_us.min(started_us));
        self.span_us = Some((first_us, record.ended.0));
    }

    /// Notes that some records are lost. That matters only while a task is missing.
    pub(super) fn note_gap(&mut self) {
        self.has_gap |= !self.unfinished.is_empty();
    }

    /// Notes that another scheduler has taken over, with another clock and without the records of the last one.
    pub(super) fn note_new_leader(&mut self) {
        self.note_gap();
        self.span_us = None;
    }

    /// `assigned` has tasks of any computation that workers have now.
    pub(super) fn report(&self, assigned: &[TaskId]) -> Report {
        let mut functions = self.functions.clone();
        for position in assigned.iter().filter_map(|task| self.unfinished.get(task)) {
            functions[*position].assigned += 1;
        }
        let span_us = self.span_us.map_or(0, |(first_us, last_us)| last_us.saturating_sub(first_us));
        Report { functions, span_us, has_gap: self.has_gap && !self.unfinished.is_empty() }
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::{Attempt, JobId, KindId, Time, WorkerId};

    use super::*;

    fn task(index: u32) -> TaskId {
        TaskId::new(JobId(1), index)
    }

    fn record(task: TaskId, outcome: TaskOutcome) -> TaskRecord {
        let (kind, worker, attempt) = (KindId(0), WorkerId(0), Attempt(0));
        TaskRecord { task, kind, worker, attempt, ended: Time(50), run_us: 20, nbytes: 0, outcome }
    }

    fn two_loads() -> Tally {
        let mut tally = Tally::default();
        tally.add(task(0), "load");
        tally.add(task(1), "load");
        tally
    }

    #[test]
    fn a_task_that_runs_again_counts_once() {
        let mut tally = two_loads();
        for outcome in [TaskOutcome::Retried, TaskOutcome::Finished, TaskOutcome::Finished] {
            tally.count(&record(task(0), outcome));
        }
        let expected =
            FunctionCounts { name: "load".into(), tasks: 2, finished: 1, failed: 0, assigned: 1, run_us: 20 };
        assert_eq!(tally.report(&[task(0), task(1), task(2)]).functions, [expected]);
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
        assert!(tally.report(&[]).has_gap);
        tally.count(&record(task(1), TaskOutcome::Failed));
        assert!(!tally.report(&[]).has_gap);
    }

    #[test]
    fn functions_beyond_the_limit_are_counted_together() {
        let mut tally = Tally::default();
        for index in 0..FUNCTIONS_MAX as u32 + 5 {
            tally.add(task(index), &index.to_string());
        }
        let last = tally.report(&[]).functions.pop().unwrap();
        assert_eq!((last.name.as_str(), last.tasks), (OTHER_FUNCTIONS, 5));
    }
}

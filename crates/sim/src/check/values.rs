//! The outcome oracle: knows the expected value and the permitted failures of each of a client's tasks.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::failure::{FailureCause, TaskFailure};
use starling_core::ids::{Attempt, JobId, KindId, TaskId, WorkerId};
use starling_core::protocol::INPUT_SET;
use starling_core::wire::ResultAt;

use crate::rng::Rng;
use crate::work::{self, FAIL, FLAKY, HANG, Payload};

/// A task of the client, with its right value and the client's view of its result.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedTask {
    /// The expected value; `None` if the task or one of its inputs always fails.
    value: Option<u64>,
    /// The kind; `None` for a scattered value.
    kind: Option<KindId>,
    inputs: Vec<u32>,
    timeout_ms: u32,
    /// True once the client has cancelled the task.
    is_cancelled: bool,
    /// True once another client has cancelled the task's job. The task's own client does not repeat that.
    is_cancelled_by_other: bool,
    /// True if no node may ever run the task.
    is_unschedulable: bool,
    /// True while the client holds the result and may pass it to other tasks.
    is_held: bool,
    state: ResultState,
    /// The attempt that produced the output, as the scheduler last announced it.
    attempt: Attempt,
    /// The number of `Unreachable` reports. The scheduler may announce the result again once for each.
    unreachable_reports: u32,
    /// The failure that the scheduler has announced.
    failure: Option<TaskFailure>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResultState {
    Pending,
    /// These workers have the result.
    Stored(Vec<WorkerId>),
    /// A fetch has failed and was reported to the scheduler.
    Unreachable,
    Received,
    Failed,
}

/// A task as the client submits it.
#[derive(Clone, Debug)]
pub(crate) struct SubmittedTask {
    pub(crate) kind: KindId,
    pub(crate) payload: Payload,
    pub(crate) inputs: Vec<u32>,
    pub(crate) timeout_ms: u32,
    pub(crate) is_unschedulable: bool,
    pub(crate) is_held: bool,
}

/// The tasks of a client and their possible outcomes.
#[derive(Debug)]
pub(crate) struct OutcomeOracle {
    tasks: BTreeMap<u32, ExpectedTask>,
    allowed_failures: u32,
    /// True if stores may be full.
    has_full_stores: bool,
    /// True once the client has asked to keep results. A failed task may then run again for another client and have
    /// another outcome.
    pub(crate) may_rerun_failed: bool,
}

impl OutcomeOracle {
    pub(crate) fn new(allowed_failures: u32, has_full_stores: bool) -> OutcomeOracle {
        OutcomeOracle { tasks: BTreeMap::new(), allowed_failures, has_full_stores, may_rerun_failed: false }
    }

    pub(crate) fn len(&self) -> usize {
        self.tasks.len()
    }

    /// The indices of all tasks.
    pub(crate) fn indices(&self) -> Vec<u32> {
        self.tasks.keys().copied().collect()
    }

    /// The indices of the results that the client holds.
    pub(crate) fn held(&self) -> Vec<u32> {
        self.tasks.iter().filter(|task| task.1.is_held).map(|task| *task.0).collect()
    }

    /// Adds a task that the client submits.
    pub(crate) fn submit(&mut self, index: u32, task: SubmittedTask) {
        let members = |input: &u32| match self.tasks.get(input) {
            Some(set) if set.kind == Some(INPUT_SET) => set.inputs.clone(),
            _ => vec![*input],
        };
        let inputs = task.inputs.iter().flat_map(members);
        let inputs: Option<Vec<u64>> = inputs.map(|input| self.tasks.get(&input)?.value).collect();
        let can_succeed = task.kind != FAIL && task.kind != HANG;
        let value = inputs.filter(|_| can_succeed).map(|full_values| {
            let input_values: Vec<u64> = full_values
                .into_iter()
                .enumerate()
                .map(|(position, full_value)| task.payload.take(position, full_value))
                .collect();
            work::result(task.payload, &input_values)
        });
        let expected = ExpectedTask {
            value,
            kind: Some(task.kind),
            inputs: task.inputs,
            timeout_ms: task.timeout_ms,
            is_cancelled: false,
            is_cancelled_by_other: false,
            is_unschedulable: task.is_unschedulable,
            is_held: task.is_held,
            state: ResultState::Pending,
            attempt: Attempt(0),
            unreachable_reports: 0,
            failure: None,
        };
        self.tasks.insert(index, expected);
    }

    /// Adds a value that the client scatters.
    pub(crate) fn scatter(&mut self, index: u32, value: u64, holders: Vec<WorkerId>) {
        let expected = ExpectedTask {
            value: Some(value),
            kind: None,
            inputs: Vec::new(),
            timeout_ms: 0,
            is_cancelled: false,
            is_cancelled_by_other: false,
            is_unschedulable: false,
            is_held: true,
            state: ResultState::Stored(holders),
            attempt: Attempt(0),
            unreachable_reports: 0,
            failure: None,
        };
        self.tasks.insert(index, expected);
    }

    /// The client releases a result. Returns false if it did not hold it.
    pub(crate) fn release(&mut self, index: u32) -> bool {
        self.tasks.get_mut(&index).is_some_and(|expected| std::mem::take(&mut expected.is_held))
    }

    /// The client cancels a task, so that it may fail as cancelled.
    pub(crate) fn cancel(&mut self, index: u32) {
        if let Some(expected) = self.tasks.get_mut(&index) {
            expected.is_cancelled = true;
        }
    }

    /// Another client cancels the job, so that all tasks submitted so far may fail as cancelled.
    pub(crate) fn cancel_by_other(&mut self) {
        for expected in self.tasks.values_mut() {
            expected.is_cancelled_by_other = true;
        }
    }

    /// Checks the announcement that a task has finished.
    pub(crate) fn finished(
        &mut self,
        task: TaskId,
        nbytes: u64,
        result: ResultAt,
        workers_seen: &BTreeSet<WorkerId>,
    ) -> Result<(), String> {
        let expected = self.tasks.get_mut(&task.index).ok_or("an unknown task has finished")?;
        let Some(value) = expected.value else { return Err(format!("{task} has finished instead of failed")) };
        let is_rerun = self.may_rerun_failed && expected.state == ResultState::Failed;
        if expected.is_held
            && !is_rerun
            && matches!(expected.state, ResultState::Stored(_) | ResultState::Received | ResultState::Failed)
        {
            if expected.unreachable_reports == 0 {
                return Err(format!("{task} has finished twice: {:?}", expected.state));
            }
            expected.unreachable_reports -= 1;
        }
        if nbytes != work::nbytes(value) {
            return Err(format!("{task} has {nbytes} bytes instead of {}", work::nbytes(value)));
        }
        expected.state = match result {
            ResultAt::Inline(bytes) if bytes.as_ref() == value.to_le_bytes() => ResultState::Received,
            ResultAt::Inline(_) => return Err(format!("{task} has a wrong inline value")),
            ResultAt::Try { attempt, holders } if holders.iter().all(|worker| workers_seen.contains(worker)) => {
                expected.attempt = attempt;
                ResultState::Stored(holders.to_vec())
            }
            ResultAt::Try { .. } => return Err(format!("the scheduler names an unknown worker as a holder of {task}")),
            ResultAt::Workers(_) => return Err(format!("the scheduler names no attempt of {task}")),
        };
        Ok(())
    }

    /// Checks the announcement that a task has failed. The named task must be this one or one of its inputs, and must
    /// be able to fail for that cause.
    pub(crate) fn failed(&mut self, task: TaskId, failure: &TaskFailure) -> Result<(), String> {
        let expected = self.tasks.get(&task.index).ok_or("an unknown task has failed")?;
        if failure.task.job != task.job || !self.depends_on(task.index, failure.task.index) {
            return Err(format!("{task} has failed because of {}, which it does not need", failure.task));
        }
        let culprit = self.tasks.get(&failure.task.index).ok_or("a task has failed because of an unknown one")?;
        let stores_may_be_full = self.has_full_stores;
        let is_permitted = match &failure.cause {
            FailureCause::Error { .. } => match culprit.kind {
                Some(FAIL) => true,
                // Attempts that fail for a full store use up retries.
                Some(FLAKY) => stores_may_be_full,
                _ => false,
            },
            FailureCause::TimedOut { timeout_ms } => *timeout_ms > 0 && culprit.timeout_ms == *timeout_ms,
            FailureCause::WorkersLost { count } => culprit.kind.is_some() && *count > self.allowed_failures,
            FailureCause::DataLost { input } => culprit.kind.is_none() && *input == failure.task,
            FailureCause::Cancelled => culprit.is_cancelled || culprit.is_cancelled_by_other,
            FailureCause::Store { .. } => culprit.kind.is_some() && stores_may_be_full,
            FailureCause::Panicked { .. }
            | FailureCause::UnknownKind
            | FailureCause::Codec { .. }
            | FailureCause::Raised { .. } => false,
        };
        if !is_permitted {
            return Err(format!("{task} cannot fail for this cause: {failure}"));
        }
        let has_outcome = match expected.state {
            ResultState::Failed => !self.may_rerun_failed,
            // A scattered value may fail after it was there.
            ResultState::Received | ResultState::Stored(_) => expected.kind.is_some(),
            ResultState::Pending | ResultState::Unreachable => false,
        };
        if expected.is_held && has_outcome {
            return Err(format!("{task} has failed although it had an outcome: {:?}", expected.state));
        }
        if let Some(expected) = self.tasks.get_mut(&task.index) {
            expected.state = ResultState::Failed;
            expected.failure = Some(failure.clone());
        }
        Ok(())
    }

    /// Resets the state for a reconnect, after which the scheduler announces all results again, except failures.
    /// Returns the tasks to resubmit: the held ones and their dependencies. The inputs of failed tasks may be omitted.
    pub(crate) fn resume(&mut self, rng: &mut Rng) -> Vec<u32> {
        let mut needed = BTreeSet::new();
        for (index, expected) in self.tasks.iter_mut().rev() {
            if expected.is_held || needed.contains(index) {
                needed.insert(*index);
                if expected.state != ResultState::Failed || rng.chance(30) {
                    needed.extend(expected.inputs.iter().copied());
                }
            }
            expected.unreachable_reports = 0;
            if expected.state != ResultState::Failed {
                expected.state = ResultState::Pending;
            }
        }
        needed.into_iter().collect()
    }

    pub(crate) fn is_held(&self, index: u32) -> bool {
        self.tasks.get(&index).is_some_and(|expected| expected.is_held)
    }

    /// The expected value of a task; `None` if it always fails.
    pub(crate) fn value(&self, index: u32) -> Option<u64> {
        self.tasks.get(&index).and_then(|expected| expected.value)
    }

    pub(crate) fn is_cancelled(&self, index: u32) -> bool {
        self.tasks.get(&index).is_some_and(|expected| expected.is_cancelled)
    }

    pub(crate) fn failure(&self, index: u32) -> Option<TaskFailure> {
        self.tasks.get(&index).and_then(|expected| expected.failure.clone())
    }

    pub(crate) fn nbytes(&self, index: u32) -> u64 {
        self.tasks.get(&index).and_then(|expected| expected.value).map_or(0, work::nbytes)
    }

    /// Returns true if `input` is the task `index` or one of its direct or indirect inputs.
    fn depends_on(&self, index: u32, input: u32) -> bool {
        let mut seen = BTreeSet::new();
        let mut stack = vec![index];
        while let Some(position) = stack.pop() {
            if position == input {
                return true;
            }
            if position > input && seen.insert(position) {
                stack
                    .extend(self.tasks.get(&position).into_iter().flat_map(|expected| expected.inputs.iter().copied()));
            }
        }
        false
    }

    /// Checks the announcement that a result is lost and computed again.
    pub(crate) fn recomputing(&mut self, task: TaskId) -> Result<(), String> {
        let expected = self.tasks.get_mut(&task.index).ok_or("an unknown task is computed again")?;
        let is_rerun = self.may_rerun_failed && expected.state == ResultState::Failed;
        if expected.is_held && !is_rerun && matches!(expected.state, ResultState::Pending | ResultState::Failed) {
            return Err(format!("{task} is computed again although it was {:?}", expected.state));
        }
        expected.state = ResultState::Pending;
        Ok(())
    }

    /// The workers that have a held result which the client has not fetched.
    pub(crate) fn holders(&self, index: u32) -> &[WorkerId] {
        match self.tasks.get(&index).filter(|expected| expected.is_held).map(|expected| &expected.state) {
            Some(ResultState::Stored(workers)) => workers,
            _ => &[],
        }
    }

    /// The attempt of the output whose holders the client knows.
    pub(crate) fn attempt(&self, index: u32) -> Option<Attempt> {
        let expected = self
            .tasks
            .get(&index)
            .filter(|expected| expected.is_held && matches!(expected.state, ResultState::Stored(_)));
        expected.map(|expected| expected.attempt)
    }

    /// Handles the end of a fetch. Returns true if the client must report the result as unreachable.
    pub(crate) fn fetched(&mut self, task: TaskId, value: Option<u64>) -> Result<bool, String> {
        let Some(expected) = self.tasks.get_mut(&task.index).filter(|expected| expected.is_held) else {
            return Ok(false);
        };
        let ResultState::Stored(_) = expected.state else { return Ok(false) };
        match value {
            Some(value) if Some(value) == expected.value => {
                expected.state = ResultState::Received;
                Ok(false)
            }
            Some(value) => Err(format!("{task} has the value {value} instead of {:?}", expected.value)),
            None => {
                expected.state = ResultState::Unreachable;
                expected.unreachable_reports += 1;
                Ok(true)
            }
        }
    }

    /// Records a duplicate `Unreachable` report.
    pub(crate) fn record_duplicate_unreachable(&mut self, index: u32) {
        if let Some(expected) = self.tasks.get_mut(&index) {
            expected.unreachable_reports += 1;
        }
    }

    /// Returns true if the client has the outcome of a task, or does not want it.
    pub(crate) fn is_resolved(&self, index: u32) -> bool {
        self.tasks.get(&index).is_none_or(|expected| {
            !expected.is_held || matches!(expected.state, ResultState::Received | ResultState::Failed)
        })
    }

    /// The held results that the client has fetched or knows the holders of, with their values.
    pub(crate) fn acknowledged(&self) -> impl Iterator<Item = (u32, u64)> + '_ {
        let is_acknowledged = |expected: &&ExpectedTask| {
            expected.is_held && matches!(expected.state, ResultState::Received | ResultState::Stored(_))
        };
        let held = self.tasks.iter().filter(move |(_, expected)| is_acknowledged(expected));
        held.filter_map(|(index, expected)| Some((*index, expected.value?)))
    }

    /// The held results without an outcome, each with a worker that has it if the scheduler has named one.
    pub(crate) fn unresolved(&self, job: JobId) -> Vec<(TaskId, Option<WorkerId>)> {
        let pending = self.tasks.keys().copied().filter(|index| !self.is_resolved(*index));
        pending.map(|index| (TaskId::new(job, index), self.holders(index).first().copied())).collect()
    }

    /// The unschedulable tasks that block held results.
    pub(crate) fn stuck(&self) -> Vec<u32> {
        let pending: Vec<u32> = self.tasks.keys().copied().filter(|index| !self.is_resolved(*index)).collect();
        let stuck = self
            .tasks
            .iter()
            .filter(|(_, expected)| expected.is_unschedulable && !expected.is_cancelled)
            .map(|task| *task.0);
        stuck.filter(|stuck| pending.iter().any(|index| self.depends_on(*index, *stuck))).collect()
    }

    /// Returns true if the task or one of its dependencies is unschedulable.
    pub(crate) fn is_blocked(&self, index: u32) -> bool {
        self.tasks.iter().any(|(stuck, expected)| expected.is_unschedulable && self.depends_on(index, *stuck))
    }
}

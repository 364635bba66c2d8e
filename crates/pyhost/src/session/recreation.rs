//! A client's recent calls, from which it reruns a task locally, and finds the dependencies of a task.

use std::collections::{BTreeMap, HashMap, VecDeque};

use serde_json::Value;
use starling_core::ids::TaskId;
use starling_runtime::task::{ClientError, Future};

use super::options::Options;
use super::{ClientLocation, Output, OutputState, Session};
use crate::task;
use crate::value::PyValue;

/// The size of a log. A task's client has a smaller one, since its worker has no memory to spare.
const BYTES_MAX: usize = 16 << 20;
const TASK_BYTES_MAX: usize = 1 << 20;
/// The number of failures whose causes a log knows. A full one has fewer calls.
const CAUSES_MAX: usize = 1 << 16;

const NOT_AVAILABLE: &str = "the task cannot be recreated, since the client no longer has its call or an input: that \
    applies to old tasks, to arguments of 1 MiB or more, and to scattered values without a future; keep futures of the \
    inputs, or compute with scheduler='sync'";

/// The most recent calls, in the order of their ids. The oldest are dropped when it is full.
pub(super) struct CallLog {
    records: VecDeque<CallRecord>,
    nbytes: usize,
    bytes_max: usize,
    /// The client's number of each of the latest failed tasks, and the task whose failure it has.
    causes: VecDeque<(u64, TaskId)>,
}

#[derive(Clone)]
pub(super) struct CallRecord {
    number: u64,
    /// An encoded copy of the call, which keeps no frame or shared memory alive.
    call: Vec<u8>,
    inputs: Vec<TaskId>,
    options: Options,
    task: TaskId,
}

impl CallRecord {
    /// Copies a call before it is submitted. The returned function takes the id of its task.
    pub(super) fn of(
        number: u64,
        call: &PyValue,
        inputs: &[Future<PyValue>],
        options: &Options,
    ) -> impl FnOnce(TaskId) -> CallRecord + use<> {
        // Every value can be encoded.
        let call = postcard::to_extend(call, Vec::with_capacity(call.nbytes() + 16)).unwrap_or_default();
        let (inputs, options) = (inputs.iter().map(Future::task).collect(), options.clone());
        move |task| CallRecord { number, call, inputs, options, task }
    }

    fn nbytes(&self) -> usize {
        size_of::<CallRecord>() + self.call.capacity() + size_of_val(&self.inputs[..])
    }

    fn call(&self) -> Result<PyValue, String> {
        postcard::from_bytes(&self.call).map_err(|error| error.to_string())
    }

    fn inputs(&self, futures: &HashMap<TaskId, Future<PyValue>>) -> Result<Vec<Future<PyValue>>, String> {
        self.inputs.iter().map(|input| futures.get(input).cloned().ok_or_else(|| NOT_AVAILABLE.to_owned())).collect()
    }
}

impl CallLog {
    pub(super) fn new(location: ClientLocation) -> CallLog {
        let bytes_max = if location == ClientLocation::Task { TASK_BYTES_MAX } else { BYTES_MAX };
        CallLog { records: VecDeque::new(), nbytes: 0, bytes_max, causes: VecDeque::new() }
    }

    pub(super) fn push(&mut self, record: CallRecord) {
        self.nbytes += record.nbytes();
        self.records.push_back(record);
        while self.nbytes > self.bytes_max
            && let Some(oldest) = self.records.pop_front()
        {
            self.nbytes -= oldest.nbytes();
        }
    }

    /// Lets the task that has caused a failure be recreated after the client has released the one with this number.
    pub(super) fn note_failure(&mut self, number: u64, cause: TaskId) {
        if self.causes.len() == CAUSES_MAX {
            self.causes.pop_front();
        }
        self.causes.push_back((number, cause));
    }

    fn cause_of(&self, number: u64) -> Option<TaskId> {
        self.causes.iter().rev().find(|(failed, _)| *failed == number).map(|(_, cause)| *cause)
    }

    fn get(&self, task: TaskId) -> Option<&CallRecord> {
        self.records.get(self.records.binary_search_by_key(&task, |record| record.task).ok()?)
    }

    /// The client's number of a task.
    pub(super) fn number_of(&self, task: TaskId) -> Option<u64> {
        self.get(task).map(|record| record.number)
    }

    /// The known ones of these tasks and of their transitive inputs, as far as they satisfy the predicate.
    fn ancestry(&self, mut tasks: Vec<TaskId>, is_included: impl Fn(TaskId) -> bool) -> BTreeMap<TaskId, &CallRecord> {
        let mut found = BTreeMap::new();
        while let Some(task) = tasks.pop() {
            if let Some(record) = self.get(task).filter(|_| is_included(task))
                && found.insert(task, record).is_none()
            {
                tasks.extend(&record.inputs);
            }
        }
        found
    }
}

impl Session {
    /// The numbers of these tasks, and of all that they depend on.
    pub(super) fn dependencies(&self, futures: &[Future<PyValue>]) -> Value {
        let tasks = futures.iter().map(Future::task).collect();
        self.calls.lock().ancestry(tasks, |_| true).values().map(|record| record.number).collect()
    }

    /// Submits `call` under the number `collector`. Its inputs are those of a task, followed by that task's call. With
    /// `of_cause`, the task is the one whose failure the given task has, which may have been released since.
    pub(super) async fn recreate(
        &self,
        task: u64,
        of_cause: bool,
        collector: u64,
        call: Vec<u8>,
    ) -> Result<(), String> {
        let task = match self.future(task) {
            Ok(future) => match future.wait().await {
                Err(ClientError::Failed(failure)) if of_cause => failure.task,
                // The task has been retried since its failure.
                _ if of_cause => self.calls.lock().cause_of(task).unwrap_or(future.task()),
                _ => future.task(),
            },
            Err(_) if of_cause => self.calls.lock().cause_of(task).ok_or(NOT_AVAILABLE)?,
            Err(failure) => return Err(failure.text),
        };
        let mut futures = self.held_futures();
        let (record, released) = {
            let calls = self.calls.lock();
            let record = calls.get(task).filter(|record| record.options.actor.is_none()).ok_or(NOT_AVAILABLE)?;
            let released = calls.ancestry(record.inputs.clone(), |input| !futures.contains_key(&input));
            (record.clone(), released.into_values().cloned().collect::<Vec<CallRecord>>())
        };
        let cluster = self.cluster();
        for input in released.into_iter().filter(|input| input.options.actor.is_none()) {
            if input.options.is_input_set {
                futures.insert(input.task, cluster.submit_input_set(&input.inputs(&futures)?));
                continue;
            }
            let call = self.requiring_python(task::call(input.call()?, input.inputs(&futures)?, input.options.part()));
            futures.insert(input.task, cluster.submit(input.options.apply(call)));
        }
        let mut inputs = record.inputs(&futures)?;
        inputs.push(cluster.submit(task::returning(record.call()?)));
        let call = task::call(PyValue::of(call.into()), inputs, record.options.part());
        let future = cluster.submit(self.requiring_python(call));
        self.register_output(collector, Output::of(OutputState::Submitted(future.clone())));
        self.watch_completion(collector, future);
        Ok(())
    }

    fn held_futures(&self) -> HashMap<TaskId, Future<PyValue>> {
        let outputs = self.outputs.lock();
        let futures = outputs.values().filter_map(|output| match &output.state {
            OutputState::Submitted(future) => Some((future.task(), future.clone())),
            _ => None,
        });
        futures.collect()
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::JobId;

    use super::*;

    #[test]
    fn a_full_log_drops_its_oldest_calls() {
        let (mut log, call) = (CallLog::new(ClientLocation::Task), PyValue::of(vec![0; TASK_BYTES_MAX / 3].into()));
        let task = |index| TaskId::new(JobId(1), index);
        (0..4).for_each(|index| log.push(CallRecord::of(index.into(), &call, &[], &Options::default())(task(index))));
        assert_eq!([0, 1, 2, 3].map(|index| log.number_of(task(index))), [None, None, Some(2), Some(3)]);
    }
}

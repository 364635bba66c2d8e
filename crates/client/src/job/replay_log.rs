//! The replay log: sent messages that the client may have to resend after a reconnect or a failover.
//!
//! Messages are stored in their encoded form, which is almost free. Only on replay does the client work out which tasks
//! are still needed: those with futures, and their transitive inputs. The log is compacted when it grows large.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use starling_core::failure::TaskFailure;
use starling_core::fixed::{FixedMap, FixedSet};
use starling_core::ids::{JobId, TaskId, Term};
use starling_core::protocol::ClientMessage::{self, Base};
use starling_core::spec::TaskSpec;
use starling_core::wire::FromClient;

use super::IDS_MAX;
use starling_link::frame_with;

/// The minimum log size, in bytes, that triggers compaction. Above it, the log is compacted when it has doubled.
const COMPACT_BYTES_MIN: usize = 32 * 1024 * 1024;

/// The maximum number of tasks in a batch.
const BATCH_TASKS: usize = 2048;
/// The target size of a batch, in bytes. A single task may exceed it.
const BATCH_BYTES: usize = 512 * 1024;

/// The log of sent submissions and scattered values.
#[derive(Debug)]
pub(super) struct ReplayLog {
    /// In dependency order: each message follows those that define the inputs of its tasks.
    sent: Vec<SentMessage>,
    /// The index after the last task or value.
    end: u32,
    bytes: usize,
    compact_at_bytes: usize,
}

#[derive(Debug)]
struct SentMessage {
    frame: Bytes,
    /// The indices of its tasks or values; `None` if they may not be contiguous.
    indices: Option<Range<u32>>,
}

impl Default for ReplayLog {
    fn default() -> ReplayLog {
        ReplayLog { sent: Vec::new(), end: 0, bytes: 0, compact_at_bytes: COMPACT_BYTES_MIN }
    }
}

/// The tasks and scattered values that are still needed.
#[derive(Debug, Default)]
struct NeededTasks {
    /// The tasks, in index order.
    tasks: Vec<TaskSpec>,
    values: BTreeMap<u32, u64>,
}

impl ReplayLog {
    /// Appends the encoded frame of a submission or of scattered values. Their indices follow those of the previous
    /// message, and are below `end`.
    pub(super) fn push(&mut self, frame: Bytes, end: u32) {
        let indices = Some(std::mem::replace(&mut self.end, end)..end);
        self.store(SentMessage { frame, indices });
    }

    fn store(&mut self, message: SentMessage) {
        self.bytes += message.frame.len();
        self.sent.push(message);
    }

    /// The index below which all tasks and scattered values were sent.
    pub(super) fn end(&self) -> u32 {
        self.end
    }

    /// True if the log is due for compaction.
    pub(super) fn needs_compaction(&self) -> bool {
        self.bytes >= self.compact_at_bytes
    }

    /// Drops all tasks and values that neither futures nor needed tasks need.
    pub(super) fn compact(&mut self, job: JobId, is_held: impl Fn(u32) -> bool) {
        let NeededTasks { tasks, values } = self.needed(is_held);
        self.sent.clear();
        self.bytes = 0;
        let term = Term::default();
        let mut append = |message: FromClient| {
            // A message that was decoded can be encoded again.
            if let Ok(frame) = frame_with(term, &Base(message)) {
                self.store(SentMessage { frame, indices: None });
            }
        };
        let values: Vec<_> = values.into_iter().map(|(index, nbytes)| (index, nbytes, Vec::new())).collect();
        if !values.is_empty() {
            append(FromClient::Scattered { job, values });
        }
        for tasks in split_batches(tasks.into_iter()) {
            append(FromClient::Submit { job, token: 0, kinds: Vec::new(), tasks });
        }
        self.compact_at_bytes = (2 * self.bytes).max(COMPACT_BYTES_MIN);
    }

    /// The messages that describe the job to a scheduler. `failures` has the failed tasks with futures. The tokens
    /// count up from `token`.
    pub(super) fn restore(
        &self,
        job: JobId,
        mut token: u64,
        is_held: impl Fn(u32) -> bool,
        failures: &FixedMap<u32, TaskFailure>,
    ) -> Vec<FromClient> {
        let NeededTasks { mut tasks, values } = self.needed(&is_held);
        for spec in &mut tasks {
            spec.options.wanted = is_held(spec.task.index);
        }
        let mut messages: Vec<FromClient> = Vec::new();
        for tasks in split_batches(tasks.into_iter()) {
            let failed = tasks.iter().map(|spec| spec.task.index);
            let failed =
                failed.filter_map(|index| failures.get(&index).map(|failure| (index, failure.clone()))).collect();
            messages.push(FromClient::Restore { job, token, tasks, values: Vec::new(), failed, end: None });
            token += 1;
        }
        let failed = values.keys().filter_map(|index| failures.get(index).map(|failure| (*index, failure.clone())));
        let failed = failed.collect();
        // Restored values count as held. Those that only tasks need are released afterwards.
        let released: Vec<TaskId> =
            values.keys().filter(|index| !is_held(**index)).map(|index| TaskId::new(job, *index)).collect();
        let values = values.into_iter().collect();
        messages.push(FromClient::Restore { job, token, tasks: Vec::new(), values, failed, end: Some(self.end) });
        messages.extend(released.chunks(IDS_MAX).map(|tasks| FromClient::Release { tasks: tasks.to_vec() }));
        messages
    }

    /// The held tasks and their transitive inputs, in index order.
    pub(super) fn needed_tasks(&self, is_held: impl Fn(u32) -> bool) -> Vec<TaskSpec> {
        self.needed(is_held).tasks
    }

    /// Walks the log backwards, decoding only the messages that may contain a needed task or value.
    fn needed(&self, is_held: impl Fn(u32) -> bool) -> NeededTasks {
        let mut needed = NeededTasks::default();
        let mut inputs: FixedSet<u32> = FixedSet::default();
        let is_needed = |index: u32, inputs: &FixedSet<u32>| is_held(index) || inputs.contains(&index);
        for SentMessage { frame, indices } in self.sent.iter().rev() {
            if indices.clone().is_some_and(|mut indices| !indices.any(|index| is_needed(index, &inputs))) {
                continue;
            }
            match postcard::from_bytes::<(Term, ClientMessage)>(frame).map(|(_, message)| message) {
                Ok(Base(FromClient::Submit { tasks, .. })) => {
                    for spec in tasks.into_iter().rev() {
                        if is_needed(spec.task.index, &inputs) {
                            inputs.extend(&spec.inputs);
                            needed.tasks.push(spec);
                        }
                    }
                }
                Ok(Base(FromClient::Scattered { values, .. })) => {
                    let values = values.into_iter().map(|(index, nbytes, _)| (index, nbytes));
                    needed.values.extend(values.filter(|(index, _)| is_needed(*index, &inputs)));
                }
                _ => tracing::error!("a message in the replay log cannot be decoded"),
            }
        }
        needed.tasks.reverse();
        needed
    }
}

/// Splits tasks into batches that each fit in one message.
pub(super) fn split_batches(tasks: impl Iterator<Item = TaskSpec>) -> impl Iterator<Item = Vec<TaskSpec>> {
    let mut tasks = tasks.peekable();
    std::iter::from_fn(move || {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_TASKS && bytes < BATCH_BYTES {
            let Some(spec) = tasks.next() else { break };
            bytes += spec.payload.len();
            batch.push(spec);
        }
        (!batch.is_empty()).then_some(batch)
    })
}

#[cfg(test)]
mod tests {
    use starling_core::failure::FailureCause;
    use starling_core::ids::{KindId, TaskId};
    use starling_core::spec::TaskOptions;

    use super::*;

    const JOB: JobId = JobId(3);

    fn spec(index: u32, inputs: &[u32]) -> TaskSpec {
        TaskSpec {
            task: TaskId::new(JOB, index),
            kind: KindId(1),
            payload: Bytes::from(vec![7; 100]),
            inputs: inputs.iter().copied().collect(),
            options: TaskOptions::default(),
        }
    }

    fn submit(log: &mut ReplayLog, tasks: Vec<TaskSpec>) {
        let end = tasks.last().unwrap().task.index + 1;
        let message = FromClient::Submit { job: JOB, token: 1, kinds: Vec::new(), tasks };
        log.push(frame_with(Term(9), &Base(message)).unwrap(), end);
    }

    fn scatter(log: &mut ReplayLog, index: u32) {
        let message = FromClient::Scattered { job: JOB, values: vec![(index, 10, Vec::new())] };
        log.push(frame_with(Term(9), &Base(message)).unwrap(), index + 1);
    }

    /// The tasks with their `wanted` option, the values, the failures, the end, and the released tasks.
    type Replayed = (Vec<(u32, bool)>, Vec<u32>, Vec<u32>, Option<u32>, Vec<u32>);

    fn replay(messages: &[FromClient]) -> Replayed {
        let mut replayed = (Vec::new(), Vec::new(), Vec::new(), None, Vec::new());
        for message in messages {
            let (tasks, values, failed, end) = match message {
                FromClient::Restore { tasks, values, failed, end, .. } => (tasks, values, failed, end),
                FromClient::Release { tasks } => {
                    replayed.4.extend(tasks.iter().map(|task| task.index));
                    continue;
                }
                other => panic!("{other:?}"),
            };
            replayed.0.extend(tasks.iter().map(|spec| (spec.task.index, spec.options.wanted)));
            replayed.1.extend(values.iter().map(|(index, _)| *index));
            replayed.2.extend(failed.iter().map(|(index, _)| *index));
            replayed.3 = replayed.3.or(*end);
        }
        replayed
    }

    #[test]
    fn only_held_tasks_and_their_dependencies_are_replayed() {
        let mut log = ReplayLog::default();
        submit(&mut log, vec![spec(0, &[]), spec(1, &[0]), spec(2, &[0])]);
        scatter(&mut log, 3);
        submit(&mut log, vec![spec(4, &[1, 3]), spec(5, &[2]), spec(6, &[])]);
        scatter(&mut log, 7);
        let failure =
            TaskFailure { task: TaskId::new(JOB, 6), name: String::new(), node: None, cause: FailureCause::Cancelled };
        let failures = [(6, failure)].into_iter().collect();
        let is_held = |index| [4, 6].contains(&index);
        let expected = (vec![(0, false), (1, false), (4, true), (6, true)], vec![3], vec![6], Some(8), vec![3]);
        assert_eq!(replay(&log.restore(JOB, 1, is_held, &failures)), expected);
        let before = log.bytes;
        log.compact(JOB, is_held);
        assert!(log.bytes < before && !log.needs_compaction());
        assert_eq!(replay(&log.restore(JOB, 1, is_held, &failures)), expected);
    }

    #[test]
    fn a_later_task_finds_its_inputs_after_compaction() {
        let mut log = ReplayLog::default();
        submit(&mut log, vec![spec(0, &[]), spec(1, &[]), spec(2, &[0])]);
        log.compact(JOB, |index| index > 0);
        submit(&mut log, vec![spec(3, &[2])]);
        let (tasks, ..) = replay(&log.restore(JOB, 1, |index| index == 3, &FixedMap::default()));
        assert_eq!(tasks, [(0, false), (2, false), (3, true)]);
    }

    #[test]
    fn batches_are_bounded_and_the_last_is_marked() {
        let mut log = ReplayLog::default();
        submit(&mut log, (0..5_000).map(|index| spec(index, &[])).collect());
        let messages = log.restore(JOB, 10, |_| true, &FixedMap::default());
        assert_eq!(messages.len(), 4);
        let tokens = messages.iter().map(|message| match message {
            FromClient::Restore { token, end, .. } => (*token, *end),
            other => panic!("{other:?}"),
        });
        assert_eq!(tokens.collect::<Vec<_>>(), [(10, None), (11, None), (12, None), (13, Some(5_000))]);
        assert_eq!(replay(&messages).0.len(), 5_000);
    }
}

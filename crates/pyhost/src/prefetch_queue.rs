//! Task prefetching: queues tasks in a Python process while it is still busy.
//!
//! Each task is one message in a [`PrefetchBuffer`], with its inputs. The process claims the next message when its task
//! finishes. Until then the node can recall the message, which guarantees that the task does not run in that process.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::{Attempt, TaskId};
use starling_runtime::executor::TaskPipeline;
use starling_runtime::task::TaskArgs;

use crate::frame::{Frame, Header, Kind, QUIET};
use crate::inputs::InputIds;
use crate::origin;
use crate::prefetch::{PrefetchBuffer, PrefetchFiles, Span};
use crate::process::Process;
use crate::socket::{append, task_frames};
use crate::state::results::Reference;
use crate::task::arguments;
use crate::trailer::{SiblingGroup, Trailer};
use crate::value::PyValue;

/// The maximum number of prefetched tasks per process.
const TASKS_MAX: usize = 256;
/// The maximum size of a prefetched task's call and inputs. Larger tasks gain little from prefetching.
const VALUES_BYTES_MAX: usize = 16 * 1024;
/// The maximum size of a message, including the framing of its values.
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

/// A lower bound on the time that a process needs for a task.
const TASK_TIME_MIN: Duration = Duration::from_micros(5);
/// The queue length from which results are read in batches. Only small tasks are queued this deep.
const BATCH_READ_MIN: u32 = 16;

/// The queue of a process's prefetched tasks.
pub(crate) struct PrefetchQueue {
    process: Weak<Process>,
    state: Mutex<QueueState>,
}

struct QueueState {
    prefetch: PrefetchBuffer,
    /// The tasks that no executor thread waits for yet, in execution order. Those at the back have not started.
    tasks: VecDeque<PrefetchedTask>,
    /// The task that the executor thread is waiting for.
    current: Option<PrefetchedTask>,
    /// True once the process accepts no more tasks.
    is_closed: bool,
}

impl QueueState {
    /// True if the span belongs to a task in `tasks`. Any other task already has a thread waiting for it.
    fn is_queued(&self, span: Span) -> bool {
        self.tasks.iter().any(|queued| queued.span == span)
    }

    /// Removes and returns the tasks whose spans were recalled.
    fn split_off(&mut self, spans: &[Span]) -> Vec<(TaskId, Attempt)> {
        let still_awaited: Vec<Span> = spans.iter().copied().take_while(|span| !self.is_queued(*span)).collect();
        // The pipe has capacity for them, since it held them before.
        let _ = self.prefetch.write_spans(&still_awaited);
        // Both lists have the same order.
        let mut spans = spans[still_awaited.len()..].iter().peekable();
        let (recalled, started): (VecDeque<PrefetchedTask>, VecDeque<PrefetchedTask>) = std::mem::take(&mut self.tasks)
            .into_iter()
            .partition(|task| self.is_closed || spans.next_if_eq(&&task.span).is_some());
        self.tasks = started;
        recalled.into_iter().map(|queued| (queued.task, queued.attempt)).collect()
    }
}

struct PrefetchedTask {
    task: TaskId,
    attempt: Attempt,
    /// The task's sequence number in the process.
    number: u64,
    span: Span,
    /// True if the process may write the result to the prefetch buffer, which wakes no thread.
    is_quiet: bool,
    siblings: Option<SiblingGroup>,
}

impl PrefetchQueue {
    /// Creates the queue for a process, and the files to send to that process.
    pub(crate) fn new(process: &Arc<Process>) -> io::Result<(PrefetchQueue, PrefetchFiles)> {
        let (prefetch, files) = PrefetchBuffer::new()?;
        let state = Mutex::new(QueueState { prefetch, tasks: VecDeque::new(), current: None, is_closed: false });
        Ok((PrefetchQueue { process: Arc::downgrade(process), state }, files))
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock()
    }

    /// True if another task can be queued.
    pub(crate) fn has_capacity(&self) -> bool {
        let state = self.state();
        !state.is_closed && state.tasks.len() < TASKS_MAX
    }

    /// Publishes the [queued](TaskPipeline::take) tasks to the process. After an error they can still be recalled.
    pub(crate) fn publish_pending(&self) -> io::Result<()> {
        self.state().prefetch.publish_pending()
    }

    /// True if there are prefetched tasks that no executor thread waits for yet.
    pub(crate) fn has_tasks(&self) -> bool {
        !self.state().tasks.is_empty()
    }

    /// How long the reader can sleep because the process has many tasks queued. Waking a thread for each result would
    /// take longer than the tasks do.
    pub(crate) fn batch_delay(&self) -> Option<Duration> {
        let count = self.state().tasks.len() as u32;
        (count >= BATCH_READ_MIN).then(|| count * TASK_TIME_MIN)
    }

    /// True if the task with this number is prefetched, and no executor thread waits for it yet.
    pub(crate) fn has_task(&self, number: u64) -> bool {
        self.state().tasks.iter().any(|queued| queued.number == number)
    }

    /// Makes a prefetched task the current one, and returns its number. `None` if it was not prefetched here.
    pub(crate) fn make_current(&self, task: TaskId, attempt: Attempt) -> Option<u64> {
        let mut state = self.state();
        let position = state.tasks.iter().position(|queued| queued.task == task && queued.attempt == attempt)?;
        // Any earlier tasks failed before their thread requested the outcome.
        let current = state.tasks.drain(..=position).next_back()?;
        Some(state.current.insert(current).number)
    }

    /// The siblings of the current task, if it may be speculated.
    pub(crate) fn siblings(&self) -> Option<SiblingGroup> {
        self.state().current.as_ref()?.siblings
    }

    /// True if the process may write the current task's result to the prefetch buffer.
    pub(crate) fn is_quiet(&self) -> bool {
        self.state().current.as_ref().is_some_and(|current| current.is_quiet)
    }

    /// The results that the process has written to the prefetch buffer, in order, starting with the current task's.
    pub(crate) fn buffered_results(&self) -> io::Result<Vec<Frame>> {
        let state = self.state();
        let Some(current) = state.current.as_ref().filter(|current| current.is_quiet) else { return Ok(Vec::new()) };
        let tasks = || std::iter::once(current).chain(&state.tasks);
        let outputs = state.prefetch.answers(tasks().map(|task| task.span))?;
        let to_frame = |(task, body): (&PrefetchedTask, _)| Frame {
            kind: Kind::Return,
            flags: 0,
            number: task.number,
            body,
            descriptor: None,
        };
        Ok(tasks().zip(outputs).map(to_frame).collect())
    }

    /// Frees the messages up to and including that of the current task, which has finished.
    pub(crate) fn free_finished(&self) {
        let mut state = self.state();
        state.current = None;
        let oldest = state.tasks.front().map(|queued| queued.span);
        state.prefetch.free_before(oldest);
    }

    /// Stops prefetching. Returns the current task's message if the process has not claimed it.
    pub(crate) fn close(&self) -> io::Result<Option<Vec<u8>>> {
        let mut state = self.state();
        state.is_closed = true;
        let unclaimed = state.prefetch.recall().into_iter().rfind(|span| !state.is_queued(*span));
        unclaimed.map(|span| state.prefetch.message(span)).transpose()
    }
}

impl TaskPipeline for PrefetchQueue {
    fn take(&self, task: TaskId, attempt: Attempt, args: &mut TaskArgs) -> bool {
        // Check only now that the task has arrived, so that any earlier setup call or restart has taken effect.
        let Some(process) = self.process.upgrade().filter(|process| process.allows_prefetch()) else { return false };
        if process.worker.allocations.get(task, attempt).is_some() {
            return false;
        }
        let Ok((call, inputs)) = arguments(args) else { return false };
        // The slot of a prefetched task does not see its call, and so could not pass an origin on.
        if Reference::among(&inputs).is_some() || origin::of(&call).is_some() {
            return false;
        }
        let (number, siblings) = (process.next_task_number(), Trailer::of(&call, &inputs).siblings);
        process.task_jobs.record(number, task.job);
        let inputs = process.bundles.abbreviate(&call, &inputs);
        let Some(mut message) = encode_task(number, &call, &inputs, &process.input_ids) else { return false };
        let mut state = self.state();
        let is_quiet = state.tasks.len() >= BATCH_READ_MIN as usize;
        if is_quiet {
            Header::set_flags(&mut message, QUIET);
        }
        let Some(span) = (!state.is_closed).then(|| state.prefetch.put(&message)).flatten() else { return false };
        state.tasks.push_back(PrefetchedTask { task, attempt, number, span, is_quiet, siblings });
        true
    }

    fn recall_unstarted(&self) -> Vec<(TaskId, Attempt)> {
        let mut state = self.state();
        let spans = if state.is_closed { Vec::new() } else { state.prefetch.recall() };
        state.split_off(&spans)
    }
}

/// The frames of a call with its inputs; `None` if they are too large.
fn encode_task(number: u64, call: &PyValue, inputs: &[Arc<PyValue>], ids: &InputIds) -> Option<Vec<u8>> {
    let nbytes = call.nbytes() + inputs.iter().map(|input| input.nbytes()).sum::<usize>();
    if nbytes > VALUES_BYTES_MAX {
        return None;
    }
    let mut message = Vec::with_capacity(nbytes + 256);
    task_frames(call, inputs, |kind, body, value| {
        append(&mut message, kind, ids.frame_number(kind, value, number), body, value).map(drop)
    })
    .ok()?;
    (message.len() <= MESSAGE_BYTES_MAX).then_some(message)
}

#[cfg(test)]
mod tests {
    use starling_core::ids::JobId;

    use super::*;
    use crate::task::call;

    fn task(index: u32) -> (TaskId, Attempt) {
        (TaskId::new(JobId(1), index), Attempt(1))
    }

    /// A process with three prefetched tasks, and the files through which it claims them.
    fn with_three_tasks() -> (Arc<Process>, PrefetchQueue, PrefetchFiles) {
        with_tasks(3)
    }

    fn with_tasks(count: u32) -> (Arc<Process>, PrefetchQueue, PrefetchFiles) {
        let process = Arc::new(Process::spawn_cat());
        let (queue, files) = PrefetchQueue::new(&process).unwrap();
        for index in 0..count {
            let payload = call(PyValue::default(), Vec::new(), None).into_parts().unwrap().payload;
            let (task, attempt) = task(index);
            assert!(queue.take(task, attempt, &mut TaskArgs::new(&payload, Vec::new()).unwrap()));
        }
        queue.publish_pending().unwrap();
        (process, queue, files)
    }

    fn take_one(files: &PrefetchFiles) {
        files.take().unwrap();
    }

    #[test]
    fn unstarted_tasks_are_recalled_in_order() {
        let (_process, queue, files) = with_three_tasks();
        take_one(&files);
        assert_eq!(queue.recall_unstarted(), [task(1), task(2)]);
    }

    #[test]
    fn a_task_claimed_during_a_recall_stays_in_the_process() {
        let (_process, queue, _child_files) = with_three_tasks();
        let mut state = queue.state();
        let spans = state.prefetch.recall();
        assert_eq!(state.split_off(&[spans[0], spans[2]]), [task(0), task(2)]);
    }

    #[test]
    fn the_current_task_is_not_recalled() {
        let (_process, queue, files) = with_three_tasks();
        queue.make_current(task(0).0, task(0).1).unwrap();
        queue.recall_unstarted();
        take_one(&files);
        assert!(!queue.has_tasks());
    }

    #[test]
    fn all_tasks_are_recalled_from_an_exited_process() {
        let (_process, queue, files) = with_three_tasks();
        take_one(&files);
        queue.close().unwrap();
        assert_eq!(queue.recall_unstarted().len(), 3);
    }

    #[test]
    fn closing_distinguishes_started_from_unstarted_tasks() {
        let (_process, queue, files) = with_three_tasks();
        queue.make_current(task(0).0, task(0).1).unwrap();
        take_one(&files);
        assert_eq!(queue.close().unwrap(), None);
    }

    #[test]
    fn closing_returns_the_message_of_an_unstarted_task() {
        let (_process, queue, files) = with_three_tasks();
        let number = queue.make_current(task(1).0, task(1).1).unwrap();
        take_one(&files);
        assert_eq!(queue.close().unwrap(), encode_task(number, &PyValue::default(), &[], &InputIds::default()));
    }

    #[test]
    fn results_in_the_buffer_complete_their_tasks() {
        let (_process, queue, files) = with_tasks(40);
        for queued in queue.state().tasks.range(20..22) {
            files.answer(queued.span, b"out", 3);
        }
        let number = queue.make_current(task(20).0, task(20).1).unwrap();
        let results: Vec<_> =
            queue.buffered_results().unwrap().into_iter().map(|frame| (frame.number, frame.body)).collect();
        assert_eq!(results, [(number, "out".into()), (number + 1, "out".into())]);
    }

    #[test]
    fn only_tasks_deep_in_the_queue_are_quiet() {
        let (_process, queue, _child_files) = with_tasks(40);
        let is_quiet = |index| queue.make_current(task(index).0, task(index).1).is_some() && queue.is_quiet();
        assert_eq!([3, 20].map(is_quiet), [false, true]);
    }

    #[test]
    fn the_reader_sleeps_only_if_many_tasks_are_queued() {
        let batch_delay = |count| with_tasks(count).1.batch_delay();
        assert_eq!((batch_delay(3), batch_delay(40)), (None, Some(Duration::from_micros(200))));
    }

    #[test]
    fn an_exited_process_accepts_no_task() {
        let (_process, queue, _child_files) = with_three_tasks();
        queue.close().unwrap();
        assert!(!queue.has_capacity());
    }
}

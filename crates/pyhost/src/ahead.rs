//! The next tasks of a process, which it has before it is free for them.
//!
//! Each lies in a [`PrefetchBuffer`] as one message, with its inputs. The process takes the next message when its task
//! has ended. Until then this side can take it back, and then the task does not run there as well.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use starling_core::ids::{Attempt, TaskId};
use starling_runtime::executor::TakesAhead;
use starling_runtime::task::TaskArgs;

use crate::frame::{Frame, Header, Kind, QUIET};
use crate::prefetch::{PrefetchBuffer, PrefetchFiles, Ticket};
use crate::process::Process;
use crate::socket::{append, task_frames};
use crate::state::results::Reference;
use crate::task::arguments;
use crate::value::PyValue;

/// The largest number of tasks that a process has ahead.
const TASKS_MAX: usize = 256;
/// The largest size of the values of such a task. The way of a larger one takes little of its time.
const VALUES_BYTES_MAX: usize = 16 * 1024;
/// The largest size of a message, which has some bytes more for each value.
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

/// The least time that a process needs for a task.
const TASK_TIME_MIN: Duration = Duration::from_micros(5);
/// The number of tasks ahead from which their ends are read together. A process has so many only if they are small.
const READ_TOGETHER_MIN: u32 = 16;

/// The tasks that a process has ahead.
pub(crate) struct Ahead {
    process: Weak<Process>,
    given: Mutex<Given>,
}

struct Given {
    prefetch: PrefetchBuffer,
    /// The tasks that their thread has not come to, in the order in which they run. The last ones have not begun.
    tasks: VecDeque<GivenTask>,
    /// The task that its thread has come to, until it has ended.
    current: Option<GivenTask>,
    /// True once the process takes no more.
    is_over: bool,
}

impl Given {
    /// True if this is the ticket of a task in the list. For any other one, a thread waits already.
    fn lists(&self, ticket: Ticket) -> bool {
        self.tasks.iter().any(|given| given.ticket == ticket)
    }

    /// Removes the tasks whose tickets were taken back, and returns them.
    fn split_off(&mut self, tickets: &[Ticket]) -> Vec<(TaskId, Attempt)> {
        let awaited: Vec<Ticket> = tickets.iter().copied().take_while(|ticket| !self.lists(*ticket)).collect();
        // There is room for them, since they were there before.
        let _ = self.prefetch.write_tickets(&awaited);
        // Both lists have the same order.
        let mut tickets = tickets[awaited.len()..].iter().peekable();
        let (back, begun): (VecDeque<GivenTask>, VecDeque<GivenTask>) = std::mem::take(&mut self.tasks)
            .into_iter()
            .partition(|task| self.is_over || tickets.next_if_eq(&&task.ticket).is_some());
        self.tasks = begun;
        back.into_iter().map(|given| (given.task, given.attempt)).collect()
    }
}

struct GivenTask {
    task: TaskId,
    attempt: Attempt,
    /// Its number in the process.
    number: u64,
    ticket: Ticket,
    /// True if the process may leave the output in the prefetch buffer, which wakes nobody.
    is_quiet: bool,
}

impl Ahead {
    /// A place for the tasks of this process, and the files that the process has to get.
    pub(crate) fn new(process: &Arc<Process>) -> io::Result<(Ahead, PrefetchFiles)> {
        let (prefetch, files) = PrefetchBuffer::new()?;
        let given = Mutex::new(Given { prefetch, tasks: VecDeque::new(), current: None, is_over: false });
        Ok((Ahead { process: Arc::downgrade(process), given }, files))
    }

    fn given(&self) -> MutexGuard<'_, Given> {
        self.given.lock()
    }

    /// True if the process can take another task.
    pub(crate) fn has_room(&self) -> bool {
        let given = self.given();
        !given.is_over && given.tasks.len() < TASKS_MAX
    }

    /// Lets the process have the tasks that were [taken](TakesAhead::take) for it. After an error they can be given back.
    pub(crate) fn hand_over(&self) -> io::Result<()> {
        self.given().prefetch.hand_over()
    }

    /// True if the process has tasks that their thread has not come to.
    pub(crate) fn has_tasks(&self) -> bool {
        !self.given().tasks.is_empty()
    }

    /// The time for which the process can be left alone, since it has many tasks. Waking a thread for the end of each
    /// would take longer than the tasks do.
    pub(crate) fn busy_for(&self) -> Option<Duration> {
        let count = self.given().tasks.len() as u32;
        (count >= READ_TOGETHER_MIN).then(|| count * TASK_TIME_MIN)
    }

    /// True if the process was given the task with this number, and its thread has not come to it.
    pub(crate) fn has_task(&self, number: u64) -> bool {
        self.given().tasks.iter().any(|given| given.number == number)
    }

    /// The number of this task in the process, if the process was given it. Its thread has come to it now.
    pub(crate) fn come_to(&self, task: TaskId, attempt: Attempt) -> Option<u64> {
        let mut given = self.given();
        let at = given.tasks.iter().position(|given| given.task == task && given.attempt == attempt)?;
        // Those before it have failed before their thread asked for the outcome.
        let current = given.tasks.drain(..=at).next_back()?;
        Some(given.current.insert(current).number)
    }

    /// True if the process may leave the output of the current task in the prefetch buffer.
    pub(crate) fn is_quiet(&self) -> bool {
        self.given().current.as_ref().is_some_and(|current| current.is_quiet)
    }

    /// The ends that the process has left in the prefetch buffer: none, or that of the current task and perhaps of the
    /// next ones.
    pub(crate) fn left_ends(&self) -> io::Result<Vec<Frame>> {
        let given = self.given();
        let Some(current) = given.current.as_ref().filter(|current| current.is_quiet) else { return Ok(Vec::new()) };
        let tasks = || std::iter::once(current).chain(&given.tasks);
        let outputs = given.prefetch.answers(tasks().map(|task| task.ticket))?;
        let end = |(task, body): (&GivenTask, _)| Frame {
            kind: Kind::Return,
            flags: 0,
            number: task.number,
            body,
            descriptor: None,
        };
        Ok(tasks().zip(outputs).map(end).collect())
    }

    /// Frees the messages of the tasks that their thread has come to. The last of these tasks has ended.
    pub(crate) fn free_ended(&self) {
        let mut given = self.given();
        given.current = None;
        let oldest = given.tasks.front().map(|given| given.ticket);
        given.prefetch.free_before(oldest);
    }

    /// Gives the process no more tasks. Returns the message of the task that its thread has come to, if the process has
    /// not taken it.
    pub(crate) fn end(&self) -> io::Result<Option<Vec<u8>>> {
        let mut given = self.given();
        given.is_over = true;
        let left = given.prefetch.take_back().into_iter().rfind(|ticket| !given.lists(*ticket));
        left.map(|ticket| given.prefetch.message(ticket)).transpose()
    }
}

impl TakesAhead for Ahead {
    fn take(&self, task: TaskId, attempt: Attempt, args: &mut TaskArgs) -> bool {
        // This is looked at once the task is here. A set-up call or a restart that came before it has taken effect then.
        let Some(process) = self.process.upgrade().filter(|process| process.takes_tasks_ahead()) else { return false };
        let Ok((call, inputs)) = arguments(args) else { return false };
        if Reference::among(&inputs).is_some() {
            return false;
        }
        let number = process.number_task();
        let Some(mut message) = message(number, &call, &inputs) else { return false };
        let mut given = self.given();
        let is_quiet = given.tasks.len() >= READ_TOGETHER_MIN as usize;
        if is_quiet {
            Header::set_flags(&mut message, QUIET);
        }
        let Some(ticket) = (!given.is_over).then(|| given.prefetch.put(&message)).flatten() else { return false };
        given.tasks.push_back(GivenTask { task, attempt, number, ticket, is_quiet });
        true
    }

    fn give_back(&self) -> Vec<(TaskId, Attempt)> {
        let mut given = self.given();
        let tickets = if given.is_over { Vec::new() } else { given.prefetch.take_back() };
        given.split_off(&tickets)
    }
}

/// The frames of a call with its inputs; `None` if they are too large.
fn message(number: u64, call: &PyValue, inputs: &[Arc<PyValue>]) -> Option<Vec<u8>> {
    let nbytes = call.nbytes() + inputs.iter().map(|input| input.nbytes()).sum::<usize>();
    if nbytes > VALUES_BYTES_MAX {
        return None;
    }
    let mut message = Vec::with_capacity(nbytes + 256);
    task_frames(call, inputs, |kind, body, value| append(&mut message, kind, number, body, value).map(drop)).ok()?;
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

    /// A process that was given three tasks, and the files by which it takes them.
    fn with_three_tasks() -> (Arc<Process>, Ahead, PrefetchFiles) {
        with_tasks(3)
    }

    fn with_tasks(count: u32) -> (Arc<Process>, Ahead, PrefetchFiles) {
        let process = Arc::new(Process::of_cat());
        let (ahead, its) = Ahead::new(&process).unwrap();
        for index in 0..count {
            let payload = call(PyValue::default(), Vec::new(), None).into_parts().unwrap().payload;
            let (task, attempt) = task(index);
            assert!(ahead.take(task, attempt, &mut TaskArgs::new(&payload, Vec::new()).unwrap()));
        }
        ahead.hand_over().unwrap();
        (process, ahead, its)
    }

    fn take_one(its: &PrefetchFiles) {
        its.take().unwrap();
    }

    #[test]
    fn what_has_not_begun_is_given_back_in_order() {
        let (_process, ahead, its) = with_three_tasks();
        take_one(&its);
        assert_eq!(ahead.give_back(), [task(1), task(2)]);
    }

    #[test]
    fn a_task_that_the_process_takes_between_two_others_stays_there() {
        let (_process, ahead, _its) = with_three_tasks();
        let mut given = ahead.given();
        let tickets = given.prefetch.take_back();
        assert_eq!(given.split_off(&[tickets[0], tickets[2]]), [task(0), task(2)]);
    }

    #[test]
    fn a_task_that_its_thread_waits_for_stays_there() {
        let (_process, ahead, its) = with_three_tasks();
        ahead.come_to(task(0).0, task(0).1).unwrap();
        ahead.give_back();
        take_one(&its);
        assert!(!ahead.has_tasks());
    }

    #[test]
    fn a_process_that_has_ended_gives_all_tasks_back() {
        let (_process, ahead, its) = with_three_tasks();
        take_one(&its);
        ahead.end().unwrap();
        assert_eq!(ahead.give_back().len(), 3);
    }

    #[test]
    fn a_task_that_has_not_begun_at_the_end_is_told_from_one_that_has() {
        let (_process, ahead, its) = with_three_tasks();
        ahead.come_to(task(0).0, task(0).1).unwrap();
        take_one(&its);
        assert_eq!(ahead.end().unwrap(), None);
    }

    #[test]
    fn the_message_of_a_task_that_has_not_begun_at_the_end_is_left() {
        let (_process, ahead, its) = with_three_tasks();
        let number = ahead.come_to(task(1).0, task(1).1).unwrap();
        take_one(&its);
        assert_eq!(ahead.end().unwrap(), message(number, &PyValue::default(), &[]));
    }

    #[test]
    fn outputs_in_the_buffer_are_the_ends_of_their_tasks() {
        let (_process, ahead, its) = with_tasks(40);
        for given in ahead.given().tasks.range(20..22) {
            its.answer(given.ticket, b"out", 3);
        }
        let number = ahead.come_to(task(20).0, task(20).1).unwrap();
        let ends: Vec<_> = ahead.left_ends().unwrap().into_iter().map(|end| (end.number, end.body)).collect();
        assert_eq!(ends, [(number, "out".into()), (number + 1, "out".into())]);
    }

    #[test]
    fn only_tasks_behind_many_others_are_quiet() {
        let (_process, ahead, _its) = with_tasks(40);
        let is_quiet = |index| ahead.come_to(task(index).0, task(index).1).is_some() && ahead.is_quiet();
        assert_eq!([3, 20].map(is_quiet), [false, true]);
    }

    #[test]
    fn only_a_process_with_many_tasks_is_left_alone() {
        let busy_for = |count| with_tasks(count).1.busy_for();
        assert_eq!((busy_for(3), busy_for(40)), (None, Some(Duration::from_micros(200))));
    }

    #[test]
    fn a_process_that_has_ended_takes_no_task() {
        let (_process, ahead, _its) = with_three_tasks();
        ahead.end().unwrap();
        assert!(!ahead.has_room());
    }
}

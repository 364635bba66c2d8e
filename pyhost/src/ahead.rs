//! The next tasks of a process, which it has before it is free for them.
//!
//! Each lies in a socket as one message, with its inputs. The process takes the next message when its task has ended.
//! Until then this side can take it back: both read from the same end of the socket, and the system gives a message to
//! one of them. So a task that is taken back does not run there as well. The process may take a message
//! between two that this side takes, so messages are told apart by their numbers.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use starling_core::ids::{Attempt, TaskId};
use starling_runtime::executor::TakesAhead;
use starling_runtime::task::TaskArgs;

use crate::frame::Kind;
use crate::process::Process;
use crate::socket::append;
use crate::task::arguments;
use crate::value::PyValue;

/// The largest number of tasks that a process has ahead.
const TASKS_MAX: usize = 64;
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
    /// The end where messages are put in.
    own: UnixDatagram,
    /// The end where the process takes them out.
    its: UnixDatagram,
    given: Mutex<Given>,
}

#[derive(Default)]
struct Given {
    /// The tasks that their thread has not come to, in the order in which they run. The last ones have not begun.
    tasks: VecDeque<GivenTask>,
    /// True once the process takes no more.
    is_over: bool,
}

impl Given {
    /// True if this is the message of a task in the list. For any other one, a thread waits already.
    fn lists(&self, message: &[u8]) -> bool {
        self.tasks.iter().any(|given| given.is_in(message))
    }
}

struct GivenTask {
    task: TaskId,
    attempt: Attempt,
    /// Its number in the process.
    number: u64,
}

impl GivenTask {
    /// True if the first frame of this message has the task's number.
    fn is_in(&self, message: &[u8]) -> bool {
        message.get(8..16) == Some(&self.number.to_le_bytes()[..])
    }
}

impl Ahead {
    /// A place for the tasks of this process, and the end of the socket that the process has to get.
    pub(crate) fn new(process: &Arc<Process>) -> io::Result<(Ahead, OwnedFd)> {
        let (own, its) = UnixDatagram::pair()?;
        own.set_nonblocking(true)?;
        // The process has this setting, too, since it belongs to the end of the socket.
        its.set_nonblocking(true)?;
        let for_process = OwnedFd::from(its.try_clone()?);
        Ok((Ahead { process: Arc::downgrade(process), own, its, given: Mutex::default() }, for_process))
    }

    fn given(&self) -> MutexGuard<'_, Given> {
        self.given.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// True if the process can take another task.
    pub(crate) fn has_room(&self) -> bool {
        let given = self.given();
        !given.is_over && given.tasks.len() < TASKS_MAX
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
        given.tasks.drain(..=at).next_back().map(|given| given.number)
    }

    /// Gives the process no more tasks. Returns the message of the task that its thread has come to, if the process has
    /// not taken it.
    pub(crate) fn end(&self) -> Option<Vec<u8>> {
        let mut given = self.given();
        given.is_over = true;
        self.take_messages().into_iter().rfind(|message| !given.lists(message))
    }

    /// Takes the messages out that the process has not taken.
    fn take_messages(&self) -> Vec<Vec<u8>> {
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        let mut messages = Vec::new();
        while let Ok(length) = self.its.recv(&mut buffer) {
            messages.push(buffer[..length].to_vec());
        }
        messages
    }
}

impl TakesAhead for Ahead {
    fn take(&self, task: TaskId, attempt: Attempt, args: &mut TaskArgs) -> bool {
        let Some(process) = self.process.upgrade() else { return false };
        let Ok((call, inputs)) = arguments(args) else { return false };
        let number = process.number_task();
        let Some(message) = message(number, &call, &inputs) else { return false };
        let mut given = self.given();
        let is_taken = !given.is_over && self.own.send(&message).is_ok();
        if is_taken {
            given.tasks.push_back(GivenTask { task, attempt, number });
        }
        is_taken
    }

    fn give_back(&self) -> Vec<(TaskId, Attempt)> {
        let mut given = self.given();
        let messages = if given.is_over { Vec::new() } else { self.take_messages() };
        for message in messages.iter().filter(|message| !given.lists(message)) {
            // There is room for it, since it was there before.
            let _ = self.own.send(message);
        }
        let (back, begun): (VecDeque<GivenTask>, VecDeque<GivenTask>) = std::mem::take(&mut given.tasks)
            .into_iter()
            .partition(|task| given.is_over || messages.iter().any(|message| task.is_in(message)));
        given.tasks = begun;
        back.into_iter().map(|given| (given.task, given.attempt)).collect()
    }
}

/// The frames of a call with its inputs; `None` if they are too large.
fn message(number: u64, call: &PyValue, inputs: &[Arc<PyValue>]) -> Option<Vec<u8>> {
    let nbytes = call.nbytes() + inputs.iter().map(|input| input.nbytes()).sum::<usize>();
    if nbytes > VALUES_BYTES_MAX {
        return None;
    }
    let mut message = Vec::with_capacity(nbytes + 256);
    for input in inputs {
        append(&mut message, Kind::Input, number, &[], Some(input)).ok()?;
    }
    append(&mut message, Kind::Run, number, &[], Some(call)).ok()?;
    (message.len() <= MESSAGE_BYTES_MAX).then_some(message)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use starling_core::ids::{JobId, NodeId};

    use super::*;
    use crate::task::call;

    fn task(index: u32) -> (TaskId, Attempt) {
        (TaskId::new(JobId(1), index), Attempt(1))
    }

    /// A process that was given three tasks, and the end of the socket where it takes them out.
    fn with_three_tasks() -> (Arc<Process>, Ahead, UnixDatagram) {
        with_tasks(3)
    }

    fn with_tasks(count: u32) -> (Arc<Process>, Ahead, UnixDatagram) {
        let child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let process = Arc::new(Process::new(child, NodeId::default()));
        let (ahead, its) = Ahead::new(&process).unwrap();
        for index in 0..count {
            let payload = call(PyValue::default(), Vec::new(), None).into_parts().unwrap().payload;
            let (task, attempt) = task(index);
            assert!(ahead.take(task, attempt, &mut TaskArgs::new(&payload, Vec::new()).unwrap()));
        }
        (process, ahead, its.into())
    }

    fn take_one(its: &UnixDatagram) {
        its.recv(&mut [0; MESSAGE_BYTES_MAX]).unwrap();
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
        let messages = ahead.take_messages();
        for at in [0, 2] {
            ahead.own.send(&messages[at]).unwrap();
        }
        assert_eq!(ahead.give_back(), [task(0), task(2)]);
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
        ahead.end();
        assert_eq!(ahead.give_back().len(), 3);
    }

    #[test]
    fn a_task_that_has_not_begun_at_the_end_is_told_from_one_that_has() {
        let (_process, ahead, its) = with_three_tasks();
        ahead.come_to(task(0).0, task(0).1).unwrap();
        take_one(&its);
        assert_eq!(ahead.end(), None);
    }

    #[test]
    fn only_a_process_with_many_tasks_is_left_alone() {
        let busy_for = |count| with_tasks(count).1.busy_for();
        assert_eq!((busy_for(3), busy_for(40)), (None, Some(Duration::from_micros(200))));
    }

    #[test]
    fn a_process_that_has_ended_takes_no_task() {
        let (_process, ahead, _its) = with_three_tasks();
        ahead.end();
        assert!(!ahead.has_room());
    }
}

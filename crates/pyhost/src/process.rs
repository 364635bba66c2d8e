//! A Python process that several tasks may share, and the way from its socket to their threads.

use std::collections::{HashMap, HashSet};
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::OwnedFd;
use std::process::{Child, ExitStatus};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use starling_core::ids::NodeId;
use tokio::sync::mpsc;

use crate::frame::Frame;
use crate::profile::ProfileSocket;
use crate::session::Session;

/// The number of frames that may wait for the thread that runs a task.
const FRAMES_MAX: usize = 16;
/// The time that a process with several tasks has to answer the cancellation of one.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// A process, which ends when this is dropped.
pub(crate) struct Process {
    child: Mutex<Child>,
    /// The node whose tasks it runs.
    pub(crate) node: NodeId,
    /// The number of the last task.
    last_task: AtomicU64,
    /// The number of tasks that run and do not wait for others.
    awake: AtomicUsize,
    /// True once a task was given up that may still run. Then no other one begins.
    is_left: AtomicBool,
    profiles: Option<Mutex<ProfileSocket>>,
    lifeline: Mutex<Option<Lifeline>>,
}

/// A pipe into which nothing is written. Python has the system kill its process group once the writing end is closed.
/// That needs no thread of the process, and also happens if this process is killed.
pub(crate) struct Lifeline {
    // Fields are dropped in this order. This reading end keeps the arrangement in force after Python has crashed.
    _writer: PipeWriter,
    _reader: PipeReader,
}

impl Lifeline {
    /// A new one, and the end that the process has to get.
    pub(crate) fn pair() -> io::Result<(Lifeline, OwnedFd)> {
        let (reader, writer) = io::pipe()?;
        let its = reader.try_clone()?.into();
        Ok((Lifeline { _writer: writer, _reader: reader }, its))
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Process {
    pub(crate) fn new(child: Child, node: NodeId) -> Process {
        Process {
            child: Mutex::new(child),
            node,
            last_task: AtomicU64::new(0),
            awake: AtomicUsize::new(0),
            is_left: AtomicBool::new(false),
            profiles: None,
            lifeline: Mutex::new(None),
        }
    }

    /// The process with a socket by which it is asked for profiles.
    pub(crate) fn profiled_by(mut self, socket: ProfileSocket) -> Process {
        self.profiles = Some(Mutex::new(socket));
        self
    }

    /// The process with the pipe that ends its group.
    pub(crate) fn held_by(mut self, lifeline: Lifeline) -> Process {
        self.lifeline = Mutex::new(Some(lifeline));
        self
    }

    /// The socket for profiles of this process. One profile is taken at a time.
    pub(crate) fn profiles(&self) -> Option<MutexGuard<'_, ProfileSocket>> {
        self.profiles.as_ref().map(locked)
    }

    /// The number for a new task.
    pub(crate) fn number_task(&self) -> u64 {
        self.last_task.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Counts a task that runs, or that goes on.
    pub(crate) fn wake(&self) {
        self.awake.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a task that has ended, or that waits.
    pub(crate) fn rest(&self) {
        self.awake.fetch_sub(1, Ordering::Relaxed);
    }

    /// True if all tasks there wait, so that another one may begin.
    pub(crate) fn is_free(&self) -> bool {
        self.awake.load(Ordering::Relaxed) == 0 && !self.is_left()
    }

    /// True if the process may still run a task that was given up.
    pub(crate) fn is_left(&self) -> bool {
        self.is_left.load(Ordering::Relaxed)
    }

    /// Begins no other task there. The process ends with those that it has.
    pub(crate) fn leave(&self) {
        self.is_left.store(true, Ordering::Relaxed);
    }

    /// False if the process has ended.
    pub(crate) fn is_alive(&self) -> bool {
        matches!(locked(&self.child).try_wait(), Ok(None))
    }

    /// Ends the process and all of its tasks, with the processes that these have started.
    pub(crate) fn end(&self) -> io::Result<ExitStatus> {
        locked(&self.lifeline).take();
        let mut child = locked(&self.child);
        // It may have ended already.
        let _ = child.kill();
        child.wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // If this fails, there is no process to end.
        let _ = self.end();
    }
}

/// Passes on what a process says about its tasks, once a thread of its own reads the socket.
pub(crate) struct Router {
    /// The process as a client of the cluster.
    pub(crate) session: Arc<Session>,
    /// The threads of the tasks that run, by the tasks' numbers. `None` once the process has closed the socket.
    tasks: Mutex<Option<HashMap<u64, mpsc::Sender<Frame>>>>,
    /// True if the process had several tasks when it closed the socket.
    was_shared: AtomicBool,
    /// The tasks that were given up, until the process has answered that.
    unanswered: Mutex<HashSet<u64>>,
}

impl Router {
    pub(crate) fn new(session: Arc<Session>) -> Router {
        Router {
            session,
            tasks: Mutex::new(Some(HashMap::new())),
            was_shared: AtomicBool::new(false),
            unanswered: Mutex::default(),
        }
    }

    /// The frames about the task with this number. They end when the process does.
    pub(crate) fn follow(&self, task: u64) -> mpsc::Receiver<Frame> {
        let (sender, frames) = mpsc::channel(FRAMES_MAX);
        match &mut *locked(&self.tasks) {
            Some(tasks) => drop(tasks.insert(task, sender)),
            // The task before this one has ended the process.
            None => self.was_shared.store(true, Ordering::Relaxed),
        }
        frames
    }

    /// Drops what is said about this task from now on. Returns the number of the others.
    pub(crate) fn forget(&self, task: u64) -> usize {
        locked(&self.tasks).as_mut().map_or(0, |tasks| {
            tasks.remove(&task);
            tasks.len()
        })
    }

    /// Ends the process unless it soon says something about this task, which is given up. If it cannot, some task does
    /// not let go of the interpreter's lock, and would hold up all others.
    pub(crate) fn expect_answer(self: &Arc<Router>, task: u64, process: &Arc<Process>) -> io::Result<()> {
        locked(&self.unanswered).insert(task);
        let (router, process) = (Arc::downgrade(self), Arc::downgrade(process));
        let watch = move || {
            std::thread::sleep(ANSWER_MAX);
            let is_silent = router.upgrade().is_some_and(|router| locked(&router.unanswered).remove(&task));
            if is_silent && let Some(process) = process.upgrade() {
                // If this fails, the process has ended.
                let _ = process.end();
            }
        };
        std::thread::Builder::new().name("python-cancel".to_owned()).spawn(watch).map(drop)
    }

    /// Hands a frame to its task. Waits while that has many.
    pub(crate) fn pass(&self, frame: Frame) {
        locked(&self.unanswered).remove(&frame.number);
        let sender = locked(&self.tasks).as_ref().and_then(|tasks| tasks.get(&frame.number).cloned());
        if let Some(sender) = sender {
            // The task may have been given up meanwhile.
            let _ = sender.blocking_send(frame);
        }
    }

    /// Tells all tasks that the process has closed the socket.
    pub(crate) fn close(&self) {
        let tasks = locked(&self.tasks).take().unwrap_or_default();
        self.was_shared.fetch_or(tasks.len() > 1, Ordering::Relaxed);
        drop(tasks);
    }

    /// True if the process had several tasks when it ended, each of which may have ended it.
    pub(crate) fn was_shared(&self) -> bool {
        self.was_shared.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    fn process() -> Process {
        Process::new(Command::new("cat").stdin(Stdio::piped()).spawn().unwrap(), NodeId::default())
    }

    #[test]
    fn a_process_with_a_running_task_is_not_free() {
        let process = process();
        process.wake();
        assert!(!process.is_free());
    }

    #[test]
    fn a_process_whose_task_waits_is_free() {
        let process = process();
        process.wake();
        process.rest();
        assert!(process.is_free());
    }

    #[test]
    fn a_process_that_was_left_is_never_free() {
        let process = process();
        process.leave();
        assert!(!process.is_free());
    }

    #[test]
    fn a_process_that_was_ended_is_not_alive() {
        let process = process();
        process.end().unwrap();
        assert!(!process.is_alive());
    }
}

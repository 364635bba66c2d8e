//! A Python process that several tasks may share.

use std::io::{self, PipeReader, PipeWriter};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process_group};
use starling_runtime::processes::tree_bytes;

use crate::ending;
use crate::loans::Loans;
use crate::memory::ProcessMemory;
use crate::profile::ProfileSocket;
use crate::setup::SetUpProgress;
use crate::state::results::HeldResults;
use crate::worker::PythonWorker;

/// A process, which ends in order when this is dropped.
pub(crate) struct Process {
    /// `None` for a [thread](crate::threads), and while this is dropped.
    child: Mutex<Option<Child>>,
    /// For a thread: true until its socket is closed.
    thread_is_open: Option<AtomicBool>,
    pub(crate) id: u32,
    /// The node's end of the socket for tasks.
    socket: UnixStream,
    /// The worker whose tasks it runs.
    pub(crate) worker: Arc<PythonWorker>,
    /// The number of the last task.
    last_task: AtomicU64,
    /// The number of tasks that run and do not wait.
    awake: AtomicUsize,
    /// The number of tasks that wait, and let no other one begin here meanwhile.
    alone: AtomicUsize,
    /// True once a task was given up that may still run. Then no other one begins.
    is_left: AtomicBool,
    /// True if it runs only the tasks that it has already.
    is_retired: AtomicBool,
    /// True while it runs a call of `client.run`, which may never end.
    is_called: AtomicBool,
    pub(crate) setup: Arc<SetUpProgress>,
    pub(crate) memory: ProcessMemory,
    pub(crate) loans: Arc<Loans>,
    /// The results that cannot be pickled, and end with this process.
    pub(crate) results: Arc<HeldResults>,
    profiles: Option<Mutex<ProfileSocket>>,
    lifeline: Mutex<Option<Lifeline>>,
}

/// The current task of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskState {
    None,
    Runs,
    /// The task waits, and another one may run in its process.
    Waits,
    /// The task waits, and may hold a lock of its process. Another one may run in another process.
    WaitsAlone,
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

impl Process {
    /// The process of `child`, which leads a process group and ends with `socket`.
    pub(crate) fn new(child: Child, socket: UnixStream, worker: Arc<PythonWorker>) -> Process {
        Process::of(child.id(), Some(child), socket, worker)
    }

    /// The thread that serves the other end of `socket`, in the program that has started this process.
    pub(crate) fn of_thread(socket: UnixStream, worker: Arc<PythonWorker>) -> Process {
        Process::of(std::os::unix::process::parent_id(), None, socket, worker)
    }

    fn of(id: u32, child: Option<Child>, socket: UnixStream, worker: Arc<PythonWorker>) -> Process {
        Process {
            id,
            thread_is_open: child.is_none().then(|| AtomicBool::new(true)),
            setup: if child.is_none() { Arc::clone(&worker.setup_of_threads) } else { Arc::default() },
            child: Mutex::new(child),
            socket,
            worker,
            last_task: AtomicU64::new(0),
            awake: AtomicUsize::new(0),
            alone: AtomicUsize::new(0),
            is_left: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            is_called: AtomicBool::new(false),
            memory: ProcessMemory::default(),
            loans: Arc::default(),
            results: Arc::default(),
            profiles: None,
            lifeline: Mutex::new(None),
        }
    }

    /// A process of a worker without a memory limit, which ends when its socket does.
    #[cfg(test)]
    pub(crate) fn of_cat() -> Process {
        let (own, its) = UnixStream::pair().unwrap();
        let child = std::process::Command::new("cat").stdin(OwnedFd::from(its)).spawn().unwrap();
        let worker = PythonWorker::new(Default::default(), None);
        worker.plugins.set_synced(0);
        Process::new(child, own, Arc::new(worker))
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
        self.profiles.as_ref().map(Mutex::lock)
    }

    /// Measures its memory in bytes, with that of its descendants and the segments that it has borrowed.
    pub(crate) fn measure_bytes(&self) -> u64 {
        tree_bytes(self.id) + self.loans.nbytes()
    }

    pub(crate) fn is_thread(&self) -> bool {
        self.thread_is_open.is_some()
    }

    /// The number for a new task.
    pub(crate) fn number_task(&self) -> u64 {
        self.last_task.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Counts a task whose state changes.
    pub(crate) fn count(&self, before: TaskState, after: TaskState) {
        let counter = |state| match state {
            TaskState::Runs => Some(&self.awake),
            TaskState::WaitsAlone => Some(&self.alone),
            TaskState::None | TaskState::Waits => None,
        };
        // In this order, the process never seems free in between.
        counter(after).map(|count| count.fetch_add(1, Ordering::Relaxed));
        counter(before).map(|count| count.fetch_sub(1, Ordering::Relaxed));
    }

    /// True if a task runs here and does not wait.
    pub(crate) fn is_running(&self) -> bool {
        self.awake.load(Ordering::Relaxed) > 0
    }

    /// True if a task waits here that lets no other one begin.
    pub(crate) fn is_reserved(&self) -> bool {
        self.alone.load(Ordering::Relaxed) > 0
    }

    /// True if all tasks there wait, so that another one may begin.
    pub(crate) fn is_free(&self) -> bool {
        !self.is_running() && !self.is_reserved() && !self.is_left()
    }

    /// True if the process may still run a task that was given up.
    pub(crate) fn is_left(&self) -> bool {
        self.is_left.load(Ordering::Relaxed)
    }

    /// Begins no other task there, because one was given up. The process ends with those that it has.
    pub(crate) fn leave(&self) {
        self.is_left.store(true, Ordering::Relaxed);
    }

    /// Gives the process no further tasks. It ends after those that it has, also those that it has ahead.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    pub(crate) fn set_called(&self, is_called: bool) {
        self.is_called.store(is_called, Ordering::Release);
    }

    pub(crate) fn is_called(&self) -> bool {
        self.is_called.load(Ordering::Acquire)
    }

    /// True if the process may get tasks before their turn. Otherwise the pool has to see it between two tasks.
    pub(crate) fn takes_tasks_ahead(&self) -> bool {
        if self.results.is_awaited() {
            return false;
        }
        let has_queue = self.worker.memory.as_ref().is_some_and(|memory| memory.has_queue());
        !self.is_retired() && !has_queue && self.worker.plugins.is_current() && self.worker.setup.is_seen(&self.setup)
    }

    /// False if the process has ended.
    pub(crate) fn is_alive(&self) -> bool {
        if let Some(is_open) = &self.thread_is_open {
            return is_open.load(Ordering::Acquire);
        }
        self.child.lock().as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Sends a signal to the process and to those that its tasks have started.
    pub(crate) fn signal(&self, signal: Signal) {
        // As long as the child is locked and has not been waited for, its id is nobody else's.
        if let Some(child) = self.child.lock().as_mut()
            && matches!(child.try_wait(), Ok(None))
        {
            // It may end in this moment.
            let _ = kill_process_group(Pid::from_child(child), signal);
        }
    }

    /// Tells the process to end in order, even if it runs a task.
    pub(crate) fn close(&self) {
        self.thread_is_open.iter().for_each(|is_open| is_open.store(false, Ordering::Release));
        // Nobody waits for a thread. If this fails, the process has closed the socket.
        let _ = self.socket.shutdown(if self.is_thread() { Shutdown::Both } else { Shutdown::Write });
        self.signal(Signal::CONT);
    }

    /// Kills the process and all of its tasks, with the processes that these have started. A thread is only cut off.
    pub(crate) fn end(&self) -> io::Result<ExitStatus> {
        if self.is_thread() {
            self.close();
            return Ok(ExitStatus::default());
        }
        self.lifeline.lock().take();
        let mut child = self.child.lock();
        let child = child.as_mut().ok_or(io::ErrorKind::NotFound)?;
        // It may have ended already.
        let _ = child.kill();
        child.wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.is_left() || !self.is_alive() {
            // If this fails, there is no process to end.
            let _ = self.end();
            return;
        }
        self.close();
        if let Some(child) = self.child.lock().take() {
            ending::reap(child, self.lifeline.lock().take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_free_after(states: &[TaskState]) -> bool {
        let process = Process::of_cat();
        states.windows(2).for_each(|change| process.count(change[0], change[1]));
        process.is_free()
    }

    #[test]
    fn a_process_with_a_running_task_is_not_free() {
        assert!(!is_free_after(&[TaskState::None, TaskState::Runs]));
    }

    #[test]
    fn a_process_whose_task_waits_is_free_unless_that_waits_alone() {
        let is_free = |state| is_free_after(&[TaskState::None, TaskState::Runs, state]);
        assert_eq!([TaskState::Waits, TaskState::WaitsAlone].map(is_free), [true, false]);
    }

    #[test]
    fn a_process_that_was_left_is_never_free() {
        let process = Process::of_cat();
        process.leave();
        assert!(!process.is_free());
    }

    #[test]
    fn a_process_that_was_ended_is_not_alive() {
        let process = Process::of_cat();
        process.end().unwrap();
        assert!(!process.is_alive());
    }

    #[test]
    fn a_process_that_is_dropped_is_waited_for() {
        let id = Process::of_cat().id;
        ending::wait_for_all();
        assert!(!std::path::Path::new(&format!("/proc/{id}")).exists());
    }
}

//! A Python process that several tasks may share.

use std::io::{self, PipeReader, PipeWriter};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Signal, kill_process_group};
use starling_core::allocation::Allocation;
use starling_core::ids::TaskId;
use starling_runtime::processes::{ForkBytes, ForkMeter};

use crate::bundles::SentBundles;
use crate::fork_server::{ForkState, SlotProcess};
use crate::inputs::InputIds;
use crate::loans::Loans;
use crate::memory::ProcessMemory;
use crate::native_calls::TaskJobs;
use crate::profile::ProfileSocket;
use crate::setup::SetupProgress;
use crate::shutdown;
use crate::state::results::PinnedResults;
use crate::worker::PythonWorker;

/// A Python process. Dropping it shuts it down gracefully.
pub(crate) struct Process {
    /// `None` for a [thread](crate::threads), and while this is dropped.
    child: Mutex<Option<SlotProcess>>,
    /// For a thread: true until its socket is closed.
    thread_is_open: Option<AtomicBool>,
    pub(crate) id: u32,
    /// The node's end of the socket for tasks.
    socket: UnixStream,
    /// The worker whose tasks it runs.
    pub(crate) worker: Arc<PythonWorker>,
    /// The cores and devices that its environment names.
    pub(crate) allocation: Allocation,
    /// The number of the last task.
    last_task: AtomicU64,
    /// The task that has started last, and when. `None` after a call outside of a task.
    pub(crate) latest_start: Mutex<Option<(TaskId, Instant)>>,
    pub(crate) task_jobs: Arc<TaskJobs>,
    pub(crate) fork: ForkState,
    /// The number of running tasks, excluding suspended ones.
    running: AtomicUsize,
    /// The number of suspended tasks that keep other tasks from starting here.
    exclusive_waits: AtomicUsize,
    /// The number of tasks that [overlap](crate::overlap).
    overlapping: AtomicUsize,
    /// The number of the last task when one last began to overlap; 0 if none has.
    last_overlap: AtomicU64,
    /// True once a task was abandoned that may still be running. No other task starts here afterwards.
    has_abandoned_task: AtomicBool,
    /// True if the process accepts no new tasks.
    is_retired: AtomicBool,
    /// True while it runs a call of `client.run`, which may never return.
    is_running_call: AtomicBool,
    pub(crate) setup: Arc<SetupProgress>,
    pub(crate) memory: ProcessMemory,
    pub(crate) meter: ForkMeter,
    pub(crate) loans: Arc<Loans>,
    pub(crate) bundles: SentBundles,
    pub(crate) input_ids: InputIds,
    /// The unpicklable results, which are lost when this process exits.
    pub(crate) results: Arc<PinnedResults>,
    profiles: Option<Mutex<ProfileSocket>>,
    lifeline: Mutex<Option<KeepAlivePipe>>,
}

/// The state of a slot's current task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TaskState {
    None,
    Running,
    /// The task waits, and another one may run in its process.
    Suspended,
    /// The task waits, and may hold a lock of its process. Another one may run in another process.
    SuspendedExclusive,
    /// The task has waited for an object store, and takes turns with the other tasks of its process.
    Overlapping,
}

/// A pipe that is never written. Python arranges for the kernel to kill its process group when the write end closes.
/// That needs no Python thread, and also works if the node is killed.
pub(crate) struct KeepAlivePipe {
    // Fields are dropped in this order. Holding the read end keeps the signal armed after Python has crashed.
    _writer: PipeWriter,
    _reader: PipeReader,
}

impl KeepAlivePipe {
    /// Creates a lifeline, and the descriptor to send to the process.
    pub(crate) fn pair() -> io::Result<(KeepAlivePipe, OwnedFd)> {
        let (reader, writer) = io::pipe()?;
        let child_end = reader.try_clone()?.into();
        Ok((KeepAlivePipe { _writer: writer, _reader: reader }, child_end))
    }
}

impl Process {
    /// Wraps `child`, which leads a process group and exits when `socket` closes.
    pub(crate) fn new(child: SlotProcess, socket: UnixStream, worker: Arc<PythonWorker>) -> Process {
        Process::from_parts(child.id(), Some(child), socket, worker)
    }

    /// Wraps the thread of the parent program that serves the other end of `socket`.
    pub(crate) fn from_thread(socket: UnixStream, worker: Arc<PythonWorker>) -> Process {
        Process::from_parts(std::os::unix::process::parent_id(), None, socket, worker)
    }

    fn from_parts(id: u32, child: Option<SlotProcess>, socket: UnixStream, worker: Arc<PythonWorker>) -> Process {
        Process {
            id,
            thread_is_open: child.is_none().then(|| AtomicBool::new(true)),
            setup: if child.is_none() { Arc::clone(&worker.thread_setup) } else { Arc::default() },
            child: Mutex::new(child),
            socket,
            worker,
            allocation: Allocation::default(),
            last_task: AtomicU64::new(0),
            latest_start: Mutex::new(None),
            task_jobs: Arc::default(),
            fork: ForkState::default(),
            running: AtomicUsize::new(0),
            exclusive_waits: AtomicUsize::new(0),
            overlapping: AtomicUsize::new(0),
            last_overlap: AtomicU64::new(0),
            has_abandoned_task: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            is_running_call: AtomicBool::new(false),
            memory: ProcessMemory::default(),
            meter: ForkMeter::new(id),
            loans: Arc::default(),
            bundles: SentBundles::default(),
            input_ids: InputIds::default(),
            results: Arc::default(),
            profiles: None,
            lifeline: Mutex::new(None),
        }
    }

    /// A `cat` process for tests, on a worker without a memory limit. It exits when its socket closes.
    #[cfg(test)]
    pub(crate) fn spawn_cat() -> Process {
        let (host_end, child_end) = UnixStream::pair().unwrap();
        let child = std::process::Command::new("cat").stdin(OwnedFd::from(child_end)).spawn().unwrap();
        let worker = PythonWorker::new(Default::default(), None);
        worker.plugins.set_synced(0);
        Process::new(SlotProcess::Spawned(child), host_end, Arc::new(worker))
    }

    /// Sets the socket for profile requests.
    pub(crate) fn with_profile_socket(mut self, socket: ProfileSocket) -> Process {
        self.profiles = Some(Mutex::new(socket));
        self
    }

    /// Sets the allocation with which the process was started.
    pub(crate) fn with_allocation(mut self, allocation: Allocation) -> Process {
        self.allocation = allocation;
        self
    }

    /// True if the process serves tasks with cores or devices.
    pub(crate) fn has_allocation(&self) -> bool {
        self.allocation.cores.is_some() || !self.allocation.devices.is_empty()
    }

    /// Sets the lifeline that kills the process group.
    pub(crate) fn with_lifeline(mut self, lifeline: KeepAlivePipe) -> Process {
        self.lifeline = Mutex::new(Some(lifeline));
        self
    }

    /// The socket for profiles of this process. One profile is taken at a time.
    pub(crate) fn profiles(&self) -> Option<MutexGuard<'_, ProfileSocket>> {
        self.profiles.as_ref().map(Mutex::lock)
    }

    /// Measures its memory, with that of its descendants and the segments that it has borrowed.
    pub(crate) fn measure_bytes(&self) -> ForkBytes {
        let mut nbytes = self.meter.measure();
        nbytes.own += self.loans.nbytes();
        nbytes
    }

    pub(crate) fn is_thread(&self) -> bool {
        self.thread_is_open.is_some()
    }

    /// Allocates the number of a new task.
    pub(crate) fn next_task_number(&self) -> u64 {
        self.last_task.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Updates the counters for a task's state transition.
    pub(crate) fn record_transition(&self, old_state: TaskState, new_state: TaskState) {
        let counter = |state| match state {
            TaskState::Running => Some(&self.running),
            TaskState::SuspendedExclusive => Some(&self.exclusive_waits),
            TaskState::Overlapping => Some(&self.overlapping),
            TaskState::None | TaskState::Suspended => None,
        };
        // In this order, the process never seems free in between.
        counter(new_state).map(|count| count.fetch_add(1, Ordering::Relaxed));
        counter(old_state).map(|count| count.fetch_sub(1, Ordering::Relaxed));
        if new_state == TaskState::Overlapping {
            self.last_overlap.store(self.last_task.load(Ordering::Relaxed), Ordering::Relaxed);
            self.worker.overlap.tasks.fetch_add(1, Ordering::Relaxed);
        }
        if old_state == TaskState::Overlapping {
            self.worker.overlap.tasks.fetch_sub(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_overlapping(&self) -> bool {
        self.overlapping.load(Ordering::Relaxed) > 0
    }

    /// The number of tasks that have started since one began to overlap; `None` if none has.
    pub(crate) fn tasks_since_overlap(&self) -> Option<u64> {
        let last_overlap = self.last_overlap.load(Ordering::Relaxed);
        (last_overlap > 0).then(|| self.last_task.load(Ordering::Relaxed).saturating_sub(last_overlap))
    }

    /// True if the process takes up a slot.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_running() || self.is_overlapping()
    }

    /// True if a task is running here and is not suspended.
    pub(crate) fn is_running(&self) -> bool {
        self.running.load(Ordering::Relaxed) > 0
    }

    /// True if a suspended task keeps other tasks from starting here.
    pub(crate) fn is_reserved(&self) -> bool {
        self.exclusive_waits.load(Ordering::Relaxed) > 0
    }

    /// True if all tasks here are suspended, so that another one may start.
    pub(crate) fn is_free(&self) -> bool {
        !self.is_running() && !self.is_reserved() && !self.has_abandoned_task()
    }

    /// True if the process may still be running an abandoned task.
    pub(crate) fn has_abandoned_task(&self) -> bool {
        self.has_abandoned_task.load(Ordering::Relaxed)
    }

    /// Records that a task was abandoned. The process starts no new task, and exits after its current ones.
    pub(crate) fn mark_task_abandoned(&self) {
        self.has_abandoned_task.store(true, Ordering::Relaxed);
    }

    /// Stops assigning tasks to the process. It exits after its current and prefetched tasks.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Release);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Acquire)
    }

    pub(crate) fn set_running_call(&self, is_running_call: bool) {
        self.is_running_call.store(is_running_call, Ordering::Release);
    }

    pub(crate) fn is_running_call(&self) -> bool {
        self.is_running_call.load(Ordering::Acquire)
    }

    /// True if tasks may be prefetched. Otherwise the process must return to the pool between tasks.
    pub(crate) fn allows_prefetch(&self) -> bool {
        if self.has_allocation() || self.results.has_waiters() {
            return false;
        }
        let has_queue = self.worker.memory.as_ref().is_some_and(|memory| memory.has_queue());
        !self.is_retired()
            && !has_queue
            && !self.worker.overlap.is_active()
            && !self.worker.shared_cores().is_some_and(|cores| cores.is_contended())
            && self.worker.plugins.is_current()
            && self.worker.setup.is_caught_up(&self.setup)
            && !self.setup.has_failures()
            && !self.worker.finishing.is_cluster_closing()
    }

    /// False if the process has exited.
    pub(crate) fn is_alive(&self) -> bool {
        if let Some(is_open) = &self.thread_is_open {
            return is_open.load(Ordering::Acquire);
        }
        self.child.lock().as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Sends a signal to the process and its subprocesses.
    pub(crate) fn signal(&self, signal: Signal) {
        // The pid cannot be reused while the child is locked and not yet reaped.
        if let Some(child) = self.child.lock().as_mut()
            && let Some(pid) = child.live_pid()
        {
            // It may be exiting right now.
            let _ = kill_process_group(pid, signal);
        }
    }

    /// Asks the process to exit gracefully, even if it is running a task.
    pub(crate) fn close(&self) {
        self.thread_is_open.iter().for_each(|is_open| is_open.store(false, Ordering::Release));
        // Nobody waits for a thread. If this fails, the process has closed the socket.
        let _ = self.socket.shutdown(if self.is_thread() { Shutdown::Both } else { Shutdown::Write });
        self.signal(Signal::CONT);
    }

    /// Kills the process with all its tasks and subprocesses. A thread is only disconnected.
    pub(crate) fn kill(&self) -> io::Result<ExitStatus> {
        if self.is_thread() {
            self.close();
            return Ok(ExitStatus::default());
        }
        self.lifeline.lock().take();
        self.child.lock().as_mut().ok_or(io::ErrorKind::NotFound)?.kill_and_wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.has_abandoned_task() || !self.is_alive() {
            // If this fails, the process is already gone.
            let _ = self.kill();
            return;
        }
        self.close();
        if let Some(child) = self.child.lock().take() {
            shutdown::reap(child, self.lifeline.lock().take());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_free_after(states: &[TaskState]) -> bool {
        let process = Process::spawn_cat();
        states.windows(2).for_each(|change| process.record_transition(change[0], change[1]));
        process.is_free()
    }

    #[test]
    fn a_process_with_a_running_task_is_not_free() {
        assert!(!is_free_after(&[TaskState::None, TaskState::Running]));
    }

    #[test]
    fn a_process_whose_task_waits_is_free_unless_that_waits_alone() {
        let is_free = |state| is_free_after(&[TaskState::None, TaskState::Running, state]);
        assert_eq!([TaskState::Suspended, TaskState::SuspendedExclusive].map(is_free), [true, false]);
    }

    #[test]
    fn a_process_with_an_abandoned_task_is_never_free() {
        let process = Process::spawn_cat();
        process.mark_task_abandoned();
        assert!(!process.is_free());
    }

    #[test]
    fn a_killed_process_is_not_alive() {
        let process = Process::spawn_cat();
        process.kill().unwrap();
        assert!(!process.is_alive());
    }

    #[test]
    fn a_dropped_process_is_reaped() {
        let id = Process::spawn_cat().id;
        shutdown::wait_for_all();
        assert!(!std::path::Path::new(&format!("/proc/{id}")).exists());
    }
}

//! The thread pool that runs tasks.
//!
//! User code runs only here, under `catch_unwind`: a panic fails the task, not the node. The executor makes no
//! scheduling decisions. The worker state machine submits only as many tasks as can start soon, which bounds the queue.
//!
//! **Slots and threads.** The number of slots limits how many tasks run concurrently. A task that blocks in
//! [`block_on`] releases its slot, like Dask's `secede`, and so does a task that timed out ([`Executor::abandon`]).
//! Both keep their thread, which cannot be killed, so the executor spawns replacements, up to [`EXTRA_THREADS_MAX`].
//! Beyond that, a blocked task keeps its slot, and an abandoned thread is replaced only when another thread exits.
//! Surplus threads exit after an idle timeout.
//!
//! **Cancelled and abandoned tasks.** Their outputs are dropped. A thread claims its execution before storing the
//! output, [`Executor::cancel`] and `abandon` claim it too, and the first claim wins. A running task can poll its
//! [`Cancellation`], and a blocked task is unwound. A cancelled task keeps its slot until it returns.
//!
//! **Pipelining.** A thread whose task runs in another process may forward the next tasks to it ([`forward_next_task`]).
//!
//! **Spinning.** Waking a thread costs more than a small task. A thread reports each finished task through `done`,
//! which may submit the next one. While tasks arrive in quick succession, it spins for some microseconds before
//! parking.

mod claim;
mod command;
mod pipelining;
mod preparing;
mod run;
mod steps;
mod traces;
mod waiting;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use starling_core::ids::{Attempt, TaskId};
use starling_core::protocol::{AllowedCall, OutputFingerprint};
use starling_core::worker::{Event, Execution, HANDED_OUT_PER_THREAD_MAX};

pub use self::claim::{Cancellation, is_cancelled, stop_if_cancelled};
use self::claim::{ExecutionClaim, Stop};
pub use self::command::{TaskChild, run_command};
use self::pipelining::ForwardedTasks;
pub use self::pipelining::{TaskPipeline, forward_next_task, recall_forwarded_tasks};
use self::preparing::Preparation;
pub use self::preparing::preparing;
#[doc(hidden)]
pub use self::run::silence_task_panics;
use self::run::{install_panic_hook, run};
pub use self::steps::begin_step;
pub use self::waiting::block_on;
use crate::deep;
use crate::profile::TaskThreads;
use crate::store::Store;

/// The largest number of threads beyond the slots, for tasks that wait or were abandoned.
pub const EXTRA_THREADS_MAX: usize = 1024;

/// How long a thread spins for its next task before it parks.
const SPIN_DURATION: Duration = Duration::from_micros(20);

/// The idle timeout of an extra thread.
const EXTRA_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The identity of a running task, and the extension that its executor was given.
#[derive(Clone)]
pub struct TaskContext {
    /// The task's id.
    pub task: TaskId,
    /// The attempt that is running.
    pub attempt: Attempt,
    /// The user's priority of the task. Tasks that it submits run before other tasks of the same priority.
    pub user_priority: i32,
    /// The extension that [`Executor::start`] was given.
    pub extension: Option<Arc<dyn Any + Send + Sync>>,
}

/// The task that runs on this thread; `None` on a thread that belongs to no executor.
pub fn current_task() -> Option<TaskContext> {
    THREAD_CONTEXT.with_borrow(|thread| {
        let thread = thread.as_ref()?;
        let (task, attempt, user_priority) = thread.current.get()?;
        Some(TaskContext { task, attempt, user_priority, extension: thread.shared.extension.clone() })
    })
}

/// A handle to the thread pool. Dropping it discards queued tasks, kills the subprocesses of running tasks, and lets
/// each thread exit after its current task. It does not join the threads, since user code cannot be interrupted.
pub struct Executor {
    shared: Arc<ExecutorShared>,
}

/// The state that the handle and the threads share.
struct ExecutorShared {
    nthreads: usize,
    store: Arc<Store>,
    runtime: tokio::runtime::Handle,
    extension: Option<Arc<dyn Any + Send + Sync>>,
    done: Box<dyn Fn(Event) + Send + Sync>,
    fingerprint_listener: OnceLock<Box<dyn Fn(OutputFingerprint) + Send + Sync>>,
    step_listener: OnceLock<steps::StepListener>,
    traces: traces::TaskTraces,
    /// The threads, for profiles.
    task_threads: Arc<TaskThreads>,
    state: Mutex<ExecutorState>,
    wake: Condvar,
    /// The length of the queue, for lock-free reads while spinning.
    queued: AtomicUsize,
}

#[derive(Default)]
struct ExecutorState {
    /// Submitted tasks that have not started.
    queue: VecDeque<Execution>,
    /// The forwarded tasks of each thread, by thread index.
    forwarded: Vec<ForwardedTasks>,
    /// The state of each thread, by thread index.
    thread_states: Vec<ThreadState>,
    /// The number of threads.
    threads: usize,
    /// The number of threads whose task holds a slot. It exceeds the number of slots only after a suspended task
    /// resumes.
    busy: usize,
    suspended: usize,
    abandoned: usize,
    /// The number of threads that will check the queue before they park.
    searching: usize,
    /// The number of parked threads, and how many of these were woken.
    parked: usize,
    woken: usize,
    is_closed: bool,
}

/// The activity of a thread.
#[derive(Clone)]
enum ThreadState {
    /// No thread has this index.
    Vacant,
    /// The thread is searching for a task, or is parked.
    Idle,
    Busy(RunningTask),
    /// The thread's task is blocked, and has released its slot.
    Suspended(RunningTask),
    /// The thread's task was abandoned, but is still running.
    Abandoned,
}

/// A task that runs on a thread.
#[derive(Clone)]
struct RunningTask {
    task: TaskId,
    attempt: Attempt,
    claim: Arc<ExecutionClaim>,
    preparation: Preparation,
    started_at: Instant,
}

impl RunningTask {
    fn is(&self, task: TaskId, attempt: Attempt) -> bool {
        self.task == task && self.attempt == attempt
    }
}

impl Executor {
    /// Starts a pool with `nthreads` slots. Tasks read their inputs from `store`, write their outputs to it, and are
    /// reported to `done`, which runs on the pool's threads and must not block, but may submit further tasks. `async`
    /// tasks use `runtime`. `extension` is available through [`current_task`].
    pub fn start(
        nthreads: u32,
        store: Arc<Store>,
        runtime: tokio::runtime::Handle,
        extension: Option<Arc<dyn Any + Send + Sync>>,
        done: impl Fn(Event) + Send + Sync + 'static,
    ) -> std::io::Result<Executor> {
        install_panic_hook();
        let shared = Arc::new(ExecutorShared {
            nthreads: nthreads.max(1) as usize,
            store,
            runtime,
            extension,
            done: Box::new(done),
            fingerprint_listener: OnceLock::new(),
            step_listener: OnceLock::new(),
            traces: traces::TaskTraces::default(),
            task_threads: Arc::default(),
            state: Mutex::default(),
            wake: Condvar::new(),
            queued: AtomicUsize::new(0),
        });
        let executor = Executor { shared };
        let mut state = executor.shared.state.lock();
        for _ in 0..executor.shared.nthreads {
            executor.shared.spawn(&mut state)?;
        }
        drop(state);
        Ok(executor)
    }

    /// Sets the listener for the fingerprints of outputs, unless there is one. It is called like `done`, and before it.
    #[doc(hidden)]
    pub fn on_fingerprint(&self, listener: impl Fn(OutputFingerprint) + Send + Sync + 'static) {
        self.shared.fingerprint_listener.get_or_init(|| Box::new(listener));
    }

    /// Runs `execution` on a free thread, or on the next one that becomes free.
    ///
    /// Returns the task as an error if the queue is longer than the worker state machine ever makes it, which is a bug
    /// in the caller.
    pub fn execute(&self, execution: Execution) -> Result<(), Execution> {
        let queue_max = self.shared.nthreads * HANDED_OUT_PER_THREAD_MAX as usize;
        let mut state = self.shared.state.lock();
        if state.is_closed || state.queue.len() >= queue_max {
            return Err(execution);
        }
        state.queue.push_back(execution);
        self.shared.wake_threads(&mut state);
        Ok(())
    }

    /// Removes a task from the queue. `None` if it has started or is unknown.
    pub fn take_back(&self, task: TaskId, attempt: Attempt) -> Option<Execution> {
        self.shared.take_from_queue(&mut self.shared.state.lock(), task, attempt)
    }

    /// Cancels a task, and returns it if it has not started. A running task is signalled to stop: it keeps its slot
    /// until it returns, its output is dropped, and `done` reports the cancellation. If it has just finished, `done`
    /// reports its result.
    pub fn cancel(&self, task: TaskId, attempt: Attempt) -> Option<Execution> {
        self.stop(task, attempt, Stop::AtOnce)
    }

    /// As [`Executor::cancel`], but a running task only learns that it is unneeded. It decides when to stop, and `done`
    /// reports its result as usual.
    #[doc(hidden)]
    pub fn let_call_finish(&self, task: TaskId, attempt: Attempt, allowed: AllowedCall) -> Option<Execution> {
        self.stop(task, attempt, Stop::AfterCall(allowed))
    }

    fn stop(&self, task: TaskId, attempt: Attempt, how: Stop) -> Option<Execution> {
        let mut state = self.shared.state.lock();
        if let Some(execution) = self.shared.take_from_queue(&mut state, task, attempt) {
            return Some(execution);
        }
        let running = state.thread_states.iter().find_map(|thread| match thread {
            ThreadState::Busy(running) | ThreadState::Suspended(running) => {
                Some(running).filter(|running| running.is(task, attempt))
            }
            ThreadState::Vacant | ThreadState::Idle | ThreadState::Abandoned => None,
        });
        if let Some(running) = running {
            running.claim.stop(how);
        } else {
            state.cancel_forwarded(task, attempt, how);
        }
        None
    }

    /// Abandons a task: its slot is free at once, and its output is dropped, neither stored nor reported to `done`.
    /// Returns false if the task has already finished, in which case `done` reports its result.
    pub fn abandon(&self, task: TaskId, attempt: Attempt) -> bool {
        let mut state = self.shared.state.lock();
        if self.shared.take_from_queue(&mut state, task, attempt).is_some() {
            return true;
        }
        let Some(thread_index) = state.thread_states.iter().position(|thread| match thread {
            ThreadState::Busy(running) | ThreadState::Suspended(running) => {
                running.is(task, attempt) && running.claim.abandon()
            }
            ThreadState::Vacant | ThreadState::Idle | ThreadState::Abandoned => false,
        }) else {
            state.cancel_forwarded(task, attempt, Stop::AtOnce);
            return false;
        };
        match std::mem::replace(&mut state.thread_states[thread_index], ThreadState::Abandoned) {
            ThreadState::Suspended(_) => state.suspended -= 1,
            _ => state.busy -= 1,
        }
        state.abandoned += 1;
        state.recall_from(thread_index);
        self.shared.wake_threads(&mut state);
        true
    }

    /// The number of threads that still run abandoned tasks.
    pub fn abandoned(&self) -> u32 {
        self.shared.state.lock().abandoned as u32
    }

    /// The total number of threads.
    pub fn threads_len(&self) -> usize {
        self.shared.state.lock().threads
    }

    /// The running and suspended tasks, each with the time since its start.
    #[doc(hidden)]
    pub fn running_times(&self) -> Vec<(TaskId, Duration)> {
        let mut times = Vec::new();
        for thread in &self.shared.state.lock().thread_states {
            if let ThreadState::Busy(running) | ThreadState::Suspended(running) = thread {
                times.push((running.task, running.started_at.elapsed()));
            }
        }
        times
    }

    /// The threads for profiles of their tasks.
    pub fn task_threads(&self) -> Arc<TaskThreads> {
        Arc::clone(&self.shared.task_threads)
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.is_closed = true;
        let dropped = (std::mem::take(&mut state.queue), std::mem::take(&mut state.forwarded));
        for thread in &state.thread_states {
            if let ThreadState::Busy(running) | ThreadState::Suspended(running) = thread {
                running.claim.kill_commands();
            }
        }
        self.shared.wake.notify_all();
        drop(state);
        drop(dropped);
    }
}

impl ExecutorState {
    /// The number of threads that are neither suspended nor abandoned.
    fn active_threads(&self) -> usize {
        self.threads - self.suspended - self.abandoned
    }
}

impl ExecutorShared {
    /// Wakes one thread per queued task and free slot, and spawns replacements for suspended and abandoned threads.
    fn wake_threads(self: &Arc<Self>, state: &mut ExecutorState) {
        self.queued.store(state.queue.len(), Ordering::Release);
        while state.queue.len() > state.searching + state.woken
            && state.busy + state.searching + state.woken < self.nthreads
        {
            if state.parked > state.woken {
                state.woken += 1;
                self.wake.notify_one();
            } else if state.active_threads() < self.nthreads && state.threads < self.nthreads + EXTRA_THREADS_MAX {
                if let Err(error) = self.spawn(state) {
                    // The next submission retries.
                    tracing::error!(%error, threads = state.threads, "no thread can be started for a task");
                    break;
                }
            } else {
                break;
            }
        }
    }

    fn spawn(self: &Arc<Self>, state: &mut ExecutorState) -> std::io::Result<()> {
        let vacant = state.thread_states.iter().position(|thread| matches!(thread, ThreadState::Vacant));
        let thread_index = vacant.unwrap_or(state.thread_states.len());
        let shared = Arc::clone(self);
        deep::spawn(&format!("task-{thread_index}"), deep::POOL_STACK_DIVISOR, move || {
            Arc::clone(&shared).serve(thread_index)
        })?;
        if vacant.is_none() {
            state.thread_states.push(ThreadState::Vacant);
        }
        state.thread_states[thread_index] = ThreadState::Idle;
        state.threads += 1;
        state.searching += 1;
        Ok(())
    }

    /// The main loop of a pool thread.
    fn serve(self: Arc<Self>, thread_index: usize) {
        let _context = self.runtime.enter();
        let _entered = self.task_threads.enter();
        let context = ThreadContext {
            shared: Arc::clone(&self),
            thread_index,
            current: Cell::new(None),
            claim: RefCell::default(),
        };
        THREAD_CONTEXT.set(Some(context));
        let mut claim = Arc::new(ExecutionClaim::default());
        let mut should_spin = false;
        while let Some(execution) = self.next(thread_index, &mut claim, &mut should_spin) {
            set_current(Some((execution.task, execution.attempt, execution.user_priority)), Some(Arc::clone(&claim)));
            let span = self.traces.enter(&execution);
            let event = run(&execution, &self.store, &claim, |fingerprint| {
                if let Some(listener) = self.fingerprint_listener.get() {
                    listener(OutputFingerprint { task: execution.task, attempt: execution.attempt, fingerprint });
                }
            });
            drop(span);
            set_current(None, None);
            self.release_slot(thread_index);
            if let Some(event) = event {
                (self.done)(event);
            }
        }
        // The context holds the shared state, which would otherwise live as long as the thread.
        THREAD_CONTEXT.set(None);
    }

    /// The next task for this thread; `None` if the thread should exit. The caller is counted as searching.
    /// `should_spin` remembers between calls whether the last task arrived without parking.
    fn next(&self, thread_index: usize, claim: &mut Arc<ExecutionClaim>, should_spin: &mut bool) -> Option<Execution> {
        let mut may_spin = std::mem::replace(should_spin, true);
        let mut state = self.state.lock();
        state.searching -= 1;
        loop {
            if state.is_closed {
                break;
            }
            if let Some((execution, stop)) = self.take_next(&mut state, thread_index) {
                self.queued.store(state.queue.len(), Ordering::Release);
                claim.renew();
                if let Some(how) = stop {
                    claim.stop(how);
                }
                let (task, attempt) = (execution.task, execution.attempt);
                let (claim, started_at) = (Arc::clone(claim), Instant::now());
                let running = RunningTask { task, attempt, claim, preparation: Preparation::None, started_at };
                state.thread_states[thread_index] = ThreadState::Busy(running);
                state.busy += 1;
                return Some(execution);
            }
            if std::mem::take(&mut may_spin) {
                state.searching += 1;
                drop(state);
                self.spin();
                state = self.state.lock();
                state.searching -= 1;
                continue;
            }
            *should_spin = false;
            let is_extra = state.active_threads() > self.nthreads;
            let timed_out;
            (state, timed_out) = self.park(state, is_extra);
            if timed_out && state.queue.is_empty() && state.active_threads() > self.nthreads {
                break;
            }
        }
        state.thread_states[thread_index] = ThreadState::Vacant;
        state.threads -= 1;
        None
    }

    /// The next task for this thread, and how it was cancelled before the thread reached it.
    fn take_next(&self, state: &mut ExecutorState, thread_index: usize) -> Option<(Execution, Option<Stop>)> {
        let has_slot = state.busy < self.nthreads;
        if !has_slot {
            // Tasks that the helper process has started must be completed. The rest wait for a slot.
            state.recall_from(thread_index);
        }
        let next = state.next_forwarded(thread_index);
        if next.is_some() || !has_slot {
            return next;
        }
        if state.queue.is_empty() {
            state.recall_all();
        }
        Some((state.queue.pop_front()?, None))
    }

    /// Polls the queue briefly, without the lock.
    fn spin(&self) {
        let started = Instant::now();
        while self.queued.load(Ordering::Acquire) == 0 && started.elapsed() < SPIN_DURATION {
            for _ in 0..16 {
                std::hint::spin_loop();
            }
        }
    }

    /// Parks until the thread is woken. Returns true if an extra thread reached its idle timeout.
    fn park<'a>(
        &self,
        mut state: MutexGuard<'a, ExecutorState>,
        is_extra: bool,
    ) -> (MutexGuard<'a, ExecutorState>, bool) {
        state.parked += 1;
        let mut timed_out = false;
        if is_extra {
            timed_out = self.wake.wait_for(&mut state, EXTRA_IDLE_TIMEOUT).timed_out();
        } else {
            self.wake.wait(&mut state);
        }
        state.parked -= 1;
        // A spurious wake-up may consume another thread's notification. At worst, a thread is woken unnecessarily.
        state.woken = state.woken.saturating_sub(1);
        (state, timed_out)
    }

    /// Records that this thread has finished its task and is searching for the next one.
    fn release_slot(&self, thread_index: usize) {
        let mut state = self.state.lock();
        match std::mem::replace(&mut state.thread_states[thread_index], ThreadState::Idle) {
            ThreadState::Busy(_) => state.busy -= 1,
            ThreadState::Suspended(_) => state.suspended -= 1,
            ThreadState::Abandoned => state.abandoned -= 1,
            ThreadState::Idle | ThreadState::Vacant => {}
        }
        state.searching += 1;
    }

    /// Releases the slot of this thread's task. Returns the task, or `None` if it keeps its slot or has none.
    fn suspend(self: &Arc<Self>, thread_index: usize) -> Option<(TaskId, Attempt)> {
        let mut state = self.state.lock();
        if state.suspended + state.abandoned >= EXTRA_THREADS_MAX {
            return None;
        }
        let ThreadState::Busy(running) = state.thread_states[thread_index].clone() else { return None };
        let suspended = (running.task, running.attempt);
        state.thread_states[thread_index] = ThreadState::Suspended(running);
        state.busy -= 1;
        state.suspended += 1;
        state.recall_from(thread_index);
        self.wake_threads(&mut state);
        Some(suspended)
    }

    /// Resumes the task on this thread, even if no slot is free. Returns the task, or `None` if it had kept its slot or
    /// was abandoned.
    fn resume(&self, thread_index: usize) -> Option<(TaskId, Attempt)> {
        let mut state = self.state.lock();
        let ThreadState::Suspended(running) = state.thread_states[thread_index].clone() else { return None };
        let resumed = (running.task, running.attempt);
        state.thread_states[thread_index] = ThreadState::Busy(running);
        state.suspended -= 1;
        state.busy += 1;
        Some(resumed)
    }

    fn take_from_queue(&self, state: &mut ExecutorState, task: TaskId, attempt: Attempt) -> Option<Execution> {
        // Search from the back: the most recent tasks are the least likely to have started.
        let find = |state: &ExecutorState| {
            state.queue.iter().rposition(|queued| queued.task == task && queued.attempt == attempt)
        };
        let mut index = find(state);
        if index.is_none() {
            state.recall_if_forwarded(task, attempt);
            index = find(state);
        }
        let index = index?;
        let execution = state.queue.remove(index);
        self.queued.store(state.queue.len(), Ordering::Release);
        execution
    }
}

/// The thread-local state of an executor thread.
struct ThreadContext {
    shared: Arc<ExecutorShared>,
    thread_index: usize,
    current: Cell<Option<(TaskId, Attempt, i32)>>,
    /// The claim on the task that runs.
    claim: RefCell<Option<Arc<ExecutionClaim>>>,
}

thread_local! {
    /// `None` on a thread that belongs to no executor.
    static THREAD_CONTEXT: RefCell<Option<ThreadContext>> = const { RefCell::new(None) };
}

/// The executor of this thread, and the thread's index in it.
fn current_executor() -> Option<(Arc<ExecutorShared>, usize)> {
    THREAD_CONTEXT.with_borrow(|thread| thread.as_ref().map(|thread| (Arc::clone(&thread.shared), thread.thread_index)))
}

fn set_current(task: Option<(TaskId, Attempt, i32)>, claim: Option<Arc<ExecutionClaim>>) {
    THREAD_CONTEXT.with_borrow(|thread| {
        if let Some(thread) = thread {
            thread.current.set(task);
            thread.claim.replace(claim);
        }
    });
}

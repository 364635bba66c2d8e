//! The pool of Python processes, shared by all nodes in this process.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::ThreadId;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use starling_client::CurrentNode;
use starling_core::allocation::Allocation;
use starling_core::ids::{Attempt, NodeId, TaskId};
use starling_runtime::executor::preparing;

use crate::allocation::{environment, overlap_partly};
use crate::error::HostError;
use crate::fork_server::ForkServer;
use crate::interpreter::Interpreter;
use crate::memory::WorkerMemory;
use crate::plugins::sync::sync_blocking;
use crate::process::Process;
use crate::shared_cores::SharedCores;
use crate::slot::Slot;
use crate::threads::ThreadHost;
use crate::worker::PythonWorker;
use crate::{memory, shutdown};

/// The limit on running and suspended tasks, unless twice the number of slots is larger. Each suspended task occupies a
/// thread in its process.
const TASKS_MAX: usize = 256;
/// The maximum number of a worker's processes whose task waits for a lock and has released its slot.
const RESERVED_MAX: usize = 8;
/// A process whose tasks have overlapped prefetches no more. After so many other tasks, that has cost about as much as
/// a new process does.
const TASKS_AFTER_OVERLAP_MAX: u64 = 10_000;

static HOST: OnceLock<PythonHost> = OnceLock::new();

/// Enables Python tasks on the nodes of this process, until the returned guard is dropped. `slots` is the number of
/// tasks that they run concurrently. Later calls have no effect.
pub fn host(interpreter: Interpreter, slots: usize) -> PythonPoolGuard {
    starling_client::PYTHON_INTERPRETER.get_or_init(|| interpreter.path.clone());
    let (processes, is_closed) = (Mutex::default(), AtomicBool::new(false));
    let fork_server = HOST.get().is_none().then(|| ForkServer::start(&interpreter)).flatten();
    if HOST.set(PythonHost { interpreter, fork_server, slots: slots.into(), processes, is_closed }).is_err() {
        tracing::warn!("Python is already set up in this process; keeping the first interpreter");
    } else if let Err(error) = std::thread::Builder::new().name("python-memory".to_owned()).spawn(monitor_memory) {
        tracing::warn!(%error, "Python processes do not count toward the memory limit");
    }
    PythonPoolGuard(())
}

fn monitor_memory() {
    HOST.get().into_iter().for_each(memory::guard);
}

/// Dropping this shuts down all Python processes gracefully, and waits for them to exit.
#[must_use = "dropping it ends the Python processes"]
#[derive(Debug)]
pub struct PythonPoolGuard(());

impl Drop for PythonPoolGuard {
    fn drop(&mut self) {
        HOST.get().into_iter().for_each(PythonHost::close);
    }
}

/// The slots of a worker that starts after [`host`]. They count until this is dropped.
#[derive(Debug)]
pub struct AddedSlots(usize);

impl AddedSlots {
    /// Adds this number of slots.
    pub fn new(slots: usize) -> AddedSlots {
        if let Some(host) = HOST.get() {
            host.slots.fetch_add(slots, Ordering::Relaxed);
        }
        AddedSlots(slots)
    }

    /// Shuts down the processes of a worker that has stopped.
    pub fn end_processes_of(self, node: NodeId) {
        let Some(host) = HOST.get() else { return };
        host.processes_on(node).iter().for_each(|process| process.retire());
        host.drop_retired();
        host.interpreter.threads.iter().for_each(|threads| threads.end_worker(node));
    }
}

impl Drop for AddedSlots {
    fn drop(&mut self) {
        if let Some(host) = HOST.get() {
            host.slots.fetch_sub(self.0, Ordering::Relaxed);
        }
    }
}

/// The process pool, and the settings for new processes.
pub(crate) struct PythonHost {
    pub(crate) interpreter: Interpreter,
    fork_server: Option<ForkServer>,
    /// The number of tasks that all workers run at the same time.
    slots: AtomicUsize,
    processes: Mutex<PoolState>,
    is_closed: AtomicBool,
}

#[derive(Default)]
struct PoolState {
    idle: Vec<Slot>,
    /// All live processes, and possibly some that have exited.
    started: Vec<Weak<Process>>,
    /// The number of tasks that run or wait.
    busy: usize,
    /// The threads of the tasks that have overlapped. They do not count in `busy`, since their processes limit them.
    exempt: HashSet<ThreadId>,
}

/// The kind of process that a task requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessRequirement {
    Any,
    /// A new, unshared process. Another task may have crashed this task's previous process; in isolation, the task can
    /// only fail by its own fault.
    Isolated,
    /// A new process with this many bytes available. The previous one was killed because of other processes' memory.
    WithMemory(u64),
    /// Any process, without waiting for free memory.
    Immediate,
    /// The same, but one that holds no results, so that it may be killed.
    Disposable,
    /// Any process in which no setup call has failed.
    WithoutFailures,
}

impl PythonHost {
    pub(crate) fn get() -> Result<&'static PythonHost, HostError> {
        HOST.get().ok_or(HostError::NoPython)
    }

    /// The program whose threads run the tasks, if threads are used instead of processes.
    pub(crate) fn threads() -> Option<&'static ThreadHost> {
        HOST.get()?.interpreter.threads.as_deref()
    }

    fn processes(&self) -> MutexGuard<'_, PoolState> {
        self.processes.lock()
    }

    /// The slots of all workers of this process, and at least 1.
    pub(crate) fn slots(&self) -> usize {
        self.slots.load(Ordering::Relaxed).max(1)
    }

    /// The number of processes that are kept for later tasks. As many again are kept for tasks with an allocation.
    fn idle_max(&self) -> usize {
        self.slots()
    }

    fn tasks_max(&self) -> usize {
        TASKS_MAX.max(self.idle_max().saturating_mul(2))
    }

    /// True if the task limit allows at most one more task per slot.
    pub(crate) fn is_near_task_limit(&self) -> bool {
        self.processes().busy + self.idle_max() >= self.tasks_max()
    }

    /// True if the worker can afford another process while one more waits for a lock.
    pub(crate) fn may_reserve(&self, worker: &PythonWorker) -> bool {
        let reserved = self.processes_on(worker.node).iter().filter(|process| process.is_reserved()).count();
        reserved < RESERVED_MAX && !worker.memory.as_ref().is_some_and(|memory| memory.is_under_pressure())
    }

    /// Counts one more task, until the returned value is dropped.
    pub(crate) fn acquire_permit(&self) -> Result<TaskPermit<'_>, HostError> {
        let mut processes = self.processes();
        if processes.busy >= self.tasks_max() {
            return Err(HostError::TooManyProcesses { count: processes.busy });
        }
        processes.busy += 1;
        Ok(TaskPermit(self))
    }

    /// Stops counting the task on this thread, which has a permit, against the task limit.
    pub(crate) fn exempt_from_task_limit(&self) {
        let mut processes = self.processes();
        if processes.exempt.insert(std::thread::current().id()) {
            processes.busy -= 1;
        }
    }

    /// Acquires a process for a task: the most recently used one, which has warm caches, or a new one. The wait does
    /// not count toward the task's timeout, since killing a starting process would only make the next task start
    /// another.
    pub(crate) fn acquire(&self, node: &CurrentNode, requirement: ProcessRequirement) -> Result<Slot, HostError> {
        let worker = PythonWorker::of(node);
        sync_blocking(self, node, &worker)?;
        let allocation = worker.current_allocation();
        self.retire_overlapping(worker.node, &allocation);
        let waits_for_memory = !matches!(requirement, ProcessRequirement::Immediate | ProcessRequirement::Disposable);
        let memory = worker.memory.as_ref().filter(|_| waits_for_memory);
        let acquire_idle = || self.acquire_idle(worker.node, &allocation, requirement);
        if !memory.is_some_and(|memory| memory.has_queue())
            && let Some(slot) = acquire_idle()
        {
            return Ok(slot);
        }
        preparing(|| {
            let fork_server = self.fork_server_for(&worker, &allocation).inspect(|server| server.wait_until_ready());
            let mut slot = match memory {
                None => self.spawn(&worker, &allocation, 0)?,
                Some(memory) => memory.wait_in_queue(|| {
                    let nbytes = if let ProcessRequirement::WithMemory(nbytes) = requirement {
                        nbytes
                    } else {
                        memory.typical_bytes(fork_server.is_some_and(ForkServer::is_forking))
                    };
                    let has_capacity = || memory.has_capacity(&self.processes_within(memory), nbytes);
                    acquire_idle().map(Ok).or_else(|| has_capacity().then(|| self.spawn(&worker, &allocation, nbytes)))
                })??,
            };
            if let ProcessRequirement::WithMemory(_) = requirement {
                slot.process().memory.protect();
            }
            slot.handshake(&self.interpreter, node)?;
            Ok(slot)
        })
    }

    /// Acquires the idle processes with pending setup calls, and spawns new ones up to the worker's `slots`, as far as
    /// memory allows. The new ones still need the handshake.
    pub(crate) fn acquire_unprepared(&self, node: &CurrentNode, slots: usize) -> Result<Vec<Slot>, HostError> {
        let worker = PythonWorker::of(node);
        sync_blocking(self, node, &worker)?;
        self.fork_server_for(&worker, &Allocation::default()).inspect(|server| server.wait_until_ready());
        let mut live =
            worker.memory.as_ref().map_or_else(|| self.live_processes(), |memory| self.processes_within(memory));
        live.retain(|process| !process.is_retired() && !process.has_allocation());
        let capacity = worker.memory.as_ref().map_or(usize::MAX, |memory| memory.spare_process_capacity(&live));
        live.retain(|process| process.worker.node == worker.node);
        let spawned = (live.len()..slots).take(capacity).map(|_| self.spawn(&worker, &Allocation::default(), 0));
        let mut acquired = spawned.collect::<Result<Vec<Slot>, HostError>>()?;
        let needs_setup = |slot: &mut Slot| {
            let process = slot.process();
            let is_eligible = process.worker.node == worker.node && !slot.has_prefetched_tasks() && slot.is_free();
            is_eligible && !process.is_overlapping() && !worker.setup.is_caught_up(&process.setup)
        };
        acquired.extend(self.processes().idle.extract_if(.., needs_setup));
        Ok(acquired)
    }

    /// Shuts down the idle processes that use these devices in another combination, so that they free device memory.
    fn retire_overlapping(&self, node: NodeId, allocation: &Allocation) {
        if allocation.devices.is_empty() {
            return;
        }
        let is_obsolete = |slot: &mut Slot| {
            let process = slot.process();
            let overlaps = process.worker.node == node && overlap_partly(&process.allocation, allocation);
            overlaps && process.results.is_empty() && slot.is_process_idle()
        };
        let obsolete: Vec<Slot> = self.processes().idle.extract_if(.., is_obsolete).collect();
        drop(obsolete);
    }

    /// Libraries read the variables for threads and devices when they are imported, so a process with its own is no
    /// fork.
    fn fork_server_for(&self, worker: &PythonWorker, allocation: &Allocation) -> Option<&ForkServer> {
        let has_variables =
            || !worker.setup.environment().is_empty() || !environment(allocation, worker.devices()).is_empty();
        self.fork_server.as_ref().filter(|_| !has_variables())
    }

    /// Ends the process and the forking, if its setup calls have changed what its libraries were imported with. Returns
    /// true if so: the caller then needs another process, which replays the calls before it imports them.
    pub(crate) fn end_if_outdated(&self, process: &Process) -> bool {
        if !process.fork.needs_replacement() || !process.results.is_empty() {
            return false;
        }
        self.fork_server.iter().for_each(ForkServer::stop);
        process.retire();
        // A graceful exit would tear plugins down while its successor sets them up. If this fails, it has exited.
        let _ = process.kill();
        true
    }

    /// Starts a process that is expected to reach this size.
    fn spawn(&self, worker: &Arc<PythonWorker>, allocation: &Allocation, nbytes: u64) -> Result<Slot, HostError> {
        let fork_server = self.fork_server_for(worker, allocation);
        // Under this lock, a restart either retires the process or comes before its start.
        let mut processes = self.processes();
        if self.is_closed() {
            return Err(HostError::Closed);
        }
        let slot = Slot::spawn(&self.interpreter, worker, allocation, fork_server)?;
        slot.process().memory.expect(nbytes);
        processes.started.retain(|process| process.strong_count() > 0);
        processes.started.push(Arc::downgrade(slot.process()));
        Ok(slot)
    }

    /// All live processes, including busy ones.
    pub(crate) fn live_processes(&self) -> Vec<Arc<Process>> {
        let mut started: Vec<Arc<Process>> = self.processes().started.iter().filter_map(Weak::upgrade).collect();
        started.retain(|process| process.is_alive());
        started
    }

    /// As [`PythonHost::live_processes`], but only those of this node.
    pub(crate) fn processes_on(&self, node: NodeId) -> Vec<Arc<Process>> {
        self.live_processes().into_iter().filter(|process| process.worker.node == node).collect()
    }

    /// As [`PythonHost::live_processes`], but only those that count toward this memory limit.
    pub(crate) fn processes_within(&self, memory: &Arc<WorkerMemory>) -> Vec<Arc<Process>> {
        let mut processes = self.live_processes();
        processes.retain(|process| process.worker.memory.as_ref().is_some_and(|other| Arc::ptr_eq(other, memory)));
        processes
    }

    /// True if this process has no task at all.
    pub(crate) fn is_idle(&self, process: &Arc<Process>) -> bool {
        self.processes().idle.iter().any(|slot| Arc::ptr_eq(slot.process(), process) && slot.is_process_idle())
    }

    /// The process in which this task was prefetched, and the task's number there.
    pub(crate) fn take_prefetched(&self, task: TaskId, attempt: Attempt) -> Option<(Slot, u64)> {
        let mut processes = self.processes();
        let mut idle = processes.idle.iter().enumerate().rev();
        let (index, number) = idle.find_map(|(index, slot)| Some((index, slot.make_current(task, attempt)?)))?;
        Some((processes.idle.remove(index), number))
    }

    fn acquire_idle(&self, node: NodeId, allocation: &Allocation, requirement: ProcessRequirement) -> Option<Slot> {
        let fits = |process: &Process| match requirement {
            ProcessRequirement::Any | ProcessRequirement::Immediate => !process.results.has_waiters(),
            ProcessRequirement::Disposable => process.results.is_empty(),
            ProcessRequirement::WithoutFailures => !process.results.has_waiters() && !process.setup.has_failures(),
            ProcessRequirement::Isolated | ProcessRequirement::WithMemory(_) => false,
        };
        self.acquire_idle_if(|process| {
            process.worker.node == node
                && process.allocation == *allocation
                && !process.is_overlapping()
                && fits(process)
        })
    }

    /// Acquires the most recently used free process that matches the predicate.
    pub(crate) fn acquire_idle_if(&self, predicate: impl Fn(&Process) -> bool) -> Option<Slot> {
        loop {
            let mut processes = self.processes();
            let is_eligible = |slot: &Slot| predicate(slot.process()) && !slot.has_prefetched_tasks();
            let index = processes.idle.iter().rposition(is_eligible)?;
            let slot = processes.idle.remove(index);
            drop(processes);
            if slot.is_free() {
                return Some(slot);
            }
        }
    }

    /// As [`PythonHost::return_slot`], for a slot whose task has finished.
    pub(crate) fn after_task(&self, slot: Slot) {
        if let Some(memory) = &slot.process().worker.memory {
            memory.after_task(slot.process());
        }
        if slot.process().tasks_since_overlap() > Some(TASKS_AFTER_OVERLAP_MAX) && slot.process().results.is_empty() {
            slot.process().retire();
        }
        self.return_slot(slot);
    }

    /// Returns the slot to the pool, unless its process already has an idle slot. If the pool is full, evicts the least
    /// recently used process that holds no results.
    pub(crate) fn return_slot(&self, slot: Slot) {
        let worker = Arc::clone(&slot.process().worker);
        let mut processes = self.processes();
        let is_only = !processes.idle.iter().any(|other| other.shares_process_with(&slot));
        let mut dropped = None;
        if !is_only || !slot.process().is_free() || is_drained(&slot) {
            dropped = Some(slot);
        } else {
            let has_allocation = slot.process().has_allocation();
            processes.idle.push(slot);
            let is_evictable =
                |slot: &Slot| slot.process().has_allocation() == has_allocation && slot.process().results.is_empty();
            if processes.idle.len() > self.idle_max()
                && processes.idle.iter().filter(|slot| is_evictable(slot)).count() > self.idle_max()
                && let Some(index) =
                    processes.idle.iter().position(|slot| is_evictable(slot) && !slot.has_prefetched_tasks())
            {
                dropped = Some(processes.idle.remove(index));
            }
        }
        // Release the lock first, so that other threads do not wait while the slot is dropped.
        drop(processes);
        drop(dropped);
        worker.memory.iter().for_each(|memory| memory.wake_queue());
        worker.overlap.wake_queue();
        worker.shared_cores().into_iter().for_each(SharedCores::wake_queue);
    }

    /// Removes the idle slots of this slot's process from the pool, because its suspended task has resumed.
    pub(crate) fn remove_idle_siblings(&self, slot: &Slot) {
        let mut processes = self.processes();
        let index = processes.idle.iter().position(|other| other.shares_process_with(slot));
        let sibling = index.map(|index| processes.idle.remove(index));
        drop(processes);
        drop(sibling);
    }

    /// Shuts down the idle processes that are retired.
    pub(crate) fn drop_retired(&self) {
        let retired: Vec<Slot> = self.processes().idle.extract_if(.., |slot| is_drained(slot)).collect();
        drop(retired);
    }

    /// Retires the worker's processes, so that all later tasks get new ones, which import their packages again.
    pub(crate) fn retire_all(&self, worker: &PythonWorker) {
        self.fork_server.iter().for_each(ForkServer::stop);
        self.processes_on(worker.node).iter().for_each(|process| process.retire());
        self.drop_retired();
    }

    /// Retires the worker's processes and clears the setup calls of `client.run`. Kills such calls that are still
    /// running, and waits until the idle processes have exited.
    pub(crate) fn restart(&self, worker: &PythonWorker) {
        self.fork_server.iter().for_each(ForkServer::stop);
        worker.setup.restart();
        for process in self.processes_on(worker.node) {
            process.retire();
            if process.is_running_call() {
                // If this fails, the process has exited.
                let _ = process.kill();
            }
        }
        self.drop_retired();
        shutdown::wait_for_all();
    }

    /// Kills the worker's processes that are not idle. Their tasks are rerun like those of a crashed shared process.
    pub(crate) fn kill_busy(&self, worker: &PythonWorker) {
        let processes = self.processes_on(worker.node);
        processes.iter().for_each(|process| process.retire());
        for process in processes.iter().filter(|process| !self.is_idle(process)) {
            process.mark_task_abandoned();
            // If this fails, the process has exited.
            let _ = process.kill();
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.fork_server.iter().for_each(ForkServer::stop);
        let (processes, deadline) = (self.live_processes(), Instant::now() + shutdown::GRACE_PERIOD);
        processes.iter().for_each(|process| process.retire());
        // The memory guard may pause a process again.
        while Instant::now() < deadline && processes.iter().any(|process| process.is_alive()) {
            processes.iter().for_each(|process| process.close());
            std::thread::sleep(shutdown::POLL_INTERVAL);
        }
        // If this fails, the process has exited.
        processes.iter().for_each(|process| drop(process.kill()));
        self.drop_retired();
        shutdown::wait_for_all();
    }
}

/// True if the slot's process is retired, and has no task left for it.
fn is_drained(slot: &Slot) -> bool {
    slot.process().is_retired() && !slot.has_prefetched_tasks()
}

/// Counts one task against the task limit, until it is dropped.
pub(crate) struct TaskPermit<'a>(&'a PythonHost);

impl Drop for TaskPermit<'_> {
    fn drop(&mut self) {
        let mut processes = self.0.processes();
        if processes.exempt.is_empty() || !processes.exempt.remove(&std::thread::current().id()) {
            processes.busy -= 1;
        }
    }
}

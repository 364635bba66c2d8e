//! The Python processes of this process's nodes.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use starling_client::CurrentNode;
use starling_core::ids::{Attempt, NodeId, TaskId};
use starling_runtime::executor::preparing;

use crate::error::HostError;
use crate::interpreter::Interpreter;
use crate::plugins::sync::catch_up;
use crate::process::Process;
use crate::slot::Slot;
use crate::threads::ThreadHost;
use crate::worker::PythonWorker;
use crate::{ending, memory};

/// The largest number of tasks, unless twice the number that run at the same time is larger. Each that waits for others
/// keeps a thread of its process.
const TASKS_MAX: usize = 256;
/// The largest number of a worker's processes whose task waits for a lock and has given its slot up.
const RESERVED_MAX: usize = 8;

static HOST: OnceLock<PythonHost> = OnceLock::new();

/// Lets the nodes of this process run Python tasks, by this interpreter, until the result is dropped. `slots` is the
/// number of tasks that they run at the same time. Later calls have no effect.
pub fn host(interpreter: Interpreter, slots: usize) -> Hosting {
    let (processes, is_closed) = (Mutex::default(), AtomicBool::new(false));
    if HOST.set(PythonHost { interpreter, slots: slots.into(), processes, is_closed }).is_err() {
        tracing::warn!("this process runs Python already, and keeps its interpreter");
    } else if let Err(error) = std::thread::Builder::new().name("python-memory".to_owned()).spawn(guard_memory) {
        tracing::warn!(%error, "Python processes do not count toward the memory limit");
    }
    Hosting(())
}

fn guard_memory() {
    HOST.get().into_iter().for_each(memory::guard);
}

/// Dropping this ends all Python processes in order, and waits for that.
#[must_use = "dropping it ends the Python processes"]
#[derive(Debug)]
pub struct Hosting(());

impl Drop for Hosting {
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

    /// Lets the processes of the worker end, since it has stopped.
    pub fn end_processes_of(self, node: NodeId) {
        let Some(host) = HOST.get() else { return };
        host.of_node(node).iter().for_each(|process| process.retire());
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

/// The processes, and the settings for new ones.
pub(crate) struct PythonHost {
    pub(crate) interpreter: Interpreter,
    /// The number of tasks that all workers run at the same time.
    slots: AtomicUsize,
    processes: Mutex<Processes>,
    is_closed: AtomicBool,
}

#[derive(Default)]
struct Processes {
    idle: Vec<Slot>,
    /// All processes that were started and have not ended, and some that have.
    started: Vec<Weak<Process>>,
    /// The number of tasks that run or wait.
    busy: usize,
}

/// The process that a task needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Any,
    /// A new one that no other task shares. Another task may have ended the last process of this one. Alone, it fails
    /// only by its own fault.
    Own,
    /// A new one, with room for this many bytes. The last one was killed when others had the rest of the memory.
    Room(u64),
    /// Any, without waiting for room.
    AtOnce,
}

impl PythonHost {
    pub(crate) fn get() -> Result<&'static PythonHost, HostError> {
        HOST.get().ok_or(HostError::NoPython)
    }

    /// The program whose threads run the tasks, if these have no processes.
    pub(crate) fn threads() -> Option<&'static ThreadHost> {
        HOST.get()?.interpreter.threads.as_deref()
    }

    fn processes(&self) -> MutexGuard<'_, Processes> {
        self.processes.lock()
    }

    /// The number of processes that are kept for later tasks.
    fn idle_max(&self) -> usize {
        self.slots.load(Ordering::Relaxed).max(1)
    }

    fn tasks_max(&self) -> usize {
        TASKS_MAX.max(self.idle_max().saturating_mul(2))
    }

    /// True if the limit of tasks leaves room for no more than one in each slot.
    pub(crate) fn is_crowded(&self) -> bool {
        self.processes().busy + self.idle_max() >= self.tasks_max()
    }

    /// True if the worker can afford another process while one more waits for a lock.
    pub(crate) fn may_reserve(&self, worker: &PythonWorker) -> bool {
        let reserved = self.of_node(worker.node).iter().filter(|process| process.is_reserved()).count();
        reserved < RESERVED_MAX && !worker.memory.as_ref().is_some_and(|memory| memory.is_short())
    }

    /// Counts one more task, until the returned value is dropped.
    pub(crate) fn enter(&self) -> Result<TaskPermit<'_>, HostError> {
        let mut processes = self.processes();
        if processes.busy >= self.tasks_max() {
            return Err(HostError::TooManyProcesses { count: processes.busy });
        }
        processes.busy += 1;
        Ok(TaskPermit(self))
    }

    /// A process for a task of this node: the one that was used last, which has warm caches, or a new one. The wait for
    /// that does not count toward the task's time limit: a limit that ends the process would leave the next task with
    /// the same start.
    pub(crate) fn take(&self, node: &CurrentNode, need: Need) -> Result<Slot, HostError> {
        let worker = PythonWorker::of(node);
        catch_up(self, node, &worker)?;
        let memory = worker.memory.as_ref().filter(|_| need != Need::AtOnce);
        let take_idle = || matches!(need, Need::Any | Need::AtOnce).then(|| self.take_idle(worker.node)).flatten();
        if !memory.is_some_and(|memory| memory.has_queue())
            && let Some(slot) = take_idle()
        {
            return Ok(slot);
        }
        preparing(|| {
            let mut slot = match memory {
                None => self.spawn(&worker, 0)?,
                Some(memory) => memory.in_turn(|| {
                    let nbytes = if let Need::Room(nbytes) = need { nbytes } else { memory.usual_bytes() };
                    let has_room = || memory.has_room(&self.of_node(worker.node), nbytes);
                    take_idle().map(Ok).or_else(|| has_room().then(|| self.spawn(&worker, nbytes)))
                })??,
            };
            if let Need::Room(_) = need {
                slot.process().memory.protect();
            }
            slot.greet(&self.interpreter, node)?;
            Ok(slot)
        })
    }

    /// The idle processes that have set-up calls to run, and as many new ones as the worker's `slots` lack and its
    /// memory allows. The new ones have to be greeted.
    pub(crate) fn take_unprepared(&self, node: &CurrentNode, slots: usize) -> Result<Vec<Slot>, HostError> {
        let worker = PythonWorker::of(node);
        catch_up(self, node, &worker)?;
        let mut present = self.of_node(worker.node);
        present.retain(|process| !process.is_retired());
        let room = worker.memory.as_ref().map_or(usize::MAX, |memory| memory.room_for_processes(&present));
        let new = (present.len()..slots).take(room).map(|_| self.spawn(&worker, 0));
        let mut taken = new.collect::<Result<Vec<Slot>, HostError>>()?;
        let is_behind = |slot: &mut Slot| {
            let process = slot.process();
            let is_fit = process.worker.node == worker.node && !slot.has_tasks_ahead() && slot.is_free();
            is_fit && !worker.setup.is_seen(&process.setup)
        };
        taken.extend(self.processes().idle.extract_if(.., is_behind));
        Ok(taken)
    }

    /// Starts a process that is expected to reach this size.
    fn spawn(&self, worker: &Arc<PythonWorker>, nbytes: u64) -> Result<Slot, HostError> {
        // Under this lock, a restart either retires the process or comes before its start.
        let mut processes = self.processes();
        if self.is_closed() {
            return Err(HostError::Closed);
        }
        let slot = Slot::spawn(&self.interpreter, worker)?;
        slot.process().memory.expect(nbytes);
        processes.started.retain(|process| process.strong_count() > 0);
        processes.started.push(Arc::downgrade(slot.process()));
        Ok(slot)
    }

    /// The processes that have not ended, also those that run tasks.
    pub(crate) fn all(&self) -> Vec<Arc<Process>> {
        let mut started: Vec<Arc<Process>> = self.processes().started.iter().filter_map(Weak::upgrade).collect();
        started.retain(|process| process.is_alive());
        started
    }

    /// As [`PythonHost::all`], of this node.
    pub(crate) fn of_node(&self, node: NodeId) -> Vec<Arc<Process>> {
        self.all().into_iter().filter(|process| process.worker.node == node).collect()
    }

    /// True if this process has no task at all.
    pub(crate) fn is_idle(&self, process: &Arc<Process>) -> bool {
        self.processes().idle.iter().any(|slot| Arc::ptr_eq(slot.process(), process) && slot.is_alone_in_process())
    }

    /// The process that was given this task before its turn, and the task's number there.
    pub(crate) fn take_given(&self, task: TaskId, attempt: Attempt) -> Option<(Slot, u64)> {
        let mut processes = self.processes();
        let mut idle = processes.idle.iter().enumerate().rev();
        let (at, number) = idle.find_map(|(at, slot)| Some((at, slot.come_to(task, attempt)?)))?;
        Some((processes.idle.remove(at), number))
    }

    fn take_idle(&self, node: NodeId) -> Option<Slot> {
        self.take_idle_if(|process| process.worker.node == node && !process.results.is_awaited())
    }

    /// Of the free processes that are wanted, the one that was used last.
    pub(crate) fn take_idle_if(&self, is_wanted: impl Fn(&Process) -> bool) -> Option<Slot> {
        loop {
            let mut processes = self.processes();
            let is_fit = |slot: &Slot| is_wanted(slot.process()) && !slot.has_tasks_ahead();
            let at = processes.idle.iter().rposition(is_fit)?;
            let slot = processes.idle.remove(at);
            drop(processes);
            if slot.is_free() {
                return Some(slot);
            }
        }
    }

    /// As [`PythonHost::put_back`], for a slot whose task has ended.
    pub(crate) fn after_task(&self, slot: Slot) {
        if let Some(memory) = &slot.process().worker.memory {
            memory.after_task(slot.process());
        }
        self.put_back(slot);
    }

    /// Keeps the slot for a later task, unless its process has another one. If there are too many, the one that was used
    /// longest ago goes, unless it holds results.
    pub(crate) fn put_back(&self, slot: Slot) {
        let worker = Arc::clone(&slot.process().worker);
        let mut processes = self.processes();
        let is_only = !processes.idle.iter().any(|other| other.is_beside(&slot));
        let mut dropped = None;
        if !is_only || !slot.process().is_free() || is_done(&slot) {
            dropped = Some(slot);
        } else {
            processes.idle.push(slot);
            let is_stateless = |slot: &Slot| slot.process().results.is_empty();
            if processes.idle.len() > self.idle_max()
                && processes.idle.iter().filter(|slot| is_stateless(slot)).count() > self.idle_max()
                && let Some(at) = processes.idle.iter().position(|slot| is_stateless(slot) && !slot.has_tasks_ahead())
            {
                dropped = Some(processes.idle.remove(at));
            }
        }
        // The lock is released first, so that other threads need not wait for the end of the slot.
        drop(processes);
        drop(dropped);
        worker.memory.iter().for_each(|memory| memory.wake_queue());
    }

    /// Lets no other task begin in the process of this one, which has waited and goes on.
    pub(crate) fn take_back(&self, slot: &Slot) {
        let mut processes = self.processes();
        let at = processes.idle.iter().position(|other| other.is_beside(slot));
        let taken = at.map(|at| processes.idle.remove(at));
        drop(processes);
        drop(taken);
    }

    /// Ends the idle processes that are retired.
    pub(crate) fn drop_retired(&self) {
        let retired: Vec<Slot> = self.processes().idle.extract_if(.., |slot| is_done(slot)).collect();
        drop(retired);
    }

    /// Gives all later tasks of this worker new processes.
    pub(crate) fn retire_all(&self, worker: &PythonWorker) {
        self.of_node(worker.node).iter().for_each(|process| process.retire());
        self.drop_retired();
    }

    /// Gives all later tasks of this worker new processes, without the set-up calls of `client.run`. Ends those calls
    /// that still run, and waits until the idle processes have ended.
    pub(crate) fn restart(&self, worker: &PythonWorker) {
        worker.setup.restart();
        for process in self.of_node(worker.node) {
            process.retire();
            if process.is_called() {
                // If this fails, the process has ended.
                let _ = process.end();
            }
        }
        self.drop_retired();
        ending::wait_for_all();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        let (processes, deadline) = (self.all(), Instant::now() + ending::END_MAX);
        processes.iter().for_each(|process| process.retire());
        // The guard may stop a process once more.
        while Instant::now() < deadline && processes.iter().any(|process| process.is_alive()) {
            processes.iter().for_each(|process| process.close());
            std::thread::sleep(ending::POLL_INTERVAL);
        }
        // If this fails, the process has ended.
        processes.iter().for_each(|process| drop(process.end()));
        self.drop_retired();
        ending::wait_for_all();
    }
}

/// True if the slot's process is retired, and has no task left for it.
fn is_done(slot: &Slot) -> bool {
    slot.process().is_retired() && !slot.has_tasks_ahead()
}

/// The place of a task among those of this process.
pub(crate) struct TaskPermit<'a>(&'a PythonHost);

impl Drop for TaskPermit<'_> {
    fn drop(&mut self) {
        self.0.processes().busy -= 1;
    }
}

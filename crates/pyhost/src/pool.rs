//! The Python processes of this process's nodes.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use starling_client::CurrentNode;
use starling_core::ids::{Attempt, NodeId, TaskId};
use starling_runtime::executor::preparing;

use crate::error::HostError;
use crate::process::Process;
use crate::slot::Slot;

/// The largest number of tasks, unless twice the number that run at the same time is larger. Each that waits for others
/// keeps a thread of its process.
const TASKS_MAX: usize = 256;

static HOST: OnceLock<PythonHost> = OnceLock::new();

/// Lets the nodes of this process run Python tasks, by this interpreter. `slots` is the number of tasks that they run at
/// the same time. Later calls have no effect.
pub fn host(python: PathBuf, slots: usize) {
    let host = PythonHost { python, idle_max: slots.max(1), processes: Mutex::default() };
    if HOST.set(host).is_err() {
        tracing::warn!("this process runs Python already, and keeps its interpreter");
    }
}

/// The interpreter beside this program, if a wheel has installed both.
pub fn beside_program() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    let python = program.with_file_name("python3");
    (program.file_stem()? == "starling" && python.exists()).then_some(python)
}

/// The processes, and the settings for new ones.
pub(crate) struct PythonHost {
    python: PathBuf,
    /// The number of processes that are kept for later tasks.
    idle_max: usize,
    processes: Mutex<Processes>,
}

#[derive(Default)]
struct Processes {
    idle: Vec<Slot>,
    /// All processes that were started and have not ended, and some that have.
    started: Vec<Weak<Process>>,
    /// The number of tasks that run or wait.
    busy: usize,
}

impl PythonHost {
    pub(crate) fn get() -> Result<&'static PythonHost, HostError> {
        HOST.get().ok_or(HostError::NoPython)
    }

    fn processes(&self) -> MutexGuard<'_, Processes> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tasks_max(&self) -> usize {
        TASKS_MAX.max(self.idle_max.saturating_mul(2))
    }

    /// True if the limit of tasks leaves room for no more than one in each slot.
    pub(crate) fn is_crowded(&self) -> bool {
        self.processes().busy + self.idle_max >= self.tasks_max()
    }

    /// Counts one more task, until the returned value is dropped.
    pub(crate) fn enter(&self) -> Result<Place<'_>, HostError> {
        let mut processes = self.processes();
        if processes.busy >= self.tasks_max() {
            return Err(HostError::TooManyProcesses { count: processes.busy });
        }
        processes.busy += 1;
        Ok(Place(self))
    }

    /// A process for a task of this node: the one that was used last, which has warm caches, or a new one.
    pub(crate) fn take(&self, node: &CurrentNode) -> Result<Slot, HostError> {
        while let Some(slot) = self.take_idle(node) {
            if slot.is_free() {
                return Ok(slot);
            }
        }
        self.start(node)
    }

    /// A new process for a task of this node. Its start does not count toward the task's time limit: a limit that ends
    /// the process would leave the next task with the same start.
    pub(crate) fn start(&self, node: &CurrentNode) -> Result<Slot, HostError> {
        let slot = preparing(|| Slot::start(&self.python, node))?;
        let mut processes = self.processes();
        processes.started.retain(|process| process.strong_count() > 0);
        processes.started.push(Arc::downgrade(slot.process()));
        drop(processes);
        Ok(slot)
    }

    /// The processes of this node, also those that run tasks.
    pub(crate) fn of_node(&self, node: NodeId) -> Vec<Arc<Process>> {
        let started: Vec<Arc<Process>> = self.processes().started.iter().filter_map(Weak::upgrade).collect();
        started.into_iter().filter(|process| process.node == node).collect()
    }

    /// The process that was given this task before its turn, and the task's number there.
    pub(crate) fn take_given(&self, task: TaskId, attempt: Attempt) -> Option<(Slot, u64)> {
        let mut processes = self.processes();
        let mut idle = processes.idle.iter().enumerate().rev();
        let (at, number) = idle.find_map(|(at, slot)| Some((at, slot.come_to(task, attempt)?)))?;
        Some((processes.idle.remove(at), number))
    }

    fn take_idle(&self, node: &CurrentNode) -> Option<Slot> {
        let mut processes = self.processes();
        let at = processes.idle.iter().rposition(|slot| slot.node() == node.node() && !slot.has_tasks_ahead())?;
        Some(processes.idle.remove(at))
    }

    /// Keeps the slot for a later task, unless its process has another one. If there are too many, the one that was used
    /// longest ago goes.
    pub(crate) fn put_back(&self, slot: Slot) {
        let mut processes = self.processes();
        let is_only = !processes.idle.iter().any(|other| other.is_beside(&slot));
        let mut dropped = None;
        if !is_only || !slot.process().is_free() {
            dropped = Some(slot);
        } else {
            processes.idle.push(slot);
            if processes.idle.len() > self.idle_max
                && let Some(at) = processes.idle.iter().position(|slot| !slot.has_tasks_ahead())
            {
                dropped = Some(processes.idle.remove(at));
            }
        }
        // The lock is released first, so that other threads need not wait for the end of the slot.
        drop(processes);
        drop(dropped);
    }

    /// Lets no other task begin in the process of this one, which has waited and goes on.
    pub(crate) fn take_back(&self, slot: &Slot) {
        let mut processes = self.processes();
        let at = processes.idle.iter().position(|other| other.is_beside(slot));
        let taken = at.map(|at| processes.idle.remove(at));
        drop(processes);
        drop(taken);
    }
}

/// The place of a task among those of this process.
pub(crate) struct Place<'a>(&'a PythonHost);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.processes().busy -= 1;
    }
}

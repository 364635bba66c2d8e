//! Memory and CPU usage of processes, for systems without `/proc`.
//!
//! Memory is the whole resident set (RSS), so a page counts for each process that maps it.

use std::sync::{LazyLock, Mutex};
use std::time::{Duration, Instant};

use sysinfo::{MemoryRefreshKind, Pid, Process, ProcessRefreshKind, ProcessesToUpdate, System};

/// The interval at which all processes of the machine are listed. Only then are new descendants found.
const LIST_INTERVAL: Duration = Duration::from_secs(1);

/// The total resource use of a process and its live descendants.
pub(crate) struct TreeUsage {
    pub(crate) memory_bytes: u64,
    pub(crate) cpu_time: Duration,
}

/// Measures a process and its descendants.
pub(crate) fn of_tree(root: u32) -> Option<TreeUsage> {
    with_table(|table| {
        let tree = table.tree_of(Pid::from_u32(root));
        table.measure(&tree)
    })
}

/// The resident bytes of this process.
pub(crate) fn own_bytes() -> Option<u64> {
    with_table(|table| table.measure(&[Pid::from_u32(std::process::id())]).memory_bytes)
}

/// The memory of this machine in bytes.
pub(crate) fn machine_bytes() -> Option<u64> {
    let nbytes = with_table(|table| {
        table.system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
        table.system.total_memory()
    });
    nbytes.filter(|nbytes| *nbytes > 0)
}

struct ProcessTable {
    system: System,
    listed_at: Option<Instant>,
}

/// `None` on a system that `sysinfo` does not support.
fn with_table<T>(read: impl FnOnce(&mut ProcessTable) -> T) -> Option<T> {
    static TABLE: LazyLock<Option<Mutex<ProcessTable>>> =
        LazyLock::new(|| Some(Mutex::new(ProcessTable { system: System::new().ok()?, listed_at: None })));
    Some(read(&mut *TABLE.as_ref()?.lock().ok()?))
}

impl ProcessTable {
    fn tree_of(&mut self, root: Pid) -> Vec<Pid> {
        if self.listed_at.is_none_or(|at| at.elapsed() >= LIST_INTERVAL) {
            self.refresh(ProcessesToUpdate::All, ProcessRefreshKind::nothing());
            self.listed_at = Some(Instant::now());
        }
        let mut others: Vec<&Process> = self.system.processes().values().collect();
        let (mut tree, mut at) = (vec![root], 0);
        while let Some(&parent) = tree.get(at) {
            tree.extend(others.extract_if(.., |other| other.parent() == Some(parent)).map(Process::pid));
            at += 1;
        }
        tree
    }

    fn measure(&mut self, ids: &[Pid]) -> TreeUsage {
        self.refresh(ProcessesToUpdate::Some(ids), ProcessRefreshKind::nothing().with_memory().with_cpu());
        let processes = ids.iter().filter_map(|id| self.system.process(*id));
        TreeUsage {
            memory_bytes: processes.clone().map(Process::memory).sum(),
            cpu_time: Duration::from_millis(processes.map(Process::accumulated_cpu_time).sum()),
        }
    }

    fn refresh(&mut self, processes: ProcessesToUpdate<'_>, kind: ProcessRefreshKind) {
        // Threads would count as processes.
        self.system.refresh_processes_specifics(processes, true, kind.without_tasks());
    }
}

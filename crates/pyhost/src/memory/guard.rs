//! The thread that measures the processes, and stops or kills them before the system kills the node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use starling_core::ids::NodeId;
use starling_runtime::memory::WorkerUse;

use super::{OverLimit, WorkerMemory};
use crate::pool::PythonHost;
use crate::process::Process;
use crate::worker::PythonWorker;

/// The shortest and the longest time between two polls.
const PERIOD_MIN: Duration = Duration::from_millis(5);
const PERIOD_MAX: Duration = Duration::from_millis(150);
/// The fastest growth of a process, in bytes per microsecond.
const GROWTH_BYTES_PER_US: u64 = 8_000;
/// The longest time that processes stay stopped while no output goes to disk.
const STOPPED_MAX: Duration = Duration::from_secs(3);
/// The part of the limit, in percent, below which the processes are not the cause of a worker's size.
const BLAMED_ABOVE_PERCENT: u64 = 25;

/// Watches the processes of all workers, as long as the host is open.
pub(crate) fn guard(host: &PythonHost) {
    let mut guards: BTreeMap<NodeId, WorkerGuard> = BTreeMap::new();
    while !host.is_closed() {
        for process in host.all() {
            let worker = &process.worker;
            guards.entry(worker.node).or_insert_with(|| WorkerGuard { worker: Arc::clone(worker), brake: Brake::Off });
        }
        let period = guards.values_mut().filter_map(|guard| guard.check_memory(host)).min();
        host.drop_retired();
        std::thread::sleep(period.unwrap_or(PERIOD_MAX));
    }
}

struct WorkerGuard {
    worker: Arc<PythonWorker>,
    brake: Brake,
}

/// Whether the processes are stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Brake {
    Off,
    /// Nothing has gone to disk since this time, when so many bytes had.
    On {
        since: Instant,
        spilled: u64,
    },
}

/// What happens to the processes after a look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Measure {
    None,
    Stop,
    Continue,
    KillLargest,
}

impl Brake {
    /// The measure for a worker that has `excess` bytes too many. Processes are always stopped before one is killed: a
    /// result that is on its way to the store may have counted twice.
    fn decide(&mut self, now: Instant, excess: u64, used: WorkerUse) -> Measure {
        let stop = Brake::On { since: now, spilled: used.spilled };
        let (brake, measure) = match *self {
            Brake::Off if excess == 0 => (Brake::Off, Measure::None),
            Brake::Off => (stop, Measure::Stop),
            Brake::On { .. } if excess == 0 => (Brake::Off, Measure::Continue),
            Brake::On { spilled, .. } if used.spilled > spilled => (stop, Measure::Stop),
            Brake::On { since, .. } if used.outputs >= excess && now < since + STOPPED_MAX => (*self, Measure::Stop),
            Brake::On { .. } => (stop, Measure::KillLargest),
        };
        *self = brake;
        measure
    }
}

impl WorkerGuard {
    /// Measures the worker's processes and acts. Returns the time until the next poll.
    fn check_memory(&mut self, host: &PythonHost) -> Option<Duration> {
        let memory = self.worker.memory.as_ref()?;
        let processes = host.of_node(self.worker.node);
        for process in &processes {
            process.memory.nbytes.store(process.measure_bytes(), Ordering::Relaxed);
        }
        let nbytes = processes.iter().map(|process| size(process)).sum();
        memory.nbytes.store(nbytes, Ordering::Relaxed);
        let used = memory.worker.report(nbytes);
        let is_blamed = nbytes > memory.part_of_limit(BLAMED_ABOVE_PERCENT);
        let excess = if is_blamed { used.total.saturating_sub(memory.worker.bytes_max()) } else { 0 };
        if memory.is_short() {
            replace_grown(memory, &processes, host);
        }
        match self.brake.decide(Instant::now(), excess, used) {
            Measure::None => {}
            Measure::Stop => processes.iter().for_each(|process| process.signal(Signal::STOP)),
            Measure::Continue => processes.iter().for_each(|process| process.signal(Signal::CONT)),
            Measure::KillLargest => kill_one(memory, &processes, used, host),
        }
        let room = memory.worker.bytes_max().saturating_sub(used.total);
        let growth = GROWTH_BYTES_PER_US * processes.len().max(1) as u64;
        // An idle process may get a task at any moment, but one near the limit must not keep this thread awake.
        let is_busy = excess > 0 || processes.iter().any(|process| process.is_running());
        let least = if is_busy { PERIOD_MIN } else { 10 * PERIOD_MIN };
        Some(Duration::from_micros(room / growth).clamp(least, PERIOD_MAX))
    }
}

fn size(process: &Process) -> u64 {
    process.memory.nbytes.load(Ordering::Relaxed)
}

/// Retires the idle processes that have grown, and has the others measured after their task.
fn replace_grown(memory: &WorkerMemory, processes: &[Arc<Process>], host: &PythonHost) {
    for process in processes.iter().filter(|process| memory.has_grown(process, size(process))) {
        if !host.is_idle(process) {
            process.memory.is_suspect.store(true, Ordering::Relaxed);
        } else if memory.has_grown(process, process.measure_bytes()) {
            process.retire();
        }
    }
}

/// Kills the largest idle process, which loses no work, or else the largest of all. One whose task was crowded out
/// before comes last, or that task might never end.
fn kill_one(memory: &WorkerMemory, processes: &[Arc<Process>], used: WorkerUse, host: &PythonHost) {
    let rank = |process: &&Arc<Process>| {
        let is_spare = host.is_idle(process) && process.results.is_empty();
        (is_spare, !process.memory.is_protected.load(Ordering::Relaxed), size(process))
    };
    let Some(victim) = processes.iter().max_by_key(rank) else { return };
    let (nbytes, limit) = (size(victim), memory.worker.limit());
    let others = processes.iter().map(|process| size(process)).sum::<u64>() - nbytes;
    let is_crowded_out = others > 0 && used.total.saturating_sub(others) <= memory.worker.bytes_max();
    tracing::warn!(
        process = victim.id,
        nbytes,
        worker = used.total,
        limit,
        "a Python process is killed for using too much memory"
    );
    victim.memory.over_limit.get_or_init(|| OverLimit { nbytes, total: used.total, limit, is_crowded_out });
    victim.results.set_over_limit();
    victim.retire();
    // If this fails, the process has ended.
    let _ = victim.end();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The measures for looks at these seconds, each with the excess, the outputs and the spilled bytes.
    fn measures<const N: usize>(looks: [(u64, u64, u64, u64); N]) -> [Measure; N] {
        let (start, mut brake) = (Instant::now(), Brake::Off);
        looks.map(|(seconds, excess, outputs, spilled)| {
            brake.decide(start + Duration::from_secs(seconds), excess, WorkerUse { total: 0, outputs, spilled })
        })
    }

    #[test]
    fn processes_wait_while_outputs_go_to_disk() {
        let looks = [(0, 0, 90, 0), (1, 50, 90, 0), (3, 50, 90, 0), (6, 20, 60, 30), (7, 0, 30, 60)];
        assert_eq!(measures(looks), [Measure::None, Measure::Stop, Measure::Stop, Measure::Stop, Measure::Continue]);
    }

    #[test]
    fn a_process_is_killed_at_the_second_look_if_no_outputs_could_make_room() {
        let looks = [(0, 50, 10, 0), (0, 50, 10, 0), (0, 0, 10, 0)];
        assert_eq!(measures(looks), [Measure::Stop, Measure::KillLargest, Measure::Continue]);
    }

    #[test]
    fn a_process_is_killed_if_the_outputs_do_not_leave() {
        assert_eq!(measures([(0, 50, 90, 0), (4, 50, 90, 0)]), [Measure::Stop, Measure::KillLargest]);
    }
}

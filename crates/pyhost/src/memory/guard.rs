//! The memory monitor thread, which pauses or kills Python processes before the OOM killer hits the node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use starling_runtime::memory::WorkerUse;

use super::{OverLimit, WorkerMemory, shared_bytes};
use crate::pool::PythonHost;
use crate::process::Process;

/// The shortest and the longest time between two polls.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(150);
/// The time after which a poll reads no more shared bytes, so that it notices growth as quickly as without them.
const REFRESH_TIME_MAX: Duration = Duration::from_millis(2);
/// The assumed maximum growth rate of a process, in bytes per microsecond.
const GROWTH_BYTES_PER_US: u64 = 8_000;
/// The maximum time that processes stay paused while spilling makes no progress.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The percentage of the limit below which the processes are not blamed for a worker's memory use.
const BLAMED_ABOVE_PERCENT: u64 = 25;

/// Watches the processes of all workers, as long as the host is open.
pub(crate) fn guard(host: &PythonHost) {
    let mut guards: BTreeMap<*const WorkerMemory, WorkerGuard> = BTreeMap::new();
    while !host.is_closed() {
        for memory in host.live_processes().iter().filter_map(|process| process.worker.memory.as_ref()) {
            guards
                .entry(Arc::as_ptr(memory))
                .or_insert_with(|| WorkerGuard { memory: Arc::clone(memory), pause_state: PauseState::Running });
        }
        let interval = guards.values_mut().map(|guard| guard.check_memory(host)).min();
        host.drop_retired();
        std::thread::sleep(interval.unwrap_or(POLL_INTERVAL_MAX));
    }
}

struct WorkerGuard {
    memory: Arc<WorkerMemory>,
    pause_state: PauseState,
}

/// Whether the processes are paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PauseState {
    Running,
    /// Paused. Spilling last made progress at `since`, when `spilled` bytes were on disk.
    Paused {
        since: Instant,
        spilled: u64,
    },
}

/// The action to take after a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GuardAction {
    None,
    Pause,
    Resume,
    KillLargest,
}

impl PauseState {
    /// The action for a worker that is `excess` bytes over its threshold. Processes are always paused before one is
    /// killed, because a result in transit to the store may have been counted twice.
    fn decide(&mut self, now: Instant, excess: u64, usage: WorkerUse) -> GuardAction {
        let paused = PauseState::Paused { since: now, spilled: usage.spilled };
        let (pause_state, action) = match *self {
            PauseState::Running if excess == 0 => (PauseState::Running, GuardAction::None),
            PauseState::Running => (paused, GuardAction::Pause),
            PauseState::Paused { .. } if excess == 0 => (PauseState::Running, GuardAction::Resume),
            PauseState::Paused { spilled, .. } if usage.spilled > spilled => (paused, GuardAction::Pause),
            PauseState::Paused { since, .. } if usage.outputs >= excess && now < since + PAUSE_MAX => {
                (*self, GuardAction::Pause)
            }
            PauseState::Paused { .. } => (paused, GuardAction::KillLargest),
        };
        *self = pause_state;
        action
    }
}

impl WorkerGuard {
    /// Measures the worker's processes and acts. Returns the time until the next poll.
    fn check_memory(&mut self, host: &PythonHost) -> Duration {
        let memory = &self.memory;
        let processes = host.processes_within(memory);
        for process in &processes {
            process.memory.record(process.measure_bytes());
        }
        refresh_shared_bytes(&processes);
        let nbytes = own_bytes(&processes) + shared_bytes(&processes);
        memory.nbytes.store(nbytes, Ordering::Relaxed);
        let usage = memory.worker.report(nbytes);
        let is_blamed = nbytes > memory.percent_of_limit(BLAMED_ABOVE_PERCENT);
        let excess = if is_blamed { usage.total.saturating_sub(memory.worker.bytes_max()) } else { 0 };
        if memory.is_under_pressure() {
            replace_grown_processes(memory, &processes, host);
        }
        // There is no point in waiting for outputs to go to a full disk.
        let outputs = if excess > 0 && memory.worker.spill_error().is_some() { 0 } else { usage.outputs };
        match self.pause_state.decide(Instant::now(), excess, WorkerUse { outputs, ..usage }) {
            GuardAction::None => {}
            GuardAction::Pause => processes.iter().for_each(|process| process.signal(Signal::STOP)),
            GuardAction::Resume => processes.iter().for_each(|process| process.signal(Signal::CONT)),
            GuardAction::KillLargest => kill_victim(memory, &processes, usage, host),
        }
        memory.is_paused.store(!matches!(self.pause_state, PauseState::Running), Ordering::Relaxed);
        let headroom = memory.worker.bytes_max().saturating_sub(usage.total);
        let growth = GROWTH_BYTES_PER_US * processes.len().max(1) as u64;
        // An idle process may get a task at any moment, but one near the limit must not keep this thread awake.
        let is_busy = excess > 0 || processes.iter().any(|process| process.is_busy());
        let interval_min = if is_busy { POLL_INTERVAL_MIN } else { 10 * POLL_INTERVAL_MIN };
        Duration::from_micros(headroom / growth).clamp(interval_min, POLL_INTERVAL_MAX)
    }
}

/// Reads the shared bytes of the processes whose figures are the oldest, as far as the time of a poll allows. The next
/// poll uses them.
fn refresh_shared_bytes(processes: &[Arc<Process>]) {
    // One with children of its own has just counted none. It shares its whole heap with them, but only until they exit.
    let sharing = processes.iter().filter(|process| process.memory.shared_bytes() > 0);
    let mut stale: Vec<(Instant, &Arc<Process>)> =
        sharing.filter_map(|process| Some((process.meter.stale_since()?, process))).collect();
    stale.sort_by_key(|(since, _)| *since);
    let deadline = Instant::now() + REFRESH_TIME_MAX;
    for (_, process) in stale {
        process.meter.refresh();
        if Instant::now() >= deadline {
            break;
        }
    }
}

fn own_bytes(processes: &[Arc<Process>]) -> u64 {
    processes.iter().map(|process| process.memory.own_bytes()).sum()
}

/// Retires the idle processes that have grown, and marks busy ones to be measured after their task.
fn replace_grown_processes(memory: &WorkerMemory, processes: &[Arc<Process>], host: &PythonHost) {
    for process in processes.iter().filter(|process| memory.has_grown(process, process.memory.total_bytes())) {
        if !host.is_idle(process) {
            process.memory.needs_measuring.store(true, Ordering::Relaxed);
        } else if memory.has_grown(process, process.measure_bytes().total()) {
            process.retire();
        }
    }
}

/// Kills the largest idle process, which loses no work, or else the largest process. A process whose task was already
/// killed because of other processes is chosen last, so that the task cannot starve.
fn kill_victim(memory: &WorkerMemory, processes: &[Arc<Process>], usage: WorkerUse, host: &PythonHost) {
    let rank = |process: &&Arc<Process>| {
        let is_spare = host.is_idle(process) && process.results.is_empty();
        (is_spare, !process.memory.is_protected.load(Ordering::Relaxed), process.memory.own_bytes())
    };
    let Some(victim) = processes.iter().max_by_key(rank) else { return };
    let (nbytes, limit) = (victim.memory.total_bytes(), memory.worker.limit());
    let other_bytes = own_bytes(processes) - victim.memory.own_bytes();
    let is_crowded_out = other_bytes > 0 && usage.total.saturating_sub(other_bytes) <= memory.worker.bytes_max();
    tracing::warn!(
        process = victim.id,
        nbytes,
        worker = usage.total,
        limit,
        "a Python process is killed for using too much memory"
    );
    let spill_error = memory.worker.spill_error();
    victim.memory.over_limit.get_or_init(|| OverLimit {
        nbytes,
        total: usage.total,
        limit,
        is_crowded_out,
        spill_error,
    });
    victim.results.set_over_limit();
    victim.retire();
    // If this fails, the process has exited.
    let _ = victim.kill();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The actions for samples of the form (seconds, excess bytes, output bytes, spilled bytes).
    fn actions<const N: usize>(samples: [(u64, u64, u64, u64); N]) -> [GuardAction; N] {
        let (start, mut pause_state) = (Instant::now(), PauseState::Running);
        samples.map(|(seconds, excess, outputs, spilled)| {
            pause_state.decide(start + Duration::from_secs(seconds), excess, WorkerUse { total: 0, outputs, spilled })
        })
    }

    #[test]
    fn processes_are_paused_while_outputs_spill() {
        let samples = [(0, 0, 90, 0), (1, 50, 90, 0), (3, 50, 90, 0), (6, 20, 60, 30), (7, 0, 30, 60)];
        assert_eq!(
            actions(samples),
            [GuardAction::None, GuardAction::Pause, GuardAction::Pause, GuardAction::Pause, GuardAction::Resume]
        );
    }

    #[test]
    fn a_process_is_killed_on_the_second_poll_if_nothing_can_be_spilled() {
        let samples = [(0, 50, 10, 0), (0, 50, 10, 0), (0, 0, 10, 0)];
        assert_eq!(actions(samples), [GuardAction::Pause, GuardAction::KillLargest, GuardAction::Resume]);
    }

    #[test]
    fn a_process_is_killed_if_spilling_stalls() {
        assert_eq!(actions([(0, 50, 90, 0), (4, 50, 90, 0)]), [GuardAction::Pause, GuardAction::KillLargest]);
    }
}

//! Speculative execution: a task that has stalled gets a second copy in another process of its worker.
//!
//! A task has *stalled* if its process has received nothing, and used almost no CPU time, for far longer than its
//! siblings ran. The copy uses the task's own slot and inputs, so the scheduler knows nothing of it. The first to
//! finish wins, and the other's process is killed. The original keeps running until then, since it may only be slow. A
//! copy that stalls or fails is replaced after a longer wait. Its exception never counts, since the copying may have
//! caused it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use starling_client::CurrentNode;
use starling_runtime::executor::{Cancellation, current_task, recall_forwarded_tasks};
use starling_runtime::processes::tree_cpu_time;
use starling_runtime::siblings::{STALL_MIN, SiblingTimes};

use crate::error::HostError;
use crate::outcome::Outcome;
use crate::pool::{ProcessRequirement, PythonHost};
use crate::process::Process;
use crate::received_bytes::{file_bytes, tcp_silence};
use crate::slot::Slot;
use crate::trailer::SiblingGroup;
use crate::value::PyValue;

/// The maximum number of groups on a worker. Beyond it, all are forgotten.
const GROUPS_MAX: usize = 4096;
/// The number of polls in a stall. Polls are counted instead of time, which also passes while the node is suspended.
const POLLS_PER_STALL: u32 = 5;
/// A process is waiting if its CPU time is at most the elapsed time divided by this.
const WAITING_CPU_DIVISOR: u32 = 20;
/// The wait before each further copy grows by this factor.
const BACKOFF_FACTOR: u32 = 4;
/// A process that reads fewer bytes of files during a stall may only be polling one.
const PROGRESS_BYTES_MIN: u64 = 16 * 1024;
/// So many tasks must finish to pay for one copy.
const TASKS_PER_COPY: u32 = 32;
const INITIAL_COPIES: u32 = 2;
const SAVED_COPIES_MAX: u32 = 8;
/// A task that blocks all others earns nothing. So after this time it gets a copy anyway, if no other has got one.
const REFILL_TIME: Duration = Duration::from_secs(60);

/// A call and its inputs.
pub(crate) type Arguments = (Arc<PyValue>, Vec<Arc<PyValue>>);

/// The run times of a worker's tasks that may be speculated, and the copies that they have paid for.
#[derive(Default)]
pub(crate) struct SiblingGroups {
    times: Mutex<HashMap<SiblingGroup, SiblingTimes>>,
    budget: Mutex<CopyBudget>,
}

impl SiblingGroups {
    fn record(&self, group: SiblingGroup, duration: Duration) {
        self.budget.lock().count_task();
        let mut groups = self.times.lock();
        if groups.len() == GROUPS_MAX && !groups.contains_key(&group) {
            groups.clear();
        }
        groups.entry(group).or_default().record(duration);
    }

    fn stall_time(&self, group: SiblingGroup) -> Duration {
        self.times.lock().get(&group).unwrap_or(&SiblingTimes::default()).stall_time()
    }
}

/// Keeps the copies to a small share of the tasks, since a source that is slow for all gains nothing by more.
struct CopyBudget {
    /// The finished tasks that have not paid for a copy yet.
    tasks: u32,
    spent_at: Instant,
}

impl Default for CopyBudget {
    fn default() -> CopyBudget {
        CopyBudget { tasks: INITIAL_COPIES * TASKS_PER_COPY, spent_at: Instant::now() }
    }
}

impl CopyBudget {
    fn count_task(&mut self) {
        self.tasks = (self.tasks + 1).min(SAVED_COPIES_MAX * TASKS_PER_COPY);
    }

    fn try_spend(&mut self, task_started_at: Instant) -> bool {
        if self.tasks >= TASKS_PER_COPY {
            self.tasks -= TASKS_PER_COPY;
        } else if self.spent_at.max(task_started_at).elapsed() < REFILL_TIME {
            return false;
        }
        self.spent_at = Instant::now();
        true
    }
}

/// Waits for the outcome of the slot's task. If a copy wins, its slot replaces this one. `arguments` gives those of the
/// task, if they are still available.
pub(crate) fn wait(
    slot: &mut Slot,
    sharing_host: Option<&PythonHost>,
    arguments: impl FnMut() -> Option<Arguments>,
) -> Result<Outcome, HostError> {
    let Some(group) = slot.siblings().filter(|_| !slot.process().is_thread()) else { return slot.wait(sharing_host) };
    let started_at = Instant::now();
    let first_poll = slot.wait_until(started_at + STALL_MIN / POLLS_PER_STALL, sharing_host)?;
    let outcome = match first_poll {
        Some(outcome) => outcome,
        None => {
            let watch = StallWatch::new(slot.process());
            let race = Race { sharing_host, group, started_at, watch, copy: None, started: 0 };
            match race.run(slot, arguments)? {
                Winner::Original(outcome) => outcome,
                Winner::Copy(outcome) => return Ok(outcome),
            }
        }
    };
    if !matches!(outcome, Outcome::Raised { .. }) {
        slot.process().worker.siblings.record(group, started_at.elapsed());
    }
    Ok(outcome)
}

enum Winner {
    Original(Outcome),
    Copy(Outcome),
}

/// A task that has not finished at once, and its current copy.
struct Race<'a> {
    sharing_host: Option<&'a PythonHost>,
    group: SiblingGroup,
    started_at: Instant,
    /// Watches the copy, or else the original.
    watch: StallWatch,
    copy: Option<Slot>,
    /// The number of copies that were started.
    started: u32,
}

impl Race<'_> {
    fn run(mut self, slot: &mut Slot, mut arguments: impl FnMut() -> Option<Arguments>) -> Result<Winner, HostError> {
        loop {
            match slot.wait_until(Instant::now(), self.sharing_host) {
                Ok(None) => {}
                Ok(Some(outcome)) => {
                    self.copy.into_iter().for_each(discard);
                    return Ok(Winner::Original(outcome));
                }
                Err(HostError::Ended { .. } | HostError::OverLimit(_)) if let Some(copy) = self.copy.take() => {
                    *slot = copy;
                    slot.is_copy = false;
                }
                Err(error) => return Err(error),
            }
            if let Some((copy, outcome)) = self.poll_copy()? {
                discard(std::mem::replace(slot, copy));
                return Ok(Winner::Copy(outcome));
            }
            let backoff = BACKOFF_FACTOR.saturating_pow(self.started);
            let stall_time = slot.process().worker.siblings.stall_time(self.group).saturating_mul(backoff);
            let has_stalled = self.watch.has_stalled(self.copy.as_ref().unwrap_or(slot).process(), stall_time);
            if has_stalled && slot.process().worker.siblings.budget.lock().try_spend(self.started_at) {
                self.started += 1;
                self.copy.take().into_iter().for_each(discard);
                self.copy = arguments().and_then(|arguments| self.start_copy(slot, &arguments, stall_time));
            }
        }
    }

    /// The copy, if it has won.
    fn poll_copy(&mut self) -> Result<Option<(Slot, Outcome)>, HostError> {
        let Some(mut copy) = self.copy.take() else { return Ok(None) };
        match copy.wait_until(Instant::now(), self.sharing_host) {
            Ok(None) => self.copy = Some(copy),
            Ok(Some(Outcome::Raised { message, .. })) => {
                tracing::warn!(error = message, "the copy of a stalled task has failed");
                PythonHost::get()?.after_task(copy);
            }
            Ok(Some(outcome)) => return Ok(Some((copy, outcome))),
            Err(HostError::Cancelled) => return Err(HostError::Cancelled),
            Err(error) => tracing::warn!(%error, "the copy of a stalled task has failed"),
        }
        Ok(None)
    }

    fn start_copy(&self, original: &Slot, (call, inputs): &Arguments, stall_time: Duration) -> Option<Slot> {
        // The tasks behind the original must not begin in a process that may be killed.
        recall_forwarded_tasks();
        // If one has begun, the original has just finished. Results that cannot be pickled would die with its process.
        if original.has_prefetched_tasks() || !original.process().results.is_empty() {
            return None;
        }
        if Cancellation::current().is_unneeded() {
            return None;
        }
        let task = current_task()?.task;
        tracing::warn!(%task, waited = ?stall_time, "a task has stalled: starting a second copy");
        let start = || {
            let node = CurrentNode::get().ok_or(HostError::NoPython)?;
            // A wait for memory could be a wait for the original.
            let mut copy = PythonHost::get()?.acquire(&node, ProcessRequirement::Disposable)?;
            copy.run_setup_calls()?;
            if let Some(cause) = copy.setup_failure(crate::origin::of_current_task(call)) {
                return Err(HostError::State(format!("the setup of its process {cause}")));
            }
            copy.start(call, inputs, self.sharing_host)?;
            copy.is_copy = true;
            Ok::<_, HostError>(copy)
        };
        start().inspect_err(|error| tracing::warn!(%error, "the copy of a stalled task cannot start")).ok()
    }
}

/// Kills the loser's process on another thread, since one that waits for a file system may be slow to exit.
fn discard(loser: Slot) {
    drop(tokio::task::spawn_blocking(move || drop(loser)));
}

/// Measures for how long a process has been waiting.
struct StallWatch {
    process: u32,
    /// The CPU time of the process when it began to wait.
    cpu_time: Duration,
    /// What it had read from files by then.
    file_bytes: u64,
    polled_at: Instant,
    /// The number of polls since then.
    polls: u32,
}

impl StallWatch {
    fn new(process: &Process) -> StallWatch {
        StallWatch {
            process: process.id,
            cpu_time: tree_cpu_time(process.id),
            file_bytes: file_bytes(process.id),
            polled_at: Instant::now(),
            polls: 0,
        }
    }

    fn has_stalled(&mut self, process: &Process, stall_time: Duration) -> bool {
        if process.id == self.process && self.polled_at.elapsed() < stall_time / POLLS_PER_STALL {
            return false;
        }
        let latest = StallWatch::new(process);
        let has_worked = latest.cpu_time.saturating_sub(self.cpu_time) > stall_time / WAITING_CPU_DIVISOR;
        let has_read = latest.file_bytes.saturating_sub(self.file_bytes) >= PROGRESS_BYTES_MIN;
        let is_paused = process.worker.memory.as_ref().is_some_and(|memory| memory.is_paused());
        let polls = if process.id != self.process || has_worked || has_read || is_paused { 0 } else { self.polls + 1 };
        match polls {
            0 | POLLS_PER_STALL => *self = latest,
            _ => (self.polls, self.polled_at) = (polls, latest.polled_at),
        }
        // This lists all connections of the machine, so it comes last.
        polls == POLLS_PER_STALL && tcp_silence(process.id).is_none_or(|silence| silence >= stall_time)
    }
}

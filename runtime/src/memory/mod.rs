//! The worker's memory monitor: samples memory use, triggers spilling, and pauses and resumes the worker.
//!
//! `limits` detects the memory limit, `address_space` keeps the process within `ulimit`, and `task_processes` accounts
//! for the subprocesses that run tasks. `allocator` makes mimalloc return memory in time.

mod address_space;
#[cfg(feature = "mimalloc")]
mod allocator;
mod limits;
mod task_processes;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use starling_core::wire::WorkerStatus;

pub(crate) use self::address_space::{AddressSpace, address_space_left};
#[cfg(target_os = "linux")]
pub(crate) use self::limits::limiting_cgroup;
pub use self::limits::{Limit, LimitedBy, SystemLimits};
#[doc(hidden)]
pub use self::task_processes::{TaskProcessMemory, WorkerUse};
use crate::os;
use crate::os::proc::{ProcFs, ProcessStatus};
use crate::store::{Store, Thresholds};
use crate::value::shared;

/// The sampling interval.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(150);

/// The assumed maximum allocation rate, in bytes per microsecond. A worker far below its thresholds is sampled only
/// when it could have reached them, so that hundreds of idle workers do not saturate a machine's CPUs.
const GROWTH_BYTES_PER_US: u64 = 8_000;

/// The reporting interval while the paused state is unchanged.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a pause may last without progress. After that, either spilling cannot free the memory or the allocator
/// retains it (as glibc's does), and the worker would wait forever.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A pause ends when memory is below the pause threshold by the limit divided by this. After a pause has timed out,
/// memory must grow by the same amount to start another.
const HYSTERESIS_DIVISOR: u64 = 20;

/// The memory that this worker uses at one time.
#[derive(Clone, Copy, Debug)]
struct MemorySample {
    at: Instant,
    /// Bytes of outputs in memory.
    managed: u64,
    /// Resident bytes of the monitored processes, including outputs. `None` if no process is monitored.
    process: Option<u64>,
    /// Bytes that spilling has freed since the start.
    freed: u64,
}

/// The response to a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MemoryDecision {
    paused: bool,
    /// Bytes to spill because the process uses too much memory.
    excess: u64,
    /// True if all new outputs have to go straight to disk.
    is_memory_low: bool,
}

/// The state machine that turns memory samples into decisions.
struct MemoryPressure {
    thresholds: Thresholds,
    pause: PauseState,
}

#[derive(Clone, Copy, Debug)]
enum PauseState {
    /// Memory has not risen above the pause threshold since it last fell below it.
    Off,
    On {
        /// The time of the last improvement.
        improved_at: Instant,
        /// The least memory use since the pause began.
        lowest: u64,
        /// The freed bytes at the last improvement.
        freed: u64,
    },
    /// The pause timed out with `used_bytes` in use. The state resets when memory falls, and the worker pauses again
    /// if memory grows further.
    TimedOut { used_bytes: u64 },
}

impl MemoryPressure {
    fn new(thresholds: Thresholds) -> MemoryPressure {
        MemoryPressure { thresholds, pause: PauseState::Off }
    }

    fn sample(&mut self, sample: MemorySample) -> MemoryDecision {
        let Thresholds { limit, pause, refuse, .. } = self.thresholds;
        let process = sample.process.unwrap_or(0);
        let used = process.max(sample.managed);
        let hysteresis = limit / HYSTERESIS_DIVISOR;
        let pause_threshold = match self.pause {
            PauseState::TimedOut { used_bytes } => used_bytes.saturating_add(hysteresis),
            _ => pause,
        };
        self.pause = match self.pause {
            PauseState::Off | PauseState::TimedOut { .. } if used > pause_threshold => {
                tracing::info!(used, limit, "memory is low: the worker pauses");
                PauseState::On { improved_at: sample.at, lowest: used, freed: sample.freed }
            }
            PauseState::Off => PauseState::Off,
            _ if used < pause.saturating_sub(hysteresis) => {
                tracing::info!(used, limit, "memory is no longer low");
                PauseState::Off
            }
            timed_out @ PauseState::TimedOut { .. } => timed_out,
            // A difference of less than one percent may be noise.
            PauseState::On { lowest, freed, .. } if used < lowest - lowest / 100 || sample.freed > freed => {
                PauseState::On { improved_at: sample.at, lowest: lowest.min(used), freed: sample.freed }
            }
            PauseState::On { improved_at, .. } if sample.at.saturating_duration_since(improved_at) >= PAUSE_TIMEOUT => {
                tracing::warn!(
                    used,
                    limit,
                    "memory stays low although the worker pauses: it resumes; give it a larger --memory-limit, fewer \
                     --threads, or smaller partitions"
                );
                PauseState::TimedOut { used_bytes: used }
            }
            on @ PauseState::On { .. } => on,
        };
        let excess = excess_bytes(self.thresholds, process, sample.managed);
        MemoryDecision { paused: matches!(self.pause, PauseState::On { .. }), excess, is_memory_low: process > refuse }
    }
}

/// The bytes to spill because of process memory: enough to reach the target, but at most the managed bytes.
fn excess_bytes(Thresholds { target, spill, .. }: Thresholds, process: u64, managed: u64) -> u64 {
    if process > spill { process.saturating_sub(target.min(spill)).min(managed) } else { 0 }
}

/// Monitors the memory of `store`, of task subprocesses and, if `counts_process` is set, of this process, for as long
/// as the future is polled. Calls `report` immediately when the worker must pause or resume, and about once a second if
/// the metrics have changed.
pub async fn watch(store: Arc<Store>, counts_process: bool, report: impl Fn(WorkerStatus) + Send) {
    #[cfg(feature = "mimalloc")]
    allocator::return_memory_promptly();
    let mut pressure = store.thresholds().map(MemoryPressure::new);
    let counts_process = counts_process && pressure.is_some();
    let address_space = store.address_space();
    let mut reported = WorkerStatus::default();
    let mut reported_at = Instant::now();
    loop {
        let mut period = SAMPLE_INTERVAL;
        let at = Instant::now();
        store.segments().expire(at);
        let managed = store.managed_bytes();
        let mut status = WorkerStatus {
            paused: false,
            memory_bytes: store.nbytes(),
            spilled_bytes: store.spilled_bytes(),
            // The worker machine counts these.
            threads_abandoned: 0,
        };
        if let Some(pressure) = &mut pressure {
            let process_bytes = if counts_process { resident_bytes() } else { None };
            let subprocess_bytes = store.root().task_process_bytes.load(Ordering::Relaxed);
            let process = if subprocess_bytes > 0 {
                Some(process_bytes.unwrap_or(managed) + subprocess_bytes)
            } else {
                process_bytes
            };
            let freed = store.spilled_bytes_total();
            let decision = pressure.sample(MemorySample { at, managed, process, freed });
            store.set_unmanaged_bytes(process.map_or(0, |process| process.saturating_sub(managed)));
            let shortage = address_space.as_ref().and_then(|space| Some(space.shortage(address_space_left()?)));
            store.set_lacks_address_space(shortage.as_ref().is_some_and(|shortage| shortage.is_memory_low));
            let excess = shortage.map_or(0, |shortage| shortage.excess.min(managed));
            store.request_spill(decision.excess.max(excess), decision.is_memory_low);
            status.paused = decision.paused;
            if status == reported && address_space.is_none() {
                let Thresholds { limit, target, spill, pause, refuse } = pressure.thresholds;
                let lowest = [target, spill, pause, refuse].into_iter().fold(limit, u64::min);
                let headroom = lowest.saturating_sub(process.unwrap_or(managed));
                period = Duration::from_micros(headroom / GROWTH_BYTES_PER_US).clamp(SAMPLE_INTERVAL, REPORT_INTERVAL);
            }
        }
        let is_due = at.saturating_duration_since(reported_at) >= REPORT_INTERVAL && status != reported;
        if status.paused != reported.paused || is_due {
            report(status);
            (reported, reported_at) = (status, at);
        }
        tokio::time::sleep(period).await;
    }
}

/// The resident bytes of this process, excluding file-backed pages, which the kernel can evict. `None` if the system
/// does not report them.
pub(crate) fn resident_bytes() -> Option<u64> {
    if os::is_portable() {
        return os::usage::own_bytes();
    }
    // `statm` has the same figures in pages, but not the size of a page.
    resident_bytes_from(&ProcFs::system().status()?, shared::mapped_bytes())
}

/// As [`resident_bytes`], but shared memory counts once even if several workers of this process have mapped it.
pub(crate) fn distinct_resident_bytes() -> Option<u64> {
    if os::is_portable() {
        return os::usage::own_bytes();
    }
    let status = ProcFs::system().status()?;
    let (mapped, distinct) = (shared::mapped_bytes(), shared::distinct_mapped_bytes());
    Some(resident_bytes_from(&status, mapped)?.saturating_sub(mapped.saturating_sub(distinct)))
}

/// The resident bytes according to `status`. `mapped` bytes of shared memory count even before this process has
/// touched them and made them resident.
fn resident_bytes_from(status: &ProcessStatus, mapped: u64) -> Option<u64> {
    let process_bytes = status.anonymous_bytes().zip(status.shared_bytes());
    process_bytes.map(|(anonymous, shared)| anonymous + shared.max(mapped)).or_else(|| status.resident_bytes())
}

/// The memory of this machine in bytes; 0 if it is not known.
pub fn of_machine() -> u64 {
    limits::machine_bytes(std::path::Path::new("/")).unwrap_or(0)
}

/// The memory in bytes that `ulimit` allows this process; `None` without a limit.
pub(crate) fn process_limit() -> Option<u64> {
    limits::rlimit_bytes(std::path::Path::new("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryConfig;

    struct PressureFixture {
        pressure: MemoryPressure,
        now: Instant,
    }

    impl PressureFixture {
        fn new() -> PressureFixture {
            let thresholds = MemoryConfig::limited(1000).thresholds();
            PressureFixture { pressure: MemoryPressure::new(thresholds), now: Instant::now() }
        }

        fn after(&mut self, seconds: u64, managed: u64, process: Option<u64>, freed: u64) -> MemoryDecision {
            self.now += Duration::from_secs(seconds);
            self.pressure.sample(MemorySample { at: self.now, managed, process, freed })
        }
    }

    const NO_ACTION: MemoryDecision = MemoryDecision { paused: false, excess: 0, is_memory_low: false };

    #[test]
    fn a_pause_begins_above_its_threshold_and_ends_well_below_it() {
        let mut memory = PressureFixture::new();
        assert_eq!(memory.after(0, 800, None, 0), NO_ACTION);
        assert_eq!(memory.after(1, 801, None, 0), MemoryDecision { paused: true, ..NO_ACTION });
        assert_eq!(memory.after(1, 760, None, 0), MemoryDecision { paused: true, ..NO_ACTION });
        assert_eq!(memory.after(1, 749, None, 0), NO_ACTION);
        assert_eq!(memory.after(1, 790, None, 0), NO_ACTION);
    }

    #[test]
    fn high_process_memory_triggers_spilling_and_then_bypasses_memory() {
        let mut memory = PressureFixture::new();
        assert_eq!(memory.after(0, 300, Some(700), 0), NO_ACTION);
        assert_eq!(memory.after(1, 300, Some(710), 0), MemoryDecision { excess: 110, ..NO_ACTION });
        assert_eq!(memory.after(1, 100, Some(790), 0), MemoryDecision { excess: 100, ..NO_ACTION });
        assert_eq!(memory.after(1, 0, Some(960), 0), MemoryDecision { paused: true, excess: 0, is_memory_low: true });
        assert_eq!(memory.after(1, 0, Some(700), 0), NO_ACTION);
    }

    #[test]
    fn a_pause_without_progress_times_out_until_memory_changes() {
        let mut memory = PressureFixture::new();
        let paused = MemoryDecision { paused: true, ..NO_ACTION };
        assert_eq!(memory.after(0, 900, None, 0), paused);
        assert_eq!(memory.after(1, 900, None, 0), paused);
        // Both spilling and falling memory count as progress.
        assert_eq!(memory.after(1, 900, None, 50), paused);
        assert_eq!(memory.after(1, 850, None, 50), paused);
        assert_eq!(memory.after(1, 850, None, 50), paused);
        assert_eq!(memory.after(1, 850, None, 50), NO_ACTION);
        assert_eq!(memory.after(9, 900, None, 50), NO_ACTION);
        assert_eq!(memory.after(1, 901, None, 50), paused);
        assert_eq!(memory.after(2, 901, None, 50), NO_ACTION);
        assert_eq!(memory.after(1, 700, None, 50), NO_ACTION);
        assert_eq!(memory.after(1, 801, None, 50), paused);
    }

    #[tokio::test]
    async fn a_full_store_pauses_the_worker_and_emptying_it_resumes() {
        use crate::value::Value;
        use starling_core::ids::{JobId, TaskId};

        let config = MemoryConfig { spill_limit: Some(0), ..MemoryConfig::limited(1000) };
        let store = Store::start(&config).unwrap();
        let task = TaskId::new(JobId(0), 0);
        store.insert(task, Value::live("x".repeat(899))).unwrap();
        let (reported, mut statuses) = tokio::sync::mpsc::channel(8);
        let monitor = tokio::spawn(watch(store.clone(), false, move |status| reported.try_send(status).unwrap()));
        let full = statuses.recv().await.unwrap();
        assert_eq!(full, WorkerStatus { paused: true, memory_bytes: 900, ..WorkerStatus::default() });
        store.remove(task);
        assert_eq!(statuses.recv().await.unwrap(), WorkerStatus::default());
        monitor.abort();
    }

    #[test]
    fn shared_memory_counts_before_it_is_read() {
        let status = "VmRSS:\t     900 kB\nRssAnon:\t     100 kB\nRssShmem:\t       8 kB\n";
        assert_eq!(resident_bytes_from(&ProcessStatus(status.to_owned()), 50 * 1024), Some(150 * 1024));
    }

    #[test]
    fn resident_memory_is_reported() {
        let before = resident_bytes().unwrap();
        assert!(before > 50 * 1024);
        let touched = std::hint::black_box(vec![1_u8; 32 << 20]);
        let after = resident_bytes().unwrap();
        assert!(after >= before + (16 << 20), "{before} then {after} with {} bytes more", touched.len());
    }
}

//! The worker's memory monitor: samples memory use, triggers spilling, and pauses and resumes the worker.
//!
//! `limits` detects the memory limit, `address_space` keeps the process within `ulimit`, and `task_processes` accounts
//! for the subprocesses that run tasks.

mod address_space;
mod limits;
mod task_processes;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use starling_core::wire::WorkerStatus;

pub(crate) use self::address_space::{AddressSpace, address_space_left};
#[cfg(target_os = "linux")]
pub(crate) use self::limits::limiting_group;
pub use self::limits::{Limit, LimitedBy, SystemLimits};
#[doc(hidden)]
pub use self::task_processes::{TaskProcessMemory, WorkerUse};
use crate::os;
use crate::os::proc::{ProcFs, ProcessStatus};
use crate::store::{Store, Thresholds};
use crate::value::shared;

/// The sampling interval.
const PERIOD: Duration = Duration::from_millis(150);

/// The assumed maximum allocation rate, in bytes per microsecond. A worker far below its thresholds is sampled only
/// when it could have reached them, so that hundreds of idle workers do not saturate a machine's CPUs.
const GROWTH_BYTES_PER_US: u64 = 8_000;

/// The reporting interval while the paused state is unchanged.
const STATUS_PERIOD: Duration = Duration::from_secs(1);

/// How long a pause may last without progress. After that, either spilling cannot free the memory or the allocator
/// retains it (as glibc's does), and the worker would wait forever.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A pause ends when memory is below the pause threshold by the limit divided by this. After a pause has timed out,
/// memory must grow by the same amount to start another.
const HYSTERESIS_PART: u64 = 20;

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
struct Decision {
    paused: bool,
    /// Bytes to spill because the process uses too much memory.
    excess: u64,
    /// True if all new outputs have to go straight to disk.
    is_short: bool,
}

/// The state machine that turns memory samples into decisions.
struct Pressure {
    thresholds: Thresholds,
    pause: Pause,
}

#[derive(Clone, Copy, Debug)]
enum Pause {
    /// Memory has not risen above the pause threshold since it last fell below it.
    Off,
    On {
        /// The time of the last improvement.
        better_at: Instant,
        /// The least memory use since the pause began.
        lowest: u64,
        /// The freed bytes at the last improvement.
        freed: u64,
    },
    /// The pause timed out with `at` bytes in use. The state resets when memory falls, and the worker pauses again
    /// if memory grows further.
    GivenUp { at: u64 },
}

impl Pressure {
    fn new(thresholds: Thresholds) -> Pressure {
        Pressure { thresholds, pause: Pause::Off }
    }

    fn sample(&mut self, sample: MemorySample) -> Decision {
        let Thresholds { limit, pause, refuse, .. } = self.thresholds;
        let process = sample.process.unwrap_or(0);
        let used = process.max(sample.managed);
        let hysteresis = limit / HYSTERESIS_PART;
        let begin_above = match self.pause {
            Pause::GivenUp { at } => at.saturating_add(hysteresis),
            _ => pause,
        };
        self.pause = match self.pause {
            Pause::Off | Pause::GivenUp { .. } if used > begin_above => {
                tracing::info!(used, limit, "memory is low: the worker pauses");
                Pause::On { better_at: sample.at, lowest: used, freed: sample.freed }
            }
            Pause::Off => Pause::Off,
            _ if used < pause.saturating_sub(hysteresis) => {
                tracing::info!(used, limit, "memory is no longer low");
                Pause::Off
            }
            given_up @ Pause::GivenUp { .. } => given_up,
            // A difference of less than one percent may be noise.
            Pause::On { lowest, freed, .. } if used < lowest - lowest / 100 || sample.freed > freed => {
                Pause::On { better_at: sample.at, lowest: lowest.min(used), freed: sample.freed }
            }
            Pause::On { better_at, .. } if sample.at.saturating_duration_since(better_at) >= PAUSE_TIMEOUT => {
                tracing::warn!(
                    used,
                    limit,
                    "memory stays low although the worker pauses: it resumes; give it a larger --memory-limit, fewer \
                     --threads, or smaller partitions"
                );
                Pause::GivenUp { at: used }
            }
            on @ Pause::On { .. } => on,
        };
        let excess = excess(self.thresholds, process, sample.managed);
        Decision { paused: matches!(self.pause, Pause::On { .. }), excess, is_short: process > refuse }
    }
}

/// The bytes to spill because of process memory: enough to reach the target, but at most the managed bytes.
fn excess(Thresholds { target, spill, .. }: Thresholds, process: u64, managed: u64) -> u64 {
    if process > spill { process.saturating_sub(target.min(spill)).min(managed) } else { 0 }
}

/// Monitors the memory of `store`, of task subprocesses and, if `counts_process` is set, of this process, for as long as
/// the future is polled. Calls `report` immediately when the worker must pause or resume, and about once a second if the
/// metrics have changed.
pub async fn watch(store: Arc<Store>, counts_process: bool, report: impl Fn(WorkerStatus) + Send) {
    let mut pressure = store.thresholds().map(Pressure::new);
    let counts_process = counts_process && pressure.is_some();
    let address_space = store.address_space();
    let mut reported = WorkerStatus::default();
    let mut reported_at = Instant::now();
    loop {
        let mut period = PERIOD;
        let at = Instant::now();
        store.segments().expire(at);
        let managed = store.nbytes();
        let mut status = WorkerStatus {
            paused: false,
            memory_bytes: managed,
            spilled_bytes: store.spilled_bytes(),
            // The worker machine counts these.
            threads_abandoned: 0,
        };
        if let Some(pressure) = &mut pressure {
            let own = if counts_process { resident_bytes() } else { None };
            let of_tasks = store.task_process_bytes.load(Ordering::Relaxed);
            let process = if of_tasks > 0 { Some(own.unwrap_or(managed) + of_tasks) } else { own };
            let freed = store.spilled_bytes_total();
            let decision = pressure.sample(MemorySample { at, managed, process, freed });
            store.set_other_bytes(process.map_or(0, |process| process.saturating_sub(managed)));
            let shortage = address_space.as_ref().and_then(|space| Some(space.shortage(address_space_left()?)));
            store.set_lacks_address_space(shortage.as_ref().is_some_and(|shortage| shortage.is_short));
            let excess = shortage.map_or(0, |shortage| shortage.excess.min(managed));
            store.relieve(decision.excess.max(excess), decision.is_short);
            status.paused = decision.paused;
            if status == reported && address_space.is_none() {
                let Thresholds { limit, target, spill, pause, refuse } = pressure.thresholds;
                let lowest = [target, spill, pause, refuse].into_iter().fold(limit, u64::min);
                let room = lowest.saturating_sub(process.unwrap_or(managed));
                period = Duration::from_micros(room / GROWTH_BYTES_PER_US).clamp(PERIOD, STATUS_PERIOD);
            }
        }
        let is_due = at.saturating_duration_since(reported_at) >= STATUS_PERIOD && status != reported;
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
    resident_in(&ProcFs::system().status()?, shared::mapped_bytes())
}

/// As [`resident_bytes`], but shared memory counts once even if several workers of this process have mapped it.
pub(crate) fn distinct_resident_bytes() -> Option<u64> {
    if os::is_portable() {
        return os::usage::own_bytes();
    }
    let status = ProcFs::system().status()?;
    let (mapped, distinct) = (shared::mapped_bytes(), shared::distinct_mapped_bytes());
    Some(resident_in(&status, mapped)?.saturating_sub(mapped.saturating_sub(distinct)))
}

/// The resident bytes according to `status`. `mapped` bytes of shared memory count even before this process has
/// touched them and made them resident.
fn resident_in(status: &ProcessStatus, mapped: u64) -> Option<u64> {
    let own = status.anonymous_bytes().zip(status.shared_bytes());
    own.map(|(anonymous, shared)| anonymous + shared.max(mapped)).or_else(|| status.resident_bytes())
}

/// The memory of this machine in bytes; 0 if it is not known.
pub fn of_machine() -> u64 {
    limits::machine_bytes(std::path::Path::new("/")).unwrap_or(0)
}

/// The memory in bytes that `ulimit` allows this process; `None` without a limit.
pub(crate) fn process_limit() -> Option<u64> {
    limits::own_bytes(std::path::Path::new("/"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryConfig;

    struct Clocked {
        pressure: Pressure,
        now: Instant,
    }

    impl Clocked {
        fn new() -> Clocked {
            let thresholds = MemoryConfig::limited(1000).thresholds();
            Clocked { pressure: Pressure::new(thresholds), now: Instant::now() }
        }

        fn after(&mut self, seconds: u64, managed: u64, process: Option<u64>, freed: u64) -> Decision {
            self.now += Duration::from_secs(seconds);
            self.pressure.sample(MemorySample { at: self.now, managed, process, freed })
        }
    }

    const CALM: Decision = Decision { paused: false, excess: 0, is_short: false };

    #[test]
    fn a_pause_begins_above_its_threshold_and_ends_well_below_it() {
        let mut memory = Clocked::new();
        assert_eq!(memory.after(0, 800, None, 0), CALM);
        assert_eq!(memory.after(1, 801, None, 0), Decision { paused: true, ..CALM });
        assert_eq!(memory.after(1, 760, None, 0), Decision { paused: true, ..CALM });
        assert_eq!(memory.after(1, 749, None, 0), CALM);
        assert_eq!(memory.after(1, 790, None, 0), CALM);
    }

    #[test]
    fn a_process_that_is_too_large_has_outputs_spilled_and_then_everything_written_to_disk() {
        let mut memory = Clocked::new();
        assert_eq!(memory.after(0, 300, Some(700), 0), CALM);
        assert_eq!(memory.after(1, 300, Some(710), 0), Decision { excess: 110, ..CALM });
        assert_eq!(memory.after(1, 100, Some(790), 0), Decision { excess: 100, ..CALM });
        assert_eq!(memory.after(1, 0, Some(960), 0), Decision { paused: true, excess: 0, is_short: true });
        assert_eq!(memory.after(1, 0, Some(700), 0), CALM);
    }

    #[test]
    fn a_pause_that_makes_nothing_better_is_given_up_until_memory_falls_or_grows() {
        let mut memory = Clocked::new();
        let paused = Decision { paused: true, ..CALM };
        assert_eq!(memory.after(0, 900, None, 0), paused);
        assert_eq!(memory.after(1, 900, None, 0), paused);
        // Both spilling and falling memory count as progress.
        assert_eq!(memory.after(1, 900, None, 50), paused);
        assert_eq!(memory.after(1, 850, None, 50), paused);
        assert_eq!(memory.after(1, 850, None, 50), paused);
        assert_eq!(memory.after(1, 850, None, 50), CALM);
        assert_eq!(memory.after(9, 900, None, 50), CALM);
        assert_eq!(memory.after(1, 901, None, 50), paused);
        assert_eq!(memory.after(2, 901, None, 50), CALM);
        assert_eq!(memory.after(1, 700, None, 50), CALM);
        assert_eq!(memory.after(1, 801, None, 50), paused);
    }

    #[tokio::test]
    async fn a_full_store_is_told_as_paused_and_an_emptied_one_as_not() {
        use crate::value::Value;
        use starling_core::ids::{JobId, TaskId};

        let config = MemoryConfig { spill_limit: Some(0), ..MemoryConfig::limited(1000) };
        let store = Store::start(&config).unwrap();
        let task = TaskId::new(JobId(0), 0);
        store.insert(task, Value::live("x".repeat(899))).unwrap();
        let (reported, mut statuses) = tokio::sync::mpsc::channel(8);
        let watching = tokio::spawn(watch(store.clone(), false, move |status| reported.try_send(status).unwrap()));
        let full = statuses.recv().await.unwrap();
        assert_eq!(full, WorkerStatus { paused: true, memory_bytes: 900, ..WorkerStatus::default() });
        store.remove(task);
        assert_eq!(statuses.recv().await.unwrap(), WorkerStatus::default());
        watching.abort();
    }

    #[test]
    fn shared_memory_counts_before_it_is_read() {
        let status = "VmRSS:\t     900 kB\nRssAnon:\t     100 kB\nRssShmem:\t       8 kB\n";
        assert_eq!(resident_in(&ProcessStatus(status.to_owned()), 50 * 1024), Some(150 * 1024));
    }

    #[test]
    fn the_system_says_how_large_this_process_is() {
        let before = resident_bytes().unwrap();
        assert!(before > 50 * 1024);
        let touched = std::hint::black_box(vec![1_u8; 32 << 20]);
        let after = resident_bytes().unwrap();
        assert!(after >= before + (16 << 20), "{before} then {after} with {} bytes more", touched.len());
    }
}

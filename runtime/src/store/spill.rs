//! The spill thread: evicts least recently used values to disk, and wakes threads that are waiting for memory.
//!
//! The thread sleeps until managed memory exceeds the target. Eviction approximates LRU with a second-chance queue:
//! values are queued in insertion order, and the value at the front is requeued if it was accessed since it was queued,
//! or if it is still referenced, so that spilling it would free no memory. An access thus costs one write to a field.
//!
//! Each [`SpillClass`] has its own queue.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use starling_core::ids::TaskId;

use super::config::Thresholds;
use super::disk::{DiskLocation, SpillDirectory, SpillWriteError};
use super::{Store, StoredValue};
use crate::memory::AddressSpace;
use crate::value::Value;

/// The smallest value that is spilled, in bytes. For a smaller one, the metadata would use as much memory as the value.
pub(super) const SPILL_BYTES_MIN: u64 = 256;

/// The largest value that shares a file with others, in bytes.
const SMALL_BYTES: u64 = 64 * 1024;

/// The size in bytes at which a shared file is full.
const SHARED_FILE_BYTES: u64 = 1024 * 1024;

/// Spilling overshoots by the target divided by this, so that the thread is not woken for every value.
const SLACK_DIVISOR: u64 = 16;

/// The initial backoff after a round that spilled too little, unless a thread is waiting for memory. Values that were
/// in use may be released by then. The backoff doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The number of rounds that a waiting thread may lose the freed memory to other threads before it writes its value
/// straight to disk.
const ROUNDS_MAX: u32 = 8;

/// The timeout and the poll interval of waiting for the allocator to return memory to the system.
const UNMANAGED_WAIT_TIMEOUT: Duration = Duration::from_secs(3);
const UNMANAGED_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// After such a wait times out, no value waits for this long. The values of one fetch are stored sequentially, and
/// would otherwise each wait in turn.
const UNMANAGED_WAIT_COOLDOWN: Duration = Duration::from_secs(1);

/// The minimum queue length at which stale entries are compacted.
const COMPACTION_LEN_MIN: usize = 4096;

/// The time for which a failure to spill is considered current, and is not logged again.
const ERROR_LIFETIME: Duration = Duration::from_secs(5);

/// The kinds of values, in the order in which they are spilled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpillClass {
    /// An output with several parts. Most of it is needed only much later, and a part is read without loading the rest.
    /// One that tasks take as a whole moves to the ordinary queue.
    Cut,
    Ordinary,
    /// A part that was fetched for a shuffle read which is about to run. It is spilled only above the `refuse`
    /// threshold.
    FetchedPart,
}

impl SpillClass {
    const ALL: [SpillClass; 3] = [SpillClass::Cut, SpillClass::Ordinary, SpillClass::FetchedPart];
}

/// A value in memory that may be spilled.
#[derive(Clone, Copy)]
struct SpillCandidate {
    task: TaskId,
    class: SpillClass,
    /// The sequence number of the insertion.
    serial: u64,
    /// The value's last use when it was queued.
    last_used: u64,
}

/// The spill state, shared by the store and the spill thread. It exists only with a memory limit.
pub(super) struct SpillManager {
    pub(super) thresholds: Thresholds,
    /// `None` if nothing may be spilled.
    pub(super) disk: Option<Arc<SpillDirectory>>,
    /// The logical clock for LRU ordering: the number of insertions.
    pub(super) clock: AtomicU64,
    /// True if memory is so low that all new values go straight to disk.
    pub(super) is_memory_low: AtomicBool,
    /// `None` without a `ulimit` on memory, or if nothing may be spilled.
    pub(super) address_space: Option<AddressSpace>,
    /// True if address space is nearly exhausted. Implies `is_memory_low`.
    pub(super) lacks_address_space: AtomicBool,
    /// The process's unmanaged memory, if it is monitored. It reduces the budget for values.
    pub(super) unmanaged_bytes: AtomicU64,
    /// True if a round is requested and has not begun.
    is_requested: AtomicBool,
    queues: [Mutex<SpillQueue>; SpillClass::ALL.len()],
    state: Mutex<SpillState>,
    /// Wakes the thread.
    wake: Condvar,
    /// Wakes threads that are waiting for memory.
    progress: Condvar,
}

#[derive(Default)]
struct SpillQueue {
    /// One entry per value in memory, except those that the spill thread is processing.
    entries: VecDeque<SpillCandidate>,
    /// The length that triggers the next compaction.
    compact_at: usize,
}

#[derive(Default)]
struct SpillState {
    should_run: bool,
    is_closed: bool,
    /// Bytes to spill because of the process's memory, whatever the managed bytes are.
    excess: u64,
    /// The managed bytes that would have remained when `excess` was measured. Spilling may have got there since.
    excess_floor: u64,
    /// The time and the cause, if the last write has failed.
    error: Option<(Instant, io::ErrorKind)>,
    /// The time when such a failure was last logged.
    error_logged_at: Option<Instant>,
    /// The bytes that waiting threads need.
    waiting: u64,
    /// No value waits for unmanaged memory to shrink before this time, because a recent wait timed out.
    no_wait_until: Option<Instant>,
    /// The numbers of rounds that have begun, and that have ended.
    rounds_started: u64,
    rounds_finished: u64,
    /// Bytes that spilling has freed since the start.
    freed: u64,
}

struct CloseOnDrop<'a>(&'a SpillManager);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// A value that is to be spilled.
struct Victim {
    entry: SpillCandidate,
    value: Value,
    nbytes: u64,
}

/// The result of taking an entry from the front of the queue.
enum QueueFront {
    Victim(Victim),
    /// The value's copy on disk was still there, so that this many bytes are free already.
    Freed(u64),
    Skipped,
    Empty,
}

impl SpillManager {
    pub(super) fn new(thresholds: Thresholds, disk: Option<Arc<SpillDirectory>>) -> SpillManager {
        SpillManager {
            thresholds,
            address_space: disk.as_ref().and_then(|_| AddressSpace::of_process()),
            disk,
            clock: AtomicU64::new(0),
            is_memory_low: AtomicBool::new(false),
            lacks_address_space: AtomicBool::new(false),
            unmanaged_bytes: AtomicU64::new(0),
            is_requested: AtomicBool::new(false),
            queues: SpillClass::ALL
                .map(|_| Mutex::new(SpillQueue { compact_at: COMPACTION_LEN_MIN, ..SpillQueue::default() })),
            state: Mutex::default(),
            wake: Condvar::new(),
            progress: Condvar::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, SpillState> {
        self.state.lock()
    }

    fn queue(&self, class: SpillClass) -> MutexGuard<'_, SpillQueue> {
        self.queues[class as usize].lock()
    }

    /// The limit on managed bytes for admitting a value of `nbytes` bytes.
    pub(super) fn admission_limit(&self, nbytes: u64) -> u64 {
        match nbytes {
            ..SPILL_BYTES_MIN => self.thresholds.limit.max(self.thresholds.refuse),
            _ if self.is_memory_low.load(Ordering::Relaxed) => 0,
            _ => self.refuse_above(),
        }
    }

    /// The limit on managed bytes, after subtracting unmanaged memory.
    pub(super) fn refuse_above(&self) -> u64 {
        self.thresholds.refuse.saturating_sub(self.unmanaged_bytes.load(Ordering::Relaxed))
    }

    /// Requests a round of spilling. Costs nothing if one is requested already.
    pub(super) fn request_round(&self) {
        if !self.is_requested.swap(true, Ordering::Relaxed) {
            self.state().should_run = true;
            self.wake.notify_one();
        }
    }

    /// Requests spilling of `nbytes` of the `managed` bytes, regardless of the target.
    pub(super) fn request_excess(&self, nbytes: u64, managed: u64) {
        let mut state = self.state();
        (state.excess, state.excess_floor) = (nbytes, managed.saturating_sub(nbytes));
        drop(state);
        self.request_round();
    }

    /// The error of the last write, if that was recent and has failed.
    pub(super) fn error(&self) -> Option<io::ErrorKind> {
        self.state().error.filter(|(at, _)| at.elapsed() < ERROR_LIFETIME).map(|(_, kind)| kind)
    }

    fn record_error(&self, disk: &SpillDirectory, error: &io::Error) {
        let (mut state, now) = (self.state(), Instant::now());
        state.error = Some((now, error.kind()));
        if state.error_logged_at.is_none_or(|at| now >= at + ERROR_LIFETIME) {
            state.error_logged_at = Some(now);
            drop(state);
            tracing::warn!(directory = %disk.directory().display(), %error, "nothing can be spilled");
        }
    }

    /// The number of bytes that spilling has freed since the start.
    pub(super) fn freed(&self) -> u64 {
        self.state().freed
    }

    pub(super) fn close(&self) {
        self.state().is_closed = true;
        self.wake.notify_all();
        self.progress.notify_all();
    }

    /// Queues a value in memory that may be spilled.
    pub(super) fn enqueue(&self, task: TaskId, class: SpillClass, serial: u64, last_used: u64) {
        let mut queue = self.queue(class);
        queue.entries.push_back(SpillCandidate { task, class, serial, last_used });
        let is_long = queue.entries.len() >= queue.compact_at;
        drop(queue);
        if is_long {
            self.request_round();
        }
    }

    /// Waits until `try_reserve` succeeds. Returns false if spilling stops making progress.
    pub(super) fn wait_for_memory(&self, nbytes: u64, try_reserve: impl Fn() -> bool) -> bool {
        if self.disk.is_none() {
            return false;
        }
        let mut state = self.state();
        state.waiting += nbytes;
        let mut is_reserved = false;
        for _ in 0..ROUNDS_MAX {
            // A round in progress may have skipped a value that has been released since.
            let (round, freed) = (state.rounds_started + 1, state.freed);
            state.should_run = true;
            self.wake.notify_one();
            while !is_reserved && !state.is_closed && state.rounds_finished < round {
                self.progress.wait(&mut state);
                is_reserved = try_reserve();
            }
            if is_reserved || state.is_closed || state.freed == freed {
                break;
            }
        }
        state.waiting -= nbytes;
        is_reserved
    }

    /// With spilling disabled, waits for unmanaged memory to shrink until `try_reserve` succeeds. Returns false on
    /// timeout, if another wait has just timed out, or if `fits` is false because managed memory alone is too high.
    pub(super) fn wait_for_unmanaged(
        &self,
        nbytes: u64,
        fits: impl Fn() -> bool,
        try_reserve: impl Fn() -> bool,
    ) -> bool {
        if self.disk.is_some() {
            return false;
        }
        let mut state = self.state();
        let started = Instant::now();
        if state.no_wait_until.is_some_and(|until| started < until) {
            return false;
        }
        let deadline = started + UNMANAGED_WAIT_TIMEOUT;
        state.waiting += nbytes;
        let mut is_reserved = false;
        while !is_reserved && !state.is_closed && fits() && Instant::now() < deadline {
            self.progress.wait_for(&mut state, UNMANAGED_POLL_INTERVAL);
            is_reserved = try_reserve();
        }
        state.waiting -= nbytes;
        let finished = Instant::now();
        if !is_reserved && finished >= deadline {
            state.no_wait_until = Some(finished + UNMANAGED_WAIT_COOLDOWN);
        }
        is_reserved
    }

    #[cfg(test)]
    pub(super) fn waiting(&self) -> u64 {
        self.state().waiting
    }

    /// Spills values until the store is dropped or closed. Runs on a thread of its own.
    pub(super) fn run(self: Arc<SpillManager>, store: Weak<Store>) {
        // Release all waiters however the thread exits.
        let _closing = CloseOnDrop(&self);
        let mut backoff = None;
        loop {
            let mut state = self.state();
            if let Some(backoff) = backoff {
                let is_idle = |state: &mut SpillState| state.waiting == 0 && !state.is_closed;
                self.wake.wait_while_for(&mut state, is_idle, backoff);
            }
            while backoff.is_none() && !state.should_run && !state.is_closed {
                self.wake.wait(&mut state);
            }
            if state.is_closed {
                return;
            }
            state.should_run = false;
            self.is_requested.store(false, Ordering::Relaxed);
            state.rounds_started += 1;
            let (excess, waiting, freed) = (std::mem::take(&mut state.excess), state.waiting, state.freed);
            let excess_floor = state.excess_floor;
            drop(state);

            let Some(store) = store.upgrade() else { return };
            SpillClass::ALL.into_iter().for_each(|class| self.compact(&store, class));
            let (target, refuse) = (self.thresholds.target, self.refuse_above());
            let managed = store.managed_bytes();
            let refuse_floor = refuse.saturating_sub(waiting);
            let mut floor = refuse_floor.min(managed.saturating_sub(excess).max(excess_floor.min(managed)));
            if managed > target {
                floor = floor.min(target - target / SLACK_DIVISOR);
            }
            if managed > floor {
                let parts_floor = if self.lacks_address_space.load(Ordering::Relaxed) { floor } else { refuse_floor };
                let mut rounds = SpillClass::ALL.into_iter().zip([floor, floor, parts_floor]);
                let spilled = rounds.try_for_each(|(class, floor)| self.spill_round(&store, class, floor));
                if let (Err(error), Some(disk)) = (spilled, &self.disk) {
                    self.record_error(disk, &error);
                }
            }
            if let Some(disk) = &self.disk {
                disk.empty_trash();
            }
            let is_above_floor = store.managed_bytes() > floor;
            drop(store);

            let mut state = self.state();
            state.rounds_finished = state.rounds_started;
            backoff = match backoff {
                _ if !is_above_floor => None,
                Some(backoff) if state.freed == freed => Some(BACKOFF_MAX.min(2 * backoff)),
                _ => Some(BACKOFF_MIN),
            };
            drop(state);
            self.progress.notify_all();
        }
    }

    /// Deletes the entries of removed values, once the queue has doubled since the last time.
    fn compact(&self, store: &Arc<Store>, class: SpillClass) {
        let mut queue = self.queue(class);
        while queue.entries.len() >= queue.compact_at {
            // The queue is not locked during the search.
            let mut old = std::mem::take(&mut queue.entries);
            drop(queue);
            old.retain(|entry| store.owner_of(entry.task, entry.serial).is_some());
            queue = self.queue(class);
            // Values that were queued meanwhile may be gone as well: if there were many, the search goes on at once.
            queue.compact_at = COMPACTION_LEN_MIN.max(2 * old.len());
            old.append(&mut queue.entries);
            queue.entries = old;
        }
    }

    /// Spills until at most `floor` bytes are managed, or every entry of the class has been visited.
    fn spill_round(&self, store: &Arc<Store>, class: SpillClass, floor: u64) -> io::Result<()> {
        let Some(disk) = &self.disk else { return Ok(()) };
        let mut unvisited = self.queue(class).entries.len();
        let mut is_out_of_entries = false;
        while !is_out_of_entries && store.managed_bytes() > floor {
            let needed = store.managed_bytes().saturating_sub(floor);
            let mut victims: Vec<Victim> = Vec::new();
            let mut selected_bytes = 0;
            while selected_bytes < needed.min(SHARED_FILE_BYTES) {
                if unvisited == 0 {
                    is_out_of_entries = true;
                    break;
                }
                unvisited -= 1;
                match self.next(store, class) {
                    QueueFront::Victim(victim) => {
                        selected_bytes += victim.nbytes;
                        victims.push(victim);
                    }
                    QueueFront::Freed(nbytes) => {
                        selected_bytes += nbytes;
                        self.count_freed(nbytes);
                    }
                    QueueFront::Skipped => {}
                    QueueFront::Empty => unvisited = 0,
                }
            }
            let (small, large): (Vec<_>, Vec<_>) = victims.into_iter().partition(|victim| victim.nbytes <= SMALL_BYTES);
            let mut files: Vec<Vec<Victim>> = large.into_iter().map(|victim| vec![victim]).collect();
            files.extend((!small.is_empty()).then_some(small));
            let mut files = files.into_iter();
            let spilled = files.try_for_each(|victims| self.spill(store, disk, victims));
            files.flatten().for_each(|victim| self.requeue(victim));
            spilled?;
        }
        Ok(())
    }

    /// Takes the entry at the front of the queue.
    fn next(&self, store: &Arc<Store>, class: SpillClass) -> QueueFront {
        let Some(entry) = self.queue(class).entries.pop_front() else { return QueueFront::Empty };
        let Some(store) = store.owner_of(entry.task, entry.serial) else { return QueueFront::Skipped };
        let Some(mut stored) = store.values.get_mut(&entry.task) else { return QueueFront::Skipped };
        let StoredValue { in_memory: nbytes, serial, .. } = *stored;
        let Some(value) = stored.memory.as_ref().filter(|_| serial == entry.serial && !stored.is_unspillable) else {
            return QueueFront::Skipped;
        };
        let last_used = stored.last_used.load(Ordering::Relaxed);
        if last_used > entry.last_used || value.is_shared() {
            drop(stored);
            let is_used_whole = class == SpillClass::Cut && last_used > entry.last_used;
            self.enqueue(entry.task, if is_used_whole { SpillClass::Ordinary } else { class }, serial, last_used);
            return QueueFront::Skipped;
        }
        if stored.disk.is_some() {
            let dropped = stored.memory.take();
            let freed = store.count_spilled(&mut stored);
            drop(stored);
            drop_catching_panic(dropped);
            return QueueFront::Freed(freed);
        }
        let value = value.clone();
        QueueFront::Victim(Victim { entry, value, nbytes })
    }

    #[cfg(test)]
    pub(super) fn queue_len(&self) -> usize {
        self.queue(SpillClass::Ordinary).entries.len()
    }

    /// Writes victims into one file, and drops them from memory. An error leaves all of them in memory.
    fn spill(&self, store: &Arc<Store>, disk: &Arc<SpillDirectory>, victims: Vec<Victim>) -> io::Result<()> {
        let mut written = write(disk, &victims);
        if written.is_err() && store.drop_disk_copies() {
            written = write(disk, &victims);
        }
        match written {
            Ok(locations) => {
                self.state().error = None;
                for (victim, location) in victims.into_iter().zip(locations) {
                    match location {
                        Some(location) => self.publish(store, victim, location),
                        None => store.mark_unspillable(victim.entry.task, victim.entry.serial),
                    }
                }
                Ok(())
            }
            Err(error) => {
                victims.into_iter().for_each(|victim| self.requeue(victim));
                Err(error)
            }
        }
    }

    /// Records that a value is on disk, and drops it from memory unless it was accessed meanwhile.
    fn publish(&self, store: &Arc<Store>, victim: Victim, location: DiskLocation) {
        let Victim { entry, value, .. } = victim;
        // This is the last copy of a value that was removed meanwhile.
        drop_catching_panic(Some(value));
        // If the value was removed or replaced meanwhile, returning drops the location and deletes the file.
        let Some(store) = store.owner_of(entry.task, entry.serial) else { return };
        let Some(mut stored) = store.values.get_mut(&entry.task).filter(|stored| stored.serial == entry.serial) else {
            return;
        };
        store.count_written(entry.task, stored.class, location.nbytes());
        stored.disk = Some(Box::new(location));
        if stored.memory.as_ref().is_some_and(Value::is_shared) {
            let last_used = stored.last_used.load(Ordering::Relaxed);
            drop(stored);
            return self.enqueue(entry.task, entry.class, entry.serial, last_used);
        }
        if let Some(dropped) = stored.memory.take() {
            let freed = store.count_spilled(&mut stored);
            drop(stored);
            drop_catching_panic(Some(dropped));
            self.count_freed(freed);
        }
    }

    fn requeue(&self, victim: Victim) {
        let Victim { entry, value, .. } = victim;
        drop_catching_panic(Some(value));
        self.enqueue(entry.task, entry.class, entry.serial, entry.last_used);
    }

    fn count_freed(&self, nbytes: u64) {
        self.state().freed += nbytes;
        self.progress.notify_all();
    }
}

/// Writes victims into one file. Returns their locations; `None` for a value that cannot be encoded.
fn write(disk: &Arc<SpillDirectory>, victims: &[Victim]) -> io::Result<Vec<Option<DiskLocation>>> {
    let mut writer = disk.writer()?;
    let mut locations = Vec::with_capacity(victims.len());
    for Victim { entry, value, .. } in victims {
        locations.push(match writer.append(value) {
            Ok(location) => Some(location),
            Err(SpillWriteError::Disk(error)) => return Err(error),
            Err(error) => {
                tracing::warn!(task = %entry.task, %error, "an output cannot be spilled");
                None
            }
        });
    }
    let mut written = writer.finish(locations.iter().flatten().cloned())?.into_iter();
    Ok(locations.into_iter().map(|location| location.and_then(|_| written.next())).collect())
}

/// Drops a value, and catches a panic of the user's `Drop`.
pub(super) fn drop_catching_panic(value: Option<Value>) {
    if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(value))).is_err() {
        tracing::warn!("a value panicked when it was dropped");
    }
}

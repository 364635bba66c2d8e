//! The worker's data store: task outputs and fetched replicas, in memory or spilled to disk.
//!
//! The store tracks managed memory, and spills to keep it within the thresholds of [`MemoryConfig`]. The worker state
//! machine decides which values to keep.
//!
//! ```text
//!  insert --> memory --(least recently used, over the target)--> disk
//!    |          ^                                                 |
//!    |          +---------(read, if it fits below spill)----------+   the copy on disk is kept
//!    +--> straight to disk, if it cannot fit below refuse
//! ```
//!
//! **Accounting.** `nbytes` is the total encoded size of the values in memory, each counted once even if it is shared.
//! Values in use by a running task are spilled last, since spilling them frees no memory. A spilled value that does
//! not fit in memory is returned to the reader without being cached or counted, so a task gets all its inputs even if
//! together they exceed the limit. Data that a value keeps in scratch files counts as spilled from the start.
//!
//! **Threads.** Below the thresholds, an insert or get does no disk I/O and locks only one shard of the map. A
//! background thread spills. Above `refuse`, the inserting thread waits while spilling makes progress, and then writes
//! its value to disk itself, so call insert and get only from threads that may block. For actors, [`Store::admit`] and
//! [`Store::place`] split an insert into a blocking and a non-blocking half. [`Store::remove`] never blocks on the
//! disk.
//!
//! `config` has the thresholds, `spill` the eviction policy, and `disk` the file format. `split_file` keeps files
//! within `ulimit -f`, `read_failures` counts failed reads, and `scratch` provides temporary files for tasks.
//! `shared_limit` puts several stores under one limit. `part_index` locates the parts of a spilled value, and
//! `exchange` hands parts to tasks.

mod config;
mod disk;
mod exchange;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod part_index;
mod read_failures;
mod scratch;
mod shared_limit;
mod spill;
mod split_file;

#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dashmap::DashMap;
use parking_lot::Mutex;
use starling_core::failure::FailureCause;
use starling_core::fixed::FixedState;
use starling_core::ids::TaskId;
use starling_core::protocol::ExchangeEvent;

pub(crate) use self::config::Thresholds;
pub use self::config::{MemoryConfig, MemoryConfigError};
use self::disk::{DiskLocation, PartReader, SpillDirectory, SpillReadError, SpillWriteError, default_parent};
use self::read_failures::ReadFailures;
pub use self::scratch::{ScratchBlock, ScratchFile};
#[doc(hidden)]
pub use self::shared_limit::SharedLimit;
use self::shared_limit::Sharing;
use self::spill::{SPILL_BYTES_MIN, SpillClass, SpillManager};
use crate::deep;
use crate::memory::AddressSpace;
use crate::parts::{Parts, encode_part};
use crate::slots::Slots;
use crate::value::shared::SegmentPool;
use crate::value::{CodecError, Encoded, Sizes, Value};

/// The size in bytes up to which an unspillable value is admitted even if unmanaged memory exceeds the threshold.
const SMALL_VALUE_BYTES_MAX: u64 = 1024 * 1024;

/// The size from which an output is admitted only after a check of the address space, if that is limited.
const ADDRESS_SPACE_CHECK_BYTES: u64 = 1 << 20;

/// Spare segments may use at most the memory limit divided by this.
const SPARE_DIVISOR: u64 = 16;
/// The maximum bytes of spare segments without a memory limit.
const DEFAULT_SPARE_BYTES: u64 = 512 * 1024 * 1024;

/// The values of a node, by task. The executor's threads, the mesh and the worker actor share it.
pub struct Store {
    values: DashMap<TaskId, StoredValue, FixedState>,
    /// The bytes of the values in memory, and of those that are about to be there.
    nbytes: AtomicU64,
    /// The bytes that are on disk only.
    spilled: AtomicU64,
    /// The bytes of the processes that run tasks for this node.
    pub(crate) task_process_bytes: AtomicU64,
    /// `None` without a limit.
    spill: Option<Arc<SpillManager>>,
    segments: Arc<SegmentPool>,
    read_failures: Mutex<ReadFailures>,
    /// The bytes of exchanges that the worker has not reported yet.
    exchange_events: Mutex<Vec<ExchangeEvent>>,
    sharing: Sharing,
    extensions: Slots,
}

struct StoredValue {
    /// A value may be in memory, on disk, or both: then the copy on disk saves writing the value again.
    memory: Option<Value>,
    disk: Option<Box<DiskLocation>>,
    /// The size of the whole value in bytes.
    nbytes: u64,
    /// The bytes in memory. Less than `nbytes` if the value keeps some data in scratch files.
    in_memory: u64,
    /// The sequence number of the insertion; 0 without a limit.
    serial: u64,
    /// The last use, by the clock of [`SpillManager`].
    last_used: AtomicU64,
    class: SpillClass,
    /// True if encoding the value failed during a spill.
    is_unspillable: bool,
}

/// Errors of storing and getting a value. Nothing was changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// The value does not fit, and nothing can be spilled. Free some values, or run with a larger memory limit.
    #[error(
        "a value of {nbytes} bytes does not fit: the worker uses {held} of {limit} bytes of memory, and it cannot be \
         spilled, as with --spill-limit 0; use more workers, smaller partitions, or a larger --memory-limit"
    )]
    Full {
        /// The value's size in bytes.
        nbytes: u64,
        /// The bytes in use: those of values in memory, and of the rest of the process if they count.
        held: u64,
        /// The worker's memory limit in bytes.
        limit: u64,
    },
    /// The value does not fit, and cannot be written to disk. Nothing of it is left there.
    #[error(
        "a value of {nbytes} bytes does not fit: the worker uses {held} of {limit} bytes of memory, and spilling to \
         {} failed: {source}; pass a --spill-directory with more space, a larger --spill-limit, or a larger \
         --memory-limit",
        .directory.display()
    )]
    Spill {
        /// The value's size in bytes.
        nbytes: u64,
        /// The bytes in use: those of values in memory, and of the rest of the process if they count.
        held: u64,
        /// The worker's memory limit in bytes.
        limit: u64,
        /// The directory of spilled values.
        directory: PathBuf,
        /// The system's error.
        source: Arc<io::Error>,
    },
    /// The value was spilled, and its file cannot be read. Compute it again.
    #[error("the spilled output of task {task} cannot be read from {}: {source}; make sure that nothing removes files \
             from --spill-directory", .path.display())]
    Unreadable {
        /// The task whose output it is.
        task: TaskId,
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: Arc<io::Error>,
    },
    /// The value was spilled, and its bytes have changed since. Compute it again.
    #[error("the spilled output of task {task} in {} is damaged: its checksum does not match; check the disk, or \
             pass another --spill-directory", .path.display())]
    Damaged {
        /// The task whose output it is.
        task: TaskId,
        /// The file.
        path: PathBuf,
    },
    /// The value cannot be encoded, so it could never be transferred to another node.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

impl From<StoreError> for FailureCause {
    fn from(error: StoreError) -> FailureCause {
        let message = error.to_string();
        match error {
            StoreError::Codec(_) => FailureCause::Codec { message },
            StoreError::Full { .. }
            | StoreError::Spill { .. }
            | StoreError::Unreadable { .. }
            | StoreError::Damaged { .. } => FailureCause::Store { message },
        }
    }
}

/// Errors of starting a store. A failed start leaves nothing behind.
#[derive(Debug, thiserror::Error)]
pub enum StoreStartError {
    /// The thresholds are invalid.
    #[error(transparent)]
    Config(#[from] MemoryConfigError),
    /// The directory for spilled values cannot be made.
    #[error(
        "no directory for spilled values can be made in {}: {source}; pass another --spill-directory, or \
         --spill-limit 0 to spill nothing",
        .parent.display()
    )]
    Directory {
        /// The parent of the spill directory.
        parent: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The thread that spills could not be started.
    #[error("a thread could not be started: {0}")]
    Thread(#[source] io::Error),
}

/// A value with reserved space, in memory or on disk, that is not yet assigned to a task. Dropping it frees the space.
pub struct Admitted {
    store: Arc<Store>,
    sizes: Sizes,
    /// `None` once the value is stored.
    reservation: Option<Reservation>,
}

enum Reservation {
    /// The bytes of this value are counted already.
    Memory(Value),
    /// The location, and the class that the value would have had as an output.
    Disk(DiskLocation, SpillClass),
}

/// A value that was removed from the store. Dropping it may take time, and may run the user's code.
pub struct Removed {
    _memory: Option<Value>,
    _disk: Option<Box<DiskLocation>>,
    in_memory: u64,
}

impl Removed {
    /// The number of bytes of memory that dropping the value frees.
    pub fn memory_bytes(&self) -> u64 {
        self.in_memory
    }
}

impl Store {
    /// Starts a store with the limits of `config`. With a memory limit, creates a spill directory and removes stale
    /// ones left by dead nodes.
    pub fn start(config: &MemoryConfig) -> Result<Arc<Store>, StoreStartError> {
        Store::start_with(config, Sharing::None)
    }

    fn start_with(config: &MemoryConfig, sharing: Sharing) -> Result<Arc<Store>, StoreStartError> {
        config.check()?;
        if config.limit == 0 {
            return Ok(Store::unlimited());
        }
        let segments = SegmentPool::new(config.limit / SPARE_DIVISOR);
        let disk = match (config.spill_limit, &config.spill_directory) {
            (Some(0), _) => None,
            (limit, Some(parent)) => {
                let disk = SpillDirectory::create(parent, limit.unwrap_or(u64::MAX), &segments);
                Some(disk.map_err(|source| StoreStartError::Directory { parent: parent.clone(), source })?)
            }
            (limit, None) => {
                let parent = default_parent();
                let disk = SpillDirectory::create(&parent, limit.unwrap_or(u64::MAX), &segments).inspect_err(|error| {
                    let directory = parent.display();
                    tracing::warn!(%directory, %error, "nothing can be spilled there: pass a --spill-directory");
                });
                disk.ok()
            }
        };
        let spill = Arc::new(SpillManager::new(config.thresholds(), disk));
        let store = Arc::new(Store::with(Some(Arc::clone(&spill)), segments, sharing));
        if let Some(disk) = &spill.disk {
            let weak_spill = Arc::downgrade(&spill);
            disk.on_trash(move || {
                if let Some(spill) = weak_spill.upgrade() {
                    spill.request_round();
                }
            });
            let store = Arc::downgrade(&store);
            let thread = deep::spawn("spill", deep::SINGLE_STACK_DIVISOR, {
                let spill = Arc::clone(&spill);
                move || Arc::clone(&spill).run(store.clone())
            });
            thread.map_err(StoreStartError::Thread)?;
        }
        Ok(store)
    }

    /// A store without a limit, which never spills.
    pub fn unlimited() -> Arc<Store> {
        Arc::new(Store::with(None, SegmentPool::new(DEFAULT_SPARE_BYTES), Sharing::None))
    }

    fn with(spill: Option<Arc<SpillManager>>, segments: Arc<SegmentPool>, sharing: Sharing) -> Store {
        let [nbytes, spilled, task_process_bytes] = [0; 3].map(AtomicU64::new);
        Store {
            values: DashMap::default(),
            nbytes,
            spilled,
            task_process_bytes,
            spill,
            segments,
            read_failures: Mutex::default(),
            exchange_events: Mutex::default(),
            sharing,
            extensions: Slots::default(),
        }
    }

    /// The node's pool of reusable shared memory segments.
    #[doc(hidden)]
    pub fn segments(&self) -> &Arc<SegmentPool> {
        &self.segments
    }

    /// Stores `value` as the output of `task`, in place of an earlier one. Returns its size in bytes. May wait for the
    /// disk if memory is short.
    pub fn insert(&self, task: TaskId, value: Value) -> Result<u64, StoreError> {
        let sizes = value.sizes()?;
        self.insert_measured(task, value, sizes).map(|()| sizes.nbytes)
    }

    /// As [`insert`](Store::insert), for a value whose sizes are known.
    pub(crate) fn insert_measured(&self, task: TaskId, value: Value, sizes: Sizes) -> Result<(), StoreError> {
        let reservation = self.allocate(value, sizes.in_memory)?;
        self.insert_reserved(task, reservation, sizes);
        Ok(())
    }

    /// Reserves space for `value`, in memory or on disk. May block on the disk if memory is low.
    pub fn admit(self: &Arc<Store>, value: Value) -> Result<Admitted, StoreError> {
        let sizes = value.sizes()?;
        let reservation = self.allocate(value, sizes.in_memory)?;
        Ok(Admitted { store: Arc::clone(self), sizes, reservation: Some(reservation) })
    }

    /// Reserves memory for `value` without blocking. Returns the value if it does not fit.
    pub fn admit_now(self: &Arc<Store>, value: Value) -> Result<Result<Admitted, Value>, StoreError> {
        let sizes = value.sizes()?;
        self.mark_replica(&value);
        if !self.reserve(sizes.in_memory) {
            return Ok(Err(value));
        }
        Ok(Ok(Admitted { store: Arc::clone(self), sizes, reservation: Some(Reservation::Memory(value)) }))
    }

    /// Stores an admitted value as the output of `task`, in place of an earlier one. Returns its size in bytes. Never
    /// waits.
    pub fn place(&self, task: TaskId, mut admitted: Admitted) -> u64 {
        debug_assert!(std::ptr::eq(self, &*admitted.store), "admitted by another store");
        if let Some(reservation) = admitted.reservation.take() {
            self.insert_reserved(task, reservation, admitted.sizes);
        }
        admitted.sizes.nbytes
    }

    fn insert_reserved(&self, task: TaskId, reservation: Reservation, sizes: Sizes) {
        let serial = self.spill.as_ref().map_or(0, |spill| spill.clock.fetch_add(1, Ordering::Relaxed) + 1);
        let nbytes = sizes.nbytes;
        let (class, memory, disk, in_memory) = match reservation {
            Reservation::Memory(value) => (self.class_of(&value), Some(value), None, sizes.in_memory),
            Reservation::Disk(location, class) => (class, None, Some(Box::new(location)), 0),
        };
        let class = if task.is_part() { SpillClass::FetchedPart } else { class };
        if in_memory < nbytes {
            self.count_written(task, class, nbytes - in_memory);
            self.spilled.fetch_add(nbytes - in_memory, Ordering::Relaxed);
        }
        let is_in_memory = memory.is_some();
        let last_used = AtomicU64::new(serial);
        let stored = StoredValue { memory, disk, nbytes, in_memory, serial, last_used, class, is_unspillable: false };
        if let Some(old) = self.values.insert(task, stored) {
            self.subtract_sizes(&old);
        }
        if is_in_memory {
            self.enqueue(task, class, in_memory, serial, serial);
        }
    }

    /// The output of `task`, if it is in memory. This does not count as a use.
    #[doc(hidden)]
    pub fn get_in_memory(&self, task: TaskId) -> Option<Value> {
        self.values.get(&task)?.memory.clone()
    }

    /// The class of a whole output.
    fn class_of(&self, value: &Value) -> SpillClass {
        let is_cut = self.spill.is_some() && Parts::of(value).is_some_and(|parts| parts.len() > 1);
        if is_cut { SpillClass::Cut } else { SpillClass::Ordinary }
    }

    /// Replaces the `encoded` output of `task` by the `live` value that was decoded from it. Does nothing if another
    /// output is stored by then, or if this one is not in memory.
    pub fn replace_decoded(&self, task: TaskId, encoded: &Encoded, live: Value) {
        if let Some(mut stored) = self.values.get_mut(&task)
            && matches!(&stored.memory, Some(Value::Encoded(stored)) if stored.head.as_ptr() == encoded.head.as_ptr())
        {
            stored.memory = Some(live);
        }
    }

    /// The output of `task`. A spilled output is read back, and cached in memory if it fits. `None` if the store does
    /// not have it.
    pub fn get(&self, task: TaskId) -> Result<Option<Value>, StoreError> {
        let (location, serial) = match self.touch(task, false) {
            None => return Ok(None),
            Some(Ok(value)) => return Ok(Some(value)),
            Some(Err(on_disk)) => on_disk,
        };
        let value = Value::Encoded(self.record_read(task, serial, read(task, &location))?);
        // This handle must not keep alive the file of a disk copy that is being deleted.
        drop(location);
        self.cache_loaded(task, serial, &value);
        Ok(Some(value.clone_tracked()))
    }

    /// The output of `task` for a consumer of part `number`: the entire value if it is in memory and memory is not
    /// short, otherwise only that part. One that is read from disk is not cached. `None` if the store does not have it.
    pub fn get_part(&self, task: TaskId, number: u32) -> Result<Option<Value>, StoreError> {
        match self.touch(task, true) {
            None => Ok(None),
            Some(Ok(value)) => Ok(Some(self.detach_part(value, number))),
            Some(Err((location, serial))) => {
                let part =
                    location.read_part(number, PartReader::Task).map_err(|error| read_error(task, &location, error));
                Ok(Some(Value::Encoded(self.record_read(task, serial, part)?)))
            }
        }
    }

    /// Remembers whether an output could be read from disk.
    fn record_read(&self, task: TaskId, serial: u64, read: Result<Encoded, StoreError>) -> Result<Encoded, StoreError> {
        match &read {
            Ok(_) => self.read_failures.lock().forget(task),
            Err(error) => {
                tracing::warn!(%error, "a spilled output is lost");
                self.read_failures.lock().add(task, serial);
            }
        }
        read
    }

    /// True if a task could not read the output of `task` from disk, and computing it again may help. It does not if
    /// that has failed several times in a row.
    pub fn should_recompute(&self, task: TaskId) -> bool {
        let serial = self.values.get(&task).map(|stored| stored.serial);
        serial.is_some_and(|serial| self.read_failures.lock().should_recompute(task, serial))
    }

    /// The output if it is in memory, otherwise its disk location and sequence number. Updates the LRU clock,
    /// unless only a part of a shuffle write is used.
    fn touch(&self, task: TaskId, is_for_part: bool) -> Option<Result<Value, (DiskLocation, u64)>> {
        let stored = self.values.get(&task)?;
        if let Some(spill) = self.spill.as_ref().filter(|_| !is_for_part || stored.class != SpillClass::Cut) {
            stored.last_used.store(spill.clock.load(Ordering::Relaxed), Ordering::Relaxed);
        }
        match (&stored.memory, &stored.disk) {
            (Some(value), _) => Some(Ok(value.clone_tracked())),
            (None, Some(location)) => Some(Err(((**location).clone(), stored.serial))),
            (None, None) => None,
        }
    }

    /// The encoded output of `task`, for a transfer. A spilled output stays on disk. If `task` names a part that is not
    /// stored separately, only that part is read or encoded; an unpartitioned output is returned in full. `None` if the
    /// store does not have it.
    pub fn get_encoded(&self, task: TaskId) -> Result<Option<Encoded>, StoreError> {
        let Some((found, number)) = self.find(task) else { return Ok(None) };
        let encoded = match (found, number) {
            (Ok(value), None) => encode_value(value)?,
            (Ok(value), Some(number)) => encode_part(&value, number)?,
            (Err(location), None) => read(task, &location)?,
            (Err(location), Some(number)) => {
                location.read_part(number, PartReader::Peer).map_err(|error| read_error(task, &location, error))?
            }
        };
        Ok(Some(encoded))
    }

    /// The output in memory or its disk location, and the part to extract from it, if any.
    fn find(&self, task: TaskId) -> Option<(Result<Value, DiskLocation>, Option<u32>)> {
        let (stored, number) = match self.values.get(&task) {
            Some(stored) => (stored, None),
            None => (self.values.get(&task.whole()).filter(|_| task.is_part())?, task.part_number()),
        };
        match (&stored.memory, &stored.disk) {
            (Some(value), _) => Some((Ok(value.clone_tracked()), number)),
            (None, Some(location)) => Some((Err((**location).clone()), number)),
            (None, None) => None,
        }
    }

    /// The size in bytes of the output of `task`; 0 if the store does not have it.
    pub fn nbytes_of(&self, task: TaskId) -> u64 {
        self.values.get(&task).map_or(0, |stored| stored.nbytes)
    }

    /// Removes the output of `task`, and returns it so that it can be dropped on a thread that may block.
    pub fn remove(&self, task: TaskId) -> Option<Removed> {
        let (_, old) = self.values.remove(&task)?;
        self.subtract_sizes(&old);
        Some(Removed { _memory: old.memory, _disk: old.disk, in_memory: old.in_memory })
    }

    /// The number of bytes in memory.
    pub fn nbytes(&self) -> u64 {
        self.nbytes.load(Ordering::Relaxed)
    }

    /// The number of bytes that are on disk only, by the same measure as [`Store::nbytes`].
    pub fn spilled_bytes(&self) -> u64 {
        self.spilled.load(Ordering::Relaxed)
    }

    /// The number of bytes that spilling has freed in memory since the start.
    pub fn spilled_bytes_total(&self) -> u64 {
        self.spill.as_ref().map_or(0, |spill| spill.freed())
    }

    /// The size in bytes of the spill files, including copies of in-memory values and dead bytes in shared files.
    pub fn disk_bytes(&self) -> u64 {
        self.spill.as_ref().and_then(|spill| spill.disk.as_ref()).map_or(0, |disk| disk.used())
    }

    /// Creates a file for the temporary data of a task, among the spilled values. `None` if nothing may be spilled.
    pub fn scratch(self: &Arc<Store>) -> io::Result<Option<ScratchFile>> {
        let disk = self.spill.as_ref().and_then(|spill| spill.disk.as_ref());
        disk.map(|disk| ScratchFile::create(self, disk)).transpose()
    }

    /// The directory of spilled values, if there is one.
    pub fn spill_directory(&self) -> Option<PathBuf> {
        let disk = self.spill.as_ref()?.disk.as_ref()?;
        Some(disk.directory().to_owned())
    }

    /// The number of free bytes on the disk of spilled values; `None` if nothing can be spilled. May wait for the disk.
    pub fn disk_free(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(self.spill_directory()?).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// The number of values.
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// True if the store has no values.
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Deletes the spill files at shutdown. Threads that are waiting for memory get an error. A store that shares its
    /// limit only drops its values.
    pub fn close(&self) {
        if self.shared_root().is_some() {
            let remove = |_: &TaskId, stored: &mut StoredValue| {
                self.subtract_sizes(stored);
                false
            };
            deep::on_deep_stack(self.nbytes(), || self.values.retain(remove));
        } else if let Some(spill) = &self.spill {
            spill.close();
            if let Some(disk) = &spill.disk {
                disk.close();
            }
        }
    }

    pub(crate) fn thresholds(&self) -> Option<Thresholds> {
        self.spill.as_ref().map(|spill| spill.thresholds)
    }

    /// Requests spilling of `excess` bytes because process memory is too high. If `is_memory_low` is true, all new
    /// outputs go straight to disk until the next call.
    pub(crate) fn request_spill(&self, excess: u64, is_memory_low: bool) {
        if let Some(spill) = &self.spill {
            spill
                .is_memory_low
                .store(is_memory_low || spill.lacks_address_space.load(Ordering::Relaxed), Ordering::Relaxed);
            if excess > 0 {
                spill.request_excess(excess, self.managed_bytes());
            }
        }
    }

    /// The error of the last attempt to spill, if that was recent and has failed.
    pub(crate) fn spill_error(&self) -> Option<io::ErrorKind> {
        self.spill.as_ref()?.error()
    }

    /// The limited address space that spilling protects, if any.
    pub(crate) fn address_space(&self) -> Option<AddressSpace> {
        self.spill.as_ref()?.address_space
    }

    /// Sets whether address space is low. If so, new outputs bypass memory from the next
    /// [`request_spill`](Store::request_spill).
    pub(crate) fn set_lacks_address_space(&self, lacks: bool) {
        if let Some(spill) = &self.spill {
            spill.lacks_address_space.store(lacks, Ordering::Relaxed);
        }
    }

    /// Sets the process's unmanaged memory. Spare segments are limited to what managed and unmanaged memory leave below
    /// the pause threshold, so they need not be counted.
    pub(crate) fn set_unmanaged_bytes(&self, nbytes: u64) {
        if let Some(spill) = &self.spill {
            spill.unmanaged_bytes.store(nbytes, Ordering::Relaxed);
            let max = spill.thresholds.pause.min(spill.thresholds.refuse);
            self.segments.set_spare_limit(max.saturating_sub(nbytes).saturating_sub(self.managed_bytes()));
        }
    }

    /// Reserves memory for a value, if it fits.
    fn reserve(&self, nbytes: u64) -> bool {
        let total = self.add_bytes(nbytes);
        let Some(spill) = &self.spill else { return true };
        // Large outputs can exhaust the address space between two samples of the memory monitor.
        if nbytes >= ADDRESS_SPACE_CHECK_BYTES && spill.address_space.is_some_and(|space| space.is_memory_low()) {
            spill.is_memory_low.store(true, Ordering::Relaxed);
        }
        if total <= spill.thresholds.target.min(spill.refuse_above()) && !spill.is_memory_low.load(Ordering::Relaxed) {
            return true;
        }
        spill.request_round();
        if total <= spill.admission_limit(nbytes) {
            return true;
        }
        self.subtract_bytes(nbytes);
        false
    }

    /// Atomically reserves memory for a value, if the total stays within `max`.
    fn reserve_below(&self, nbytes: u64, max: u64) -> bool {
        let max = max.saturating_add(self.duplicate_bytes());
        let add = |used: u64| used.checked_add(nbytes).filter(|used| *used <= max);
        let is_reserved = self.root().nbytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok();
        if is_reserved {
            self.add_member_bytes(nbytes);
        }
        is_reserved
    }

    fn allocate(&self, value: Value, nbytes: u64) -> Result<Reservation, StoreError> {
        self.mark_replica(&value);
        if self.reserve(nbytes) {
            return Ok(Reservation::Memory(value));
        }
        match &self.spill {
            Some(spill) => self.allocate_by_spilling(spill, value, nbytes),
            None => Ok(Reservation::Memory(value)),
        }
    }

    #[cold]
    fn allocate_by_spilling(&self, spill: &SpillManager, value: Value, nbytes: u64) -> Result<Reservation, StoreError> {
        let max = spill.admission_limit(nbytes);
        if nbytes <= max && spill.wait_for_memory(nbytes, || self.reserve_below(nbytes, max)) {
            return Ok(Reservation::Memory(value));
        }
        let held = self.managed_bytes().saturating_add(spill.unmanaged_bytes.load(Ordering::Relaxed));
        let limit = spill.thresholds.limit;
        let full = StoreError::Full { nbytes, held, limit };
        let Some(disk) = spill.disk.as_ref().filter(|_| nbytes >= SPILL_BYTES_MIN) else {
            return if self.reserve_despite_unmanaged(spill, nbytes) {
                Ok(Reservation::Memory(value))
            } else {
                Err(full)
            };
        };
        let mut written = disk.write(&value);
        if matches!(written, Err(SpillWriteError::Disk(_))) && self.drop_disk_copies() {
            written = disk.write(&value);
        }
        match written {
            Ok(location) => Ok(Reservation::Disk(location, self.class_of(&value))),
            Err(error) => {
                disk.empty_trash();
                // A value that cannot be encoded is refused, because that is a fault of the value and not of the disk.
                if matches!(error, SpillWriteError::Disk(_)) && self.reserve_despite_unmanaged(spill, nbytes) {
                    return Ok(Reservation::Memory(value));
                }
                Err(match error {
                    SpillWriteError::Disk(error) => StoreError::Spill {
                        nbytes,
                        held,
                        limit,
                        directory: disk.directory().to_owned(),
                        source: Arc::new(error),
                    },
                    SpillWriteError::Codec(error) => error.into(),
                    SpillWriteError::Panicked => full,
                })
            }
        }
    }

    /// Reserves memory for an unspillable value that would fit but for unmanaged memory. Allocators retain freed memory
    /// for a while, so a small value is admitted immediately while outputs use less than half of the budget, and a
    /// larger one may wait.
    fn reserve_despite_unmanaged(&self, spill: &SpillManager, nbytes: u64) -> bool {
        let refuse = spill.thresholds.refuse;
        if nbytes <= SMALL_VALUE_BYTES_MAX && self.reserve_below(nbytes, refuse / 2) {
            return true;
        }
        let fits = || self.managed_bytes().saturating_add(nbytes) <= refuse;
        spill.wait_for_unmanaged(nbytes, fits, || self.reserve_below(nbytes, spill.admission_limit(nbytes)))
    }

    /// Caches a value that was read from disk, if it is still stored and fits below the spill threshold. Above the
    /// target, this evicts the least recently used value.
    fn cache_loaded(&self, task: TaskId, serial: u64, value: &Value) {
        let Some(spill) = &self.spill else { return };
        let nbytes = self.nbytes_of(task);
        let Thresholds { target, spill: max, refuse, .. } = spill.thresholds;
        if spill.is_memory_low.load(Ordering::Relaxed) || !self.reserve_below(nbytes, max.min(refuse)) {
            return;
        }
        let is_cached = self.values.get_mut(&task).is_some_and(|mut stored| {
            let is_same = stored.serial == serial && stored.memory.is_none();
            if is_same {
                stored.memory = Some(value.clone());
                stored.in_memory = nbytes;
            }
            is_same
        });
        if !is_cached {
            self.subtract_bytes(nbytes);
            return;
        }
        self.spilled.fetch_sub(nbytes, Ordering::Relaxed);
        self.enqueue(task, SpillClass::Ordinary, nbytes, serial, spill.clock.load(Ordering::Relaxed));
        if self.managed_bytes() > target {
            spill.request_round();
        }
    }

    /// Queues a value in memory for spilling. A value that was removed meanwhile does no harm.
    fn enqueue(&self, task: TaskId, class: SpillClass, nbytes: u64, serial: u64, last_used: u64) {
        if let Some(spill) = self.spill.as_ref().filter(|spill| spill.disk.is_some() && nbytes >= SPILL_BYTES_MIN) {
            spill.enqueue(task, class, serial, last_used);
        }
    }

    /// Counts a value that has left memory for the disk. Returns the number of freed bytes.
    fn count_spilled(&self, stored: &mut StoredValue) -> u64 {
        let freed = std::mem::take(&mut stored.in_memory);
        self.subtract_bytes(freed);
        self.spilled.fetch_add(freed, Ordering::Relaxed);
        freed
    }

    fn subtract_sizes(&self, old: &StoredValue) {
        self.subtract_bytes(old.in_memory);
        if old.in_memory < old.nbytes {
            self.spilled.fetch_sub(old.nbytes - old.in_memory, Ordering::Relaxed);
        }
    }

    /// Deletes the copies on disk of values that are in memory, too, and returns when their files are gone. True if
    /// there were any.
    fn drop_disk_copies(&self) -> bool {
        let mut has_dropped = false;
        let (root, members) = (self.root(), self.root().members());
        for store in members.iter().map(Arc::as_ref).chain([root]) {
            for mut stored in store.values.iter_mut() {
                has_dropped |= stored.memory.is_some() && stored.disk.take().is_some();
            }
        }
        if let Some(disk) = self.spill.as_ref().and_then(|spill| spill.disk.as_ref()).filter(|_| has_dropped) {
            disk.empty_trash();
        }
        has_dropped
    }

    fn mark_unspillable(self: &Arc<Store>, task: TaskId, serial: u64) {
        let Some(store) = self.owner_of(task, serial) else { return };
        if let Some(mut stored) = store.values.get_mut(&task).filter(|stored| stored.serial == serial) {
            stored.is_unspillable = true;
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // The store's thread may hold the directory for a moment longer.
        self.close();
        deep::on_deep_stack(self.nbytes.load(Ordering::Relaxed), || self.values.clear());
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        if let Some(Reservation::Memory(_)) = &self.reservation {
            self.store.subtract_bytes(self.sizes.in_memory);
        }
    }
}

fn encode_value(value: Value) -> Result<Encoded, CodecError> {
    let encoded = value.encode();
    // The store may have dropped the value meanwhile.
    value.drop_on_deep_stack();
    encoded
}

fn read(task: TaskId, location: &DiskLocation) -> Result<Encoded, StoreError> {
    location.read().map_err(|error| read_error(task, location, error))
}

fn read_error(task: TaskId, location: &DiskLocation, error: SpillReadError) -> StoreError {
    match error {
        SpillReadError::Disk(source) => {
            StoreError::Unreadable { task, path: location.path(), source: Arc::new(source) }
        }
        SpillReadError::Corrupt => StoreError::Damaged { task, path: location.path() },
    }
}

use std::fs;
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};
use starling_core::ids::JobId;
use tempfile::TempDir;

use super::*;
use crate::parts::Parts;
use crate::size;
use crate::value::Buffer;

fn task(index: u32) -> TaskId {
    TaskId::new(JobId(0), index)
}

/// A string whose encoding has `nbytes` bytes, by the store's count, and which begins with `mark`.
fn text(nbytes: usize, mark: u32) -> String {
    let start = format!("{mark} ");
    format!("{start}{}", "x".repeat(nbytes - 1 - start.len()))
}

/// A store with a limit that spills into a directory of its own.
struct SpillingStore {
    store: Arc<Store>,
    parent: TempDir,
}

impl std::ops::Deref for SpillingStore {
    type Target = Arc<Store>;

    fn deref(&self) -> &Arc<Store> {
        &self.store
    }
}

fn spilling(limit: u64) -> SpillingStore {
    spilling_with(MemoryConfig::limited(limit))
}

fn spilling_with(config: MemoryConfig) -> SpillingStore {
    let parent = tempfile::tempdir().unwrap();
    let config = MemoryConfig { spill_directory: Some(parent.path().to_owned()), ..config };
    SpillingStore { store: Store::start(&config).unwrap(), parent }
}

impl SpillingStore {
    fn put(&self, index: u32, nbytes: usize) {
        assert_eq!(self.insert(task(index), Value::live(text(nbytes, index))).unwrap(), nbytes as u64);
    }

    /// Reads a value that [`SpillingStore::put`] has put.
    fn read(&self, index: u32, nbytes: usize) {
        let value = self.get(task(index)).unwrap().expect("the value is stored");
        assert!(*value.get::<String>().unwrap() == text(nbytes, index), "the value of {index} has changed");
    }

    fn is_in_memory(&self, index: u32) -> bool {
        self.values.get(&task(index)).unwrap().memory.is_some()
    }

    fn in_memory(&self) -> Vec<u32> {
        (0..self.len() as u32).filter(|&index| self.is_in_memory(index)).collect()
    }

    fn in_memory_of(&self, indices: &[u32]) -> Vec<u32> {
        indices.iter().copied().filter(|&index| self.is_in_memory(index)).collect()
    }

    /// The files of spilled values, and their sizes.
    fn files(&self) -> Vec<(PathBuf, u64)> {
        let entries = fs::read_dir(self.spill_directory().unwrap()).unwrap().map(|entry| entry.unwrap());
        let files = entries.filter(|entry| entry.file_name() != "lock");
        files.map(|entry| (entry.path(), entry.metadata().unwrap().len())).collect()
    }

    fn path_of(&self, index: u32) -> PathBuf {
        self.values.get(&task(index)).unwrap().disk.as_ref().unwrap().path()
    }
}

/// Waits until a condition holds.
fn eventually(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn bytes_are_counted_through_insert_replace_and_remove() {
    let store = Store::unlimited();
    store.insert(task(0), Value::live("x".repeat(99))).unwrap();
    store.insert(task(0), Value::live("x".repeat(199))).unwrap();
    store.insert(task(1), Value::live("x".repeat(49))).unwrap();
    assert_eq!((store.nbytes(), store.len()), (250, 2));
    assert_eq!(store.remove(task(0)).unwrap().memory_bytes(), 200);
    assert!(store.remove(task(0)).is_none());
    assert_eq!((store.nbytes(), store.len()), (50, 1));
}

#[test]
fn an_oversized_value_is_rejected_if_spilling_is_disabled() {
    let store = Store::start(&MemoryConfig { spill_limit: Some(0), ..MemoryConfig::limited(1000) }).unwrap();
    store.insert(task(0), Value::live(text(600, 0))).unwrap();
    let full = store.insert(task(1), Value::live(text(400, 1))).unwrap_err();
    assert!(matches!(full, StoreError::Full { nbytes: 400, held: 600, limit: 1000 }), "{full}");
    assert!(full.to_string().contains("--memory-limit"), "{full}");
    // Small values may use the memory between the refuse threshold and the limit.
    store.insert(task(2), Value::live(text(250, 2))).unwrap();
    store.insert(task(3), Value::live(text(150, 3))).unwrap();
    assert!(store.insert(task(4), Value::live(7_u8)).is_err());
    assert_eq!((store.nbytes(), store.len(), store.spill_directory()), (1000, 3, None));
}

#[test]
fn values_over_the_target_are_spilled_reloaded_and_cleaned_up() {
    let store = spilling(100_000);
    for index in 0..100 {
        store.put(index, 3_000);
    }
    eventually("memory below the target", || store.nbytes() <= 60_000);
    // Spilling continues below the target, so the counters may briefly disagree by the values being written.
    eventually("all values counted once", || store.nbytes() + store.spilled_bytes() == 300_000);
    eventually("the total of spilled bytes", || store.spilled_bytes_total() >= store.spilled_bytes());
    eventually("the files' sizes", || store.disk_bytes() == store.files().iter().map(|file| file.1).sum::<u64>());
    assert!(store.files().len() < 60, "small values share files: {:?}", store.files());
    for index in (0..100).rev() {
        store.read(index, 3_000);
        assert_eq!(store.nbytes_of(task(index)), 3_000);
    }
    for index in 0..100 {
        store.remove(task(index)).unwrap();
    }
    assert_eq!((store.nbytes(), store.spilled_bytes(), store.len()), (0, 0, 0));
    eventually("an empty disk", || store.disk_bytes() == 0 && store.files().is_empty());
}

#[test]
fn least_recently_used_values_are_spilled_first() {
    let store = spilling(100_000);
    for index in 0..5 {
        store.put(index, 10_000);
    }
    store.read(0, 10_000);
    store.read(2, 10_000);
    store.put(5, 20_000);
    eventually("memory below the target", || store.nbytes() == 50_000);
    assert_eq!(store.in_memory(), [0, 2, 4, 5]);
    // Reading a value loads it back and evicts the least recently used one.
    store.read(1, 10_000);
    assert!(store.is_in_memory(1));
    store.put(6, 10_000);
    eventually("memory below the target", || store.nbytes() <= 56_250);
    assert!(!store.is_in_memory(4) && store.is_in_memory(1) && store.is_in_memory(6), "{:?}", store.in_memory());
}

#[test]
fn values_in_use_are_spilled_last() {
    let store = spilling(100_000);
    store.put(0, 20_000);
    let in_use = store.get(task(0)).unwrap().unwrap();
    let encoded = Value::Encoded(Encoded::of(&text(20_000, 1)).unwrap());
    store.insert(task(1), encoded).unwrap();
    let also_in_use = store.get(task(1)).unwrap().unwrap();
    store.put(2, 15_000);
    store.put(3, 10_000);
    eventually("memory below the target", || !store.is_in_memory(2));
    assert_eq!(store.in_memory(), [0, 1, 3]);
    drop((in_use, also_in_use));
    store.put(4, 25_000);
    eventually("memory below the target", || store.nbytes() <= 56_250);
    assert!(!store.is_in_memory(0) && store.is_in_memory(4), "{:?}", store.in_memory());
}

#[test]
fn a_reloaded_value_keeps_its_disk_copy_and_is_not_rewritten() {
    let store = spilling(100_000);
    store.put(0, 30_000);
    store.put(1, 40_000);
    eventually("memory below the target", || store.nbytes() == 40_000);
    let (files, freed) = (store.files(), store.spilled_bytes_total());
    assert_eq!((files.len(), freed), (1, 30_000));
    // The value is loaded although memory is above the target, which evicts the other one.
    store.read(0, 30_000);
    eventually("the other on disk", || store.in_memory() == [0]);
    store.read(1, 40_000);
    // Spilled bytes are counted a moment after they have left memory.
    eventually("the first on disk again", || store.in_memory() == [1] && store.spilled_bytes_total() >= 100_000);
    assert_eq!(store.spilled_bytes_total(), 100_000);
    assert_eq!(store.files().len(), 2);
    assert_eq!((store.nbytes(), store.spilled_bytes()), (40_000, 30_000));
}

#[test]
fn a_reloaded_value_that_does_not_fit_is_not_cached() {
    let store = spilling(100_000);
    store.put(0, 50_000);
    let in_use = store.get(task(0)).unwrap().unwrap();
    store.put(1, 30_000);
    eventually("memory below the target", || store.nbytes() == 50_000);
    store.read(1, 30_000);
    assert_eq!((store.in_memory(), store.nbytes(), store.spilled_bytes()), (vec![0], 50_000, 30_000));
    drop(in_use);
}

#[test]
#[cfg(target_os = "linux")]
fn a_shared_buffer_in_use_by_a_task_is_not_spillable() {
    let buffer = Buffer::written(|out| out.write_all(&[7; 1 << 20])).unwrap();
    let store = Store::unlimited();
    store.insert(task(0), Value::Encoded(Encoded::of(&buffer).unwrap())).unwrap();
    drop(buffer);
    let _read = store.get(task(0)).unwrap().unwrap().get::<Buffer>().unwrap();
    let stored = store.values.get(&task(0)).unwrap();
    assert!(stored.memory.as_ref().unwrap().is_shared());
}

#[test]
fn a_decoded_value_replaces_its_encoding() {
    let store = spilling(100_000);
    store.put(0, 30_000);
    store.put(1, 40_000);
    eventually("memory below the target", || store.nbytes() == 40_000);
    store.remove(task(1));
    let Some(Value::Encoded(encoded)) = store.get(task(0)).unwrap() else { panic!("it comes encoded from disk") };
    let live = Value::live(encoded.decode::<String>().unwrap());
    store.replace_decoded(task(0), &encoded, live);
    drop(encoded);
    assert!(matches!(store.get(task(0)).unwrap(), Some(Value::Live(_))));
    // It leaves memory again without being written again.
    let files = store.files();
    store.put(2, 40_000);
    eventually("the value on disk", || !store.is_in_memory(0));
    assert_eq!(store.files(), files);
    store.read(0, 30_000);
}

#[test]
fn a_value_larger_than_the_limit_goes_straight_to_disk() {
    let store = spilling(10_000);
    store.put(0, 1_000_000);
    assert_eq!((store.nbytes(), store.spilled_bytes(), store.spilled_bytes_total()), (0, 1_000_000, 0));
    store.read(0, 1_000_000);
    assert_eq!(store.get_encoded(task(0)).unwrap(), Some(Encoded::of(&text(1_000_000, 0)).unwrap()));
    assert_eq!((store.nbytes(), store.files().len()), (0, 1));
}

#[test]
fn all_buffers_of_a_spilled_value_round_trip() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Parts {
        numbers: Vec<u32>,
        buffers: Vec<Buffer>,
        name: String,
    }
    let store = spilling(1_000);
    for (index, size) in [0_usize, 1, 100, 40_000, 256 * 1024, 256 * 1024 + 1, 700_000].into_iter().enumerate() {
        let parts = Parts {
            numbers: (0..size as u32 / 4).collect(),
            buffers: vec![vec![1; size].into(), Buffer(Bytes::new()), vec![2; size / 3].into()],
            name: "n".repeat(300),
        };
        let reservation = store.admit(Value::live(parts.clone())).unwrap();
        store.place(task(index as u32), reservation);
        if size > 1000 {
            assert!(!store.is_in_memory(index as u32));
        }
        assert_eq!(*store.get(task(index as u32)).unwrap().unwrap().get::<Parts>().unwrap(), parts);
    }
}

/// A value of four parts with this many bytes each.
fn cut(part_bytes: usize) -> Value {
    Value::live(Parts::live((0..4_u8).map(|number| Buffer::from(vec![number; part_bytes]))))
}

#[test]
fn cuts_are_spilled_first_even_during_a_join_and_fetched_parts_last() {
    let store = spilling(1_000_000);
    let part = task(9).part(1);
    store.insert(part, Value::live(text(100_000, 9))).unwrap();
    store.put(0, 100_000);
    store.insert(task(1), cut(50_000)).unwrap();
    let _in_use = store.get_part(task(1), 2).unwrap().unwrap();
    store.request_spill(1, false);
    eventually("the cut is spilled", || !store.is_in_memory(1));
    assert_eq!(store.nbytes(), 200_000);
    store.request_spill(200_000, false);
    eventually("the result is spilled", || !store.is_in_memory(0));
    assert_eq!(store.nbytes(), 100_000);
    store.set_unmanaged_bytes(900_000);
    store.request_spill(1, false);
    eventually("the part is spilled", || store.nbytes() == 0);
    let mut events = Vec::new();
    store.take_exchange_events(&mut events);
    let spills = events.iter().map(|event| match event {
        ExchangeEvent::Spilled { cut, nbytes } => (*cut, nbytes / 1000),
        other => panic!("{other:?}"),
    });
    assert_eq!(spills.collect::<Vec<_>>(), [(task(1), 200), (task(9), 100)]);
}

#[test]
fn a_spilled_part_is_read_without_the_rest_of_its_file() {
    let store = spilling(1000);
    store.insert(task(0), cut(1000)).unwrap();
    let path = store.path_of(0);
    let mut bytes = fs::read(&path).unwrap();
    // Only the last part is left, which is its head of one byte and its buffer.
    let start = bytes.windows(1000).position(|window| window == [3; 1000]).unwrap();
    bytes[..start - 1].fill(0xff);
    fs::write(&path, &bytes[..start + 1000]).unwrap();
    let part: Parts = store.get_encoded(task(0).part(3)).unwrap().unwrap().decode().unwrap();
    assert_eq!(part.get::<Buffer>(3).unwrap().unwrap()[..], [3; 1000]);
}

#[test]
#[cfg(target_os = "linux")]
fn a_part_does_not_keep_the_shared_memory_of_its_cut() {
    use crate::value::shared::{SharedWriter, shared_location};
    let mut writer = SharedWriter::create().unwrap();
    writer.append_buffer(&[7; 1 << 20]).unwrap();
    let memory = writer.finish().unwrap();
    let file = Arc::downgrade(&shared_location(&memory).unwrap().file);
    let ranges = [0..1000, 1000..1 << 20];
    let parts = ranges.clone().map(|range| Value::Encoded(Encoded::of(&Buffer(memory.slice(range))).unwrap()));
    let store = spilling(4 << 20);
    store.insert(task(0), Value::live(Parts::new(parts.into()))).unwrap();
    let in_use = [0, 1].map(|number| store.get_part(task(0), number).unwrap().unwrap());
    drop((memory, store.remove(task(0))));
    assert!(file.upgrade().is_none());
    for (number, range) in ranges.into_iter().enumerate() {
        let part = in_use[number].get::<Parts>().unwrap().get::<Buffer>(number).unwrap().unwrap();
        assert!(part[..] == vec![7; range.len()]);
    }
}

#[test]
fn a_part_is_extracted_from_memory_and_from_disk() {
    let parts = || Parts::live((0..4_u8).map(|number| Buffer::from(vec![number; 50_000])));
    let check = |store: &Store| {
        for number in 0..5 {
            let part = store.get_encoded(task(0).part(number)).unwrap().unwrap();
            let part: Parts = part.decode().unwrap();
            assert_eq!((part.len(), part.here().count()), (4, usize::from(number < 4)));
            let expected = (number < 4).then(|| Arc::new(Buffer::from(vec![number as u8; 50_000])));
            assert_eq!(part.get::<Buffer>(number as usize).unwrap(), expected);
        }
        assert!(store.get_encoded(task(1).part(0)).unwrap().is_none());
    };
    let live = Store::unlimited();
    live.insert(task(0), Value::live(parts())).unwrap();
    check(&live);
    let encoded = Store::unlimited();
    encoded.insert(task(0), Value::Encoded(Encoded::of(&parts()).unwrap())).unwrap();
    check(&encoded);
    // A part stored under its own key takes precedence. An unpartitioned value is returned in full.
    encoded.insert(task(0).part(2), Value::live(7_u8)).unwrap();
    assert_eq!(encoded.get_encoded(task(0).part(2)).unwrap().unwrap().decode::<u8>().unwrap(), 7);
    encoded.insert(task(2), Value::live(text(100, 2))).unwrap();
    let full_value = encoded.get_encoded(task(2).part(1)).unwrap().unwrap();
    assert_eq!(full_value.decode::<String>().unwrap(), text(100, 2));

    let spilled = spilling(100_000);
    spilled.insert(task(0), Value::live(parts())).unwrap();
    spilled.insert(task(2), Value::live(text(200_000, 2))).unwrap();
    assert_eq!(spilled.in_memory_of(&[0, 2]), Vec::<u32>::new());
    check(&spilled);
    let part = spilled.get_part(task(0), 1).unwrap().unwrap().get::<Parts>().unwrap();
    assert_eq!(part.here().map(|part| part.0).collect::<Vec<_>>(), [1]);
    assert_eq!(spilled.in_memory_of(&[0, 2]), Vec::<u32>::new());
    assert_eq!(live.get_part(task(0), 1).unwrap().unwrap().get::<Parts>().unwrap().here().count(), 4);
    assert!(live.get_part(task(1), 1).unwrap().is_none());
    let full_value = spilled.get_encoded(task(2).part(1)).unwrap().unwrap();
    assert_eq!(full_value.decode::<String>().unwrap(), text(200_000, 2));

    // Only the part that is read is checked.
    let file = fs::OpenOptions::new().write(true).open(spilled.path_of(0)).unwrap();
    let nbytes = file.metadata().unwrap().len();
    file.write_all_at(&[9], nbytes - 10_000).unwrap();
    assert!(spilled.get_encoded(task(0).part(0)).unwrap().is_some());
    let corrupt = spilled.get_encoded(task(0).part(3)).unwrap_err();
    assert!(matches!(&corrupt, StoreError::Damaged { task: of, .. } if *of == task(0).part(3)), "{corrupt}");
}

#[test]
#[cfg(target_os = "linux")]
fn a_shared_buffer_returns_to_shared_memory_and_is_checked() {
    let store = spilling(10_000);
    let shared = Buffer::written(|out| out.write_all(&vec![7; (3 << 20) + 1])).unwrap();
    let buffers = vec![vec![1; 5].into(), shared, Buffer::default()];
    store.insert(task(0), Value::live(buffers.clone())).unwrap();
    let read = store.get(task(0)).unwrap().unwrap().get::<Vec<Buffer>>().unwrap();
    assert_eq!(*read, buffers);
    assert!(crate::value::shared::shared_location(&read[1].0).is_some());

    let file = fs::OpenOptions::new().write(true).open(store.path_of(0)).unwrap();
    file.write_all_at(&[9], 1 << 20).unwrap();
    assert!(matches!(store.get(task(0)), Err(StoreError::Damaged { .. })));
}

#[test]
fn a_corrupt_truncated_or_missing_file_fails_only_its_own_value() {
    let store = spilling(10_000);
    for index in 0..4 {
        store.put(index, 20_000);
    }
    let file = fs::OpenOptions::new().write(true).open(store.path_of(0)).unwrap();
    file.write_all_at(b"y", 10_000).unwrap();
    let corrupt = store.get(task(0)).unwrap_err();
    assert!(matches!(&corrupt, StoreError::Damaged { task: of, path } if *of == task(0) && *path == store.path_of(0)));
    assert!(store.get_encoded(task(0)).is_err());
    assert!(matches!(FailureCause::from(corrupt), FailureCause::Store { .. }));
    // Corrupt each byte of the footer, and the end of the table before it.
    for distance in 1..=16 {
        let file = fs::OpenOptions::new().read(true).write(true).open(store.path_of(3)).unwrap();
        let offset = file.metadata().unwrap().len() - distance;
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).unwrap();
        file.write_all_at(&[byte[0] ^ 0x55], offset).unwrap();
        assert!(store.get(task(3)).is_err(), "{distance} bytes before the end");
        file.write_all_at(&byte, offset).unwrap();
        assert!(store.get(task(3)).is_ok());
    }

    fs::OpenOptions::new().write(true).open(store.path_of(1)).unwrap().set_len(15_000).unwrap();
    assert!(matches!(store.get(task(1)).unwrap_err(), StoreError::Unreadable { .. }));
    fs::remove_file(store.path_of(2)).unwrap();
    let missing = store.get(task(2)).unwrap_err();
    assert!(missing.to_string().contains("--spill-directory"), "{missing}");
    store.read(3, 20_000);
    assert_eq!((store.nbytes(), store.spilled_bytes()), (0, 80_000));
}

#[test]
fn over_the_spill_limit_a_value_stays_in_memory_if_it_can_and_is_refused_if_not() {
    let store = spilling_with(MemoryConfig { spill_limit: Some(50_000), ..MemoryConfig::limited(100_000) });
    store.put(0, 40_000);
    store.put(1, 40_000);
    eventually("memory below the target", || store.nbytes() == 40_000);
    store.put(2, 40_000);
    // Memory stays above the target, since nothing more can be spilled.
    assert_eq!((store.nbytes(), store.spilled_bytes()), (80_000, 40_000));
    let refused = store.insert(task(3), Value::live(text(40_000, 3))).unwrap_err();
    assert!(matches!(refused, StoreError::Spill { nbytes: 40_000, held: 80_000, limit: 100_000, .. }), "{refused}");
    for option in ["--spill-limit is 50000", "--spill-directory", "--memory-limit"] {
        assert!(refused.to_string().contains(option), "{refused}");
    }
    assert_eq!((store.nbytes(), store.spilled_bytes(), store.len()), (80_000, 40_000, 3));
    eventually("no partial files", || store.files().len() == 1);
    for index in 0..3 {
        store.read(index, 40_000);
    }
    // Bytes that were freed on disk can be used again.
    store.remove(task(0));
    store.put(3, 40_000);
    store.read(3, 40_000);
}

#[test]
fn scratch_files_count_as_spilled_until_dropped() {
    let store = spilling_with(MemoryConfig { spill_limit: Some(50_000), ..MemoryConfig::limited(10_000) });
    let scratch = store.scratch().unwrap().unwrap();
    scratch.append(&[1; 20_000]).unwrap();
    scratch.append(&[2; 20_000]).unwrap();
    assert_eq!(scratch.read_at(19_999, 2).unwrap(), [1, 2]);
    assert_eq!(scratch.read_at(39_999, 100).unwrap(), [2]);
    assert!(scratch.read_at(40_000, 100).unwrap().is_empty());
    let refused = scratch.append(&[3; 20_000]).unwrap_err().to_string();
    assert!(refused.contains("--spill-limit is 50000"), "{refused}");
    assert!(store.insert(task(0), Value::live(text(20_000, 0))).is_err());
    assert_eq!((scratch.nbytes(), store.disk_bytes()), (40_000, 40_000));
    drop(scratch);
    store.put(0, 20_000);
    eventually("one file", || store.files().len() == 1);
}

#[test]
fn a_scratch_block_is_verified_on_read() {
    let store = spilling(10_000);
    let scratch = store.scratch().unwrap().unwrap();
    let blocks = [1, 2].map(|byte| scratch.append_block(&[byte; 1000]).unwrap());
    assert_eq!(scratch.read_block(&blocks[1]).unwrap(), [2; 1000]);
    let file = fs::OpenOptions::new().write(true).open(&store.files()[0].0).unwrap();
    file.write_all_at(b"damage", 1500).unwrap();
    assert_eq!(scratch.read_block(&blocks[0]).unwrap(), [1; 1000]);
    assert!(scratch.read_block(&blocks[1]).unwrap_err().to_string().contains("checksum"));
}

/// A value that keeps most of its data on disk.
#[derive(Clone, Deserialize)]
struct MostlyOnDisk;

impl Serialize for MostlyOnDisk {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if size::is_counting() {
            size::count_on_disk(90_000);
            return size::count(serializer, 100_000);
        }
        vec![0_u8; 100].serialize(serializer)
    }
}

#[test]
fn scratch_data_does_not_count_as_memory() {
    let store = spilling_with(MemoryConfig { target: 0.0, ..MemoryConfig::limited(60_000) });
    assert_eq!(store.insert(task(0), Value::live(MostlyOnDisk)).unwrap(), 100_000);
    assert_eq!((store.nbytes(), store.spilled_bytes(), store.nbytes_of(task(0))), (10_000, 90_000, 100_000));
    store.put(1, 39_000);
    store.request_spill(10_000, false);
    eventually("the entire value on disk", || (store.nbytes(), store.spilled_bytes()) == (39_000, 100_000));
    assert_eq!(store.remove(task(1)).unwrap().memory_bytes(), 39_000);
    assert_eq!(store.remove(task(0)).unwrap().memory_bytes(), 0);
    assert_eq!((store.nbytes(), store.spilled_bytes()), (0, 0));
}

#[test]
fn a_write_waits_for_pending_file_deletions() {
    let store = spilling_with(MemoryConfig { spill_limit: Some(50_000), ..MemoryConfig::limited(10_000) });
    for round in 0..2_000 {
        // The store's thread removes the file of the previous round.
        let scratch = store.scratch().unwrap().unwrap();
        scratch.append(&[1; 40_000]).unwrap_or_else(|error| panic!("round {round}: {error}"));
    }
}

/// A value that owns a file, which lives as long as the value.
#[derive(Clone, Serialize, Deserialize)]
struct WithFile {
    #[serde(skip)]
    _file: Option<Arc<ScratchFile>>,
}

#[test]
fn scratch_files_do_not_keep_the_store_alive() {
    let SpillingStore { store, parent } = spilling(10_000);
    let scratch = store.scratch().unwrap().unwrap();
    scratch.append(&[1; 1000]).unwrap();
    store.insert(task(0), Value::live(WithFile { _file: Some(Arc::new(scratch)) })).unwrap();
    drop(store);
    eventually("an empty directory", || fs::read_dir(parent.path()).unwrap().count() == 0);
}

#[test]
fn no_scratch_file_is_created_if_spilling_is_disabled() {
    let store = spilling_with(MemoryConfig { spill_limit: Some(0), ..MemoryConfig::limited(10_000) });
    assert!(store.scratch().unwrap().is_none() && store.spill_directory().is_none());
    assert_eq!(fs::read_dir(store.parent.path()).unwrap().count(), 0);
}

#[test]
fn disk_copies_are_dropped_when_the_disk_is_full() {
    let store = spilling_with(MemoryConfig { spill_limit: Some(45_000), ..MemoryConfig::limited(100_000) });
    store.put(0, 40_000);
    store.put(1, 30_000);
    eventually("memory below the target", || store.in_memory() == [1]);
    // Memory is above the target, so the other value is spilled, and replaces this one's disk copy.
    store.read(0, 40_000);
    eventually("the other on disk", || store.in_memory() == [0]);
    store.read(0, 40_000);
    assert_eq!((store.nbytes(), store.spilled_bytes()), (40_000, 30_000));
}

#[test]
fn a_full_disk_is_an_error_and_leaves_no_half_files() {
    const IN_NAMESPACE: &str = "STARLING_TEST_FULL_DISK";
    if let Some(mounted) = std::env::var_os(IN_NAMESPACE) {
        return on_a_full_disk(Path::new(&mounted));
    }
    let mount = tempfile::tempdir().unwrap();
    let test = std::env::current_exe().unwrap();
    let name = "store::tests::a_full_disk_is_an_error_and_leaves_no_half_files";
    // A private mount, which disappears with the process.
    let script = "mount -t tmpfs -o size=256k tmpfs \"$1\" || exit 77; exec \"$2\" --exact \"$3\" --nocapture";
    let run = std::process::Command::new("unshare")
        .args(["--mount", "sh", "-c", script, "sh"])
        .args([mount.path().as_os_str(), test.as_os_str(), name.as_ref()])
        .env(IN_NAMESPACE, mount.path())
        .output();
    match run {
        // `unshare` fails with 1, and the script with 77.
        Ok(run) if !matches!(run.status.code(), Some(1 | 77)) => {
            let (printed, errors) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
            assert!(run.status.success() && printed.contains("1 passed"), "{}: {printed}{errors}", run.status);
        }
        other => {
            let reason = format!("a file system cannot be mounted here, which takes root: {other:?}");
            starling_testing::skip("mounts", &reason);
        }
    }
}

fn on_a_full_disk(mounted: &Path) {
    let config = MemoryConfig { spill_directory: Some(mounted.to_owned()), ..MemoryConfig::limited(10_000) };
    let store = Store::start(&config).unwrap();
    store.insert(task(0), Value::live(text(100_000, 0))).unwrap();
    let full = store.insert(task(1), Value::live(text(1_000_000, 1))).unwrap_err();
    assert!(full.to_string().contains("No space left on device"), "{full}");
    assert!(matches!(&full, StoreError::Spill { source, .. } if source.kind() == io::ErrorKind::StorageFull));
    let in_directory = || fs::read_dir(store.spill_directory().unwrap()).unwrap().count();
    assert_eq!((in_directory(), store.spilled_bytes(), store.nbytes()), (2, 100_000, 0), "a lock and one file");
    // The failed write has released its space.
    store.insert(task(2), Value::live(text(100_000, 2))).unwrap();
    assert_eq!(*store.get(task(2)).unwrap().unwrap().get::<String>().unwrap(), text(100_000, 2));
    store.close();

    // A value that is back in memory need not be on disk.
    let store = Store::start(&MemoryConfig { limit: 1_000_000, ..config }).unwrap();
    store.insert(task(0), Value::live(text(150_000, 0))).unwrap();
    store.request_spill(150_000, false);
    eventually("the value on disk", || store.nbytes() == 0);
    assert!(store.get(task(0)).unwrap().is_some());
    assert_eq!((store.nbytes(), store.disk_bytes() >= 150_000), (150_000, true));
    store.scratch().unwrap().unwrap().append(&[1; 200_000]).unwrap();
}

/// Fails to encode, but only past the prefix that size estimation samples.
#[derive(Clone, Deserialize)]
struct FailsToEncode(u32);

impl Serialize for FailsToEncode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            500 => panic!("on purpose"),
            600 => Err(serde::ser::Error::custom("on purpose")),
            number => serializer.serialize_u32(number),
        }
    }
}

#[test]
fn an_unencodable_value_stays_in_memory_or_is_rejected() {
    let unencodable = |numbers: std::ops::Range<u32>| Value::live(numbers.map(FailsToEncode).collect::<Vec<_>>());
    for numbers in [400..5_400, 501..5_501] {
        let store = spilling(100_000);
        let nbytes = store.insert(task(0), unencodable(numbers.clone())).unwrap();
        store.put(1, 10_000);
        store.put(2, 40_000);
        eventually("others on disk", || store.nbytes() <= 60_000);
        assert!(store.is_in_memory(0) && !store.is_in_memory(1));
        store.read(1, 10_000);
        let (held, spilled) = (store.nbytes(), store.spilled_bytes());
        assert_eq!(held + spilled, nbytes + 50_000);
        let is_expected = |refused: &StoreError| match numbers.start {
            400 => matches!(refused, StoreError::Full { .. }),
            _ => matches!(refused, StoreError::Codec(_)),
        };
        let refused = store.insert(task(3), unencodable(numbers.start..40_000)).unwrap_err();
        assert!(is_expected(&refused), "{refused}");
        assert_eq!((store.nbytes() + store.spilled_bytes(), store.len()), (held + spilled, 3));
        // Unmanaged memory is so high that even a small value must go to disk.
        store.set_unmanaged_bytes(100_000);
        let refused = store.insert(task(3), unencodable(numbers.clone())).unwrap_err();
        assert!(is_expected(&refused), "{refused}");
        assert_eq!(store.len(), 3);
    }
}

#[test]
fn an_unused_reservation_is_released() {
    let store = spilling(10_000);
    let reservation =
        store.admit_now(Value::live(text(9_000, 0))).unwrap().unwrap_or_else(|_| panic!("the value fits"));
    assert_eq!(store.nbytes(), 9_000);
    let Ok(Err(value)) = store.admit_now(Value::live(text(9_000, 1))) else { panic!("the value must not fit") };
    // The value goes straight to disk.
    let on_disk = store.admit(value).unwrap();
    assert_eq!((store.nbytes(), store.files().len()), (9_000, 1));
    drop((reservation, on_disk));
    store.put(2, 300);
    store.remove(task(2));
    assert_eq!((store.nbytes(), store.spilled_bytes(), store.len()), (0, 0, 0));
    eventually("an empty disk", || store.files().is_empty());
}

#[test]
fn an_insert_over_the_limit_waits_for_spilling_rather_than_going_to_disk_itself() {
    let store = spilling(100_000);
    for index in 0..20 {
        store.put(index, 30_000);
    }
    assert!(store.is_in_memory(19), "the last one is what is needed next");
    for index in 0..20 {
        store.read(index, 30_000);
    }
}

#[test]
fn high_process_memory_spills_below_the_target() {
    let store = spilling(100_000);
    for index in 0..5 {
        store.put(index, 10_000);
    }
    store.request_spill(25_000, false);
    eventually("25000 bytes less", || store.nbytes() == 20_000);
    assert_eq!(store.in_memory(), [3, 4]);
    // Above refuse, only values that are too small to be spilled are kept in memory.
    store.request_spill(0, true);
    store.put(5, 10_000);
    store.put(6, 100);
    store.read(0, 10_000);
    assert!(!store.is_in_memory(0) && !store.is_in_memory(5) && store.is_in_memory(6));
    store.request_spill(0, false);
    store.read(0, 10_000);
    assert!(store.is_in_memory(0));
}

#[test]
fn unmanaged_memory_reduces_the_budget() {
    let store = spilling_with(MemoryConfig { target: 0.0, ..MemoryConfig::limited(100_000) });
    store.set_unmanaged_bytes(60_000);
    store.put(0, 30_000);
    store.put(1, 30_000);
    assert_eq!((store.nbytes(), store.spilled_bytes()), (30_000, 30_000));
    store.set_unmanaged_bytes(0);
    store.put(2, 50_000);
    assert_eq!(store.nbytes(), 80_000);
}

#[test]
fn without_spilling_unmanaged_memory_admits_small_values_and_delays_large_ones() {
    let config = MemoryConfig { spill_limit: Some(0), ..MemoryConfig::limited(64 << 20) };
    let store = Store::start(&config).unwrap();
    let spill = store.spill.as_ref().unwrap();
    store.set_unmanaged_bytes(200 << 20);
    store.request_spill(0, true);
    store.insert(task(0), Value::live(text(301, 0))).unwrap();
    let too_large = store.insert(task(1), Value::live(text(70 << 20, 1))).unwrap_err();
    assert!(matches!(too_large, StoreError::Full { held, .. } if held == (200 << 20) + 301), "{too_large}");
    std::thread::scope(|scope| {
        let inserting = scope.spawn(|| store.insert(task(2), Value::live(text(2 << 20, 2))));
        eventually("a value that waits", || spill.waiting() == 2 << 20);
        store.set_unmanaged_bytes(0);
        store.request_spill(0, false);
        assert_eq!(inserting.join().unwrap().unwrap(), 2 << 20);
    });
    assert_eq!((store.nbytes(), spill.waiting()), ((2 << 20) + 301, 0));
}

#[test]
fn after_a_timed_out_wait_the_next_value_does_not_wait() {
    let store = Store::start(&MemoryConfig { spill_limit: Some(0), ..MemoryConfig::limited(1_000) }).unwrap();
    let spill = store.spill.as_ref().unwrap();
    let polls = std::cell::Cell::new(0);
    let polls_until_timeout = || {
        let before = polls.get();
        let fits = || {
            polls.set(polls.get() + 1);
            true
        };
        assert!(!spill.wait_for_unmanaged(1, fits, || false));
        polls.get() - before
    };
    assert!(polls_until_timeout() > 0);
    assert_eq!((polls_until_timeout(), spill.waiting()), (0, 0));
}

#[test]
fn the_spill_directory_is_private_and_removed_with_the_store() {
    let store = spilling(10_000);
    store.put(0, 20_000);
    let directory = store.spill_directory().unwrap();
    assert_eq!(fs::metadata(&directory).unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(fs::metadata(store.path_of(0)).unwrap().permissions().mode() & 0o777, 0o600);
    let SpillingStore { store, parent } = store;
    let weak = Arc::downgrade(&store);
    drop(store);
    eventually("the directory to be removed", || {
        weak.upgrade().is_none() && fs::read_dir(parent.path()).unwrap().next().is_none()
    });

    let store = spilling(10_000);
    store.put(0, 20_000);
    store.close();
    assert!(!store.spill_directory().unwrap().exists());
    assert!(store.get(task(0)).is_err());
    let refused = store.insert(task(1), Value::live(text(20_000, 1))).unwrap_err();
    assert!(refused.to_string().contains("shutting down"), "{refused}");
}

#[test]
fn only_stale_spill_directories_are_removed() {
    let live = spilling(10_000);
    let parent = live.parent.path();
    let make = |name: &str, mode: u32, lock: bool| {
        let path = parent.join(name);
        fs::DirBuilder::new().mode(mode).create(&path).unwrap();
        fs::write(path.join("0"), "spilled").unwrap();
        if lock {
            fs::write(path.join("lock"), "").unwrap();
        }
        path
    };
    let dead = make("starling-spill-0123", 0o700, true);
    let half_removed = make("starling-spill-4567", 0o700, false);
    let open_to_others = make("starling-spill-89ab", 0o755, true);
    let of_another_program = make("another", 0o700, true);
    let config = MemoryConfig { spill_directory: Some(parent.to_owned()), ..MemoryConfig::limited(10_000) };
    let second = Store::start(&config).unwrap();
    assert!(!dead.exists() && !half_removed.exists());
    assert!(open_to_others.exists() && of_another_program.exists() && live.spill_directory().unwrap().exists());
    live.put(0, 20_000);
    live.read(0, 20_000);
    drop(second);
}

#[test]
fn a_directory_creation_error_names_the_remedy() {
    let parent = tempfile::tempdir().unwrap();
    let file = parent.path().join("file");
    fs::write(&file, "").unwrap();
    let config = MemoryConfig { spill_directory: Some(file), ..MemoryConfig::limited(10_000) };
    let error = Store::start(&config).err().expect("a file is no directory").to_string();
    assert!(error.contains("--spill-directory") && error.contains("--spill-limit 0"), "{error}");
    assert!(matches!(
        Store::start(&MemoryConfig { target: 2.0, ..MemoryConfig::limited(1) }),
        Err(StoreStartError::Config(_))
    ));
}

#[test]
fn the_spill_queue_drops_removed_values() {
    let store = spilling(100_000);
    for round in 0..40_000 {
        store.put(round % 10, 1_000);
    }
    eventually("a short queue", || store.spill.as_ref().unwrap().queue_len() < 10_000);
    assert_eq!((store.nbytes(), store.len()), (10_000, 10));
}

#[test]
fn many_threads_insert_get_and_remove_while_values_are_spilled() {
    use_by_many_threads(&spilling(200_000), false);
}

#[test]
fn many_threads_repeatedly_hit_a_full_disk() {
    let config = MemoryConfig { spill_limit: Some(400_000), ..MemoryConfig::limited(200_000) };
    use_by_many_threads(&spilling_with(config), true);
}

/// Uses a store from many threads. Checks all values that are read, and that the counts end at zero.
fn use_by_many_threads(store: &SpillingStore, may_be_full: bool) {
    const THREADS: u32 = 4;
    const TASKS: u32 = 64;
    let contents = |index: u32| {
        let nbytes = if index.is_multiple_of(7) { 90_000 } else { 300 + 100 * index as usize };
        text(nbytes, index)
    };
    std::thread::scope(|scope| {
        for thread in 0..THREADS {
            scope.spawn(move || {
                let mut seed = u64::from(thread) + 1;
                let mut next = move |below: u32| {
                    seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                    (seed >> 33) as u32 % below
                };
                for _ in 0..1_500 {
                    let index = next(TASKS);
                    match next(5) {
                        0 | 1 => match store.insert(task(index), Value::live(contents(index))) {
                            Err(StoreError::Spill { .. }) if may_be_full => {}
                            inserted => assert!(inserted.unwrap() >= 300),
                        },
                        2 => drop(store.remove(task(index))),
                        3 => {
                            if let Some(encoded) = store.get_encoded(task(index)).unwrap() {
                                assert_eq!(encoded.decode::<String>().unwrap(), contents(index));
                            }
                        }
                        _ => {
                            let Some(value) = store.get(task(index)).unwrap() else { continue };
                            let live = value.get::<String>().unwrap();
                            assert_eq!(*live, contents(index));
                            if let Value::Encoded(encoded) = value {
                                store.replace_decoded(task(index), &encoded, Value::Live(live));
                            }
                        }
                    }
                    // The count may include bytes that other threads reserve only for a moment.
                    assert!(store.nbytes() <= 190_000 + u64::from(THREADS) * 90_000);
                }
            });
        }
    });
    assert!(store.spilled_bytes_total() > 0);
    let sizes: Vec<u64> = (0..TASKS).map(|index| store.nbytes_of(task(index))).collect();
    eventually("consistent counters", || store.nbytes() + store.spilled_bytes() == sizes.iter().sum::<u64>());
    for index in 0..TASKS {
        if let Some(value) = store.get(task(index)).unwrap() {
            assert_eq!(*value.get::<String>().unwrap(), contents(index));
        }
        store.remove(task(index));
    }
    eventually("zero counters", || (store.nbytes(), store.spilled_bytes(), store.disk_bytes()) == (0, 0, 0));
    assert!(store.is_empty() && store.files().is_empty());
}

fn sharing_a_limit(limit: u64) -> ([Arc<Store>; 2], TempDir) {
    let parent = tempfile::tempdir().unwrap();
    let config = MemoryConfig { spill_directory: Some(parent.path().to_owned()), ..MemoryConfig::limited(limit) };
    let limit = SharedLimit::start(&config).unwrap();
    ([limit.new_store(), limit.new_store()], parent)
}

#[test]
fn a_store_may_use_all_of_a_shared_limit_and_spills_the_older_values_of_others() {
    let ([first, second], _parent) = sharing_a_limit(100_000_000);
    first.insert(task(0), Value::live(text(55_000_000, 1))).unwrap();
    assert_eq!((first.nbytes(), second.nbytes()), (55_000_000, 0));
    second.insert(task(0), Value::live(text(50_000_000, 2))).unwrap();
    eventually("the spill", || first.spilled_bytes() == 55_000_000);
    assert_eq!((first.nbytes(), second.nbytes()), (0, 50_000_000));

    second.close();
    assert_eq!(first.root().nbytes(), 0);
    assert!(*first.get(task(0)).unwrap().unwrap().get::<String>().unwrap() == text(55_000_000, 1));
    assert_eq!(first.root().nbytes(), 55_000_000);
}

#[test]
#[cfg(target_os = "linux")]
fn a_replica_in_shared_memory_counts_once_toward_a_shared_limit() {
    use crate::value::shared::{SharedWriter, open};

    let (stores, _parent) = sharing_a_limit(100_000);
    let mut writer = SharedWriter::create().unwrap();
    writer.append(&vec![1; 50_000]).unwrap();
    let file = writer.seal().unwrap();
    for store in &stores {
        let buffers = vec![open(file.try_clone().unwrap(), u64::MAX).unwrap()];
        store.insert(task(0), Value::Encoded(Encoded { head: bytes::Bytes::new(), buffers })).unwrap();
    }
    let [first, second] = stores;
    assert_eq!((first.nbytes(), second.nbytes(), first.managed_bytes()), (50_000, 50_000, 50_000));
    drop(first);
    assert_eq!(second.managed_bytes(), 50_000);
}

//! A fuzz target for corrupt spill files.

use std::os::unix::fs::FileExt;

use starling_testing::fuzzing::decoder;

use super::disk::{DiskLocation, PartReader, SpillDirectory, default_parent};
use crate::fuzzing::values;
use crate::value::shared::SegmentPool;

/// Spills a partitioned value, and passes its location to `read`.
fn with_spilled<T>(read: impl FnOnce(&DiskLocation) -> T) -> T {
    let directory = SpillDirectory::create(&default_parent(), u64::MAX, &SegmentPool::new(0));
    let directory = directory.expect("there is a temporary directory");
    let result = read(&directory.write(&values()[1]).expect("the disk has space"));
    directory.close();
    result
}

decoder!(spill_file, "values", with_spilled(|spilled| std::fs::read(spilled.path())));

/// Overwrites the beginning of the file. A reader gets the value as it was, or an error.
fn spill_file(bytes: &[u8]) {
    with_spilled(|spilled| {
        let read = || [spilled.read().ok(), spilled.read_part(1, PartReader::Task).ok()];
        let before = read();
        let file = std::fs::File::options().write(true).open(spilled.path());
        file.and_then(|file| file.write_all_at(bytes, 0)).expect("the file can be written");
        assert!(read().iter().zip(&before).all(|(after, before)| after.is_none() || after == before));
    });
}

//! A table in memory.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use parking_lot::Mutex;
use starling_quorum::{Row, TableStorage, TableWrite, row_checksum, verify_row};

/// The storage of a node that never needs the leader's rows.
#[derive(Debug, Default)]
pub struct MemoryStorage {
    index: Mutex<Option<u64>>,
    /// The values with their checksums.
    rows: Mutex<BTreeMap<Bytes, (Bytes, u32)>>,
}

impl MemoryStorage {
    pub fn damage(&self, key: &str) {
        self.rows.lock().get_mut(key.as_bytes()).unwrap().0 = "damaged".into();
    }
}

impl TableStorage for MemoryStorage {
    fn index(&self) -> io::Result<Option<u64>> {
        Ok(*self.index.lock())
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let (value, checksum) = self.rows.lock().get(key).cloned().unzip();
        verify_row(key, value.as_deref(), checksum).map(|()| value)
    }

    fn scan(&self, after: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        for (key, (value, checksum)) in self.rows.lock().iter().filter(|(key, _)| key[..] > *after) {
            verify_row(key, Some(value), Some(*checksum))?;
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }

    fn write(&self, index: u64, writes: &[TableWrite]) -> io::Result<()> {
        *self.index.lock() = Some(index);
        let mut rows = self.rows.lock();
        for (key, value) in writes {
            match value {
                Some(value) => rows.insert(key.clone(), (value.clone(), row_checksum(key, value))),
                None => rows.remove(key),
            };
        }
        Ok(())
    }

    fn stage(&self, _: bool, _: &[Row]) -> io::Result<()> {
        Ok(())
    }

    fn promote(&self, _: u64) -> io::Result<()> {
        unreachable!("the whole table was copied")
    }

    fn display_path(&self) -> String {
        "memory".to_owned()
    }

    fn is_fast(&self) -> bool {
        true
    }
}

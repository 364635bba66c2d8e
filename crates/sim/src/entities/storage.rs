//! A node's table. As in `redb`, a change is atomic, and a crash may lose the last one. The memtable above it is lost in
//! every crash.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use starling_quorum::{Row, TableStorage, TableWrite, row_checksum, verify_row};

use crate::rng::Rng;

/// A table that outlives its node.
#[derive(Clone, Debug, Default)]
pub(super) struct SimTable(Arc<Mutex<TableState>>);

#[derive(Debug, Default)]
struct TableState {
    /// The rows as they were written.
    rows: BTreeMap<Bytes, Bytes>,
    /// What is read in place of some rows. `None` stands for a row that a damaged key hides.
    damaged: BTreeMap<Bytes, Option<Bytes>>,
    /// The number of damaged rows that were rewritten outside a flush.
    repairs: u64,
    staged: BTreeMap<Bytes, Bytes>,
    index: Option<u64>,
    /// The incarnation of the node that may use the table.
    incarnation: u64,
    is_full: bool,
    transfers: u64,
}

impl TableState {
    fn read(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let written = self.rows.get(key);
        let Some(found) = self.damaged.get(key) else { return Ok(written.cloned()) };
        verify_row(key, found.as_deref(), written.map(|value| row_checksum(key, value)))?;
        Ok(found.clone())
    }
}

/// The table as one incarnation of a node has opened it.
#[derive(Debug)]
pub(super) struct OpenTable(SimTable, u64);

impl SimTable {
    /// Earlier incarnations can no longer use the table.
    pub(super) fn open(&self) -> OpenTable {
        let mut state = self.0.lock();
        state.incarnation += 1;
        OpenTable(self.clone(), state.incarnation)
    }

    pub(super) fn set_full(&self, is_full: bool) {
        self.0.lock().is_full = is_full;
    }

    /// Flips a bit in about half of the rows.
    pub(super) fn flip_bits(&self, rng: &mut Rng) {
        let TableState { rows, damaged, .. } = &mut *self.0.lock();
        for (key, value) in rows.iter() {
            if rng.chance(50) {
                continue;
            }
            let mut value = value.to_vec();
            let position = rng.below((value.len() + key.len()) as u64) as usize;
            if let Some(byte) = value.get_mut(position) {
                *byte ^= 1 << rng.below(8);
                damaged.insert(key.clone(), Some(value.into()));
            } else {
                damaged.insert(key.clone(), None);
            }
        }
    }

    /// Frees the disk, and takes back the remaining damage, which may have hit all copies of a row.
    pub(super) fn heal(&self) {
        self.set_full(false);
        self.0.lock().damaged.clear();
    }

    pub(super) fn take_repairs(&self) -> u64 {
        std::mem::take(&mut self.0.lock().repairs)
    }

    /// The number of times that it was replaced by a leader's table.
    pub(super) fn transfers(&self) -> u64 {
        self.0.lock().transfers
    }
}

impl OpenTable {
    fn readable(&self) -> io::Result<MutexGuard<'_, TableState>> {
        Some(self.0.0.lock())
            .filter(|state| state.incarnation == self.1)
            .ok_or_else(|| io::Error::other("the node is dead"))
    }

    fn writable(&self) -> io::Result<MutexGuard<'_, TableState>> {
        Some(self.readable()?).filter(|state| !state.is_full).ok_or_else(|| io::ErrorKind::StorageFull.into())
    }
}

impl TableStorage for OpenTable {
    fn index(&self) -> io::Result<Option<u64>> {
        Ok(self.readable()?.index)
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.readable()?.read(key)
    }

    fn scan(&self, after: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        let state = self.readable()?;
        for (key, _) in state.rows.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded)) {
            if state.read(key)?.is_some_and(|value| !visit(key, &value)) {
                break;
            }
        }
        Ok(())
    }

    fn write(&self, index: u64, writes: &[TableWrite]) -> io::Result<()> {
        let mut state = self.writable()?;
        for (key, value) in writes.iter().cloned() {
            if state.damaged.remove(&key).is_some() && state.index == Some(index) {
                state.repairs += 1;
            }
            match value {
                Some(value) => state.rows.insert(key, value),
                None => state.rows.remove(&key),
            };
        }
        state.index = Some(index);
        Ok(())
    }

    fn stage(&self, is_first: bool, rows: &[Row]) -> io::Result<()> {
        let mut state = self.writable()?;
        if is_first {
            state.staged.clear();
        }
        state.staged.extend(rows.iter().cloned());
        Ok(())
    }

    fn promote(&self, index: u64) -> io::Result<()> {
        let mut state = self.writable()?;
        (state.rows, state.index) = (std::mem::take(&mut state.staged), Some(index));
        state.damaged.clear();
        state.transfers += 1;
        Ok(())
    }

    fn display_path(&self) -> String {
        "/sim/table".to_owned()
    }

    fn is_fast(&self) -> bool {
        true
    }
}

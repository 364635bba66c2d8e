//! The deletion bitmap of one data file, compact enough to be serialized with a plan.

use bytes::Bytes;
use parquet::arrow::arrow_reader::RowSelection;
use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};

use crate::LakeError;

/// The positions of the deleted rows in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedRows {
    /// A serialized Roaring bitmap. Only the task that reads the file decodes it.
    positions: Bytes,
    /// The total number of rows in the file.
    file_rows: u64,
}

impl DeletedRows {
    /// Creates the bitmap from the deleted positions in a file of `file_rows` rows.
    ///
    /// # Errors
    /// A position is past the end of the file.
    pub fn new(positions: &RoaringTreemap, file_rows: u64) -> Result<DeletedRows, LakeError> {
        check_range(positions, file_rows)?;
        let mut bytes = Vec::with_capacity(positions.serialized_size());
        positions.serialize_into(&mut bytes).map_err(LakeError::read)?;
        Ok(DeletedRows { positions: bytes.into(), file_rows })
    }

    /// The Parquet row selection that skips the deleted rows.
    ///
    /// # Errors
    /// The value was deserialized from malformed bytes.
    pub fn selection(&self) -> Result<RowSelection, LakeError> {
        let positions = RoaringTreemap::deserialize_from(&*self.positions).map_err(LakeError::read)?;
        check_range(&positions, self.file_rows)?;
        let mut start = 0;
        let ends = positions.iter().chain([self.file_rows]).map(|end| end as usize);
        let live_ranges = ends.map(|end| std::mem::replace(&mut start, end + 1)..end);
        Ok(RowSelection::from_consecutive_ranges(live_ranges, self.file_rows as usize))
    }
}

fn check_range(positions: &RoaringTreemap, file_rows: u64) -> Result<(), LakeError> {
    match positions.max().filter(|last| *last >= file_rows) {
        Some(last) => Err(LakeError::Damaged(format!("it deletes row {last} of a file with {file_rows} rows"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_set_of_positions_is_skipped() {
        for set in 0..64_u64 {
            let is_deleted = |row: u64| set >> row & 1 == 1;
            let deleted = DeletedRows::new(&(0..6).filter(|row| is_deleted(*row)).collect(), 6).unwrap();
            let selection = deleted.selection().unwrap();
            let skipped = selection.iter().flat_map(|run| std::iter::repeat_n(run.skip, run.row_count));
            assert!(skipped.eq((0..6).map(is_deleted)), "{set:06b}");
        }
        assert!(DeletedRows::new(&RoaringTreemap::from([6]), 6).is_err());
    }
}

//! Reads pages of an entity type's records. It runs beside the writer, so a scan delays no commit.

use bytes::Bytes;
use starling_quorum::{Row, TableError};

use super::Coordinator;
use crate::admin::scan::KeyRange;
use crate::admin::wire::ScanPage;
use crate::record::{DAMAGED_RECORD, record_key};

/// The size of the rows that are read at a time.
const PAGE_BYTES: usize = 256 * 1024;

impl Coordinator {
    /// The first records in a range. Without `has_records`, the page has only their keys.
    pub(super) async fn scan(
        &self,
        type_name: &str,
        range: &KeyRange,
        has_records: bool,
    ) -> Result<ScanPage, TableError> {
        let page = self.read_page(&record_key(type_name, ""), range, PAGE_BYTES).await?;
        let rows = page.rows.into_iter().map(|(key, record)| (key, record.filter(|_| has_records)));
        Ok(ScanPage { rows: rows.collect(), rest: page.rest })
    }

    /// The first rows whose keys are `prefix` and an entity's key in the range. The page may be empty although more follow.
    pub(super) async fn read_page(
        &self,
        prefix: &[u8],
        range: &KeyRange,
        bytes_max: usize,
    ) -> Result<ScanPage, TableError> {
        if !self.quorum.ledger().has_table() || range.start >= range.end {
            return Ok(ScanPage::default());
        }
        let (after, end) = (key_before([prefix, &range.start].concat()), Bytes::from([prefix, &range.end].concat()));
        let (rows, limit) = match self.quorum.scan_table(after.clone(), end.clone(), bytes_max).await {
            Err(TableError::Damaged(_)) => self.scan_up_to_damage(after, end, bytes_max).await?,
            page => page?,
        };
        let entity_key = |row_key: Bytes| String::from_utf8_lossy(&row_key[prefix.len()..]).into_owned();
        let rows = rows.into_iter().map(|(key, value)| (entity_key(key), Some(value))).collect();
        Ok(ScanPage { rows, rest: limit.map(|last| range.after(&entity_key(last))) })
    }

    /// The rows before a damaged one, or only that one if it is the first.
    async fn scan_up_to_damage(
        &self,
        after: Bytes,
        end: Bytes,
        bytes_max: usize,
    ) -> Result<(Vec<Row>, Option<Bytes>), TableError> {
        let (keys, limit) = self.quorum.scan_table_keys(after, end, bytes_max).await?;
        let values = self.read_records(keys.clone(), bytes_max).await?;
        let limit = keys.iter().take(values.len()).next_back().cloned().or(limit);
        Ok((keys.into_iter().zip(values).filter_map(|(key, value)| Some((key, value?))).collect(), limit))
    }

    /// The first records of these keys. A damaged one is read as [`DAMAGED_RECORD`], since an error would concern the
    /// others too.
    pub(super) async fn read_records(
        &self,
        keys: Vec<Bytes>,
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, TableError> {
        match self.quorum.read_table(keys, bytes_max).await {
            Err(TableError::Damaged(_)) => Ok(vec![Some(Bytes::from_static(DAMAGED_RECORD))]),
            records => records,
        }
    }
}

/// A key below this one, with no entity's key in between. The table's scans exclude their start.
fn key_before(mut key: Vec<u8>) -> Bytes {
    // UTF-8 never has the byte 255.
    if let Some(last) = key.pop().and_then(|last| last.checked_sub(1)) {
        key.extend([last, u8::MAX]);
    }
    key.into()
}

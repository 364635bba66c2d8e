//! Finds the fault of a JSON file for `on_bad_file`. A malformed record among valid ones is no fault of its file.

use std::sync::Arc;

use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::error::Result;
use futures::TryStreamExt;
use object_store::ObjectStore;
use object_store::path::Path;

use super::reader::JsonFile;
use super::records::{RecordFault, RecordLayout, RecordSplitter};

/// The reason why a file is bad: it ends within a record, its next record cannot be found, or it has only malformed
/// ones. `root` turns the location into a path or URL.
pub(crate) async fn find_fault(
    store: Arc<dyn ObjectStore>,
    root: String,
    location: Path,
    size: u64,
    compression: FileCompressionType,
) -> Result<Option<String>> {
    let mut text = JsonFile { store, root, location, size, compression }.text(0..size)?;
    let mut records = RecordSplitter::new(RecordLayout::Either, 0);
    let (mut has_valid_record, mut first_error) = (false, None);
    loop {
        match records.next().map(|record| record.is_some()) {
            Ok(true) => has_valid_record = true,
            Ok(false) if records.is_at_end() => return Ok(first_error.filter(|_| !has_valid_record)),
            Ok(false) => match text.try_next().await? {
                Some(bytes) => records.fill(&bytes),
                None => records.end(),
            },
            Err(malformed) => {
                let line = malformed.lines + 1;
                let description = || format!("line {line}: {}", malformed.message);
                match malformed.fault {
                    RecordFault::Truncated => return Ok(Some(format!("it ends within a record, in line {line}"))),
                    RecordFault::Encoding => break,
                    RecordFault::Syntax if !records.skip_malformed(&malformed) => return Ok(Some(description())),
                    RecordFault::Syntax => first_error = first_error.or_else(|| Some(description())),
                }
            }
        }
    }
    // Another encoding is the scan's error. But corrupt compressed data looks the same until its checksum fails.
    while text.try_next().await?.is_some() {}
    Ok(None)
}

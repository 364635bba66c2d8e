//! Refuses truncated Avro files, since their reader ignores an incomplete last block.
//!
//! A file's header ends with a random marker, and so does each complete block.

use datafusion::arrow_avro::reader::read_header_info;
use datafusion::common::exec_err;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::error::Result;
use datafusion::execution::object_store::ObjectStoreUrl;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};

use super::schema_inference::FILE_CONCURRENCY;
use crate::read::json::path_prefix;

/// The sizes of the reads that try to get a whole header, which does not state its length.
const HEADER_READ_BYTES: [u64; 3] = [16 << 10, 1 << 20, 64 << 20];

/// Fails if one of the files ends within a block.
pub(super) async fn check_all(store: &dyn ObjectStore, url: &ObjectStoreUrl, files: &[PartitionedFile]) -> Result<()> {
    let checks: Vec<_> = files.iter().map(|file| check(store, url, &file.object_meta).boxed()).collect();
    stream::iter(checks).buffered(FILE_CONCURRENCY).boxed().try_collect().await
}

async fn check(store: &dyn ObjectStore, url: &ObjectStoreUrl, file: &ObjectMeta) -> Result<()> {
    // An invalid header is the scan's error.
    let Some(marker) = marker_of(store, file).await? else { return Ok(()) };
    let end = store.get_range(&file.location, file.size.saturating_sub(marker.len() as u64)..file.size).await?;
    if end[..] == marker {
        return Ok(());
    }
    exec_err!(
        "{}{} ends within an Avro block: copy it again, or leave corrupt files of a folder out (on_bad_file skip)",
        path_prefix(url.as_str()),
        file.location
    )
}

async fn marker_of(store: &dyn ObjectStore, file: &ObjectMeta) -> Result<Option<[u8; 16]>> {
    for nbytes in HEADER_READ_BYTES {
        let start = store.get_range(&file.location, 0..nbytes.min(file.size)).await?;
        if let Ok(header) = read_header_info(&start[..]) {
            return Ok(Some(header.sync()));
        }
    }
    Ok(None)
}

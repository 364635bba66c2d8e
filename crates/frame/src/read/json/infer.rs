//! Schema inference for JSON files. Small files are read in full. Large ones are sampled throughout, so that late
//! records count as much as early ones. Workers sample local files in parallel; the client samples object stores.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::error::Result;
use datafusion::execution::object_store::ObjectStoreUrl;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore};
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use starling_macros::task;
use starling_runtime::executor::Cancellation;

use super::columns::TypeOrigin;
use super::error::JsonTableError;
use super::inferred_type::{JsonShape, KEYS_MAX};
use super::reader::{JsonFile, RecordReader, path_prefix};
use super::records::RecordLayout;
use crate::exec::mesh_exec::MeshSession;
use crate::exec::node;
use crate::notes;
use crate::read::csv::OnBadRow;

/// The sampling budget in bytes for all files together: on workers' disks, and in object stores.
const LOCAL_BYTES: u64 = 256 << 20;
const REMOTE_BYTES: u64 = 32 << 20;

/// The budget per record, if the user requests more records than the default.
const RECORD_BYTES: u64 = 1024;

/// The smallest part of a file for one task. Smaller files are not divided by DataFusion either, so their records may
/// span several lines.
const PART_BYTES_MIN: u64 = 10 << 20;
/// The approximate number of parts of large files.
const TARGET_PARTS: u64 = 1024;
/// The minimum number of bytes sampled from each part.
const SAMPLE_BYTES_MIN: u64 = 64 << 10;

/// The number of simultaneous requests to a store.
const REQUEST_CONCURRENCY: usize = 8;

/// A byte range to sample, up to `bytes_max` bytes of text. The type's name is part of the id of [`fn@look_at`].
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Part {
    location: String,
    size: u64,
    start: u64,
    end: u64,
    bytes_max: u64,
    compression: String,
    layout: RecordLayout,
    on_bad_row: OnBadRow,
}

/// The result of sampling a part. The type's name is part of the id of [`fn@look_at`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Seen {
    records: JsonShape,
    /// True if all records of the part were sampled.
    is_all: bool,
}

/// Divides the files into parts to sample. `rows` is the number of records that the user requests.
fn split_for_sampling(
    files: &[ObjectMeta],
    compression: FileCompressionType,
    layout: RecordLayout,
    on_bad_row: OnBadRow,
    rows: usize,
    default_budget: u64,
) -> Vec<Part> {
    let total: u64 = files.iter().map(|file| file.size).sum();
    let budget = default_budget.max((rows as u64).saturating_mul(RECORD_BYTES));
    let is_splittable = layout == RecordLayout::Lines && !compression.is_compressed();
    let step = if is_splittable { PART_BYTES_MIN.max(total / TARGET_PARTS) } else { u64::MAX };
    let starts = |file: &ObjectMeta| (0..file.size).step_by(usize::try_from(step).unwrap_or(usize::MAX));
    let count = files.iter().map(|file| starts(file).count() as u64).sum::<u64>().max(1);
    let fits_budget = total <= budget && !compression.is_compressed();
    let bytes_max = if fits_budget { u64::MAX } else { (budget / count).max(SAMPLE_BYTES_MIN) };
    let part = |file: &ObjectMeta, start: u64| Part {
        location: file.location.to_string(),
        size: file.size,
        start,
        end: start.saturating_add(step).min(file.size),
        bytes_max,
        compression: compression.get_variant().to_string(),
        layout,
        on_bad_row,
    };
    files.iter().flat_map(|file| starts(file).map(|start| part(file, start)).collect::<Vec<_>>()).collect()
}

async fn infer_part(store: Arc<dyn ObjectStore>, root: String, part: &Part) -> Result<Seen> {
    let file = JsonFile {
        store,
        root,
        location: Path::parse(&part.location)?,
        size: part.size,
        compression: part.compression.parse()?,
    };
    let mut reader = RecordReader::open(file, part.start..part.end, part.layout, part.on_bad_row)?;
    let mut sampled = Seen::default();
    let mut bytes_left = part.bytes_max;
    let cancellation = Cancellation::current();
    let observe_record = |record: super::records::JsonRecord<'_>| {
        sampled.records.observe(record.value);
        bytes_left = bytes_left.saturating_sub(record.value.raw().len() as u64);
        let is_done = bytes_left == 0 || cancellation.is_cancelled() || sampled.records.keys() > KEYS_MAX;
        Ok(if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    };
    sampled.is_all = !reader.read(TypeOrigin::Inferred, observe_record).await?;
    Ok(sampled)
}

/// Samples a part of a file on this node's disk.
#[task(crate = starling_runtime, json = false, module = "starling_collections::frame::json::look")]
fn look_at(part: &Part) -> Result<Seen, JsonTableError> {
    let url = ObjectStoreUrl::local_filesystem();
    let visit = || {
        let store = node::node_runtime_env()?.object_store(&url)?;
        node::with_runtime(|runtime| runtime.block_on(infer_part(store, path_prefix(url.as_str()), part)))?
    };
    visit().map_err(JsonTableError::of_inference)
}

/// Infers the common columns of all files. Files without any record give a table without columns, whose rows can be
/// counted.
pub(super) async fn infer_schema(
    state: &dyn Session,
    store: &Arc<dyn ObjectStore>,
    files: &[ObjectMeta],
    compression: FileCompressionType,
    layout: RecordLayout,
    on_bad_row: OnBadRow,
    rows: usize,
) -> Result<SchemaRef> {
    let local = state.runtime_env().object_store(ObjectStoreUrl::local_filesystem())?;
    let is_local = std::ptr::addr_eq(Arc::as_ptr(&local), Arc::as_ptr(store));
    let root = if is_local { "/".to_owned() } else { format!("{store}/") };
    let session = state.config().get_extension::<MeshSession>().filter(|_| is_local);
    let cluster = session.as_ref().and_then(|session| session.cluster.upgrade());
    let sampled: Vec<Seen> = match session.zip(cluster) {
        Some((session, cluster)) => {
            let calls =
                split_for_sampling(files, compression, layout, on_bad_row, rows, LOCAL_BYTES).into_iter().map(|part| {
                    let nodes = session.files.placement(&format!("/{}", part.location));
                    let call = look_at::task(part);
                    match nodes {
                        Some(nodes) => call.workers(nodes.iter().map(NodeId::hex)),
                        None => call,
                    }
                });
            let futures: Vec<_> = calls.map(|call| cluster.submit(call)).collect();
            cluster.gather(&futures).await.map_err(JsonTableError::of_task)?
        }
        None => {
            let parts = split_for_sampling(files, compression, layout, on_bad_row, rows, REMOTE_BYTES);
            let samples: Vec<_> =
                parts.iter().map(|part| infer_part(Arc::clone(store), root.clone(), part).boxed()).collect();
            stream::iter(samples).buffered(REQUEST_CONCURRENCY).try_collect().await?
        }
    };
    let is_all = sampled.iter().all(|sampled| sampled.is_all);
    let mut records = JsonShape::default();
    sampled.into_iter().for_each(|sampled| records.widen(sampled.records));
    if records == JsonShape::Nothing {
        let files = describe_files(&root, files);
        notes::warn(format!("there is no record in {files}, so the table has no columns: provide a schema"));
    }
    if records.keys() > KEYS_MAX {
        return Err(JsonTableError::Keys { path: describe_files(&root, files), limit: KEYS_MAX }.into());
    }
    Ok(Arc::new(Schema::new(records.fields(is_all))))
}

/// Names the first file and the number of others, for messages. DataFusion does not pass on files with 0 bytes.
fn describe_files(root: &str, files: &[ObjectMeta]) -> String {
    match files {
        [] => "the table's files".to_owned(),
        [file] => format!("{root}{}", file.location),
        [file, others @ ..] => format!("{root}{} and {} more", file.location, others.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(sizes: &[u64]) -> Vec<ObjectMeta> {
        let file = |(number, size): (usize, &u64)| ObjectMeta {
            location: Path::from(format!("{number}.jsonl")),
            last_modified: Default::default(),
            size: *size,
            e_tag: None,
            version: None,
        };
        sizes.iter().enumerate().map(file).collect()
    }

    #[test]
    fn small_files_are_read_in_full_and_large_ones_sampled_throughout() {
        let sampled = |sizes: &[u64], compression, rows| {
            split_for_sampling(&files(sizes), compression, RecordLayout::Lines, OnBadRow::Fail, rows, LOCAL_BYTES)
        };
        let plain = |sizes: &[u64], rows| sampled(sizes, FileCompressionType::UNCOMPRESSED, rows);
        let complete = plain(&[1, LOCAL_BYTES - 1], 1000);
        assert!(complete.iter().all(|part| part.bytes_max == u64::MAX));
        assert!(complete.iter().skip(1).map(|part| part.end - part.start).sum::<u64>() == LOCAL_BYTES - 1);
        let large = plain(&[10 << 40, 5], 1000);
        assert!(large.len() <= TARGET_PARTS as usize + 2, "{}", large.len());
        assert_eq!((large[0].start, large[large.len() - 2].end), (0, 10 << 40));
        let sampled_bytes: u64 = large.iter().map(|part| part.bytes_max).sum();
        assert!(sampled_bytes <= LOCAL_BYTES, "{sampled_bytes}");
        // A larger `rows` reads more.
        assert!(plain(&[10 << 40], usize::MAX).iter().all(|part| part.bytes_max == u64::MAX));
        let compressed = sampled(&[1 << 40], FileCompressionType::GZIP, 1000);
        assert_eq!((compressed.len(), compressed[0].bytes_max), (1, LOCAL_BYTES));
    }
}

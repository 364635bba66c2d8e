//! Row-level deletes. Position deletes are read here, into one bitmap per data file. Equality delete files are only
//! listed; workers apply them with an anti join.

use std::collections::{BTreeMap, HashMap};

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use iceberg::scan::{FileScanTask, FileScanTaskDeleteFile};
use iceberg::spec::DataContentType;
use object_store::ObjectStoreExt;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use roaring::RoaringTreemap;

use super::storage::TableStorage;
use super::{IcebergSnapshot, READ_CONCURRENCY, check_readable};
use crate::{DataFile, DeletedRows, EqualityDeletes, LakeError};

/// The magic bytes of a deletion vector, which follow its length.
pub(super) const VECTOR_MAGIC: [u8; 4] = [0xD1, 0xD3, 0x39, 0x64];

/// Deleted positions, by the URI of their data file.
type Positions = HashMap<String, RoaringTreemap>;

/// Reads each position delete file once, and records the deleted rows in `data`, which has one file per task.
pub(super) async fn apply_position_deletes(
    storage: &TableStorage,
    tasks: &[FileScanTask],
    data: &mut [DataFile],
) -> Result<(), LakeError> {
    let mut delete_files = BTreeMap::new();
    for (index, task) in tasks.iter().enumerate() {
        for file in task.deletes().iter().filter(|file| file.file_type == DataContentType::PositionDeletes) {
            delete_files.entry((&file.file_path, file.content_offset)).or_insert((file, Vec::new())).1.push(index);
        }
    }
    let mut reads = Vec::with_capacity(delete_files.len());
    for (file, targets) in delete_files.into_values() {
        reads.push(async move { Ok::<_, LakeError>((read_positions(storage, file).await?, targets)) }.boxed());
    }
    let mut reads = stream::iter(reads).buffer_unordered(READ_CONCURRENCY);
    let mut deleted = vec![RoaringTreemap::new(); tasks.len()];
    while let Some((positions, targets)) = reads.try_next().await? {
        for index in targets {
            if let Some(positions) = positions.get(tasks[index].data_file_path()) {
                deleted[index] |= positions;
            }
        }
    }
    for (file, positions) in data.iter_mut().zip(deleted).filter(|(_, positions)| !positions.is_empty()) {
        let rows = file.rows.unwrap_or_default();
        file.deleted = Some(DeletedRows::new(&positions, rows)?);
        file.rows = Some(rows - positions.len());
    }
    Ok(())
}

async fn read_positions(storage: &TableStorage, file: &FileScanTaskDeleteFile) -> Result<Positions, LakeError> {
    check_readable(file.file_format, file.key_metadata.as_deref())?;
    let (Some(target), Some(start), Some(length)) =
        (&file.referenced_data_file, file.content_offset, file.content_size_in_bytes)
    else {
        let (uri, bytes) = (file.file_path.clone(), storage.read_file(&file.file_path).await?);
        return tokio::task::spawn_blocking(move || decode_parquet(&uri, bytes)).await.map_err(LakeError::read)?;
    };
    let range = start.unsigned_abs()..start.saturating_add(length).unsigned_abs();
    let blob = storage.store().get_range(&storage.path_of(&file.file_path)?, range).await.map_err(LakeError::read)?;
    let corrupt_error =
        || LakeError::Damaged(format!("{} has no valid deletion vector at byte {start}", file.file_path));
    Ok(Positions::from([(target.clone(), decode_vector(&blob).ok_or_else(corrupt_error)?)]))
}

fn decode_parquet(uri: &str, bytes: Bytes) -> Result<Positions, LakeError> {
    let corrupt_error = || LakeError::Damaged(format!("{uri} does not have a file_path and a pos in each row"));
    let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    let reader = ParquetRecordBatchReaderBuilder::try_new_with_options(bytes, options).map_err(LakeError::read)?;
    let columns = ProjectionMask::columns(reader.parquet_schema(), ["file_path", "pos"]);
    let mut positions = Positions::new();
    for batch in reader.with_projection(columns).build().map_err(LakeError::read)? {
        let batch = batch.map_err(LakeError::read)?;
        let paths = batch.column_by_name("file_path").and_then(|paths| paths.as_string_opt::<i32>());
        let rows = batch.column_by_name("pos").and_then(|rows| rows.as_primitive_opt::<Int64Type>());
        let (paths, rows) = paths.zip(rows).ok_or_else(corrupt_error)?;
        for (path, row) in paths.iter().zip(rows) {
            let (path, row) = path.zip(row.and_then(|row| u64::try_from(row).ok())).ok_or_else(corrupt_error)?;
            match positions.get_mut(path) {
                Some(bitmap) => bitmap.insert(row),
                None => positions.entry(path.to_owned()).or_default().insert(row),
            };
        }
    }
    Ok(positions)
}

/// Decodes a Puffin blob of the type `deletion-vector-v1`: length, magic, bitmap and checksum.
pub(super) fn decode_vector(blob: &[u8]) -> Option<RoaringTreemap> {
    let (body, checksum) = blob.get(4..)?.split_last_chunk()?;
    let bitmap = body.strip_prefix(&VECTOR_MAGIC).filter(|_| crc32fast::hash(body) == u32::from_be_bytes(*checksum))?;
    RoaringTreemap::deserialize_from(bitmap).ok()
}

/// The equality delete files that apply to the tasks, grouped by their key columns.
pub(super) fn group_equality_deletes(
    snapshot: &IcebergSnapshot,
    tasks: &[FileScanTask],
    data: &[DataFile],
) -> Result<Vec<EqualityDeletes>, LakeError> {
    // Each equality delete file, with the newest data file to which it applies.
    let mut delete_files = BTreeMap::new();
    for (task, target) in tasks.iter().zip(data) {
        for file in task.deletes().iter().filter(|file| file.file_type == DataContentType::EqualityDeletes) {
            let (_, last) = delete_files.entry(&file.file_path).or_insert((file, target));
            if target.sequence_number > last.sequence_number {
                *last = target;
            }
        }
    }
    let metadata = snapshot.table.metadata();
    let mut groups: BTreeMap<(Vec<usize>, bool), Vec<DataFile>> = BTreeMap::new();
    for (file, last) in delete_files.into_values() {
        check_readable(file.file_format, file.key_metadata.as_deref())?;
        let columns: Option<Vec<usize>> = file.equality_ids.iter().flatten().map(|id| snapshot.index_of(*id)).collect();
        let unsupported = || LakeError::Unsupported("an equality delete by a nested or dropped column".to_owned());
        let columns = columns.filter(|columns| !columns.is_empty()).ok_or_else(unsupported)?;
        let is_global =
            metadata.partition_spec_by_id(file.partition_spec_id).is_none_or(|spec| spec.fields().is_empty());
        groups.entry((columns, is_global)).or_default().push(DataFile {
            path: snapshot.storage.path_of(&file.file_path)?,
            size: file.file_size_in_bytes,
            rows: file.record_count,
            sequence_number: last.sequence_number,
            partition: last.partition,
            ..DataFile::default()
        });
    }
    Ok(groups.into_iter().map(|((columns, is_global), files)| EqualityDeletes { columns, is_global, files }).collect())
}

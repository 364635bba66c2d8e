//! The Iceberg reader, built on iceberg-rust. It uses no catalog: the metadata file is given, or named by the folder's
//! version hint.

mod current;
mod deletes;
mod evolution;
mod filter;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod history;
mod manifest_list;
mod metadata;
mod schema;
mod storage;

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::{Schema, SchemaRef};
use async_trait::async_trait;
use futures::TryStreamExt;
use iceberg::TableIdent;
use iceberg::scan::FileScanTask;
use iceberg::spec::{self, DataFileFormat, SnapshotRef, Transform};
use iceberg::table::{StaticTable, Table};

use self::filter::FilterColumns;
use self::metadata::MetadataFile;
use self::storage::TableStorage;
use crate::{AsOf, ColumnMapping, DataFile, Filter, LakeError, Snapshot, SnapshotFiles, TableFolder};

/// The number of manifests or delete files that are read at the same time.
const READ_CONCURRENCY: usize = 16;

/// One snapshot of a table.
pub(crate) struct IcebergSnapshot {
    table: Table,
    storage: TableStorage,
    /// `None` if nothing was written yet.
    snapshot: Option<SnapshotRef>,
    columns: spec::SchemaRef,
    schema: SchemaRef,
    mapping: Vec<ColumnMapping>,
}

impl IcebergSnapshot {
    pub(crate) async fn open(folder: TableFolder, as_of: AsOf) -> Result<IcebergSnapshot, LakeError> {
        let metadata_file = folder.metadata_file.clone();
        let storage = TableStorage::new(folder)?;
        let file = match metadata_file {
            Some(metadata_file) => MetadataFile::read_named(&storage, &metadata_file).await?,
            None => MetadataFile::read(&storage, current::find(&storage).await?).await?,
        };
        IcebergSnapshot::from_metadata_file(storage, &file, &as_of).await
    }

    async fn from_metadata_file(
        storage: TableStorage,
        file: &MetadataFile,
        as_of: &AsOf,
    ) -> Result<IcebergSnapshot, LakeError> {
        let metadata = file.parse()?;
        let storage = storage.with_recorded_location(metadata.location()).with_manifest_lists(&metadata);
        let (snapshot, columns) = history::select_snapshot(file, &metadata, as_of)?;
        let names = schema::stored_names(&metadata)?;
        let (fields, mapping) = schema::convert_fields(columns.as_struct(), names.as_ref())?;
        let name = TableIdent::from_strs(["folder", "table"])?;
        let metadata = evolution::with_dropped_sources(metadata)?;
        let table = StaticTable::from_metadata(metadata, name, storage.file_io()).await?.into_table();
        if let Some(snapshot) = &snapshot {
            evolution::check_deletes(&table, snapshot).await?;
        }
        Ok(IcebergSnapshot { table, storage, snapshot, columns, schema: Arc::new(Schema::new(fields)), mapping })
    }

    /// The index of the column with this field id; `None` if it is nested, or was dropped.
    fn index_of(&self, id: i32) -> Option<usize> {
        self.mapping.iter().position(|column| column.id == Some(id))
    }

    fn data_file(&self, task: &FileScanTask, partition: i64) -> Result<DataFile, LakeError> {
        check_readable(task.data_file_format(), task.key_metadata())?;
        Ok(DataFile {
            path: self.storage.path_of(task.data_file_path())?,
            size: task.file_size_in_bytes(),
            modified: None,
            rows: task.record_count(),
            constants: self.identity_partitions(task)?,
            deleted: None,
            sequence_number: task.data_sequence_number().unwrap_or_default(),
            partition,
        })
    }

    /// The values of a file's identity partition columns. Files imported from Hive tables do not store these columns.
    fn identity_partitions(&self, task: &FileScanTask) -> Result<BTreeMap<usize, ArrayRef>, LakeError> {
        let mut constants = BTreeMap::new();
        let (Some(spec), Some(values)) = (task.partition_spec(), task.partition()) else { return Ok(constants) };
        for (field, value) in spec.fields().iter().zip(values.iter()) {
            if let (Transform::Identity, Some(index)) = (field.transform, self.index_of(field.source_id)) {
                constants.insert(index, schema::convert_literal(value, self.schema.field(index))?);
            }
        }
        Ok(constants)
    }
}

#[async_trait]
impl Snapshot for IcebergSnapshot {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn mapping(&self) -> &[ColumnMapping] {
        &self.mapping
    }

    async fn files(&self, filter: &Filter) -> Result<SnapshotFiles, LakeError> {
        let Some(snapshot) = &self.snapshot else { return Ok(SnapshotFiles::default()) };
        let metadata = self.table.metadata();
        let columns =
            FilterColumns { metadata, query_schema: &self.columns, snapshot_schema: &*snapshot.schema(metadata)? };
        let mut scan = self.table.scan().snapshot_id(snapshot.snapshot_id()).with_concurrency_limit(READ_CONCURRENCY);
        if let Some(predicate) = columns.convert(filter) {
            scan = scan.with_filter(predicate);
        }
        let tasks: Vec<FileScanTask> = scan.select_empty().build()?.plan_files().await?.try_collect().await?;

        let (mut partitions, mut data) = (HashMap::new(), Vec::with_capacity(tasks.len()));
        for task in &tasks {
            let next = partitions.len() as i64;
            let partition = (task.partition_spec().map(|spec| spec.spec_id()), task.partition());
            data.push(self.data_file(task, *partitions.entry(partition).or_insert(next))?);
        }
        deletes::apply_position_deletes(&self.storage, &tasks, &mut data).await?;
        Ok(SnapshotFiles { equality_deletes: deletes::group_equality_deletes(self, &tasks, &data)?, data })
    }
}

impl fmt::Debug for IcebergSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "IcebergSnapshot({:?})", self.snapshot.as_ref().map(|snapshot| snapshot.snapshot_id()))
    }
}

fn check_readable(format: DataFileFormat, key_metadata: Option<&[u8]>) -> Result<(), LakeError> {
    match (format, key_metadata) {
        (_, Some([_, ..])) => Err(LakeError::Unsupported("encryption".to_owned())),
        (DataFileFormat::Parquet | DataFileFormat::Puffin, _) => Ok(()),
        _ => Err(LakeError::Unsupported(format!("the file format {format}"))),
    }
}

impl From<iceberg::Error> for LakeError {
    fn from(error: iceberg::Error) -> LakeError {
        LakeError::read(error)
    }
}

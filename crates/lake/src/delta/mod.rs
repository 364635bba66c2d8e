//! The Delta Lake reader, built on `delta_kernel`. Kernel calls block, so they run on Tokio's blocking pool.

#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod migration;
mod schema;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Weak};

use arrow::array::ArrayRef;
use arrow::datatypes::{Schema, SchemaRef};
use async_trait::async_trait;
use delta_kernel::history_manager::{HistoryCommitType, latest_version_as_of};
use delta_kernel::scan::state::ScanFile;
use delta_kernel::{Engine, KernelError, Predicate, SnapshotRef};
use delta_kernel_default_engine::DefaultEngineBuilder;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use roaring::RoaringTreemap;

use crate::{AsOf, ColumnMapping, DataFile, DeletedRows, Filter, LakeError, Snapshot, SnapshotFiles, TableFolder};

/// The number of deletion vectors that are read at the same time.
const VECTOR_READ_CONCURRENCY: usize = 16;

/// One version of a table.
pub(crate) struct DeltaSnapshot {
    log: Arc<DeltaLog>,
    schema: SchemaRef,
    mapping: Vec<ColumnMapping>,
}

struct DeltaLog {
    folder: TableFolder,
    engine: Box<dyn Engine>,
    snapshot: SnapshotRef,
}

impl DeltaSnapshot {
    pub(crate) async fn open(folder: TableFolder, as_of: AsOf) -> Result<DeltaSnapshot, LakeError> {
        if folder.metadata_file.is_some() {
            return Err(LakeError::NoSnapshot("metadata_file is an option of Iceberg: use version".to_owned()));
        }
        if matches!(as_of, AsOf::Latest) {
            migration::check_not_migrated(&folder).await?;
        }
        let log = run_blocking(|| DeltaLog::open(folder, as_of)).await?;
        let mode = log.snapshot.table_configuration().column_mapping_mode();
        let (fields, mapping) = schema::convert_fields(&log.snapshot.schema(), mode)?;
        Ok(DeltaSnapshot { log: Arc::new(log), schema: Arc::new(Schema::new(fields)), mapping })
    }
}

#[async_trait]
impl Snapshot for DeltaSnapshot {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn mapping(&self) -> &[ColumnMapping] {
        &self.mapping
    }

    async fn files(&self, filter: &Filter) -> Result<SnapshotFiles, LakeError> {
        let (log, predicate) = (Arc::clone(&self.log), schema::convert_filter(filter, &self.schema));
        let query_guard = Arc::new(());
        let query_alive = Arc::downgrade(&query_guard);
        let files = stream::iter(run_blocking(move || log.list(predicate, &query_alive)).await?).map(|file| {
            let log = Arc::clone(&self.log);
            async move {
                match file.dv_info.has_vector() {
                    true => run_blocking(move || log.data_file(&file)).await,
                    false => log.data_file(&file),
                }
            }
        });
        Ok(SnapshotFiles {
            data: files.buffered(VECTOR_READ_CONCURRENCY).try_collect().await?,
            ..SnapshotFiles::default()
        })
    }
}

impl fmt::Debug for DeltaSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DeltaSnapshot(version {})", self.log.snapshot.version())
    }
}

impl DeltaLog {
    fn open(folder: TableFolder, as_of: AsOf) -> Result<DeltaLog, LakeError> {
        let engine = DefaultEngineBuilder::new(Arc::clone(&folder.store)).build();
        let builder = || delta_kernel::Snapshot::builder_for(&folder.url);
        let latest = builder().build(&engine)?;
        let version = match as_of {
            AsOf::Latest => latest.version(),
            AsOf::Version(text) => {
                text.parse().ok().filter(|version| *version <= latest.version()).ok_or_else(|| {
                    LakeError::NoSnapshot(format!("it has no version {text}: the latest is {}", latest.version()))
                })?
            }
            AsOf::Timestamp(ms) => latest_version_as_of(&latest, &engine, ms, HistoryCommitType::Recreatable)?.version,
        };
        let snapshot =
            if version == latest.version() { latest } else { builder().at_version(version).build(&engine)? };
        Ok(DeltaLog { folder, engine: Box::new(engine), snapshot })
    }

    /// Replays the log. Stops early if the query is dropped.
    fn list(&self, predicate: Option<Predicate>, query_alive: &Weak<()>) -> Result<Vec<ScanFile>, LakeError> {
        let scan = Arc::clone(&self.snapshot).scan_builder().with_predicate(predicate.map(Arc::new)).build()?;
        let mut files = Vec::new();
        for batch in scan.scan_metadata(&*self.engine)?.take_while(|_| query_alive.strong_count() > 0) {
            files = batch?.visit_scan_files(files, Vec::push)?;
        }
        Ok(files)
    }

    /// Blocks if the file has a deletion vector.
    fn data_file(&self, file: &ScanFile) -> Result<DataFile, LakeError> {
        let url = self.folder.url.join(&file.path).map_err(LakeError::read)?;
        self.folder.check_store(url.authority())?;
        let mut data = DataFile {
            path: Path::from_url_path(url.path()).map_err(LakeError::read)?,
            size: file.size.try_into().map_err(LakeError::read)?,
            rows: file.stats.as_ref().map(|stats| stats.num_records),
            constants: self.partition_values(file)?,
            ..DataFile::default()
        };
        if let Some(positions) = file.dv_info.get_row_indexes(&*self.engine, &self.folder.url)? {
            let no_count = || LakeError::Damaged(format!("{} has a deletion vector, but no numRecords", file.path));
            let (rows, positions) = (data.rows.ok_or_else(no_count)?, RoaringTreemap::from_iter(positions));
            data.deleted = Some(DeletedRows::new(&positions, rows)?);
            data.rows = Some(rows - positions.len());
        }
        Ok(data)
    }

    fn partition_values(&self, file: &ScanFile) -> Result<BTreeMap<usize, ArrayRef>, LakeError> {
        let (table, schema) = (self.snapshot.table_configuration(), self.snapshot.schema());
        let values = table.logical_partition_columns().iter().map(|name| {
            let invalid_column = || LakeError::Damaged(format!("{name} cannot be a partition column"));
            let (index, field) = schema.field_with_index(name).ok_or_else(invalid_column)?;
            // A missing value and an empty one are both NULL.
            let text = file.partition_values.get(field.physical_name(table.column_mapping_mode()));
            let primitive = field.data_type().as_primitive_opt().ok_or_else(invalid_column)?;
            Ok((index, primitive.parse_scalar(text.map_or("", String::as_str))?.to_array(1)?))
        });
        values.collect()
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LakeError> + Send + 'static,
) -> Result<T, LakeError> {
    tokio::task::spawn_blocking(work).await.map_err(LakeError::read)?
}

impl From<KernelError> for LakeError {
    fn from(error: KernelError) -> LakeError {
        match error {
            KernelError::Backtraced { source, .. } => LakeError::from(*source),
            error => LakeError::read(error),
        }
    }
}

//! Lets workers list the objects of a large table, and read its Parquet footers.
//!
//! The client does the work itself for a few files, for a store that only its session has, and for whatever the workers
//! leave unanswered. So every error is the client's own.

use std::collections::HashSet;
use std::sync::Arc;

use chrono::DateTime;
use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{Schema, SchemaRef};
use datafusion::common::Statistics;
use datafusion::datasource::file_format::parquet::ParquetFormat;
use datafusion::datasource::file_format::{FileFormat, FileMeta};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::execution::{SessionStateBuilder, TaskContext};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::prelude::SessionConfig;
use datafusion_proto::protobuf;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::ObjectMeta;
use object_store::path::Path;
use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_client::Cluster;

use super::parquet_types::schema_digest;
use super::schema_inference::FILE_CONCURRENCY;
use super::statistics::StatisticsReader;
use crate::exec::inspection::{Answer, Inspection, can_inspect, encode_item};
use crate::exec::mesh_exec::MeshSession;
use crate::files::{MeshFiles, group_by_placement};
use crate::plan::cardinality::column_index;

/// For so few files, the client is faster than a round of tasks.
pub(super) const CLIENT_FILES_MAX: usize = 256;
const FILES_PER_TASK: usize = 512;

/// The workers, as readers of one store.
pub(super) struct WorkerFiles {
    cluster: Cluster,
    mesh_files: MeshFiles,
    store: ObjectStoreUrl,
}

impl WorkerFiles {
    /// `None` if the session has no cluster, or has registered this store itself.
    pub(super) fn of(config: &SessionConfig, store: ObjectStoreUrl) -> Option<WorkerFiles> {
        let session = config.get_extension::<MeshSession>()?;
        let cluster = session.cluster.upgrade().filter(|_| !session.files.is_registered(store.as_ref()))?;
        Some(WorkerFiles { cluster, mesh_files: session.files.clone(), store })
    }

    /// All objects below a prefix of a remote store.
    pub(super) async fn list(&self, prefix: &Path) -> Option<Vec<ObjectMeta>> {
        if !can_inspect(&self.cluster) {
            return None;
        }
        let inspection = self.inspection(FileQuestion::List { prefix: prefix.to_string() });
        let records = inspection.submit::<FileRecord>(&self.cluster, None).await?;
        records.into_iter().map(|record| record.into_meta().ok()).collect()
    }

    /// The first file with each schema, and those whose schema is unknown.
    pub(super) async fn with_distinct_schemas(&self, format: &dyn FileFormat, files: &[ObjectMeta]) -> Vec<ObjectMeta> {
        if ParquetTypes::of(format).is_none() {
            return files.to_vec();
        }
        let digests = self.read_footers::<u64>(files, None).await;
        let mut seen = HashSet::new();
        let distinct = files.iter().zip(digests).filter(|(_, digest)| digest.is_none_or(|digest| seen.insert(digest)));
        distinct.map(|(file, _)| file.clone()).collect()
    }

    /// What [`StatisticsReader::infer`] gives for each file, as far as the workers can send it.
    pub(super) async fn statistics(
        &self,
        format: &dyn FileFormat,
        schema: &Schema,
        files: &[ObjectMeta],
    ) -> Vec<Option<FileMeta>> {
        let (Some(types), Ok(encoded)) = (ParquetTypes::of(format), protobuf::Schema::try_from(schema)) else {
            return Vec::new();
        };
        let table = TableTypes { types, schema: encoded.encode_to_vec() };
        let records = self.read_footers::<Option<StatisticsRecord>>(files, Some(table)).await;
        records.into_iter().map(|record| record.flatten()?.decode(schema)).collect()
    }

    /// An item for each file, which a worker that has the file makes of its footer.
    async fn read_footers<T: DeserializeOwned + Send + 'static>(
        &self,
        files: &[ObjectMeta],
        table: Option<TableTypes>,
    ) -> Vec<Option<T>> {
        let mut items: Vec<Option<T>> = files.iter().map(|_| None).collect();
        if files.len() <= CLIENT_FILES_MAX || !can_inspect(&self.cluster) {
            return items;
        }
        let (chunks, answers) = self.submit_footers::<T>(files, table.as_ref());
        let answers = join_all(answers).await;
        for (chunk, answer) in chunks.into_iter().zip(answers) {
            for (index, item) in chunk.into_iter().zip(answer.unwrap_or_default()) {
                items[index] = Some(item);
            }
        }
        items
    }

    /// Returns the indices of each task's files, and its answer.
    fn submit_footers<T: DeserializeOwned + Send + 'static>(
        &self,
        files: &[ObjectMeta],
        table: Option<&TableTypes>,
    ) -> (Vec<Vec<usize>>, Vec<PendingAnswer<T>>) {
        let is_local = self.store.as_str().starts_with("file:");
        let holders =
            |index: usize| self.mesh_files.placement(&format!("/{}", files[index].location)).filter(|_| is_local);
        let (mut chunks, mut answers) = (Vec::new(), Vec::new());
        for group in group_by_placement((0..files.len()).map(|index| (holders(index), index))) {
            for chunk in group.chunks(FILES_PER_TASK) {
                let nodes = chunk.iter().filter_map(|index| holders(*index)).reduce(|mut common, nodes| {
                    common.retain(|node| nodes.contains(node));
                    common
                });
                let records = chunk.iter().map(|index| FileRecord::of(&files[*index])).collect();
                let inspection = self.inspection(FileQuestion::Footers { files: records, table: table.cloned() });
                answers.push(inspection.submit::<T>(&self.cluster, nodes.as_deref()));
                chunks.push(chunk.to_vec());
            }
        }
        (chunks, answers)
    }

    fn inspection(&self, question: FileQuestion) -> Inspection {
        Inspection::Files(FileRequest { store: self.store.as_str().to_owned(), question })
    }
}

type PendingAnswer<T> = BoxFuture<'static, Option<Vec<T>>>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FileRequest {
    store: String,
    question: FileQuestion,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum FileQuestion {
    /// An item is a [`FileRecord`].
    List { prefix: String },
    /// An item is the digest of a file's schema, or with `table` an optional [`StatisticsRecord`].
    Footers { files: Vec<FileRecord>, table: Option<TableTypes> },
}

impl FileRequest {
    pub(crate) fn label(&self) -> &'static str {
        match self.question {
            FileQuestion::List { .. } => "list files",
            FileQuestion::Footers { table: None, .. } => "read schemas of files",
            FileQuestion::Footers { table: Some(_), .. } => "read statistics of files",
        }
    }

    /// Runs on a worker.
    pub(crate) fn answer(self, context: Arc<TaskContext>) -> BoxFuture<'static, Result<Answer>> {
        Box::pin(async move {
            let url = ObjectStoreUrl::parse(&self.store)?;
            match self.question {
                FileQuestion::List { prefix } => {
                    let (store, prefix) = (context.runtime_env().object_store(&url)?, Path::parse(prefix)?);
                    let objects: Vec<ObjectMeta> = store.list(Some(&prefix)).try_collect().await?;
                    objects.iter().map(|object| encode_item(&FileRecord::of(object))).collect::<Result<Answer>>()
                }
                FileQuestion::Footers { files, table } => summarize_footers(&context, &url, files, table).await,
            }
        })
    }
}

async fn summarize_footers(
    context: &TaskContext,
    url: &ObjectStoreUrl,
    files: Vec<FileRecord>,
    table: Option<TableTypes>,
) -> Result<Answer> {
    let store = context.runtime_env().object_store(url)?;
    let state = Box::new(SessionStateBuilder::new().with_runtime_env(context.runtime_env()).build());
    let table = table.map(TableTypes::decode).transpose()?;
    let reader = table.as_ref().map(|(format, schema)| StatisticsReader::new(&*state, &store, format, schema));
    let mut reads = Vec::with_capacity(files.len());
    for file in files {
        let (state, store, reader, table) = (&*state, &*store, reader.as_ref(), table.as_ref());
        let read = async move {
            let file = file.into_meta()?;
            match (reader, table) {
                (Some(reader), Some((_, schema))) => {
                    encode_item(&StatisticsRecord::of(&reader.infer(&file).await?, schema))
                }
                _ => encode_item(&schema_digest(state, store, &file).await?),
            }
        };
        reads.push(read.boxed());
    }
    stream::iter(reads).buffered(FILE_CONCURRENCY).boxed().try_collect().await
}

/// An `ObjectMeta` that can be sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct FileRecord {
    location: String,
    size: u64,
    /// Seconds and nanoseconds since 1970.
    modified: (i64, u32),
    e_tag: Option<String>,
    version: Option<String>,
}

impl FileRecord {
    fn of(file: &ObjectMeta) -> FileRecord {
        FileRecord {
            location: file.location.to_string(),
            size: file.size,
            modified: (file.last_modified.timestamp(), file.last_modified.timestamp_subsec_nanos()),
            e_tag: file.e_tag.clone(),
            version: file.version.clone(),
        }
    }

    fn into_meta(self) -> Result<ObjectMeta> {
        let FileRecord { location, size, modified: (seconds, nanos), e_tag, version } = self;
        let last_modified = DateTime::from_timestamp(seconds, nanos).unwrap_or_default();
        Ok(ObjectMeta { location: Path::parse(location)?, last_modified, size, e_tag, version })
    }
}

/// The options of Parquet that decide the types of a file's columns.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ParquetTypes {
    has_views: bool,
    has_binary_as_string: bool,
    int96_unit: Option<String>,
    int96_zone: Option<String>,
}

impl ParquetTypes {
    /// `None` for other formats, and if the files' metadata is part of the table's schema.
    fn of(format: &dyn FileFormat) -> Option<ParquetTypes> {
        let parquet = format.downcast_ref::<ParquetFormat>().filter(|parquet| parquet.skip_metadata())?;
        Some(ParquetTypes {
            has_views: parquet.force_view_types(),
            has_binary_as_string: parquet.binary_as_string(),
            int96_unit: parquet.coerce_int96(),
            int96_zone: parquet.options().global.coerce_int96_tz.clone(),
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct TableTypes {
    types: ParquetTypes,
    /// The table's schema in protobuf.
    schema: Vec<u8>,
}

impl TableTypes {
    fn decode(self) -> Result<(ParquetFormat, SchemaRef)> {
        let schema = protobuf::Schema::decode(&self.schema[..]);
        let schema = Schema::try_from(&schema.map_err(|error| DataFusionError::External(Box::new(error)))?)?;
        let mut options = ParquetFormat::new().options().clone();
        options.global.schema_force_view_types = self.types.has_views;
        options.global.binary_as_string = self.types.has_binary_as_string;
        options.global.coerce_int96 = self.types.int96_unit;
        options.global.coerce_int96_tz = self.types.int96_zone;
        Ok((ParquetFormat::new().with_options(options), Arc::new(schema)))
    }
}

/// A `FileMeta` that can be sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct StatisticsRecord {
    /// A file in protobuf that has only statistics, since DataFusion does not export their own message.
    statistics: Vec<u8>,
    /// For each sort key: the column's index, whether it is descending, and whether NULLs come first.
    ordering: Vec<(usize, bool, bool)>,
}

impl StatisticsRecord {
    /// `None` if the encoding would be lossy.
    fn of(meta: &FileMeta, schema: &Schema) -> Option<StatisticsRecord> {
        let file = protobuf::PartitionedFile { statistics: Some((&meta.statistics).into()), ..Default::default() };
        let keys = meta.ordering.iter().flat_map(|ordering| ordering.iter());
        let keys = keys.map(|key| Some((column_index(&key.expr)?, key.options.descending, key.options.nulls_first)));
        let record = StatisticsRecord { statistics: file.encode_to_vec(), ordering: keys.collect::<Option<_>>()? };
        let decoded = record.decode(schema)?;
        (decoded.statistics == meta.statistics && decoded.ordering == meta.ordering).then_some(record)
    }

    fn decode(&self, schema: &Schema) -> Option<FileMeta> {
        let file = protobuf::PartitionedFile::decode(&self.statistics[..]).ok()?;
        let statistics = Statistics::try_from(file.statistics.as_ref()?).ok()?;
        let mut keys = Vec::with_capacity(self.ordering.len());
        for &(index, descending, nulls_first) in &self.ordering {
            let column = Column::new(schema.fields().get(index)?.name(), index);
            keys.push(PhysicalSortExpr::new(Arc::new(column), SortOptions { descending, nulls_first }));
        }
        let is_complete = statistics.column_statistics.len() == schema.fields().len();
        is_complete.then(|| FileMeta::new(statistics).with_ordering(LexOrdering::new(keys)))
    }
}

//! CSV files as a table: finds the files, infers their columns, and plans scans.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::stats::Precision;
use datafusion::common::{Constraints, GetExt, Statistics, exec_datafusion_err, plan_err};
use datafusion::datasource::TableType;
use datafusion::datasource::file_format::FileFormat;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::logical_expr::dml::InsertOp;
use datafusion::logical_expr::{CreateExternalTable, Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::ExecutionPlan;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use starling_client::{Cluster, WeakCluster};
use starling_core::ids::NodeId;
use starling_runtime::task::{Call, ClientError};

use starling_frame_common::FrameError;

use super::CsvTableError;
use super::bad_files::BadCsvFiles;
use super::boundaries::{SplitPoints, find_split_points};
use super::exec::CsvScanExec;
use super::old_nodes::has_old_nodes;
use super::options::{Compression, CsvReadOptions, Format};
use super::partitioning::{
    FileLocation, FilePart, RemoteObject, TableFile, TableSpec, distribute_ranges, partition_value,
};
use super::sample_cache::{CACHED_BYTES_MIN, SampleCache, SampleKey, fingerprint_file};
use super::sampler::Sampler;
use super::schema_merge::{self, Header, UntypedColumn, UntypedColumns};
use super::source;
use super::stray_quotes::QuotedNewlines;
use super::strict;
use super::tasks::{self, Sample};
use super::type_inference::ColumnContent;
use crate::async_methods::forward;
use crate::files::group_by_placement;
use crate::notes::warn;
use crate::read::decompress;
use crate::read::hive::{self, PartitionPath};
use crate::read::tables::{
    Declaration, ExactFile, Insertion, as_declared, check_skipped_files, is_hidden, list_location, relative_path,
    string_columns,
};
use crate::session::Frames;
use starling_bag::csv_files::{CsvError, FileStamp};
use starling_files::MeshFile;
use starling_files::paths::absolute;

/// The number of files that are inspected concurrently.
const FILE_CONCURRENCY: usize = 64;

/// With a limit of up to this many rows, a query reads the files from their start, unsplit and in one partition.
const SMALL_LIMIT_ROWS: usize = 10_000;

/// A table of CSV files.
pub struct CsvTable {
    /// The client's session owns the table, so the table must not keep the client alive.
    cluster: WeakCluster,
    /// The files as they were last found.
    spec: Mutex<Arc<TableSpec>>,
    schema: SchemaRef,
    paths: Vec<String>,
    /// The options for finding and reading the files, with the inferred columns.
    options: CsvReadOptions,
    /// The number of records sampled from each file.
    records: usize,
    /// The header that files must have when they are found again. `None` if the user allows any.
    header: Option<Header>,
    untyped: UntypedColumns,
    /// The files that were left out when the files were last found.
    bad_files: Mutex<BadCsvFiles>,
    warnings: Mutex<Vec<String>>,
    /// True if rows may have been inserted since the files were last found.
    has_inserts: AtomicBool,
    declaration: Declaration,
    /// The format and the columns of inserted rows, if a statement made the table.
    insert_format: Option<(Arc<dyn FileFormat>, SchemaRef)>,
}

/// What [`CsvTable::find`] finds.
struct FoundFiles {
    spec: TableSpec,
    /// The header of the first file.
    header: Option<Header>,
    untyped: UntypedColumns,
    bad_files: BadCsvFiles,
    notes: Vec<String>,
}

impl fmt::Debug for CsvTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CsvTable").field("files", &self.spec().files.len()).finish_non_exhaustive()
    }
}

impl CsvTable {
    /// Creates a table over the files at these paths, directories, patterns or URLs. Workers find local files and
    /// sample them. Split points are computed on the first scan.
    ///
    /// # Errors
    /// [`FrameError::Csv`] if there are no files, or their columns cannot be combined.
    pub async fn open(
        cluster: &Cluster,
        paths: Vec<String>,
        options: CsvReadOptions,
    ) -> Result<Arc<CsvTable>, FrameError> {
        Ok(Arc::new(CsvTable::try_open(cluster, paths, options).await?))
    }

    pub(super) async fn try_open(
        cluster: &Cluster,
        paths: Vec<String>,
        options: CsvReadOptions,
    ) -> Result<CsvTable, CsvTableError> {
        // With a schema no types have to be inferred.
        let records = if options.schema.is_some() { 0 } else { options.schema_infer_max_rec };
        let FoundFiles { spec, header, untyped, bad_files, notes } =
            CsvTable::find(cluster, &paths, &options, records, None).await?;
        let header = header.filter(|_| options.has_header && !options.union_by_name);
        notes.iter().cloned().for_each(warn);
        let (columns, partitions) = spec.schema.fields().split_at(spec.file_columns);
        let columns = Schema::new_with_metadata(columns.to_vec(), spec.schema.metadata().clone());
        let partitions = partitions.iter().map(|field| (field.name().clone(), field.data_type().clone()));
        let options = CsvReadOptions {
            partition_columns: Some(partitions.collect()),
            // Later files may have their columns in another order.
            union_by_name: options.union_by_name || options.schema.is_none(),
            schema: Some(Arc::new(columns)),
            ..options
        };
        Ok(CsvTable {
            paths,
            records,
            header,
            untyped,
            bad_files: Mutex::new(bad_files),
            warnings: Mutex::new(notes),
            ..CsvTable::of_spec(cluster, spec, options)
        })
    }

    /// A table of exactly these files, with the columns of `schema` by position, and the [strict rules](strict).
    pub(crate) async fn strict(
        cluster: &Cluster,
        files: Vec<ExactFile>,
        schema: SchemaRef,
        delimiter: u8,
        nulls: &[String],
    ) -> Result<CsvTable, CsvTableError> {
        let options = CsvReadOptions {
            delimiter,
            find_delimiter: false,
            encoding: Some("utf-8".to_owned()),
            null_values: nulls.to_vec(),
            ..CsvReadOptions::default()
        };
        let format = Format { is_strict: true, ..Format::of(&options)? };
        let listed_files: Vec<ListedCsvFile> = files.into_iter().map(ListedCsvFile::of_exact).collect();
        let headers = sample_all(cluster, &listed_files, &format, &options, 0).await?;
        let (columns, mut files) = (schema.fields().len(), Vec::with_capacity(listed_files.len()));
        for (ListedCsvFile { location, .. }, header) in listed_files.into_iter().zip(&headers) {
            files.push(TableFile {
                compression: compression(&location, &options),
                dialect: strict::checked_dialect(location.name(), header, &headers[0], &format, columns)?,
                location,
                data_start: header.data_start,
                columns,
                commas: Vec::new(),
                mapping: None,
                partition_values: Vec::new(),
                rejects_merged_rows: false,
            });
        }
        Ok(CsvTable::of_spec(cluster, TableSpec { format, schema, file_columns: columns, files }, options))
    }

    fn of_spec(cluster: &Cluster, spec: TableSpec, options: CsvReadOptions) -> CsvTable {
        CsvTable {
            cluster: cluster.downgrade(),
            schema: Arc::clone(&spec.schema),
            spec: Mutex::new(Arc::new(spec)),
            paths: Vec::new(),
            options,
            records: 0,
            header: None,
            untyped: UntypedColumns::new(),
            bad_files: Mutex::default(),
            warnings: Mutex::default(),
            has_inserts: AtomicBool::new(false),
            declaration: Declaration::default(),
            insert_format: None,
        }
    }

    /// The table as this statement declares it.
    pub(super) fn with_declaration(self, command: &CreateExternalTable, format: Arc<dyn FileFormat>) -> CsvTable {
        let schema = Arc::new(Schema::new(as_declared(command, self.schema.fields())));
        CsvTable { declaration: Declaration::of(command), insert_format: Some((format, schema)), ..self }
    }

    /// Lists the current files, and samples `records` records of each. `original` is the header with which the
    /// table was opened, if rows have been inserted since.
    async fn find(
        cluster: &Cluster,
        paths: &[String],
        options: &CsvReadOptions,
        records: usize,
        original: Option<&Header>,
    ) -> Result<FoundFiles, CsvTableError> {
        let mut format = Format::of(options)?;
        format.has_old_nodes = has_old_nodes(cluster).boxed().await;
        let mut listed_files = Vec::new();
        for path in paths {
            listed_files.extend(find(cluster, path, options).await?);
        }
        let bad_files = BadCsvFiles::remove_from(&mut listed_files, cluster, &format, options).await?;
        let samples = sample_all(cluster, &listed_files, &format, options, records).await?;
        // Empty files have no rows, and do not show their columns.
        let first = listed_files.first().map(|file| file.location.name());
        let (listed_files, samples): (Vec<ListedCsvFile>, Vec<Sample>) =
            listed_files.into_iter().zip(samples).filter(|(_, sample)| !sample.columns.is_empty()).unzip();
        if let Some(path) =
            first.filter(|_| listed_files.is_empty() && (options.schema.is_none() || options.has_header))
        {
            return Err(CsvError::Empty { path }.into());
        }
        let is_explicit = |column: &String| options.types.iter().any(|(name, _)| name == column);
        let notes = samples.iter().flat_map(|sample| &sample.notes).filter(|(column, _)| !is_explicit(column));
        let mut notes: Vec<String> = notes.map(|(_, note)| note.clone()).collect();
        let columns = schema_merge::merge_columns(&listed_files, &samples, options, original, &mut notes)?;
        let header = Header::of_first(&listed_files, &samples);
        let mut partition_columns = partition_columns(&listed_files, options)?;
        let paths: Vec<PartitionPath> = listed_files.iter().map(|file| file.partitions.clone()).collect();
        let file_columns = hive::resolve_stored(&columns.schema, &mut partition_columns, &paths);
        let columns = columns.project(&file_columns);
        // Workers of 0.5.0 ignore these checks, and a result must not depend on which worker reads a part.
        let may_reject_merged_rows = !options.allow_merged_rows && !format.has_old_nodes;
        if options.schema.is_none() && !format.has_old_nodes {
            let numbers = columns.schema.fields().iter().filter(|field| field.data_type().is_numeric());
            let inferred = numbers.map(|field| field.name()).filter(|name| !is_explicit(name));
            format.inferred_numbers = inferred.cloned().collect();
        }
        let mut fields: Vec<Arc<Field>> = columns.schema.fields().iter().cloned().collect();
        fields.extend(partition_columns.iter().map(|(name, kind)| Arc::new(Field::new(name, kind.clone(), true))));
        let files = listed_files
            .into_iter()
            .zip(samples)
            .zip(columns.mappings)
            .map(|((file, sample), mapping)| {
                let partition_values = partition_columns
                    .iter()
                    .map(|(name, _)| file.partitions.get(name).flatten().map(str::to_owned))
                    .collect();
                TableFile {
                    compression: compression(&file.location, options),
                    location: file.location,
                    dialect: sample.dialect,
                    data_start: sample.data_start,
                    columns: sample.columns.len(),
                    commas: sample.commas,
                    mapping,
                    partition_values,
                    rejects_merged_rows: may_reject_merged_rows && sample.findings.newlines != QuotedNewlines::InValues,
                }
            })
            .collect();
        let spec = TableSpec {
            format,
            file_columns: columns.schema.fields().len(),
            schema: Arc::new(Schema::new_with_metadata(fields, columns.schema.metadata().clone())),
            files,
        };
        for file in &spec.files {
            for ((name, kind), value) in partition_columns.iter().zip(&file.partition_values) {
                partition_value(&file.location, name, kind, value.clone())?;
            }
        }
        Ok(FoundFiles { spec, header, untyped: columns.untyped, bad_files, notes })
    }

    /// The columns that are text only because no other type could be inferred, with their names.
    pub(crate) fn untyped_columns(&self) -> impl Iterator<Item = (&String, &UntypedColumn)> {
        self.untyped.iter()
    }

    fn spec(&self) -> Arc<TableSpec> {
        Arc::clone(&self.spec.lock())
    }

    /// The table's files. They are searched again if rows may have been inserted.
    async fn current_spec(&self, cluster: &Cluster) -> Result<Arc<TableSpec>> {
        if !self.has_inserts.load(Ordering::Relaxed) {
            return Ok(self.spec());
        }
        let found = CsvTable::find(cluster, &self.paths, &self.options, self.records, self.header.as_ref()).await?;
        *self.bad_files.lock() = found.bad_files;
        let format = self.spec().format.clone();
        let spec = Arc::new(TableSpec { format, schema: Arc::clone(&self.schema), ..found.spec });
        *self.spec.lock() = Arc::clone(&spec);
        Ok(spec)
    }

    /// The location to which inserted rows go.
    fn url(&self) -> Result<ListingTableUrl> {
        let [path] = &self.paths[..] else {
            return plan_err!("cannot insert into a table with several locations: use a table of one directory");
        };
        if path.contains(['*', '?', '[']) {
            return plan_err!("cannot insert into a table of the pattern {path}: use a table of one directory");
        }
        let local = path.strip_prefix("file://").unwrap_or(path);
        let is_file = |location: &FileLocation| match location {
            FileLocation::Local(stamp) => stamp.path == absolute(local),
            FileLocation::Remote(_) => location.name() == starling_files::paths::without_references(path),
        };
        match self.spec().files.iter().any(|file| is_file(&file.location)) {
            true => ListingTableUrl::parse(path),
            false => ListingTableUrl::parse(format!("{}/", path.trim_end_matches('/'))),
        }
    }

    fn partition_fields(&self) -> &[Arc<Field>] {
        &self.schema.fields()[self.spec().file_columns..]
    }

    /// The table without the files that the filters exclude by their directories.
    fn prune(&self, state: &dyn Session, spec: Arc<TableSpec>, filters: &[Expr]) -> Result<Arc<TableSpec>> {
        if filters.is_empty() {
            return Ok(spec);
        }
        let (mut spec, columns) = (Arc::unwrap_or_clone(spec), self.partition_fields());
        hive::prune(state, columns, filters, &mut spec.files, |file, column| {
            hive::parse_value(file.partition_values[column].as_deref(), columns[column].data_type())
        })?;
        Ok(Arc::new(spec))
    }

    /// The extension for new files. It is that of the existing files, by which the table finds them.
    fn extension(&self) -> String {
        let extension = match self.options.file_extension.trim_start_matches('.') {
            "" => "csv",
            extension => extension,
        };
        let compression = self.options.compression.map_or_else(String::new, |compression| compression.get_ext());
        format!("{extension}{compression}")
    }

    /// The paths or URLs of the files.
    pub fn paths(&self) -> Vec<String> {
        self.spec().files.iter().map(|file| file.location.name()).collect()
    }

    /// The size of all files in bytes.
    pub fn nbytes(&self) -> u64 {
        nbytes(&self.spec())
    }

    /// Warnings, such as about files that could not be read in parallel.
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.lock().clone()
    }

    async fn plan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<CsvScanExec> {
        let (context, partitions) = (&state.task_ctx(), state.config().target_partitions());
        let cluster = self.cluster.upgrade();
        let cluster = cluster.ok_or_else(|| exec_datafusion_err!("the table's client has been shut down"))?;
        let spec = self.prune(state, self.current_spec(&cluster).await?, filters)?;
        let bad_files = self.bad_files.lock().clone();
        bad_files.report(state, self.partition_fields(), filters)?;
        let files = &spec.files;
        let bytes_min = self.options.partition_bytes_min;
        let unsplit = Arc::<SplitPoints>::default();
        let may_split = partitions > 1 && state.config_options().optimizer.repartition_file_scans;
        let split_points = if !may_split || limit.is_some_and(|rows| rows <= SMALL_LIMIT_ROWS) {
            vec![unsplit; files.len()]
        } else {
            let mut lookups = Vec::with_capacity(files.len());
            for file in files {
                lookups.push(find_split_points(&cluster, context, file, bytes_min, self.options.reuse_cuts).boxed());
            }
            stream::iter(lookups).buffered(FILE_CONCURRENCY).try_collect().await?
        };
        self.warn(&split_points);
        let ranges = split_points.iter().zip(files).enumerate();
        let ranges: Vec<FilePart> = ranges
            .flat_map(|(number, (split_points, file))| {
                split_points.ranges(number, file.data_start, file.location.len())
            })
            .collect();
        let partitions_max = usize::try_from(nbytes(&spec) / bytes_min.max(1)).unwrap_or(usize::MAX).max(1);
        let partitions =
            if limit.is_some_and(|rows| rows <= SMALL_LIMIT_ROWS) { 1 } else { partitions.min(partitions_max) };
        let parts = split_by_placement(&cluster, &spec, distribute_ranges(ranges, partitions));
        CsvScanExec::new(spec, parts, projection.cloned(), limit)
    }

    fn warn(&self, split_points: &[Arc<SplitPoints>]) {
        let mut warnings = self.warnings.lock();
        for warning in split_points.iter().filter_map(|split_points| split_points.warning.as_ref()) {
            if !warnings.contains(warning) {
                warn(warning.clone());
                warnings.push(warning.clone());
            }
        }
    }

    async fn plan_insert(
        &self,
        state: &dyn Session,
        input: Arc<dyn ExecutionPlan>,
        op: InsertOp,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (format, schema) =
            self.insert_format.clone().unwrap_or_else(|| (Arc::new(self.options.format()), self.schema()));
        let (url, extension, partition_columns) = (self.url()?, self.extension(), self.partition_fields());
        let insertion = Insertion { url, format: &*format, extension, schema, partition_columns, order: None };
        let plan = insertion.plan(state, input, op).await?;
        self.has_inserts.store(true, Ordering::Relaxed);
        Ok(plan)
    }

    async fn plan_read(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(self.plan(state, projection, filters, limit).await?))
    }
}

/// The size of all files in bytes.
fn nbytes(spec: &TableSpec) -> u64 {
    spec.files.iter().map(|file| file.location.len()).sum()
}

/// Splits partitions whose files are on different nodes, so that one node has all files of each.
fn split_by_placement(cluster: &Cluster, spec: &TableSpec, partitions: Vec<Vec<FilePart>>) -> Vec<Vec<FilePart>> {
    let frames = Frames::of(cluster);
    let placement = |part: &FilePart| match &spec.files.get(part.file)?.location {
        FileLocation::Local(stamp) => frames.files().placement(&stamp.path),
        FileLocation::Remote(_) => None,
    };
    let placements = |part: FilePart| (placement(&part), part);
    let split = |parts: Vec<FilePart>| match parts.is_empty() {
        true => vec![parts],
        false => group_by_placement(parts.into_iter().map(placements)),
    };
    partitions.into_iter().flat_map(split).collect()
}

impl TableProvider for CsvTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn constraints(&self) -> Option<&Constraints> {
        Some(&self.declaration.constraints)
    }

    fn get_table_definition(&self) -> Option<&str> {
        self.declaration.definition.as_deref()
    }

    fn get_column_default(&self, column: &str) -> Option<&Expr> {
        self.declaration.column_defaults.get(column)
    }

    forward!(insert_into => CsvTable::plan_insert);

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    forward!(scan => CsvTable::plan_read);

    fn supports_filters_pushdown(&self, filters: &[&Expr]) -> Result<Vec<TableProviderFilterPushDown>> {
        let support = |filter: &&Expr| match hive::is_partition_filter(self.partition_fields(), filter) {
            true => TableProviderFilterPushDown::Exact,
            false => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(support).collect())
    }

    fn statistics(&self) -> Option<Statistics> {
        let mut statistics = Statistics::new_unknown(&self.schema);
        statistics.total_byte_size = Precision::Inexact(usize::try_from(self.nbytes()).unwrap_or(usize::MAX));
        Some(statistics)
    }
}

/// A file of the table, with the columns from its path.
pub(super) struct ListedCsvFile {
    pub(super) location: FileLocation,
    pub(super) partitions: PartitionPath,
}

impl ListedCsvFile {
    fn of_exact(file: ExactFile) -> ListedCsvFile {
        let location = match &file.on_disk {
            Some(on_disk) => local_location(on_disk),
            None => remote_location(&file.url, file.meta),
        };
        ListedCsvFile { location, partitions: PartitionPath::parse("") }
    }
}

fn local_location(file: &MeshFile) -> FileLocation {
    let modified = file.modified();
    let or_older = file.copies.iter().any(|copy| copy.modified != modified);
    FileLocation::Local(FileStamp { path: file.path.clone(), len: file.size(), modified, or_older })
}

fn remote_location(url: &ListingTableUrl, object: object_store::ObjectMeta) -> FileLocation {
    FileLocation::Remote(RemoteObject {
        store: url.object_store().as_str().to_owned(),
        path: object.location.as_ref().to_owned(),
        len: object.size,
        modified_ms: object.last_modified.timestamp_millis(),
        etag: object.e_tag,
    })
}

async fn find(cluster: &Cluster, path: &str, options: &CsvReadOptions) -> Result<Vec<ListedCsvFile>, CsvTableError> {
    let local = match path.split_once("://") {
        Some(("file", path)) => path,
        Some(_) => return find_objects(cluster, path, options).await,
        None => path,
    };
    let path = absolute(local);
    let listing = Frames::of(cluster).files().look_up(&path).await?;
    let is_pattern = path.contains(['*', '?', '[']) && listing.files.iter().all(|file| file.path != path);
    // The fixed part of a pattern ends at the last separator before the first wildcard.
    let literal_len = if is_pattern { path.find(['*', '?', '[']).unwrap_or(path.len()) } else { path.len() };
    let is_directory = listing.is_directory && !is_pattern;
    let root = if is_directory { path.len() } else { path[..literal_len].rfind('/').map_or(0, |index| index + 1) };
    let is_table_file = |file: &&MeshFile| {
        let subpath = file.path.get(root..).unwrap_or_default();
        match is_directory {
            true => !is_hidden(subpath, "") && tasks::has_extension(subpath, &options.file_extension),
            false => !is_pattern || !is_hidden(subpath, &path[root..]),
        }
    };
    let files = listing.files.iter().filter(is_table_file).map(|file| ListedCsvFile {
        location: local_location(file),
        partitions: PartitionPath::parse(file.path.get(root..).unwrap_or_default()),
    });
    let files: Vec<ListedCsvFile> = files.collect();
    if files.is_empty() {
        let path = path.trim_end_matches('/');
        return Err(CsvError::NotFound { pattern: format!("{path}/**/*{}", options.file_extension) }.into());
    }
    if is_directory && !options.ignore_other_extensions {
        let skipped = listing.files.iter().filter(|file| !is_table_file(file));
        let visible = skipped.filter_map(|file| file.path.get(root..)).filter(|subpath| !is_hidden(subpath, ""));
        let names = visible.filter_map(|subpath| subpath.rsplit('/').next());
        check_skipped_files(&path, names, &[&options.file_extension])?;
    }
    Ok(files)
}

/// Restricts a call to the nodes that have the file.
pub(super) fn on_file_holders<R>(cluster: &Cluster, call: Call<R>, file: &FileStamp) -> Call<R> {
    match Frames::of(cluster).files().placement(&file.path) {
        Some(nodes) => call.workers(nodes.iter().map(NodeId::hex)),
        None => call,
    }
}

async fn find_objects(
    cluster: &Cluster,
    url: &str,
    options: &CsvReadOptions,
) -> Result<Vec<ListedCsvFile>, CsvTableError> {
    let to_error = |source| CsvTableError::Store { url: url.to_owned(), source };
    // In an HTTP URL a `?` begins the query.
    let wildcards: &[char] = if url.starts_with("http") { &['*', '['] } else { &['*', '[', '?'] };
    let listing_url = match url.find(wildcards).and_then(|index| url[..index].rfind('/')) {
        None => ListingTableUrl::parse(url),
        Some(slash) => ListingTableUrl::parse(&url[..=slash]).and_then(|base| base.with_glob(&url[slash + 1..])),
    };
    let listing_url = listing_url.map_err(to_error)?;
    let state = Frames::of(cluster).context().state();
    let store = state.runtime_env().object_store(&listing_url).map_err(to_error)?;
    let name_filter =
        |name: &str| listing_url.get_glob().is_some() || tasks::has_extension(name, &options.file_extension);
    let listing = list_location(state.config(), &*store, &listing_url, None, &name_filter).await.map_err(to_error)?;
    if listing.files.is_empty() {
        return Err(CsvError::NotFound { pattern: url.to_owned() }.into());
    }
    if !options.ignore_other_extensions {
        check_skipped_files(url, listing.skipped.iter().map(String::as_str), &[&options.file_extension])?;
    }
    let to_file = |object: object_store::ObjectMeta| {
        let partitions = PartitionPath::parse(relative_path(&listing_url, &object));
        ListedCsvFile { location: remote_location(&listing_url, object), partitions }
    };
    Ok(listing.files.into_iter().map(to_file).collect())
}

pub(super) fn compression(location: &FileLocation, options: &CsvReadOptions) -> Compression {
    options.compression.map_or_else(|| Compression::of_name(&location.name()), Compression::of)
}

async fn sample_all(
    cluster: &Cluster,
    files: &[ListedCsvFile],
    format: &Format,
    options: &CsvReadOptions,
    records: usize,
) -> Result<Vec<Sample>, CsvTableError> {
    let context = Frames::of(cluster).context().task_ctx();
    let mut samples = Vec::with_capacity(files.len());
    for file in files {
        samples.push(sample_cached(cluster, &context, file, format, options, records).boxed());
    }
    stream::iter(samples).buffered(FILE_CONCURRENCY).try_collect().await
}

async fn sample_cached(
    cluster: &Cluster,
    context: &TaskContext,
    file: &ListedCsvFile,
    format: &Format,
    options: &CsvReadOptions,
    records: usize,
) -> Result<Sample, CsvTableError> {
    let compression = compression(&file.location, options);
    if file.location.len() == 0 {
        return Ok(Sample::default());
    }
    let cache = cluster.extension(SampleCache::default);
    let is_cached = options.reuse_cuts && file.location.len() >= CACHED_BYTES_MIN;
    let fingerprint = match &file.location {
        FileLocation::Local(stamp) if is_cached => {
            let task = fingerprint_file::task(stamp.clone());
            Some(cluster.submit(on_file_holders(cluster, task, stamp)).result().await?)
        }
        _ => None,
    };
    let key = SampleKey { location: file.location.clone(), fingerprint, format: format.clone(), compression, records };
    if is_cached && let Some(sample) = cache.get(&key) {
        return Ok(sample);
    }
    let sample = match &file.location {
        FileLocation::Local(stamp) => sample_on_worker(cluster, stamp, compression, format, records).await?,
        FileLocation::Remote(object) => sample_object(context, object, compression, format, records).await?,
    };
    if is_cached {
        cache.put(key, &sample);
    }
    Ok(sample)
}

async fn sample_on_worker(
    cluster: &Cluster,
    file: &FileStamp,
    compression: Compression,
    format: &Format,
    records: usize,
) -> Result<Sample, ClientError> {
    if format.has_old_nodes || format.is_strict {
        let task = tasks::sample_file::task(file.clone(), format.clone(), compression, records);
        return cluster.submit(on_file_holders(cluster, task, file)).result().await;
    }
    let task = tasks::inspect_file::task(file.clone(), format.clone(), compression, records);
    let (sample, findings) = cluster.submit(on_file_holders(cluster, task, file)).result().await?;
    Ok(Sample { findings, ..sample })
}

/// Samples the start of an object, reading more until there are enough records. If a column has no values in
/// them, the rest of the downloaded text is sampled too.
async fn sample_object(
    context: &TaskContext,
    object: &RemoteObject,
    compression: Compression,
    format: &Format,
    records: usize,
) -> Result<Sample, CsvTableError> {
    let name = FileLocation::Remote(object.clone()).name();
    let to_error = |source| CsvTableError::Store { url: name.clone(), source };
    let chunks = source::read_object(context, object, None).await.map_err(to_error)?;
    let mut chunks = decompress::decompress_stream(compression.file_type(), name.clone(), chunks).map_err(to_error)?;
    let mut bytes: Vec<u8> = Vec::new();
    let mut target_bytes = 1 << 20;
    loop {
        let mut at_end = true;
        while let Some(chunk) = chunks.try_next().await.map_err(to_error)? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() >= target_bytes {
                at_end = false;
                break;
            }
        }
        // The last record may be cut off, so it is left out.
        let complete_lines = if at_end { bytes.as_slice() } else { whole_lines(&bytes) };
        let read = |late_records| {
            Sampler::read(Box::new(complete_lines), &name, format, records, late_records).map(Sampler::finish)
        };
        match read(0) {
            Ok(mut sample) if at_end || !sample.is_whole => {
                if records > 0 && !sample.is_whole && sample.findings.contents.contains(&ColumnContent::Missing) {
                    sample = read(usize::MAX)?;
                }
                sample.findings.is_complete &= at_end;
                return Ok(sample);
            }
            Err(error) if at_end => return Err(error),
            _ => target_bytes = bytes.len() * 2,
        }
    }
}

/// The text up to the last newline, which may have two bytes.
fn whole_lines(bytes: &[u8]) -> &[u8] {
    let end = memchr::memrchr(b'\n', bytes).map_or(0, |last| last + 1);
    let end = if bytes.get(end) == Some(&0) { end + 1 } else { end };
    bytes.get(..end).unwrap_or_default()
}

/// The columns that come from the files' paths.
fn partition_columns(
    listed_files: &[ListedCsvFile],
    options: &CsvReadOptions,
) -> Result<Vec<(String, DataType)>, CsvTableError> {
    let columns = match (&options.partition_columns, listed_files.first()) {
        (Some(columns), _) => columns.clone(),
        (None, Some(first)) => string_columns(first.partitions.keys()),
        (None, None) => Vec::new(),
    };
    for file in listed_files {
        if columns.iter().any(|(name, _)| file.partitions.get(name).is_none()) {
            let expected = columns.iter().map(|(name, _)| name.clone()).collect();
            return Err(CsvTableError::PartitionColumns { path: file.location.name(), expected });
        }
    }
    Ok(columns)
}

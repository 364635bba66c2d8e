//! Overwrite protection for `COPY ... TO` a directory and `DataFrame::write_*`. A reader of the directory would mix
//! existing files with the new ones, so the client checks for them before anything is computed. Files that are to be
//! replaced are removed once the new ones are complete.
//!
//! A single file is always replaced, and `INSERT INTO` adds to the existing files.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::common::plan_err;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::datasource::physical_plan::FileSinkConfig;
use datafusion::datasource::sink::DataSinkExec;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::dml::CopyTo;
use datafusion::logical_expr::{Analyze, Explain, LogicalPlan};
use datafusion::physical_plan::analyze::AnalyzeExec;
use datafusion::physical_plan::scalar_subquery::ScalarSubqueryExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, replace_children_if_necessary,
};
use datafusion::prelude::DataFrame;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use starling_client::{Cluster, WeakCluster};
use starling_lake::LakeFormat;
use starling_macros::task;

use super::replaced_partitions::{ReplacedPartitions, has_layout};
use super::{copy_context, with_config};
use crate::exec::mesh_exec::MeshSession;
use crate::exec::node;
use crate::plan::node_macros::unary_node_methods;
use crate::read::hive::PartitionPath;
use crate::read::tables::{FileKind, TableFormat, enclosing_lake_format, is_hidden};
use starling_files::output_commit::{ByNode, remove_all, wait_for_dropped_writes};
use starling_files::stores::walk_folders;
use starling_files::{self, FilesError};

/// The name of the option of `COPY`.
const OPTION: &str = "existing_files";

const OLD_FILES_LEFT: &str = "all new files are in place, but old ones could not be removed, and would be read with \
                              them: write again once they can be removed";

/// The treatment of existing files in the directory that a frame is written to, if they would be read with the new
/// ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ExistingFiles {
    /// The write fails, and the existing files stay.
    #[default]
    Refuse,
    /// The new files replace those that earlier writes left.
    Replace,
    /// The new files are added to the existing ones.
    Append,
    /// The new files replace those that earlier writes left in the same partition directories. Partitions that get no
    /// rows stay as they are. A write without partition columns fails.
    ReplacePartitions,
}

impl FromStr for ExistingFiles {
    type Err = DataFusionError;

    fn from_str(text: &str) -> Result<ExistingFiles> {
        match text.trim().to_ascii_lowercase().as_str() {
            "refuse" => Ok(ExistingFiles::Refuse),
            "replace" => Ok(ExistingFiles::Replace),
            "replace_partitions" => Ok(ExistingFiles::ReplacePartitions),
            "append" => Ok(ExistingFiles::Append),
            _ => plan_err!("{OPTION} is {text}; it may be refuse, replace, replace_partitions or append"),
        }
    }
}

/// Options for writing a frame to files.
pub trait WriteExt {
    /// Sets the treatment of files that an earlier `write_parquet`, `write_csv` or `write_json` left in the same
    /// directory. By default the write fails.
    ///
    /// ```no_run
    /// # use starling_frame::{ExistingFiles, FrameError, Frames, WriteExt};
    /// # use datafusion::dataframe::DataFrameWriteOptions;
    /// # async fn run(frames: Frames) -> Result<(), FrameError> {
    /// let totals = frames.sql("SELECT * FROM totals").await?;
    /// totals.existing_files(ExistingFiles::Replace).write_parquet("out/", DataFrameWriteOptions::new(), None).await?;
    /// # Ok(())
    /// # }
    /// ```
    fn existing_files(self, existing: ExistingFiles) -> Self;
}

impl WriteExt for DataFrame {
    fn existing_files(self, existing: ExistingFiles) -> DataFrame {
        let (mut state, plan) = self.into_parts();
        state.config_mut().set_extension(Arc::new(existing));
        DataFrame::new(state, plan)
    }
}

/// The reason why a write is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum TargetError {
    #[error(
        "{location} holds {format} files already ({count}, such as {first}), and a query of it would read them with \
         the new ones. Replace them: OPTIONS ({OPTION} replace) in COPY, existing_files(ExistingFiles::Replace) \
         before write_{format}; or write to another directory; or add to them with INSERT INTO"
    )]
    Occupied { location: String, count: usize, format: TableFormat, first: String },
    #[error(
        "{location} holds {format} files already ({count}, such as {first}), and a query of it would read them with \
         the new ones. Replace only the partitions that get rows: OPTIONS ({OPTION} replace_partitions) in COPY, \
         existing_files(ExistingFiles::ReplacePartitions) before write_{format}. The value replace deletes all other \
         partitions too, and append keeps all files"
    )]
    OccupiedPartitions { location: String, count: usize, format: TableFormat, first: String },
    #[error(
        "{OPTION} replace_partitions needs partition columns: add PARTITIONED BY, or replace the whole directory with \
         {OPTION} replace"
    )]
    Unpartitioned,
    #[error(
        "{path} would be read with the new files, but is not in a partition by exactly ({columns}): use the table's \
         partition columns, or move the file away"
    )]
    OtherLayout { path: String, columns: String },
    #[error(
        "{path} would be read with the new files, and is not replaced because Starling did not write it: move it \
         away, or write to another directory"
    )]
    Foreign { path: String },
    #[error("{location} belongs to a table of {format}, which is read-only: write to another directory")]
    Lake { location: String, format: LakeFormat },
}

/// Finds the existing files for a `COPY` that is about to run. Returns its plan without our option, and the files to
/// replace; `None` for other plans.
pub(crate) async fn check_target(
    plan: &LogicalPlan,
    session: &dyn Session,
) -> Result<Option<(LogicalPlan, Option<ReplacedFiles>)>> {
    Ok(match plan {
        LogicalPlan::Copy(copy) => {
            let (copy, existing) = without_option(copy)?;
            let replaced = files_to_replace(&copy, existing, session).await?;
            Some((LogicalPlan::Copy(copy), replaced))
        }
        LogicalPlan::Analyze(analyze) => {
            Box::pin(check_target(&analyze.input, session)).await?.map(|(input, replaced)| {
                let analyze = Analyze { input: Arc::new(input), ..analyze.clone() };
                (LogicalPlan::Analyze(analyze), replaced)
            })
        }
        _ => None,
    })
}

/// The plan of an `EXPLAIN COPY` without our option; `None` for other plans.
pub(crate) fn strip_option_from_explain(plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
    let LogicalPlan::Explain(explain) = plan else { return Ok(None) };
    let LogicalPlan::Copy(copy) = &*explain.plan else { return Ok(None) };
    let copy = Arc::new(LogicalPlan::Copy(without_option(copy)?.0));
    Ok(Some(LogicalPlan::Explain(Explain { plan: copy, ..explain.clone() })))
}

fn without_option(copy: &CopyTo) -> Result<(CopyTo, Option<ExistingFiles>)> {
    let mut copy = copy.clone();
    let existing = copy.options.remove(&format!("format.{OPTION}"));
    Ok((copy, existing.map(|text| text.parse()).transpose()?))
}

/// The existing files that are removed once the new ones are complete.
#[derive(Clone, Debug)]
pub(crate) struct ReplacedFiles {
    cluster: WeakCluster,
    /// Files on the disks of nodes.
    files: ByNode<String>,
    /// Objects in the store.
    objects: Vec<Path>,
    store: TargetStore,
    /// The path of the target in its store.
    directory: Path,
    /// Set if only the files in partitions that get rows are removed.
    partitions: Option<ReplacedPartitions>,
}

/// How the store of the target is accessed.
#[derive(Clone, Debug)]
enum TargetStore {
    /// Directly by the client.
    Client(Arc<dyn ObjectStore>),
    /// Through tasks on the workers, by the store's URL. The client may have no access.
    Workers(String),
}

impl TargetStore {
    async fn list(&self, cluster: &Cluster, prefix: &Path, is_hdfs: bool) -> Result<Vec<Path>> {
        match self {
            TargetStore::Client(store) => list_objects(store, prefix, is_hdfs).await,
            TargetStore::Workers(url) => {
                let listed = cluster.submit(objects_below::task(url.clone(), prefix.to_string())).result().await;
                let listed = listed.map_err(|error| DataFusionError::External(Box::new(error)))?;
                listed.iter().map(|path| Ok(Path::parse(path)?)).collect()
            }
        }
    }

    async fn remove(&self, cluster: &Cluster, objects: &[Path]) -> Result<()> {
        match self {
            TargetStore::Client(store) => remove_from(store, objects).await,
            TargetStore::Workers(url) => {
                let paths: Vec<String> = objects.iter().map(Path::to_string).collect();
                let removed = cluster.submit(remove_objects::task(url.clone(), paths)).result().await;
                removed.map_err(|error| DataFusionError::External(Box::new(error)))
            }
        }
    }
}

async fn list_objects(store: &Arc<dyn ObjectStore>, prefix: &Path, is_hdfs: bool) -> Result<Vec<Path>> {
    let may_matter =
        |folder: &Path| folder.filename().is_some_and(|name| !is_hidden(name, "") || LakeFormat::is_log_folder(name));
    let listing = if is_hdfs { walk_folders(&**store, prefix.clone(), may_matter) } else { store.list(Some(prefix)) };
    let objects: Vec<_> = listing.try_collect().await?;
    Ok(objects.into_iter().map(|object| object.location).collect())
}

async fn remove_from(store: &Arc<dyn ObjectStore>, objects: &[Path]) -> Result<()> {
    for path in objects {
        match store.delete(path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[task(crate = starling_runtime, json = false, module = "starling_collections::frame::existing")]
fn objects_below(store: String, prefix: String) -> Result<Vec<String>> {
    let is_hdfs = store.starts_with("hdfs:");
    let store = node::node_runtime_env()?.object_store(ObjectStoreUrl::parse(store)?)?;
    let prefix = Path::parse(prefix)?;
    let found = node::with_runtime(|runtime| runtime.block_on(list_objects(&store, &prefix, is_hdfs)))??;
    Ok(found.iter().map(Path::to_string).collect())
}

#[task(crate = starling_runtime, json = false, module = "starling_collections::frame::existing")]
fn remove_objects(store: String, paths: Vec<String>) -> Result<()> {
    let store = node::node_runtime_env()?.object_store(ObjectStoreUrl::parse(store)?)?;
    let paths = paths.iter().map(|path| Ok(Path::parse(path)?)).collect::<Result<Vec<_>>>()?;
    node::with_runtime(|runtime| runtime.block_on(remove_from(&store, &paths)))?
}

async fn files_to_replace(
    copy: &CopyTo,
    existing: Option<ExistingFiles>,
    session: &dyn Session,
) -> Result<Option<ReplacedFiles>> {
    let from_session = || session.config().get_extension::<ExistingFiles>().map(|existing| *existing);
    let existing = existing.or_else(from_session).unwrap_or_default();
    let is_partitioned = !copy.partition_by.is_empty();
    if existing == ExistingFiles::ReplacePartitions && !is_partitioned {
        return Err(target_error(TargetError::Unpartitioned));
    }
    let url = ListingTableUrl::parse(&copy.output_url)?;
    let is_file = match copy.options.get("single_file_output").map(|value| value.trim()) {
        _ if is_partitioned => false,
        Some(value) => value == "true",
        None => !url.is_collection() && url.file_extension().is_some(),
    };
    let extension = copy.file_type.get_ext();
    let (Some(format), false) = (TableFormat::of_extension(&extension), is_file) else { return Ok(None) };
    let Some(mesh_session) = session.config().get_extension::<MeshSession>() else { return Ok(None) };
    let lake_error = |format| target_error(TargetError::Lake { location: copy.output_url.clone(), format });
    // The client may have no access to remote stores. For those, the listing below detects a table's log.
    if url.scheme() == "file"
        && let Some(format) = enclosing_lake_format(&mesh_session.files, &url).await
    {
        return Err(lake_error(format));
    }
    if existing == ExistingFiles::Append {
        return Ok(None);
    }

    let cluster = mesh_session.cluster.upgrade();
    let cluster = cluster.ok_or_else(|| DataFusionError::External(Box::new(FilesError::Closed)))?;

    // The files of a cancelled write are about to be removed.
    wait_for_dropped_writes(&cluster, url.as_str()).await;

    // The client writes Arrow files, and to stores that only its session has. Tasks write everything else.
    let is_client_write = format == TableFormat::Arrow || mesh_session.files.is_registered(url.get_url());
    let is_local = url.scheme() == "file";
    let store = match url.scheme() {
        "file" => TargetStore::Client(Arc::new(LocalFileSystem::new())),
        // Web servers cannot list files.
        "http" | "https" => return Ok(None),
        scheme if starling_files::stores::is_writable(scheme) && !is_client_write => {
            TargetStore::Workers(url.object_store().as_str().to_owned())
        }
        _ => TargetStore::Client(session.runtime_env().object_store(&url)?),
    };
    let mut replaced = ReplacedFiles {
        cluster: mesh_session.cluster.clone(),
        files: ByNode::new(),
        objects: Vec::new(),
        store,
        directory: url.prefix().clone(),
        partitions: None,
    };
    let conflicts = |path: &Path| {
        !is_hidden(relative(path, url.prefix()), "")
            && path.filename().and_then(FileKind::of).is_some_and(|kind| kind.format() == format)
    };
    if !is_local || is_client_write {
        let listed = replaced.store.list(&cluster, url.prefix(), url.scheme() == "hdfs").await?;
        if let Some((format, _)) = listed.iter().find_map(LakeFormat::of_log_file) {
            return Err(lake_error(format));
        }
        replaced.objects = listed.into_iter().filter(conflicts).collect();
    }
    if is_local {
        let directory = LocalFileSystem::new().path_to_filesystem(url.prefix())?;
        replaced.files = list_on_nodes(&cluster, &directory.display().to_string(), conflicts).await?;
    }

    let root = if is_local { "/".to_owned() } else { url.object_store().to_string() };
    let mut paths = replaced.objects.clone();
    for path in replaced.files.values().flatten() {
        paths.push(Path::from_absolute_path(path)?);
    }
    paths.sort_unstable();
    paths.dedup();
    let Some(first) = paths.first() else { return Ok(None) };
    let shown = |path: &Path| format!("{root}{path}");
    let mut foreign = paths.iter().filter(|path| !path.filename().is_some_and(is_generated_name));
    match existing {
        ExistingFiles::Refuse => {
            let (location, count, first) = (copy.output_url.clone(), paths.len(), shown(first));
            return Err(target_error(if is_partitioned {
                TargetError::OccupiedPartitions { location, count, format, first }
            } else {
                TargetError::Occupied { location, count, format, first }
            }));
        }
        ExistingFiles::ReplacePartitions => {
            let directory = url.prefix();
            if let Some(path) = paths.iter().find(|path| !has_layout(relative(path, directory), &copy.partition_by)) {
                let columns = copy.partition_by.join(", ");
                return Err(target_error(TargetError::OtherLayout { path: shown(path), columns }));
            }
            let foreign = foreign.map(|path| (PartitionPath::parse(relative(path, directory)), shown(path)));
            replaced.partitions = Some(ReplacedPartitions::new(foreign.collect()));
        }
        ExistingFiles::Replace | ExistingFiles::Append => {
            if let Some(path) = foreign.next() {
                return Err(target_error(TargetError::Foreign { path: shown(path) }));
            }
        }
    }
    Ok(Some(replaced))
}

/// The path of a file below a directory.
fn relative<'a>(path: &'a Path, directory: &Path) -> &'a str {
    path.as_ref().strip_prefix(directory.as_ref()).unwrap_or_default().trim_start_matches('/')
}

pub(super) fn target_error(error: TargetError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

/// The existing files on the disks of nodes.
async fn list_on_nodes(
    cluster: &Cluster,
    directory: &str,
    conflicts: impl Fn(&Path) -> bool,
) -> Result<ByNode<String>> {
    let listing = starling_files::list(cluster, directory).await;
    let listing = listing.map_err(|error| DataFusionError::External(Box::new(error)))?;
    let mut by_node = ByNode::new();
    for file in &listing.files {
        if listing.is_directory && conflicts(&Path::from_absolute_path(&file.path)?) {
            for node in file.nodes() {
                by_node.entry(node.hex()).or_insert_with(Vec::new).push(file.path.clone());
            }
        }
    }
    Ok(by_node)
}

/// The marker before the extension of files that the client writes, whose names DataFusion chooses.
const NAME_MARKER: &str = "part";

/// True if a directory write generates such names: `part-00003-5f0c...9a.parquet` from a task, or
/// `1wXb...Qe_3.part.parquet` from the client. Its Arrow files have the mark only in partitions.
fn is_generated_name(name: &str) -> bool {
    let (stem, extensions) = name.split_once('.').unwrap_or((name, ""));
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if let Some((number, write_id)) = stem.strip_prefix("part-").and_then(|rest| rest.split_once('-')) {
        return is_digits(number) && write_id.len() == 16 && write_id.bytes().all(|byte| byte.is_ascii_hexdigit());
    }
    let (write_id, number) = stem.split_once('_').unwrap_or((stem, "0"));
    let is_marked = extensions.starts_with(&format!("{NAME_MARKER}.")) || extensions == "arrow" && stem.contains('_');
    is_marked && write_id.len() == 16 && write_id.bytes().all(|byte| byte.is_ascii_alphanumeric()) && is_digits(number)
}

/// The path of a file with the marker before its only extension.
pub(super) fn with_name_marker(path: &str) -> String {
    path.rsplit_once('.')
        .map_or_else(|| path.to_owned(), |(stem, extension)| format!("{stem}.{NAME_MARKER}.{extension}"))
}

/// Marks the names of the files, if the client writes them.
fn mark_file_names(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    if plan.is::<ScalarSubqueryExec>() {
        // This node stands above the write, and holds the subqueries of its query.
        let children = plan.children().into_iter().map(|child| mark_file_names(Arc::clone(child)));
        return replace_children_if_necessary(Arc::clone(&plan), children.collect::<Result<_>>()?);
    }
    let Some(sink) = plan.downcast_ref::<DataSinkExec>() else { return Ok(plan) };
    let mark = |config: &mut FileSinkConfig| config.file_extension = format!("{NAME_MARKER}.{}", config.file_extension);
    match with_config(sink.sink(), mark) {
        Ok(marked) => Ok(Arc::new(DataSinkExec::new(Arc::clone(sink.input()), marked, sink.sort_order().clone()))),
        Err(_) => Ok(plan),
    }
}

impl ReplacedFiles {
    /// Forgets the files in partitions that have got no rows.
    fn spare_other_partitions(&mut self) {
        let Some(partitions) = &self.partitions else { return };
        let is_replaced = |path: &Path| partitions.is_written(relative(path, &self.directory));
        self.objects.retain(is_replaced);
        self.files.retain(|_, paths| {
            paths.retain(|path| Path::from_absolute_path(path).is_ok_and(|path| is_replaced(&path)));
            !paths.is_empty()
        });
    }

    async fn remove(mut self) -> Result<()> {
        self.spare_other_partitions();
        let cluster = self.cluster.upgrade();
        let cluster = cluster.ok_or_else(|| DataFusionError::External(Box::new(FilesError::Closed)))?;
        if !self.files.is_empty() {
            remove_all(&cluster, self.files).await.map_err(|error| DataFusionError::External(Box::new(error)))?;
        }
        if !self.objects.is_empty() {
            self.store.remove(&cluster, &self.objects).await?;
        }
        Ok(())
    }
}

/// The plan of a `COPY` that removes `replaced` once its new files are complete.
pub(crate) fn with_replacement(
    plan: Arc<dyn ExecutionPlan>,
    replaced: Option<ReplacedFiles>,
) -> Result<Arc<dyn ExecutionPlan>> {
    if plan.is::<AnalyzeExec>() {
        let children = plan.children().into_iter().map(|child| with_replacement(Arc::clone(child), replaced.clone()));
        return replace_children_if_necessary(Arc::clone(&plan), children.collect::<Result<_>>()?);
    }
    let input = mark_file_names(plan)?;
    Ok(match replaced {
        Some(replaced) => Arc::new(ReplaceExec { input, replaced }),
        None => input,
    })
}

/// Writes files, and then removes those that they replace.
#[derive(Debug)]
struct ReplaceExec {
    input: Arc<dyn ExecutionPlan>,
    replaced: ReplacedFiles,
}

impl ReplaceExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(ReplaceExec { input, replaced: self.replaced.clone() }))
    }
}

impl DisplayAs for ReplaceExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files: BTreeSet<&String> = self.replaced.files.values().flatten().collect();
        let scope = if self.replaced.partitions.is_some() { ", only in written partitions" } else { "" };
        write!(f, "ReplaceExec: files={}{scope}", files.len() + self.replaced.objects.len())
    }
}

impl ExecutionPlan for ReplaceExec {
    fn name(&self) -> &'static str {
        "ReplaceExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    unary_node_methods!();

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let context = match &self.replaced.partitions {
            Some(partitions) => {
                let config = context.session_config().clone().with_extension(Arc::new(partitions.clone()));
                Arc::new(copy_context(&context).with_session_config(config))
            }
            None => context,
        };
        let written = self.input.execute(partition, context)?;
        let replaced = self.replaced.clone();
        // Return the row count only after the old files are removed.
        let batches = async move {
            let batches: Vec<_> = written.try_collect().await?;
            replaced.remove().await.map_err(|error| error.context(OLD_FILES_LEFT))?;
            Ok::<_, DataFusionError>(stream::iter(batches).map(Ok))
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), stream::once(batches).try_flatten())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_writes_are_known_by_their_names() {
        let written =
            ["part-00003-0123456789abcdef.csv.gz", "aB3dE6gH9jK2mN5p_12.part.parquet", "aB3dE6gH9jK2mN5p_0.arrow"];
        for name in written {
            assert!(is_generated_name(name), "{name}");
        }
        for name in
            ["all.parquet", "part-3.csv", "part-00003-of-00008.csv", "customeraccounts.csv", "CustomerAccounts_1.json"]
        {
            assert!(!is_generated_name(name), "{name}");
        }
    }
}

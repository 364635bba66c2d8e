//! Executes a filtered scan over the files of a partition.

use std::collections::VecDeque;
use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::compute::BatchCoalescer;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::memory::DataSourceExec;
use datafusion::datasource::physical_plan::parquet::ParquetFileMetrics;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfigBuilder, FileSource};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::parquet::arrow::arrow_reader::ArrowReaderOptions;
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns};
use datafusion::physical_expr::{PhysicalExpr, conjunction_opt};
use datafusion::physical_expr_common::physical_expr::{snapshot_generation, snapshot_physical_expr};
use datafusion::physical_optimizer::pruning::{PruningPredicate, build_pruning_predicate};
use datafusion::physical_plan::metrics::{BaselineMetrics, Count, MetricBuilder};
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};
use futures::TryStreamExt;
use object_store::{GetResultPayload, ObjectStoreExt};

use super::file::{ColumnSubset, FilteredFile};
use super::predicate::{RowPredicate, columns_of};
use super::{FALLBACK_METRIC, FilteredScan, unsupported_error};
use crate::plan::key_filters::KeySet;
use crate::read::parquet_adapter::deleted_rows;

/// The state of a run.
pub(super) struct ScanRun {
    spec: Arc<FilteredScan>,
    context: Arc<TaskContext>,
    partition: usize,
    files: VecDeque<PartitionedFile>,
    reading: Option<FileReader>,
    /// The table's columns that any expression names.
    used: SchemaRef,
    predicates: Vec<RowPredicate>,
    /// The conditions of the dynamic filters, as they were at `generation`.
    dynamic: Vec<RowPredicate>,
    generation: Option<u64>,
    /// Range predicates derived from the key sets.
    ranges: Vec<Arc<dyn PhysicalExpr>>,
    /// The row group pruning predicate, and the generation of the dynamic filters for which it was built.
    pruning: Option<(u64, Option<Arc<PruningPredicate>>)>,
    /// The expressions of the output, and the columns that they are over.
    outputs: Vec<Arc<dyn PhysicalExpr>>,
    output_columns: ColumnSubset,
    batches: BatchCoalescer,
    /// The metrics of the scan, and of the topmost filter.
    scanned: BaselineMetrics,
    filtered: BaselineMetrics,
}

/// The file that is being read.
enum FileReader {
    /// By the filtered scan. Its row groups were pruned at this generation of the dynamic filters.
    Filtered { listed: Box<PartitionedFile>, file: Box<FilteredFile>, pruned_at: Option<u64> },
    /// By DataFusion's operators.
    Fallback(SendableRecordBatchStream),
}

impl ScanRun {
    pub(super) async fn begin(
        spec: Arc<FilteredScan>,
        schema: SchemaRef,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<ScanRun> {
        let predicate = spec.source.filter();
        let named = spec.outputs.iter().chain(&spec.terms).chain(&predicate);
        let used = columns_of(named, spec.config.file_schema())?.schema;
        let mut files: VecDeque<_> = spec.config.file_groups[partition].iter().cloned().collect();
        let (mut predicates, mut ranges) = (RowPredicate::all(&spec.terms, &used)?, Vec::new());
        for (column, keys) in &spec.keyed {
            let keys = Arc::new(KeySet::read(keys, &context).await?);
            if keys.is_empty() {
                files.clear();
            }
            ranges.extend(keys.range_predicates(column, &column.data_type(spec.config.file_schema())?));
            predicates.push(RowPredicate::is_in(column, keys, &used)?);
        }
        let output_columns = columns_of(&spec.outputs, &used)?;
        let outputs = spec.outputs.iter().map(|expr| reassign_expr_columns(Arc::clone(expr), &output_columns.schema));
        let rows = context.session_config().batch_size();
        Ok(ScanRun {
            outputs: outputs.collect::<Result<_>>()?,
            output_columns,
            batches: BatchCoalescer::new(schema, rows).with_biggest_coalesce_batch_size(Some(rows / 2)),
            scanned: BaselineMetrics::new(spec.source.metrics(), partition),
            filtered: BaselineMetrics::new(&spec.metrics, partition),
            spec,
            context,
            partition,
            files,
            reading: None,
            used,
            predicates,
            dynamic: Vec::new(),
            generation: None,
            ranges,
            pruning: None,
        })
    }

    /// The next rows; `None` after the last file.
    pub(super) async fn next(&mut self) -> Result<Option<RecordBatch>> {
        while !self.batches.has_completed_batch() {
            // Yield regularly, so that cancellation works even if no row passes for a long time.
            tokio::task::coop::consume_budget().await;
            self.reading = match self.reading.take() {
                Some(reading) => self.read(reading).await?,
                None => match self.files.pop_front() {
                    Some(listed) => Some(match self.open(&listed).await {
                        Ok(file) => {
                            FileReader::Filtered { listed: Box::new(listed), file: Box::new(file), pruned_at: None }
                        }
                        Err(reason) => self.fall_back(listed, &reason)?,
                    }),
                    None => {
                        self.batches.finish_buffered_batch()?;
                        break;
                    }
                },
            };
        }
        Ok(self.batches.next_completed_batch().inspect(|batch| self.filtered.record_output(batch.num_rows())))
    }

    async fn open(&mut self, listed: &PartitionedFile) -> Result<FilteredFile> {
        if deleted_rows(listed).is_some() {
            return Err(unsupported_error("a file with deleted rows"));
        }
        let FilteredScan { config, source, .. } = &*self.spec;
        let readers =
            source.parquet_file_reader_factory().ok_or_else(|| unsupported_error("a scan without readers"))?;
        let hint = source.table_parquet_options().global.metadata_size_hint;
        let mut reader = readers.create_reader(self.partition, listed.clone(), hint, source.metrics())?;
        let metadata = reader.get_metadata(Some(&ArrowReaderOptions::new())).await?;
        let location = &listed.object_meta.location;
        let store = self.context.runtime_env().object_store(&config.object_store_url)?;
        let GetResultPayload::File(file, _) = store.get(location).await?.payload else {
            return Err(unsupported_error("a file of another node"));
        };
        let metrics = ParquetFileMetrics::new(self.partition, location.as_ref(), source.metrics());
        let file = FilteredFile::new(file, listed, metadata, Arc::clone(&self.used), metrics)?;
        // DataFusion probes Bloom filters with the compared values, and may then skip the file entirely.
        if self.pruning().is_some_and(|pruning| file.has_bloom_filter(&pruning.literal_columns())) {
            return Err(unsupported_error("Bloom filters"));
        }
        Ok(file)
    }

    /// Reads some rows, and returns what is left of the file.
    async fn read(&mut self, reading: FileReader) -> Result<Option<FileReader>> {
        let (batch, rest) = match reading {
            FileReader::Fallback(mut batches) => match batches.try_next().await? {
                Some(batch) => (Some(batch), FileReader::Fallback(batches)),
                None => return Ok(None),
            },
            FileReader::Filtered { listed, mut file, mut pruned_at } => {
                let time = self.scanned.elapsed_compute().clone();
                let _timer = time.timer();
                if file.is_between_groups() {
                    self.begin_group(&mut file, &mut pruned_at);
                }
                let Some(window) = file.next_window(self.context.session_config().batch_size()) else {
                    return Ok(None);
                };
                match self.filter_window(&mut file, window) {
                    Ok(batch) => (batch, FileReader::Filtered { listed, file, pruned_at }),
                    Err(reason) => (None, self.fall_back(listed.with_extension(file.into_rest()), &reason)?),
                }
            }
        };
        if let Some(batch) = batch {
            self.batches.push_batch(batch)?;
        }
        Ok(Some(rest))
    }

    fn begin_group(&mut self, file: &mut FilteredFile, pruned_at: &mut Option<u64>) {
        self.predicates.iter_mut().chain(&mut self.dynamic).for_each(RowPredicate::begin_group);
        let generation = self.generation_now();
        if pruned_at.replace(generation) != Some(generation)
            && let Some(pruning) = self.pruning()
        {
            file.prune(&pruning);
        }
    }

    /// The rows of the window that meet all conditions; `None` if there are none.
    fn filter_window(&mut self, file: &mut FilteredFile, window: usize) -> Result<Option<RecordBatch>> {
        self.follow_dynamic_filters()?;
        self.predicates.sort_by(|one, other| one.cost().total_cmp(&other.cost()));
        let mut rows = None;
        for predicate in self.predicates.iter_mut().chain(&mut self.dynamic) {
            predicate.apply(file, window, &mut rows)?;
            if rows.as_ref().is_some_and(|rows| rows.is_empty()) {
                self.scanned.record_output(window);
                return Ok(None);
            }
        }
        let columns = file.batch(&self.output_columns, rows.as_ref())?;
        let count = columns.num_rows();
        let outputs =
            self.outputs.iter().map(|expr| expr.evaluate(&columns)?.into_array(count)).collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        let batch = RecordBatch::try_new_with_options(self.batches.schema(), outputs, &options)?;
        self.scanned.record_output(window);
        Ok(Some(batch))
    }

    /// A number that changes when a dynamic filter does.
    fn generation_now(&self) -> u64 {
        self.spec.dynamic.iter().map(snapshot_generation).fold(0, u64::wrapping_add)
    }

    fn follow_dynamic_filters(&mut self) -> Result<()> {
        let generation = self.generation_now();
        if self.generation.replace(generation) == Some(generation) {
            return Ok(());
        }
        // A key set subsumes the dynamic filter of its join, and is faster.
        let keyed: Vec<_> = self.spec.keyed.iter().flat_map(|(column, _)| collect_columns(column)).collect();
        self.dynamic.clear();
        for filter in &self.spec.dynamic {
            let now = snapshot_physical_expr(Arc::clone(filter))?;
            if collect_columns(&now).iter().any(|column| !keyed.contains(column)) {
                self.dynamic.push(RowPredicate::of(now, &self.used, true)?);
            }
        }
        Ok(())
    }

    fn pruning(&mut self) -> Option<Arc<PruningPredicate>> {
        let generation = self.generation_now();
        if self.pruning.as_ref().is_none_or(|(made_at, _)| *made_at != generation) {
            let FilteredScan { config, source, .. } = &*self.spec;
            let terms = conjunction_opt(source.filter().into_iter().chain(self.ranges.iter().cloned()));
            let terms = terms.filter(|_| source.table_parquet_options().global.pruning);
            let pruning = terms.and_then(|terms| build_pruning_predicate(terms, config.file_schema(), &Count::new()));
            self.pruning = Some((generation, pruning));
        }
        self.pruning.as_ref().and_then(|(_, pruning)| pruning.clone())
    }

    /// Falls back to DataFusion's scan and filter for a file, or for the rest of it.
    fn fall_back(&self, listed: PartitionedFile, reason: &DataFusionError) -> Result<FileReader> {
        tracing::debug!(file = %listed.object_meta.location, %reason, "DataFusion reads the rest of a file");
        MetricBuilder::new(self.spec.source.metrics()).counter(FALLBACK_METRIC, self.partition).add(1);
        let scan = FileScanConfigBuilder::from(self.spec.config.clone());
        let scan = scan.with_file_groups(vec![FileGroup::new(vec![listed])]).with_output_partitioning(None);
        let mut plan: Arc<dyn ExecutionPlan> = DataSourceExec::from_data_source(scan.build());
        if let Some(filter) = &self.spec.filter {
            plan = replace_children_if_necessary(Arc::clone(filter), vec![plan])?;
        }
        Ok(FileReader::Fallback(plan.execute(0, Arc::clone(&self.context))?))
    }
}

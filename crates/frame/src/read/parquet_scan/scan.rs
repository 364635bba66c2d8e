//! Executes a filtered scan over the files of a partition.

use std::collections::VecDeque;
use std::sync::Arc;

use datafusion::arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::arrow::compute::BatchCoalescer;
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::memory::DataSourceExec;
use datafusion::datasource::physical_plan::parquet::ParquetFileMetrics;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, FileScanConfigBuilder, FileSource};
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

/// The state of a filtered scan over one partition.
pub(super) struct ScanRun {
    spec: Arc<FilteredScan>,
    context: Arc<TaskContext>,
    partition: usize,
    files: VecDeque<PartitionedFile>,
    current_file: Option<FileReader>,
    /// The scan without its files, so that a fallback does not copy them all.
    fallback_config: FileScanConfig,
    /// The table's columns that any expression names.
    used_schema: SchemaRef,
    predicates: Vec<RowPredicate>,
    /// The conditions of the dynamic filters, as they were at `generation`.
    dynamic_filters: Vec<RowPredicate>,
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
    scan_metrics: BaselineMetrics,
    filter_metrics: BaselineMetrics,
}

/// The file that is being read.
enum FileReader {
    /// Read by the filtered scan. `pruned_at` is the dynamic filter generation at which row groups were last pruned.
    Filtered { listed: Box<PartitionedFile>, file: Box<FilteredFile>, pruned_at: Option<u64> },
    /// Read by DataFusion's operators.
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
        let exprs = spec.outputs.iter().chain(&spec.terms).chain(&predicate);
        let used_schema = columns_of(exprs, spec.config.file_schema())?.schema;
        let mut files: VecDeque<_> = spec.config.file_groups[partition].iter().cloned().collect();
        let (mut predicates, mut ranges) = (RowPredicate::all(&spec.terms, &used_schema)?, Vec::new());
        for (column, keys) in &spec.key_sets {
            let keys = Arc::new(KeySet::read(keys, &context).await?);
            if keys.is_empty() {
                files.clear();
            }
            ranges.extend(keys.range_predicates(column, &column.data_type(spec.config.file_schema())?));
            predicates.push(RowPredicate::is_in(column, keys, &used_schema)?);
        }
        let output_columns = columns_of(&spec.outputs, &used_schema)?;
        let outputs = spec.outputs.iter().map(|expr| reassign_expr_columns(Arc::clone(expr), &output_columns.schema));
        let rows = context.session_config().batch_size();
        let mut fallback_config = spec.config.clone();
        fallback_config.file_groups = Vec::new();
        Ok(ScanRun {
            fallback_config,
            outputs: outputs.collect::<Result<_>>()?,
            output_columns,
            batches: BatchCoalescer::new(schema, rows).with_biggest_coalesce_batch_size(Some(rows / 2)),
            scan_metrics: BaselineMetrics::new(spec.source.metrics(), partition),
            filter_metrics: BaselineMetrics::new(&spec.metrics, partition),
            spec,
            context,
            partition,
            files,
            current_file: None,
            used_schema,
            predicates,
            dynamic_filters: Vec::new(),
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
            self.current_file = match self.current_file.take() {
                Some(current_file) => self.read(current_file).await?,
                None => match self.files.pop_front() {
                    Some(partitioned_file) => Some(match self.open(&partitioned_file).await {
                        Ok(file) => FileReader::Filtered {
                            listed: Box::new(partitioned_file),
                            file: Box::new(file),
                            pruned_at: None,
                        },
                        Err(reason) => self.fall_back(partitioned_file, &reason)?,
                    }),
                    None => {
                        self.batches.finish_buffered_batch()?;
                        break;
                    }
                },
            };
        }
        Ok(self.batches.next_completed_batch().inspect(|batch| self.filter_metrics.record_output(batch.num_rows())))
    }

    async fn open(&mut self, partitioned_file: &PartitionedFile) -> Result<FilteredFile> {
        if deleted_rows(partitioned_file).is_some() {
            return Err(unsupported_error("a file with deleted rows"));
        }
        let FilteredScan { config, source, .. } = &*self.spec;
        let readers =
            source.parquet_file_reader_factory().ok_or_else(|| unsupported_error("a scan without readers"))?;
        let hint = source.table_parquet_options().global.metadata_size_hint;
        let mut reader = readers.create_reader(self.partition, partitioned_file.clone(), hint, source.metrics())?;
        let metadata = reader.get_metadata(Some(&ArrowReaderOptions::new())).await?;
        let location = &partitioned_file.object_meta.location;
        let store = self.context.runtime_env().object_store(&config.object_store_url)?;
        let GetResultPayload::File(file, _) = store.get(location).await?.payload else {
            return Err(unsupported_error("a file of another node"));
        };
        let metrics = ParquetFileMetrics::new(self.partition, location.as_ref(), source.metrics());
        let file = FilteredFile::new(file, partitioned_file, metadata, Arc::clone(&self.used_schema), metrics)?;
        // DataFusion probes Bloom filters with the compared values, and may then skip the file entirely.
        if self.pruning().is_some_and(|pruning| file.has_bloom_filter(&pruning.literal_columns())) {
            return Err(unsupported_error("Bloom filters"));
        }
        Ok(file)
    }

    /// Reads some rows. Returns the reader, or `None` at the end of the file.
    async fn read(&mut self, current_file: FileReader) -> Result<Option<FileReader>> {
        let (batch, rest) = match current_file {
            FileReader::Fallback(mut batches) => match batches.try_next().await? {
                Some(batch) => (Some(batch), FileReader::Fallback(batches)),
                None => return Ok(None),
            },
            FileReader::Filtered { listed: partitioned_file, mut file, mut pruned_at } => {
                let time = self.scan_metrics.elapsed_compute().clone();
                let _timer = time.timer();
                if file.is_between_groups() {
                    self.begin_group(&mut file, &mut pruned_at);
                }
                let Some(window) = file.next_window(self.context.session_config().batch_size()) else {
                    return Ok(None);
                };
                match self.filter_window(&mut file, window) {
                    Ok(batch) => (batch, FileReader::Filtered { listed: partitioned_file, file, pruned_at }),
                    Err(reason) => {
                        (None, self.fall_back(partitioned_file.with_extension(file.into_remaining_plan()), &reason)?)
                    }
                }
            }
        };
        if let Some(batch) = batch {
            self.batches.push_batch(batch)?;
        }
        Ok(Some(rest))
    }

    fn begin_group(&mut self, file: &mut FilteredFile, pruned_at: &mut Option<u64>) {
        self.predicates.iter_mut().chain(&mut self.dynamic_filters).for_each(RowPredicate::begin_group);
        let generation = self.current_generation();
        if pruned_at.replace(generation) != Some(generation)
            && let Some(pruning) = self.pruning()
        {
            file.prune(&pruning);
        }
    }

    /// The rows of the window that meet all conditions; `None` if there are none.
    fn filter_window(&mut self, file: &mut FilteredFile, window: usize) -> Result<Option<RecordBatch>> {
        self.refresh_dynamic_filters()?;
        self.predicates.sort_by(|left, right| left.cost().total_cmp(&right.cost()));
        let mut rows = None;
        for predicate in self.predicates.iter_mut().chain(&mut self.dynamic_filters) {
            predicate.apply(file, window, &mut rows)?;
            if rows.as_ref().is_some_and(|rows| rows.is_empty()) {
                self.scan_metrics.record_output(window);
                return Ok(None);
            }
        }
        let columns = file.batch(&self.output_columns, rows.as_ref())?;
        let count = columns.num_rows();
        let outputs =
            self.outputs.iter().map(|expr| expr.evaluate(&columns)?.into_array(count)).collect::<Result<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(count));
        let batch = RecordBatch::try_new_with_options(self.batches.schema(), outputs, &options)?;
        self.scan_metrics.record_output(window);
        Ok(Some(batch))
    }

    /// A number that changes when a dynamic filter does.
    fn current_generation(&self) -> u64 {
        self.spec.dynamic_filters.iter().map(snapshot_generation).fold(0, u64::wrapping_add)
    }

    fn refresh_dynamic_filters(&mut self) -> Result<()> {
        let generation = self.current_generation();
        if self.generation.replace(generation) == Some(generation) {
            return Ok(());
        }
        // A key set subsumes the dynamic filter of its join, and is faster.
        let key_sets: Vec<_> = self.spec.key_sets.iter().flat_map(|(column, _)| collect_columns(column)).collect();
        self.dynamic_filters.clear();
        for filter in &self.spec.dynamic_filters {
            let snapshot = snapshot_physical_expr(Arc::clone(filter))?;
            if collect_columns(&snapshot).iter().any(|column| !key_sets.contains(column)) {
                self.dynamic_filters.push(RowPredicate::of(snapshot, &self.used_schema, true)?);
            }
        }
        Ok(())
    }

    fn pruning(&mut self) -> Option<Arc<PruningPredicate>> {
        let generation = self.current_generation();
        if self.pruning.as_ref().is_none_or(|(built_at, _)| *built_at != generation) {
            let FilteredScan { config, source, .. } = &*self.spec;
            let terms = conjunction_opt(source.filter().into_iter().chain(self.ranges.iter().cloned()));
            let terms = terms.filter(|_| source.table_parquet_options().global.pruning);
            let pruning = terms.and_then(|terms| build_pruning_predicate(terms, config.file_schema(), &Count::new()));
            self.pruning = Some((generation, pruning));
        }
        self.pruning.as_ref().and_then(|(_, pruning)| pruning.clone())
    }

    /// Falls back to DataFusion's scan and filter for a file, or for the rest of it.
    fn fall_back(&self, partitioned_file: PartitionedFile, reason: &DataFusionError) -> Result<FileReader> {
        tracing::debug!(file = %partitioned_file.object_meta.location, %reason, "DataFusion reads the rest of a file");
        MetricBuilder::new(self.spec.source.metrics()).counter(FALLBACK_METRIC, self.partition).add(1);
        let scan = FileScanConfigBuilder::from(self.fallback_config.clone());
        let scan = scan.with_file_groups(vec![FileGroup::new(vec![partitioned_file])]).with_output_partitioning(None);
        let mut plan: Arc<dyn ExecutionPlan> = DataSourceExec::from_data_source(scan.build());
        if let Some(filter) = &self.spec.filter {
            plan = replace_children_if_necessary(Arc::clone(filter), vec![plan])?;
        }
        Ok(FileReader::Fallback(plan.execute(0, Arc::clone(&self.context))?))
    }
}

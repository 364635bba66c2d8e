//! The filtered scan: a Parquet reader for local files with predicate pushdown and late materialization.
//!
//! DataFusion decodes all rows of all columns before it filters. The filtered scan evaluates one predicate at a time on
//! the remaining rows, and decodes the other columns only for the rows that pass. A predicate on a dictionary-encoded
//! column is evaluated once per dictionary value.
//!
//! ```text
//!  KeyFilterExec*  ->  FilterExec?  ->  DataSourceExec        the operators that one FilteredScanExec replaces
//!
//!  scan -> file -> predicate -> column -> rle, plain          the modules, from caller to callee
//! ```
//!
//! It supports flat columns in the common encodings, and reports no errors of its own. On anything else, including a
//! corrupt page or a failing expression, it falls back to DataFusion's operators for the rest of that file.

mod column;
mod file;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod plain;
mod predicate;
mod rle;
mod scan;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::datasource::memory::DataSourceExec;
use datafusion::datasource::physical_plan::{FileScanConfig, FileSource, ParquetSource};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::DynamicFilterPhysicalExpr;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, split_conjunction};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{TryStreamExt, stream};

use crate::plan::key_filters::KeyFilterExec;
use crate::plan::movable::is_movable;
use crate::plan::node_macros::fixed_node_methods;
use scan::ScanRun;

/// The metric that counts the files for which the scan fell back to DataFusion.
const FALLBACK_METRIC: &str = "files_handed_over";

/// Replaces each eligible scan of a task's plan, and the filters above it, with a filtered scan.
pub(crate) fn with_filtered_scans(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let replaced = plan.transform_down(|node| {
        Ok(match FilteredScan::of(&node)? {
            Some(spec) => {
                let exec = FilteredScanExec { spec: Arc::new(spec), replaced: node };
                Transformed::new(Arc::new(exec) as _, true, TreeNodeRecursion::Jump)
            }
            None => Transformed::no(node),
        })
    });
    replaced.data()
}

/// An error that triggers the fallback to DataFusion.
fn unsupported_error(what: impl fmt::Display) -> DataFusionError {
    DataFusionError::NotImplemented(format!("the filtered scan does not read {what}"))
}

/// What a scan and the filters above it compute. All expressions are over the table's columns.
#[derive(Debug)]
struct FilteredScan {
    config: FileScanConfig,
    source: ParquetSource,
    filter: Option<Arc<dyn ExecutionPlan>>,
    outputs: Vec<Arc<dyn PhysicalExpr>>,
    /// The terms that hold for every row of the output.
    terms: Vec<Arc<dyn PhysicalExpr>>,
    /// The dynamic filters that the task's joins, sorts and aggregates update while it runs.
    dynamic_filters: Vec<Arc<dyn PhysicalExpr>>,
    /// The key filters: a column, and the plan that produces its key set.
    key_sets: Vec<(Arc<dyn PhysicalExpr>, Arc<dyn ExecutionPlan>)>,
    metrics: ExecutionPlanMetricsSet,
}

impl FilteredScan {
    /// `None` if the plan is not a scan with filters, or one that is left to DataFusion.
    fn of(plan: &Arc<dyn ExecutionPlan>) -> Result<Option<FilteredScan>> {
        let (mut input, mut key_filters) = (plan, Vec::new());
        while let Some(filter) = input.downcast_ref::<KeyFilterExec>() {
            key_filters.push(filter);
            input = filter.input();
        }
        let filter = input.downcast_ref::<FilterExec>();
        let scan = filter.map_or(input, FilterExec::input).downcast_ref::<DataSourceExec>();
        let Some((config, source)) = scan.and_then(|scan| scan.downcast_to_file_source::<ParquetSource>()) else {
            return Ok(None);
        };
        // DataFusion is better for remote stores, where it coalesces requests, and under a limit, where it stops early.
        let is_local = config.object_store_url == ObjectStoreUrl::local_filesystem();
        let has_no_limit = config.limit.is_none() && input.fetch().is_none();
        let Some(projection) = source.projection().filter(|_| is_local && has_no_limit) else { return Ok(None) };

        let mut outputs: Vec<_> = projection.expr_iter().collect();
        let mut terms = Vec::new();
        if let Some(filter) = filter {
            terms.extend(split_conjunction(&projection.unproject_expr(filter.predicate())?).into_iter().cloned());
            if let Some(selected) = filter.projection() {
                outputs = selected.iter().map(|index| Arc::clone(&outputs[*index])).collect();
            }
        }
        let key_sets =
            key_filters.iter().map(|filter| (Arc::clone(&outputs[filter.column()]), Arc::clone(filter.keys())));
        let key_sets: Vec<_> = key_sets.collect();
        if key_sets.iter().any(|(key, _)| !key.children().is_empty() || collect_columns(key).is_empty()) {
            return Ok(None);
        }
        let (predicate, mut dynamic_filters) = (source.filter(), Vec::new());
        for term in predicate.iter().flat_map(split_conjunction) {
            if term.is::<DynamicFilterPhysicalExpr>() {
                dynamic_filters.push(Arc::clone(term));
            } else if source.table_parquet_options().global.pushdown_filters && !terms.contains(term) {
                // With this option the scan alone may have to apply the term.
                terms.push(Arc::clone(term));
            }
        }
        let file_columns = config.file_schema().fields().len();
        let is_supported =
            |expr| is_movable(expr) && collect_columns(expr).iter().all(|column| column.index() < file_columns);
        if !outputs.iter().chain(&terms).chain(&predicate).all(is_supported) {
            return Ok(None);
        }
        let (config, source, filter) = (config.clone(), source.clone(), filter.map(|_| Arc::clone(input)));
        let metrics = ExecutionPlanMetricsSet::new();
        Ok(Some(FilteredScan { config, source, filter, outputs, terms, dynamic_filters, key_sets, metrics }))
    }
}

/// Runs a filtered scan. It has the name and children of the topmost operator that it replaces, so that a task's
/// metrics keep their operator indices.
#[derive(Debug)]
struct FilteredScanExec {
    spec: Arc<FilteredScan>,
    replaced: Arc<dyn ExecutionPlan>,
}

impl DisplayAs for FilteredScanExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.replaced.fmt_as(format, f)
    }
}

impl ExecutionPlan for FilteredScanExec {
    fn name(&self) -> &str {
        self.replaced.name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.replaced.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        self.replaced.children()
    }

    fixed_node_methods!();

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let started = ScanRun::begin(Arc::clone(&self.spec), self.schema(), partition, context);
        let batches = stream::once(started).map_ok(|scan| {
            stream::try_unfold(scan, |mut scan| async { Ok(scan.next().await?.map(|batch| (batch, scan))) })
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.try_flatten())))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        if self.replaced.is::<DataSourceExec>() {
            self.replaced.metrics()
        } else {
            Some(self.spec.metrics.clone_inner())
        }
    }
}

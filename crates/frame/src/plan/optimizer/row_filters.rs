//! Enables row-level filter pushdown in Parquet scans below selective joins.
//!
//! A hash join passes a dynamic filter with its build-side keys to the probe-side scan, which by default only prunes
//! row groups with it. Evaluating it on each row avoids decoding the other columns of rows that do not match. That is
//! faster only if few rows match, so it is enabled only for joins whose build side is filtered.
//!
//! The join and the filters above the scan stay in the plan, so the answers do not depend on this choice.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::memory::DataSourceExec;
use datafusion::datasource::physical_plan::{FileScanConfigBuilder, FileSource, ParquetSource};
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};

/// The optimizer rule. It runs after dynamic filters have been pushed into scans.
#[derive(Debug)]
pub(super) struct RowFilters;

impl PhysicalOptimizerRule for RowFilters {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        with_row_filters(&plan, &[])
    }

    fn name(&self) -> &str {
        "row_filters"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// `filter_ids` are the ids of the selective dynamic filters of joins above `plan` in the same stage.
fn with_row_filters(plan: &Arc<dyn ExecutionPlan>, filter_ids: &[u64]) -> Result<Arc<dyn ExecutionPlan>> {
    if let Some(scan) = scan_with_row_filter(plan, filter_ids)? {
        return Ok(scan);
    }
    let filter_ids: &[u64] = if begins_stage(plan) { &[] } else { filter_ids };
    let children: Vec<_> = match plan.downcast_ref::<HashJoinExec>() {
        Some(join) if is_filtered(join.left()) => {
            let filters = plan.dynamic_expressions_produced();
            let join_ids = filters.iter().filter_map(|filter| filter.expression_id());
            let probe_ids: Vec<u64> = filter_ids.iter().copied().chain(join_ids).collect();
            vec![with_row_filters(join.left(), filter_ids)?, with_row_filters(join.right(), &probe_ids)?]
        }
        _ => plan.children().into_iter().map(|child| with_row_filters(child, filter_ids)).collect::<Result<_>>()?,
    };
    if children.is_empty() {
        return Ok(Arc::clone(plan));
    }
    replace_children_if_necessary(Arc::clone(plan), children)
}

/// True if a node's inputs belong to other stages, which dynamic filters do not reach.
fn begins_stage(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.is::<RepartitionExec>() || plan.is::<CoalescePartitionsExec>() || plan.is::<SortPreservingMergeExec>()
}

fn is_filtered(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.is::<FilterExec>() || plan.children().into_iter().any(is_filtered)
}

/// Enables row-level filtering in a scan; `None` unless the plan is a scan with one of these dynamic filters.
fn scan_with_row_filter(plan: &Arc<dyn ExecutionPlan>, filter_ids: &[u64]) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let scan = plan.downcast_ref::<DataSourceExec>();
    let scan = scan.and_then(|scan| scan.downcast_to_file_source::<ParquetSource>());
    let Some((config, source)) = scan else { return Ok(None) };
    // Virtual columns such as row numbers do not exist yet when rows are filtered, and a limit counts unfiltered rows.
    let is_eligible = source.table_schema().virtual_columns().is_empty() && config.limit.is_none();
    let Some(filter) = source.filter().filter(|_| is_eligible) else { return Ok(None) };
    // The filter above the scan would evaluate a volatile predicate again, and drop more rows.
    if !contains_filter_id(&filter, filter_ids)? || is_volatile(&filter) {
        return Ok(None);
    }
    let source = source.clone().with_pushdown_filters(true);
    let scan = FileScanConfigBuilder::from(config.clone()).with_source(Arc::new(source)).build();
    Ok(Some(DataSourceExec::from_data_source(scan)))
}

fn contains_filter_id(filter: &Arc<dyn PhysicalExpr>, filter_ids: &[u64]) -> Result<bool> {
    let mut is_found = false;
    filter.apply(|expr| {
        is_found |= expr.expression_id().is_some_and(|id| filter_ids.contains(&id));
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(is_found)
}

#[cfg(test)]
mod tests {
    use datafusion::common::tree_node::{Transformed, TransformedResult};
    use datafusion::physical_plan::{Partitioning, collect};
    use datafusion::prelude::{SessionConfig, SessionContext};
    use tempfile::TempDir;

    use super::*;
    use crate::codec::encode;

    const FILTERED: &str = "SELECT sum(sold.price) FROM sold JOIN item ON sold.item = item.id WHERE item.kind = 3";
    const UNFILTERED: &str = "SELECT sum(sold.price) FROM sold JOIN item ON sold.item = item.id";

    /// A session with a large table `sold` and a small table `item`, both in Parquet files.
    async fn session() -> (SessionContext, TempDir) {
        let temp_dir = tempfile::tempdir().unwrap();
        let context = SessionContext::new_with_config(SessionConfig::new().with_target_partitions(1));
        let tables = [
            ("sold", "SELECT value % 500 AS item, value AS price FROM range(20000)"),
            ("item", "SELECT value AS id, value % 50 AS kind FROM range(500)"),
        ];
        for (name, rows) in tables {
            let path = temp_dir.path().join(format!("{name}.parquet"));
            let path = path.to_str().unwrap();
            let copy = context.sql(&format!("COPY ({rows}) TO '{path}' STORED AS PARQUET")).await.unwrap();
            copy.collect().await.unwrap();
            context.register_parquet(name, path, Default::default()).await.unwrap();
        }
        (context, temp_dir)
    }

    async fn plan(context: &SessionContext, query: &str) -> Arc<dyn ExecutionPlan> {
        context.sql(query).await.unwrap().create_physical_plan().await.unwrap()
    }

    fn optimized(plan: Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
        RowFilters.optimize(plan, &ConfigOptions::new()).unwrap()
    }

    /// The scan's file, and whether the scan compares each row.
    fn scan_of(plan: &Arc<dyn ExecutionPlan>) -> Option<(String, bool)> {
        let (config, source) = plan.downcast_ref::<DataSourceExec>()?.downcast_to_file_source::<ParquetSource>()?;
        let file = config.file_groups.first()?.files().first()?;
        let name = file.object_meta.location.filename()?.to_owned();
        Some((name, source.table_parquet_options().global.pushdown_filters))
    }

    /// The files whose scans compare each row.
    fn filtered_files(plan: &Arc<dyn ExecutionPlan>) -> Vec<String> {
        let mut files = Vec::new();
        plan.apply(|node| {
            files.extend(scan_of(node).filter(|scan| scan.1).map(|scan| scan.0));
            Ok(TreeNodeRecursion::Continue)
        })
        .unwrap();
        files
    }

    #[tokio::test]
    async fn a_filtered_build_side_enables_row_filtering() {
        let (context, _temp_dir) = session().await;
        assert_eq!(filtered_files(&optimized(plan(&context, FILTERED).await)), ["sold.parquet"]);
    }

    #[tokio::test]
    async fn an_unfiltered_build_side_does_not_enable_row_filtering() {
        let (context, _temp_dir) = session().await;
        assert!(filtered_files(&optimized(plan(&context, UNFILTERED).await)).is_empty());
    }

    #[tokio::test]
    async fn a_scan_in_another_stage_gets_no_row_filtering() {
        let (context, _temp_dir) = session().await;
        let exchanged = plan(&context, FILTERED).await.transform_up(|node| {
            if scan_of(&node).is_none_or(|scan| scan.0 != "sold.parquet") {
                return Ok(Transformed::no(node));
            }
            Ok(Transformed::yes(Arc::new(RepartitionExec::try_new(node, Partitioning::RoundRobinBatch(2))?) as _))
        });
        assert!(filtered_files(&optimized(exchanged.data().unwrap())).is_empty());
    }

    #[tokio::test]
    async fn row_filtering_survives_encoding() {
        let (context, _temp_dir) = session().await;
        let plan = optimized(plan(&context, FILTERED).await);
        let decoded = encode(&plan).unwrap().decode(&context.task_ctx()).unwrap();
        assert_eq!(filtered_files(&decoded), ["sold.parquet"]);
    }

    #[tokio::test]
    async fn the_answer_is_the_same() {
        let (context, _temp_dir) = session().await;
        let with_filters = optimized(plan(&context, FILTERED).await);
        let answer = collect(with_filters, context.task_ctx()).await.unwrap();
        assert_eq!(answer, collect(plan(&context, FILTERED).await, context.task_ctx()).await.unwrap());
    }
}

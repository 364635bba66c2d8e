//! Removes dynamic filters whose producer and consumer are in different stages.
//!
//! Joins, top-k sorts and some aggregates produce dynamic filters, which DataFusion pushes into scans before the plan
//! is split into stages. A filter from another stage is never updated, so it passes all rows, but it makes otherwise
//! identical stages look different. And a join would still compute the bounds of its keys for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::datasource::memory::DataSourceExec;
use datafusion::datasource::physical_plan::{FileScanConfigBuilder, FileSource, ParquetSource};
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, DynamicFilterPhysicalExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::{HashJoinExec, HashJoinExecBuilder};

use crate::recursion;

/// Keeps only the dynamic filters that are both produced and consumed within this stage.
pub(crate) fn remove_unused_dynamic_filters(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let mut produced = BTreeSet::new();
    plan.apply(|node| {
        produced.extend(node.dynamic_expressions_produced().iter().filter_map(|filter| filter.expression_id()));
        Ok(TreeNodeRecursion::Continue)
    })?;
    let plan = plan.transform_up(|node| {
        let changed = match prune_scan_filters(&node, &produced)? {
            Some(scan) => Some(scan),
            None => prune_join_filter(&node)?,
        };
        Ok(changed.map_or_else(|| Transformed::no(node), Transformed::yes))
    });
    plan.data()
}

/// Removes the dynamic filters that are not in `produced` from a scan; `None` if there is nothing to remove.
fn prune_scan_filters(
    plan: &Arc<dyn ExecutionPlan>,
    produced: &BTreeSet<u64>,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let scan = plan.downcast_ref::<DataSourceExec>();
    let scan = scan.and_then(|scan| scan.downcast_to_file_source::<ParquetSource>());
    let Some((config, source)) = scan else { return Ok(None) };
    let Some(predicate) = source.filter() else { return Ok(None) };
    let source: Arc<dyn FileSource> = match prune_conjuncts(&predicate, produced) {
        Some(remaining) if Arc::ptr_eq(&remaining, &predicate) => return Ok(None),
        Some(remaining) => Arc::new(source.with_predicate(remaining)),
        None => match without_predicate(source)? {
            Some(source) => source,
            None => return Ok(None),
        },
    };
    let scan = FileScanConfigBuilder::from(config.clone()).with_source(source).build();
    Ok(Some(DataSourceExec::from_data_source(scan)))
}

/// Removes the dynamic filter of a join if no scan of the stage consumes it; `None` if there is nothing to remove.
fn prune_join_filter(plan: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(join) = plan.downcast_ref::<HashJoinExec>() else { return Ok(None) };
    let filters = join.dynamic_expressions_produced();
    let Some(filter) = filters.iter().find_map(|filter| filter.expression_id()) else { return Ok(None) };
    if consumes_filter(join.right(), filter)? {
        return Ok(None);
    }
    let (left, right) = (Arc::clone(join.left()), Arc::clone(join.right()));
    let unfiltered = HashJoinExecBuilder::new(left, right, join.on().to_vec(), *join.join_type())
        .with_filter(join.filter().cloned())
        .with_projection_ref(join.projection.clone())
        .with_partition_mode(*join.partition_mode())
        .with_null_equality(join.null_equality())
        .with_null_aware(join.null_aware)
        .with_fetch(join.fetch());
    Ok(Some(unfiltered.build_exec()?))
}

/// True if an operator of the plan has the dynamic filter with this id.
fn consumes_filter(plan: &Arc<dyn ExecutionPlan>, filter: u64) -> Result<bool> {
    plan.exists(|node| {
        let mut is_read = false;
        node.apply_expressions(&mut |expr| {
            is_read |= expr.exists(|part| Ok(part.expression_id() == Some(filter)))?;
            Ok(TreeNodeRecursion::Continue)
        })?;
        Ok(is_read)
    })
}

/// Removes the dynamic filters that are not in `produced` from a conjunction; `None` if no term remains.
fn prune_conjuncts(expr: &Arc<dyn PhysicalExpr>, produced: &BTreeSet<u64>) -> Option<Arc<dyn PhysicalExpr>> {
    if expr.is::<DynamicFilterPhysicalExpr>() {
        let is_produced = expr.expression_id().is_some_and(|id| produced.contains(&id));
        return is_produced.then(|| Arc::clone(expr));
    }
    let Some(binary) = expr.downcast_ref::<BinaryExpr>().filter(|binary| *binary.op() == Operator::And) else {
        return Some(Arc::clone(expr));
    };
    match recursion::grow_stack(|| {
        (prune_conjuncts(binary.left(), produced), prune_conjuncts(binary.right(), produced))
    }) {
        (Some(left), Some(right)) if Arc::ptr_eq(&left, binary.left()) && Arc::ptr_eq(&right, binary.right()) => {
            Some(Arc::clone(expr))
        }
        (Some(left), Some(right)) => Some(Arc::new(BinaryExpr::new(left, Operator::And, right))),
        (left, right) => left.or(right),
    }
}

/// Rebuilds a source without its predicate, keeping all other serialized options; `None` if it has virtual columns,
/// such as row numbers, to which its projection refers.
fn without_predicate(source: &ParquetSource) -> Result<Option<Arc<dyn FileSource>>> {
    let table = source.table_schema();
    let Some(projection) = source.projection().filter(|_| table.virtual_columns().is_empty()) else { return Ok(None) };
    let options = source.table_parquet_options();
    let mut unfiltered = ParquetSource::new(table.clone()).with_table_parquet_options(options.clone());
    if let Some(nbytes) = options.global.metadata_size_hint {
        unfiltered = unfiltered.with_metadata_size_hint(nbytes);
    }
    unfiltered.try_pushdown_projection(projection)
}

#[cfg(test)]
mod tests {
    use datafusion::physical_expr::expressions::{col, lit};
    use datafusion::physical_plan::empty::EmptyExec;
    use datafusion::prelude::{SessionConfig, SessionContext};
    use tempfile::TempDir;

    use super::*;
    use crate::codec::encode;

    /// A session with the table `t` in a Parquet file.
    async fn session() -> (SessionContext, TempDir) {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("t.parquet");
        let path = path.to_str().unwrap();
        let context = SessionContext::new_with_config(SessionConfig::new().with_target_partitions(1));
        // No column is in order: a sort changes what its scan says of that.
        let rows = "SELECT value * 37 % 100 AS a, value % 7 AS b FROM range(100)";
        let copy = context.sql(&format!("COPY ({rows}) TO '{path}' STORED AS PARQUET")).await.unwrap();
        copy.collect().await.unwrap();
        context.register_parquet("t", path, Default::default()).await.unwrap();
        (context, temp_dir)
    }

    async fn plan(context: &SessionContext, query: &str) -> Arc<dyn ExecutionPlan> {
        context.sql(query).await.unwrap().create_physical_plan().await.unwrap()
    }

    /// The scan of `t` in the plan.
    fn scan(plan: &Arc<dyn ExecutionPlan>) -> Arc<dyn ExecutionPlan> {
        match plan.children().first() {
            Some(child) => scan(child),
            None => Arc::clone(plan),
        }
    }

    fn predicate(plan: &Arc<dyn ExecutionPlan>) -> Option<String> {
        let scan = scan(plan);
        let (_, source) = scan.downcast_ref::<DataSourceExec>()?.downcast_to_file_source::<ParquetSource>()?;
        source.filter().map(|filter| filter.to_string())
    }

    #[tokio::test]
    async fn a_scan_keeps_the_filter_of_a_sort_in_its_stage() {
        let (context, _temp_dir) = session().await;
        let sorted = plan(&context, "SELECT a FROM t ORDER BY b LIMIT 3").await;
        let pruned = remove_unused_dynamic_filters(Arc::clone(&sorted)).unwrap();
        assert!(predicate(&sorted).is_some() && predicate(&pruned) == predicate(&sorted), "{:?}", predicate(&pruned));
    }

    #[tokio::test]
    async fn a_scan_loses_the_filter_of_a_sort_in_another_stage() {
        let (context, _temp_dir) = session().await;
        let scan_plan = scan(&plan(&context, "SELECT a FROM t ORDER BY b LIMIT 3").await);
        assert_eq!(predicate(&remove_unused_dynamic_filters(scan_plan).unwrap()), None);
    }

    #[tokio::test]
    async fn a_join_loses_a_filter_that_only_another_stage_reads() {
        let (context, _temp_dir) = session().await;
        let joined = plan(&context, "SELECT x.a FROM t x JOIN t y ON x.b = y.b").await;
        let filters = |plan: Arc<dyn ExecutionPlan>| {
            let mut count = 0;
            let plan = remove_unused_dynamic_filters(plan).unwrap();
            plan.apply(|node| {
                count += node.dynamic_expressions_produced().len();
                Ok(TreeNodeRecursion::Continue)
            })
            .unwrap();
            count
        };
        assert_eq!(filters(Arc::clone(&joined)), 1);
        let without_scans = joined.transform_up(|node| {
            if !node.is::<DataSourceExec>() {
                return Ok(Transformed::no(node));
            }
            Ok(Transformed::yes(Arc::new(EmptyExec::new(node.schema())) as _))
        });
        assert_eq!(filters(without_scans.data().unwrap()), 0);
    }

    #[tokio::test]
    async fn a_scan_without_its_only_filter_is_encoded_like_one_that_never_had_any() {
        let (context, _temp_dir) = session().await;
        let scan_plan = scan(&plan(&context, "SELECT a, b FROM t ORDER BY b LIMIT 3").await);
        let unfiltered = scan(&plan(&context, "SELECT a, b FROM t").await);
        let encodings = [remove_unused_dynamic_filters(scan_plan).unwrap(), unfiltered]
            .map(|plan| format!("{:?}", encode(&plan).unwrap()));
        assert_eq!(encodings[0], encodings[1]);
    }

    #[tokio::test]
    async fn the_querys_own_conditions_stay() {
        let (context, _temp_dir) = session().await;
        let schema = plan(&context, "SELECT * FROM t").await.schema();
        let filter = Arc::new(DynamicFilterPhysicalExpr::new(vec![col("a", &schema).unwrap()], lit(true)));
        let condition: Arc<dyn PhysicalExpr> =
            Arc::new(BinaryExpr::new(col("a", &schema).unwrap(), Operator::Gt, lit(5_i64)));
        let conjunction: Arc<dyn PhysicalExpr> =
            Arc::new(BinaryExpr::new(Arc::clone(&condition), Operator::And, filter));
        assert!(
            prune_conjuncts(&conjunction, &BTreeSet::new())
                .is_some_and(|remaining| Arc::ptr_eq(&remaining, &condition))
        );
    }
}

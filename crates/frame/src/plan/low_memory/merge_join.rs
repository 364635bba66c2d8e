//! Fallback from hash joins to sort-merge joins. A hash join fails if its build side does not fit in memory. A merge
//! join is slower, but holds only the rows of one key, and its sorts can spill.

use std::sync::Arc;

use datafusion::arrow::compute::SortOptions;
use datafusion::common::JoinSide;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::JoinType;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, PhysicalExpr, PhysicalSortExpr};
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{HashJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::limit::LocalLimitExec;
use datafusion::physical_plan::projection::{ProjectionExec, ProjectionExpr};
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, replace_children_if_necessary};

use crate::exec::slice::PlanSlice;

/// The index of operators that the original plan does not have. Their metrics are not shown.
pub(super) const NO_ORIGIN: u32 = u32::MAX;

/// True if an operator exceeded its memory limit.
pub(crate) fn is_out_of_memory(error: &DataFusionError) -> bool {
    matches!(error.find_root(), DataFusionError::ResourcesExhausted(_))
}

/// Replaces the hash joins of a partition's plan by merge joins; `None` if it has none that can be replaced.
pub(crate) fn with_merge_joins(slice: &PlanSlice) -> Result<Option<PlanSlice>> {
    replace_hash_joins(slice, &supports_merge_join, &merge_join)
}

/// Makes the replacement of a join, given its left and right inputs and its index in the stage's plan.
type JoinReplacer<'a> = dyn Fn(&HashJoinExec, PlanSlice, PlanSlice, u32) -> Result<PlanSlice> + 'a;

/// Replaces the selected hash joins of a partition's plan; `None` if it has none.
pub(super) fn replace_hash_joins(
    slice: &PlanSlice,
    is_selected: &dyn Fn(&HashJoinExec) -> bool,
    replace: &JoinReplacer<'_>,
) -> Result<Option<PlanSlice>> {
    if !slice.plan.exists(|node| Ok(node.downcast_ref::<HashJoinExec>().is_some_and(is_selected)))? {
        return Ok(None);
    }
    replace_below(&slice.plan, &mut slice.origins.iter().copied(), is_selected, replace).map(Some)
}

fn replace_below(
    plan: &Arc<dyn ExecutionPlan>,
    origins: &mut dyn Iterator<Item = u32>,
    is_selected: &dyn Fn(&HashJoinExec) -> bool,
    replace: &JoinReplacer<'_>,
) -> Result<PlanSlice> {
    let missing = || DataFusionError::Internal("a plan slice has fewer origin indices than nodes".to_owned());
    let origin = origins.next().ok_or_else(missing)?;
    let children = plan.children().into_iter().map(|child| replace_below(child, origins, is_selected, replace));
    let mut children = children.collect::<Result<Vec<_>>>()?;
    let join = plan.downcast_ref::<HashJoinExec>();
    if let Some(join) = join.filter(|join| is_selected(join))
        && let (Some(right), Some(left)) = (children.pop(), children.pop())
    {
        return replace(join, left, right, origin);
    }
    let plans = children.iter().map(|child| Arc::clone(&child.plan)).collect();
    let plan = replace_children_if_necessary(Arc::clone(plan), plans)?;
    let child_origins = children.into_iter().flat_map(|child| child.origins);
    Ok(PlanSlice { plan, origins: std::iter::once(origin).chain(child_origins).collect() })
}

/// `NOT IN` with NULLs needs the whole side at once, and DataFusion's merge join fails on full joins with a filter.
fn supports_merge_join(join: &HashJoinExec) -> bool {
    let is_unsupported = matches!(join.join_type(), JoinType::Full | JoinType::LeftMark | JoinType::RightMark);
    !is_unsupported && !join.null_aware && !join.on().is_empty()
}

/// Puts the left side's columns of a filter before the right side's. A merge join requires this order, but a hash join
/// whose sides were swapped has another.
fn put_left_columns_first(filter: &JoinFilter) -> Result<JoinFilter> {
    let columns = filter.column_indices();
    let mut order: Vec<usize> = (0..columns.len()).collect();
    order.sort_by_key(|position| columns[*position].side != JoinSide::Left);
    let new_index = |column: &Column| order.iter().position(|position| *position == column.index()).unwrap_or_default();
    let expression = Arc::clone(filter.expression()).transform(|expr| {
        Ok(match expr.downcast_ref::<Column>() {
            Some(column) => Transformed::yes(Arc::new(Column::new(column.name(), new_index(column))) as _),
            None => Transformed::no(expr),
        })
    });
    let schema = filter.schema().project(&order)?;
    let columns = order.iter().map(|position| columns[*position].clone()).collect();
    Ok(JoinFilter::new(expression.data()?, columns, Arc::new(schema)))
}

/// `origin` is the join's index in the stage's plan. The outermost new operator inherits it.
fn merge_join(join: &HashJoinExec, left: PlanSlice, right: PlanSlice, origin: u32) -> Result<PlanSlice> {
    let (left_keys, right_keys): (Vec<_>, Vec<_>) = join.on().iter().cloned().unzip();
    let (left, right) = (sort_by_keys(left, left_keys)?, sort_by_keys(right, right_keys)?);
    let merged = SortMergeJoinExec::try_new(
        left.plan,
        right.plan,
        join.on().to_vec(),
        join.filter().map(put_left_columns_first).transpose()?,
        *join.join_type(),
        vec![SortOptions::default(); join.on().len()],
        join.null_equality(),
    )?;
    let mut plan: Arc<dyn ExecutionPlan> = Arc::new(merged);
    let mut origins = vec![origin];
    if let Some(columns) = join.projection.as_deref() {
        plan = project_columns(plan, columns)?;
        origins.push(NO_ORIGIN);
    }
    // A hash join preserves the order of its right side, and operators above may rely on it.
    if let Some(order) = join.properties().output_ordering() {
        plan = Arc::new(SortExec::new(order.clone(), plan));
        origins.push(NO_ORIGIN);
    }
    if let Some(rows) = join.fetch() {
        plan = Arc::new(LocalLimitExec::new(plan, rows));
        origins.push(NO_ORIGIN);
    }
    origins.extend(left.origins.into_iter().chain(right.origins));
    Ok(PlanSlice { plan, origins })
}

fn sort_by_keys(side: PlanSlice, keys: Vec<Arc<dyn PhysicalExpr>>) -> Result<PlanSlice> {
    let keys = keys.into_iter().map(PhysicalSortExpr::new_default);
    let order = LexOrdering::new(keys).ok_or_else(|| DataFusionError::Internal("a join without keys".to_owned()))?;
    if side.plan.equivalence_properties().ordering_satisfy(order.clone())? {
        return Ok(side);
    }
    let plan = SortExec::new(order, side.plan).with_preserve_partitioning(true);
    Ok(PlanSlice { plan: Arc::new(plan), origins: std::iter::once(NO_ORIGIN).chain(side.origins).collect() })
}

fn project_columns(plan: Arc<dyn ExecutionPlan>, columns: &[usize]) -> Result<Arc<dyn ExecutionPlan>> {
    let schema = plan.schema();
    let exprs = columns.iter().map(|column| {
        let field = schema.field(*column);
        let expr = Arc::new(Column::new(field.name(), *column));
        ProjectionExpr { expr: expr as Arc<dyn PhysicalExpr>, alias: field.name().clone() }
    });
    Ok(Arc::new(ProjectionExec::try_new(exprs.collect::<Vec<_>>(), plan)?))
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::util::pretty::pretty_format_batches;
    use datafusion::physical_plan::collect;
    use datafusion::prelude::{SessionConfig, SessionContext};

    use super::*;
    use crate::exec::slice::slice;

    /// The plan of a query's only partition, as a task has it.
    async fn slice_of(context: &SessionContext, query: &str) -> PlanSlice {
        let plan = context.sql(query).await.unwrap().create_physical_plan().await.unwrap();
        slice(&plan, 0).unwrap()
    }

    /// The number of operators in a plan.
    fn count(plan: &Arc<dyn ExecutionPlan>) -> usize {
        1 + plan.children().into_iter().map(count).sum::<usize>()
    }

    async fn context() -> SessionContext {
        let mut config = SessionConfig::new().with_target_partitions(1);
        config.options_mut().optimizer.prefer_hash_join = true;
        let context = SessionContext::new_with_config(config);
        let tables = "CREATE TABLE l AS SELECT nullif(value % 7, 3) AS k, value AS n FROM generate_series(1, 40);
                      CREATE TABLE r AS SELECT nullif(value % 11, 4) AS k, concat('r', value) AS t FROM generate_series(1, 60)";
        for table in tables.split(';') {
            context.sql(table).await.unwrap().collect().await.unwrap();
        }
        context
    }

    #[tokio::test]
    async fn joins_of_all_these_kinds_have_the_same_rows() {
        let context = context().await;
        let queries = [
            "SELECT l.n, r.t FROM l JOIN r ON l.k = r.k",
            "SELECT r.t FROM l JOIN r ON l.k = r.k AND l.n < length(r.t) * 10",
            "SELECT l.n, r.t, l.k FROM l LEFT JOIN r ON l.k = r.k AND l.n > 20",
            "SELECT l.n, r.t FROM l RIGHT JOIN r ON l.k = r.k",
            "SELECT l.n, x.n FROM l JOIN l x ON l.k = x.k AND x.n < l.n + 1",
            "SELECT n FROM l WHERE EXISTS (SELECT 1 FROM r WHERE r.k = l.k)",
            "SELECT t FROM r WHERE NOT EXISTS (SELECT 1 FROM l WHERE r.k = l.k)",
            "SELECT l.n, r.t FROM l JOIN r ON l.k IS NOT DISTINCT FROM r.k",
            "SELECT k FROM l INTERSECT SELECT k FROM r",
        ];
        for query in queries {
            let hashed = slice_of(&context, query).await;
            let merged = with_merge_joins(&hashed).unwrap().unwrap_or_else(|| panic!("no join in {query}"));
            assert_eq!(merged.plan.schema(), hashed.plan.schema(), "{query}");
            assert_eq!(merged.origins.len(), count(&merged.plan), "{query}");
            let mut rows = Vec::new();
            for PlanSlice { plan, .. } in [hashed, merged] {
                let batches = collect(plan, context.task_ctx()).await.unwrap();
                let mut lines: Vec<String> =
                    pretty_format_batches(&batches).unwrap().to_string().lines().map(str::to_owned).collect();
                lines.sort();
                rows.push(lines);
            }
            assert!(rows[0].len() > 4 && rows[0] == rows[1], "{query}: {rows:#?}");
        }
    }

    #[tokio::test]
    async fn a_plan_without_such_joins_is_left_alone() {
        let context = context().await;
        for query in [
            "SELECT k, count(*) FROM l GROUP BY k",
            "SELECT n FROM l WHERE k NOT IN (SELECT k FROM r)",
            "SELECT n, t FROM l FULL JOIN r ON l.k = r.k AND l.n > 20",
        ] {
            assert!(with_merge_joins(&slice_of(&context, query).await).unwrap().is_none(), "{query}");
        }
    }
}

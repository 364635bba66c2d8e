//! Semi join pushdown: moves a semi join with a grouped subquery below inner joins.
//!
//! In `WHERE id IN (SELECT ... GROUP BY ... HAVING ...)` the subquery is usually selective. DataFusion applies it after
//! all joins of the outer query. Applying it first to the table that has `id` shrinks the joins and shuffles.
//!
//! An inner join duplicates and drops rows, but does not modify them, so the result is the same.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, NullEquality};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan, Projection};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

/// The optimizer rule.
#[derive(Debug)]
pub(crate) struct SemiJoinsFirst;

impl OptimizerRule for SemiJoinsFirst {
    fn name(&self) -> &str {
        "semi_joins_first"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let moved = match &plan {
            LogicalPlan::Join(join) => push_down_semi_join(join)?,
            _ => None,
        };
        Ok(moved.map_or_else(|| Transformed::no(plan), Transformed::yes))
    }
}

/// Pushes the semi join down; `None` if it cannot move.
fn push_down_semi_join(semi: &Join) -> Result<Option<LogicalPlan>> {
    if semi.join_type != JoinType::LeftSemi || semi.filter.is_some() || !is_filtered_aggregate(&semi.right) {
        return Ok(None);
    }
    // The join of a prepared `INTERSECT ALL` has yet to count the duplicates of its own input.
    if semi.null_equality == NullEquality::NullEqualsNull {
        return Ok(None);
    }
    let keys: Vec<&Column> = semi.on.iter().flat_map(|(left, _)| left.column_refs()).collect();
    // An unqualified name could refer to either side of a join.
    if keys.is_empty() || keys.iter().any(|key| key.relation.is_none()) {
        return Ok(None);
    }
    push_below_joins(&semi.left, semi, &keys)
}

/// True for an aggregate with a `HAVING` filter.
fn is_filtered_aggregate(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => is_filtered_aggregate(&projection.input),
        LogicalPlan::SubqueryAlias(alias) => is_filtered_aggregate(&alias.input),
        LogicalPlan::Filter(filter) => is_aggregate(&filter.input),
        _ => false,
    }
}

fn is_aggregate(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => is_aggregate(&projection.input),
        LogicalPlan::SubqueryAlias(alias) => is_aggregate(&alias.input),
        LogicalPlan::Aggregate(_) => true,
        _ => false,
    }
}

/// The plan with the semi join below at least one inner join; `None` if there is none that it can pass.
fn push_below_joins(plan: &LogicalPlan, semi: &Join, keys: &[&Column]) -> Result<Option<LogicalPlan>> {
    match plan {
        LogicalPlan::Projection(projection) => {
            let is_projected =
                |key: &Column| projection.expr.iter().any(|expr| matches!(expr, Expr::Column(column) if column == key));
            if !keys.iter().all(|key| is_projected(key)) {
                return Ok(None);
            }
            let Some(input) = push_below_joins(&projection.input, semi, keys)? else { return Ok(None) };
            let projection = Projection::try_new(projection.expr.clone(), Arc::new(input))?;
            Ok(Some(LogicalPlan::Projection(projection)))
        }
        LogicalPlan::Join(join) if join.join_type == JoinType::Inner => {
            let mut join = join.clone();
            let has_keys = |side: &LogicalPlan| keys.iter().all(|key| side.schema().has_column(key));
            let side = match (has_keys(&join.left), has_keys(&join.right)) {
                (true, false) => &mut join.left,
                (false, true) => &mut join.right,
                _ => return Ok(None),
            };
            *side = Arc::new(apply_semi_join(side, semi, keys)?);
            Ok(Some(LogicalPlan::Join(join)))
        }
        _ => Ok(None),
    }
}

/// Applies the semi join to `plan`, as far down as possible.
fn apply_semi_join(plan: &Arc<LogicalPlan>, semi: &Join, keys: &[&Column]) -> Result<LogicalPlan> {
    if let Some(pushed_down) = push_below_joins(plan, semi, keys)? {
        return Ok(pushed_down);
    }
    let join = Join::try_new(
        Arc::clone(plan),
        Arc::clone(&semi.right),
        semi.on.clone(),
        None,
        JoinType::LeftSemi,
        semi.join_constraint,
        semi.null_equality,
        semi.null_aware,
    )?;
    Ok(LogicalPlan::Join(join))
}

#[cfg(test)]
mod tests {
    use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
    use datafusion::execution::SessionStateBuilder;
    use datafusion::prelude::SessionContext;

    use super::*;

    const HAVING: &str = "GROUP BY of_sale HAVING sum(amount) > 300";

    fn query(groups: &str) -> String {
        format!(
            "SELECT buyer.id, sale.id, sum(item.amount) FROM buyer, sale, item
            WHERE sale.id IN (SELECT of_sale FROM item {groups}) AND buyer.id = sale.buyer AND sale.id = item.of_sale
            GROUP BY buyer.id, sale.id ORDER BY sale.id"
        )
    }

    async fn with_tables(context: SessionContext) -> SessionContext {
        for table in [
            "buyer AS SELECT value AS id FROM range(7)",
            "sale AS SELECT value AS id, value % 7 AS buyer FROM range(100)",
            "item AS SELECT value % 100 AS of_sale, value % 150 AS amount FROM range(400)",
        ] {
            context.sql(&format!("CREATE TABLE {table}")).await.unwrap();
        }
        context
    }

    async fn session() -> SessionContext {
        let state = SessionStateBuilder::new().with_default_features().with_optimizer_rule(Arc::new(SemiJoinsFirst));
        with_tables(SessionContext::new_with_state(state.build())).await
    }

    /// For each semi join the number of joins in its left input.
    async fn joins_before_semi_joins(query: &str) -> Vec<usize> {
        let plan = session().await.sql(query).await.unwrap().into_optimized_plan().unwrap();
        let mut counts = Vec::new();
        plan.apply(|node| {
            if let LogicalPlan::Join(join) = node
                && join.join_type == JoinType::LeftSemi
            {
                let mut count = 0;
                join.left.apply(|node| {
                    count += usize::from(matches!(node, LogicalPlan::Join(_)));
                    Ok(TreeNodeRecursion::Continue)
                })?;
                counts.push(count);
            }
            Ok(TreeNodeRecursion::Continue)
        })
        .unwrap();
        counts
    }

    #[tokio::test]
    async fn a_table_is_compared_with_filtered_groups_before_it_is_joined() {
        assert_eq!(joins_before_semi_joins(&query(HAVING)).await, [0]);
    }

    #[tokio::test]
    async fn other_subqueries_are_compared_after_the_joins() {
        assert_eq!(joins_before_semi_joins(&query("")).await, [2]);
    }

    #[tokio::test]
    async fn the_answer_is_that_of_datafusion() {
        let ours = session().await.sql(&query(HAVING)).await.unwrap().to_string().await.unwrap();
        let plain = with_tables(SessionContext::new()).await;
        assert_eq!(ours, plain.sql(&query(HAVING)).await.unwrap().to_string().await.unwrap());
    }
}

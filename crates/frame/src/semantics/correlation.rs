//! Rejects correlated subqueries that DataFusion would decorrelate incorrectly.
//!
//! DataFusion pulls correlated predicates up into a join, even past operators whose results depend on them.

use std::collections::HashSet;

use datafusion::common::not_impl_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Distinct, Expr, JoinType, LogicalPlan, SkipType};

use super::correlated_columns::equated_operand;
use super::has_expr;
use super::single_row::{lateral_subquery, row_source, selects_correlated_aggregate};
use crate::recursion;

/// Fails if the node is or has such a subquery.
pub(super) fn check_subquery(node: &LogicalPlan) -> Result<()> {
    match node {
        LogicalPlan::Subquery(subquery) if !subquery.outer_ref_columns.is_empty() => {
            outer_conditions(&subquery.subquery, false).map(drop)
        }
        LogicalPlan::Join(join) if let Some(subquery) = lateral_subquery(join) => {
            outer_conditions(&subquery.subquery, true).map(drop)
        }
        _ if has_expr(node, exists_drops_limit)? => not_impl_err!(
            "EXISTS that refers to the outer query and has a LIMIT in one of its tables: write it as a join"
        ),
        _ => Ok(()),
    }
}

fn exists_drops_limit(expr: &Expr) -> bool {
    matches!(expr, Expr::Exists(test) if drops_limit(&test.subquery.subquery, false, &mut false))
}

/// In `EXISTS`, DataFusion drops each `LIMIT` that it visits, bottom-up, after a correlated predicate. That is correct
/// only if no operator above the limit depends on the rows.
fn drops_limit(plan: &LogicalPlan, are_rows_read: bool, has_condition: &mut bool) -> bool {
    use LogicalPlan::{Limit, Projection, SubqueryAlias};
    let reads_rows = are_rows_read || !matches!(plan, Limit(_) | Projection(_) | SubqueryAlias(_));
    let is_dropped =
        plan.inputs().into_iter().any(|input| recursion::grow_stack(|| drops_limit(input, reads_rows, has_condition)));
    *has_condition |= plan.contains_outer_reference();
    is_dropped || (matches!(plan, Limit(_)) && are_rows_read && *has_condition)
}

/// The correlated predicates of a plan, without those of its own subqueries. Duplicate rows matter only in a lateral
/// join.
fn outer_conditions(plan: &LogicalPlan, is_lateral: bool) -> Result<Vec<&Expr>> {
    if matches!(plan, LogicalPlan::Subquery(_)) {
        return Ok(Vec::new());
    }
    let mut conditions = Vec::new();
    for (side, input) in plan.inputs().into_iter().enumerate() {
        let input_conditions = recursion::grow_stack(|| outer_conditions(input, is_lateral))?;
        if !input_conditions.is_empty()
            && let Some(obstacle) = pull_up_obstacle(plan, side, &input_conditions, is_lateral)?
        {
            return not_impl_err!("a subquery that refers to the outer query below {obstacle}: write it as a join");
        }
        conditions.extend(input_conditions);
    }
    if let LogicalPlan::Filter(filter) = plan {
        conditions.extend(split_conjunction(&filter.predicate).into_iter().filter(|term| term.contains_outer()));
    }
    Ok(conditions)
}

/// The operator's name if the conditions of this input must not move above it.
fn pull_up_obstacle(
    plan: &LogicalPlan,
    side: usize,
    conditions: &[&Expr],
    is_lateral: bool,
) -> Result<Option<&'static str>> {
    if row_source(plan).is_none() && selects_correlated_aggregate(plan.inputs()[side]) {
        return Ok(Some("an aggregate without GROUP BY whose row is joined, grouped or limited"));
    }
    let splits_groups = |term: &&Expr| {
        equated_operand(term).is_none() && !term.column_refs().iter().all(|column| plan.schema().has_column(column))
    };
    Ok(match plan {
        LogicalPlan::Limit(limit) if !matches!(limit.get_skip_type()?, SkipType::Literal(0)) => Some("OFFSET"),
        LogicalPlan::Join(join) => match (join.join_type, side) {
            (JoinType::Full, _) | (JoinType::Left, 1) | (JoinType::Right, 0) => Some("an outer join"),
            (JoinType::LeftAnti, 1) | (JoinType::RightAnti, 0) => Some("EXCEPT or an anti join"),
            (JoinType::LeftSemi, 1) | (JoinType::RightSemi, 0) => Some("INTERSECT or a semi join"),
            _ => None,
        },
        LogicalPlan::Aggregate(grouping) if matches!(grouping.group_expr[..], [Expr::GroupingSet(_)]) => {
            Some("ROLLUP, CUBE or GROUPING SETS")
        }
        LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(Distinct::All(_))
            if is_lateral && conditions.iter().any(splits_groups) =>
        {
            Some("DISTINCT or GROUP BY, by another condition than an equality")
        }
        LogicalPlan::Distinct(Distinct::On(distinct)) => {
            let keys = distinct.on_expr.iter().filter_map(Expr::try_as_col).collect();
            conditions.iter().any(|term| !term.column_refs().is_subset(&keys)).then_some("DISTINCT ON")
        }
        LogicalPlan::Window(window) => {
            // Predicates on the partition keys keep or drop whole partitions.
            let columns: HashSet<_> = conditions.iter().flat_map(|term| term.column_refs()).collect();
            let mut splits_partition = false;
            for expr in &window.window_expr {
                expr.apply(|part| {
                    if let Expr::WindowFunction(call) = part {
                        let keys = call.params.partition_by.iter().filter_map(Expr::try_as_col).collect();
                        splits_partition |= !columns.is_subset(&keys);
                    }
                    Ok(TreeNodeRecursion::Continue)
                })?;
            }
            splits_partition.then_some("a window function, EXCEPT ALL or INTERSECT ALL")
        }
        _ => None,
    })
}

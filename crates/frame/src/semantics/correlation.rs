//! Refuses correlated subqueries that DataFusion would turn into a join with other rows.
//!
//! It moves a subquery's conditions on the outer row up into the join, also past operators that need them first.

use std::collections::HashSet;

use datafusion::common::not_impl_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, JoinType, LogicalPlan, SkipType};

use crate::deep;

/// Fails if the node is such a subquery.
pub(super) fn check_subquery(node: &LogicalPlan) -> Result<()> {
    match node {
        LogicalPlan::Subquery(subquery) if !subquery.outer_ref_columns.is_empty() => {
            outer_conditions(&subquery.subquery).map(drop)
        }
        _ => Ok(()),
    }
}

/// The conditions on the outer row in a plan, without those of its own subqueries.
fn outer_conditions(plan: &LogicalPlan) -> Result<Vec<&Expr>> {
    if matches!(plan, LogicalPlan::Subquery(_)) {
        return Ok(Vec::new());
    }
    let mut conditions = Vec::new();
    for (side, input) in plan.inputs().into_iter().enumerate() {
        let below = deep::step(|| outer_conditions(input))?;
        if !below.is_empty()
            && let Some(obstacle) = obstacle(plan, side, &below)?
        {
            return not_impl_err!("a subquery that refers to the outer query below {obstacle}: write it as a join");
        }
        conditions.extend(below);
    }
    if let LogicalPlan::Filter(filter) = plan {
        conditions.extend(split_conjunction(&filter.predicate).into_iter().filter(|term| term.contains_outer()));
    }
    Ok(conditions)
}

/// The operator's name if the conditions of this input must not move above it.
fn obstacle(plan: &LogicalPlan, side: usize, conditions: &[&Expr]) -> Result<Option<&'static str>> {
    Ok(match plan {
        LogicalPlan::Limit(limit) if !matches!(limit.get_skip_type()?, SkipType::Literal(0)) => Some("OFFSET"),
        LogicalPlan::Join(join) => match (join.join_type, side) {
            (JoinType::Full, _) | (JoinType::Left, 1) | (JoinType::Right, 0) => Some("an outer join"),
            (JoinType::LeftAnti, 1) | (JoinType::RightAnti, 0) => Some("EXCEPT or an anti join"),
            _ => None,
        },
        LogicalPlan::Window(window) => {
            // Conditions on the keys of the partitions keep or drop these as a whole.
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

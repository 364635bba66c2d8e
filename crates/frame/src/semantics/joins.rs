//! Guards against DataFusion's join rules that would change a join's condition or cardinality.
//!
//! | rule | without a guard |
//! |---|---|
//! | `eliminate_cross_join` | applies the top join's NULL equality to all joins of a tree, and loses a key such as `a.x + b.x = c.x` if it joins `c` before `b` |
//! | `extract_equijoin_predicate` | adds an equality to keys of `IS NOT DISTINCT FROM`, where NULL then matches NULL |
//! | `eliminate_join` | drops duplicates below `DISTINCT` that `random()` would distinguish |

use std::sync::Arc;

use datafusion::common::NullEquality;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{BinaryExpr, Expr, Join, JoinType, LogicalPlan, Operator, Projection, binary_expr};

use super::has_expr;

/// Isolates joins that must not be reordered, with projections that a later rule removes.
pub(super) fn isolate_special_keys(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    plan.transform_up_with_subqueries(|node| {
        if !matches!(node, LogicalPlan::Filter(_)) && inner_join(&node).is_none() {
            return Ok(Transformed::no(node));
        }
        let is_special = inner_join(&node).is_some_and(has_special_keys);
        node.map_children(|input| {
            if !inner_join(&input).is_some_and(|join| is_special || has_special_keys(join)) {
                return Ok(Transformed::no(input));
            }
            let schema = Arc::clone(input.schema());
            Ok(Transformed::yes(LogicalPlan::Projection(Projection::new_from_schema(Arc::new(input), schema))))
        })
    })
}

fn inner_join(plan: &LogicalPlan) -> Option<&Join> {
    match plan {
        LogicalPlan::Join(join) if join.join_type == JoinType::Inner => Some(join),
        _ => None,
    }
}

fn has_special_keys(join: &Join) -> bool {
    let may_span_tables = |key: &Expr, side: &LogicalPlan| inner_join(side).is_some() && key.column_refs().len() > 1;
    join.null_equality == NullEquality::NullEqualsNull
        || join.on.iter().any(|(left, right)| may_span_tables(left, &join.left) || may_span_tables(right, &join.right))
}

/// Moves null-safe keys back into the join filter if that has an equality. The keys are then extracted again.
pub(super) fn separate_null_equality(mut node: LogicalPlan) -> Transformed<LogicalPlan> {
    let is_equality = |term: &&Expr| matches!(term, Expr::BinaryExpr(BinaryExpr { op: Operator::Eq, .. }));
    if let LogicalPlan::Join(join) = &mut node
        && join.null_equality == NullEquality::NullEqualsNull
        && join.filter.as_ref().is_some_and(|filter| split_conjunction(filter).iter().any(is_equality))
    {
        let keys = join.on.drain(..).map(|(left, right)| binary_expr(left, Operator::IsNotDistinctFrom, right));
        join.filter = conjunction(keys.chain(join.filter.take()));
        join.null_equality = NullEquality::NullEqualsNothing;
        return Transformed::yes(node);
    }
    Transformed::no(node)
}

/// True if a node above a join calls a volatile function.
pub(super) fn is_volatile_above_join(plan: &LogicalPlan) -> Result<bool> {
    let traversal = plan.apply_with_subqueries(|node| {
        let is_found = has_expr(node, Expr::is_volatile_node)?
            && node.exists(|below| Ok(matches!(below, LogicalPlan::Join(_))))?;
        Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(traversal == TreeNodeRecursion::Stop)
}

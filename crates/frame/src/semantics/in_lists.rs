//! Keeps the NULL of `IN` with a list.
//!
//! DataFusion merges two lists for the same value as if they were sets: `k NOT IN (1, 2) OR k NOT IN (3, 4)` becomes
//! true, also where `k` is NULL, and a NULL in a list is an element like others. It does not look into a `CASE`.

use std::collections::HashMap;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{Expr, LogicalPlan, case, lit};

use super::position::Position;
use super::{has_expr, rewrite_exprs};
use crate::deep;

/// Hides the node's lists whose merging would change the answer.
pub(super) fn keep_nulls(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(&node, |expr| matches!(expr, Expr::InList(_)))? {
        return Ok(Transformed::no(node));
    }
    let is_condition = matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Join(_));
    rewrite_exprs(node, |expr| {
        let mut lists = HashMap::new();
        expr.apply(|part| {
            if let Expr::InList(test) = part {
                *lists.entry(Expr::clone(&test.expr)).or_default() += 1;
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
        rewrite(expr, if is_condition { Position::Conjunct } else { Position::Value }, &lists)
    })
}

/// `lists` has the number of lists for each value.
fn rewrite(expr: Expr, position: Position, lists: &HashMap<Expr, usize>) -> Result<Transformed<Expr>> {
    if let Expr::InList(InList { expr: value, list, negated }) = &expr {
        let shows_null = position == Position::Value || (position == Position::Monotone && *negated);
        if list.iter().any(is_null) || (shows_null && lists.get(&**value) > Some(&1)) {
            return case(expr).when(lit(true), lit(true)).when(lit(false), lit(false)).end().map(Transformed::yes);
        }
    }
    let below = position.below(&expr);
    let is_case = matches!(expr, Expr::Case(_));
    expr.map_children(|child| match child {
        // A whole condition of `CASE` is merged with no other.
        Expr::InList(_) if is_case => Ok(Transformed::no(child)),
        child => deep::step(|| rewrite(child, below, lists)),
    })
}

fn is_null(mut expr: &Expr) -> bool {
    while let Expr::Cast(cast) = expr {
        expr = &cast.expr;
    }
    expr.as_literal().is_some_and(|value| value.is_null())
}

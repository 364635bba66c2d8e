//! Guards against filter pushdown that would change a predicate's meaning.
//!
//! DataFusion pushes `random() < 0.5` below joins, aggregates and windows, and copies a predicate on a join key to the
//! other side. It also merges the comparisons on a column as if each had the column on the left and no NULL:
//! `1 = k AND k = 1` becomes false.

use std::sync::Arc;

use datafusion::common::ScalarValue;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::logical_expr::utils::{conjunction, split_conjunction, split_conjunction_owned};
use datafusion::logical_expr::{BinaryExpr, Expr, Filter, LogicalPlan, Operator, lit};

use crate::recursion;

/// Applies DataFusion's `push_down` to a node without showing it a volatile term. The optimizer visits the inputs next.
pub(super) fn push_down_safely(
    mut node: LogicalPlan,
    push_down: impl FnOnce(LogicalPlan) -> Result<Transformed<LogicalPlan>>,
) -> Result<Transformed<LogicalPlan>> {
    normalize_filters(&mut node);
    // DataFusion merges filters that follow each other, and moves them as one.
    let (mut predicates, mut input) = (Vec::new(), &node);
    while let LogicalPlan::Filter(filter) = input {
        predicates.push(&filter.predicate);
        input = &filter.input;
    }
    if predicates.iter().any(|predicate| predicate.is_volatile()) {
        let terms = predicates.into_iter().rev().flat_map(split_conjunction).cloned();
        let (volatile, deterministic) = terms.partition(Expr::is_volatile);
        return add_filter(add_filter(input.clone(), deterministic)?, volatile).map(Transformed::yes);
    }
    match input {
        // Below the aggregate, a predicate on a volatile key would evaluate it a second time.
        LogicalPlan::Aggregate(grouping) if grouping.group_expr.iter().any(Expr::is_volatile) => {
            Ok(Transformed::no(node))
        }
        // These return a row even for an empty input, so not even a constant predicate may move below them.
        LogicalPlan::Aggregate(grouping) if matches!(grouping.group_expr[..], [] | [Expr::GroupingSet(_)]) => {
            Ok(Transformed::no(node))
        }
        LogicalPlan::Join(join) if join.filter.as_ref().is_some_and(Expr::is_volatile) => {
            let mut volatile = Vec::new();
            edit_join_terms(&mut node, |terms| volatile.extend(terms.extract_if(.., |term| term.is_volatile())));
            let mut pushed = push_down(node)?;
            edit_join_terms(&mut pushed.data, |terms| terms.extend(volatile));
            Ok(pushed)
        }
        _ => push_down(node),
    }
}

/// Normalizes the comparisons in a filter and in the filters directly below it.
fn normalize_filters(node: &mut LogicalPlan) {
    let LogicalPlan::Filter(filter) = node else { return };
    normalize_terms(&mut filter.predicate);
    if matches!(*filter.input, LogicalPlan::Filter(_)) {
        recursion::grow_stack(|| normalize_filters(Arc::make_mut(&mut filter.input)));
    }
}

fn normalize_terms(predicate: &mut Expr) {
    use Operator::{And, Eq, Gt, GtEq, Lt, LtEq};
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = predicate else { return };
    let is_null = |operand: &Expr| operand.as_literal().is_some_and(ScalarValue::is_null);
    match (*op, op.swap()) {
        (And, _) => recursion::grow_stack(|| {
            normalize_terms(left);
            normalize_terms(right);
        }),
        (Eq | Lt | LtEq | Gt | GtEq, _) if is_null(left) || is_null(right) => {
            *predicate = lit(ScalarValue::Boolean(None));
        }
        (Eq | Lt | LtEq | Gt | GtEq, Some(swapped)) if left.as_literal().is_some() && right.try_as_col().is_some() => {
            std::mem::swap(left, right);
            *op = swapped;
        }
        _ => {}
    }
}

fn add_filter(input: LogicalPlan, terms: Vec<Expr>) -> Result<LogicalPlan> {
    match conjunction(terms) {
        Some(predicate) => Filter::try_new(predicate, Arc::new(input)).map(LogicalPlan::Filter),
        None => Ok(input),
    }
}

/// Edits the condition of a join, which may be below filters.
fn edit_join_terms(node: &mut LogicalPlan, edit: impl FnOnce(&mut Vec<Expr>)) {
    match node {
        LogicalPlan::Filter(filter) => edit_join_terms(Arc::make_mut(&mut filter.input), edit),
        LogicalPlan::Join(join) => {
            let mut terms = join.filter.take().map(split_conjunction_owned).unwrap_or_default();
            edit(&mut terms);
            join.filter = conjunction(terms);
        }
        _ => {}
    }
}

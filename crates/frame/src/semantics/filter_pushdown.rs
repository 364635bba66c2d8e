//! Keeps conditions where they are written if they would mean something else further down.
//!
//! DataFusion moves `random() < 0.5` below joins, groupings and windows, and copies a condition on the key of a join to
//! its other side.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::logical_expr::utils::{conjunction, split_conjunction, split_conjunction_owned};
use datafusion::logical_expr::{Expr, Filter, LogicalPlan};

/// Applies DataFusion's `push_down` to a node without showing it a volatile term. The optimizer visits the inputs next.
pub(super) fn push_down_safely(
    mut node: LogicalPlan,
    push_down: impl FnOnce(LogicalPlan) -> Result<Transformed<LogicalPlan>>,
) -> Result<Transformed<LogicalPlan>> {
    // DataFusion merges filters that follow each other, and moves them as one.
    let (mut predicates, mut input) = (Vec::new(), &node);
    while let LogicalPlan::Filter(filter) = input {
        predicates.push(&filter.predicate);
        input = &filter.input;
    }
    if predicates.iter().any(|predicate| predicate.is_volatile()) {
        let terms = predicates.into_iter().rev().flat_map(split_conjunction).cloned();
        let (volatile, others) = terms.partition(Expr::is_volatile);
        return add_filter(add_filter(input.clone(), others)?, volatile).map(Transformed::yes);
    }
    match input {
        // Below the grouping, a condition on such a key would draw it again.
        LogicalPlan::Aggregate(grouping) if grouping.group_expr.iter().any(Expr::is_volatile) => {
            Ok(Transformed::no(node))
        }
        // These have a row for an empty input too, so not even a condition without columns may pass them.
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

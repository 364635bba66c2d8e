//! Chooses the joins that get key filters, and pushes the filters down to scans.

use std::sync::Arc;

use datafusion::common::tree_node::TreeNode;
use datafusion::common::{JoinSide, NullEquality};
use datafusion::error::Result;
use datafusion::logical_expr::JoinType;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};

use super::exec::KeyFilterExec;
use super::set::{KEYS_MAX, is_key_type};
use crate::plan::cardinality::{PlanEstimate, ROWS_MIN, column_index, join_column_origin};
use crate::plan::repeatable::is_repeatable;
use crate::recursion;

/// A key set is built if it is expected to contain at most this fraction of the probe side's keys.
const SELECTIVITY_MAX: f64 = 0.6;

/// The build-side and probe-side column indices of a key that is worth filtering on.
pub(crate) struct FilterKey {
    pub(crate) left: usize,
    pub(crate) right: usize,
}

/// The keys of a join by which its probe-side scans should be filtered.
pub(crate) fn choose_filter_keys(join: &HashJoinExec) -> Result<Vec<FilterKey>> {
    use JoinType::{Inner, Left, LeftAnti, LeftSemi, RightSemi};
    let ignores_unmatched = matches!(join.join_type(), Inner | Left | LeftSemi | LeftAnti | RightSemi);
    let ignores_nulls = join.null_equality() == NullEquality::NullEqualsNothing && !join.null_aware;
    if !ignores_unmatched || !ignores_nulls {
        return Ok(Vec::new());
    }
    let Some((left, right)) = PlanEstimate::of(join.left()).zip(PlanEstimate::of(join.right())) else {
        return Ok(Vec::new());
    };
    // If a recomputed stage returned different rows, the set would miss their keys.
    let may_differ = !is_repeatable(join.left())? || join.left().exists(|node| Ok(node.fetch().is_some()))?;
    if may_differ || left.rows > KEYS_MAX as f64 {
        return Ok(Vec::new());
    }
    let keys = join
        .on()
        .iter()
        .filter_map(|(left, right)| Some(FilterKey { left: column_index(left)?, right: column_index(right)? }));
    let is_worthwhile = |key: &FilterKey| {
        is_key_type(join.left().schema().field(key.left).data_type())
            && left.columns[key.left].match_fraction(&right.columns[key.right]) <= SELECTIVITY_MAX
            && reaches_scan(join.right(), key.right)
    };
    Ok(keys.filter(is_worthwhile).collect())
}

/// Puts a key filter above each large scan from which `column` originates.
pub(crate) fn with_key_filter(
    plan: &Arc<dyn ExecutionPlan>,
    column: usize,
    keys: &Arc<dyn ExecutionPlan>,
) -> Result<Arc<dyn ExecutionPlan>> {
    if is_large_scan(plan) {
        return Ok(Arc::new(KeyFilterExec::try_new(Arc::clone(keys), Arc::clone(plan), column)?));
    }
    let mut children: Vec<_> = plan.children().into_iter().cloned().collect();
    for (child, column) in pushdown_targets(plan, column) {
        children[child] = recursion::grow_stack(|| with_key_filter(&children[child], column, keys))?;
    }
    if children.is_empty() { Ok(Arc::clone(plan)) } else { replace_children_if_necessary(Arc::clone(plan), children) }
}

fn reaches_scan(plan: &Arc<dyn ExecutionPlan>, column: usize) -> bool {
    let child_reaches_scan =
        |(child, column)| recursion::grow_stack(|| reaches_scan(plan.children().swap_remove(child), column));
    is_large_scan(plan) || pushdown_targets(plan, column).into_iter().any(child_reaches_scan)
}

/// True for a scan of many rows, with or without a filter.
fn is_large_scan(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let scan = plan.downcast_ref::<FilterExec>().map_or(plan, FilterExec::input);
    let has_no_limit = plan.fetch().is_none() && scan.fetch().is_none();
    has_no_limit && scan.children().is_empty() && PlanEstimate::of(scan).is_some_and(|scan| scan.rows >= ROWS_MIN)
}

/// The (child, column) pairs to which a filter on an output column can be pushed without changing the other rows.
fn pushdown_targets(plan: &Arc<dyn ExecutionPlan>, column: usize) -> Vec<(usize, usize)> {
    if plan.fetch().is_some() {
        return Vec::new();
    }
    if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        return join_pushdown_targets(join, column);
    }
    if plan.is::<KeyFilterExec>() {
        return vec![(1, column)];
    }
    let input_column = if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        column_index(&projection.expr()[column].expr)
    } else if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        Some(filter.projection().as_ref().map_or(column, |projected| projected[column]))
    } else if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        let is_simple_grouping = aggregate.group_expr().is_single() && aggregate.limit_options().is_none();
        aggregate.group_expr().expr().get(column).filter(|_| is_simple_grouping).and_then(|(key, _)| column_index(key))
    } else {
        (plan.is::<RepartitionExec>() || plan.is::<CoalescePartitionsExec>()).then_some(column)
    };
    input_column.map(|column| (0, column)).into_iter().collect()
}

fn join_pushdown_targets(join: &HashJoinExec, column: usize) -> Vec<(usize, usize)> {
    use JoinType::{Inner, Left, LeftAnti, LeftSemi, Right, RightAnti, RightSemi};
    let (side, column) = join_column_origin(join, column);
    let child = match (join.join_type(), side) {
        (Inner | Left | LeftSemi | LeftAnti, JoinSide::Left) => 0,
        (Inner | Right | RightSemi | RightAnti, JoinSide::Right) => 1,
        _ => return Vec::new(),
    };
    let mut sources = vec![(child, column)];
    // Every output row has a match with an equal key, so the other side can be filtered too.
    if matches!(join.join_type(), Inner | LeftSemi | RightSemi) {
        let mut keys = join.on().iter().filter_map(|(left, right)| Some([column_index(left)?, column_index(right)?]));
        sources.extend(keys.find(|key| key[child] == column).map(|key| (1 - child, key[1 - child])));
    }
    sources
}

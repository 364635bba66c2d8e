//! Guards against unsound ordering inferences. If DataFusion wrongly believes that rows are sorted, it drops a sort or
//! one of its keys, or ends a group or a window partition too early.
//!
//! | DataFusion infers | which is wrong |
//! |---|---|
//! | a constant stays one | after an outer join or `ROLLUP` has added NULLs |
//! | a hash join is sorted by its right side's keys, then by its left side's | if rows of the right side tie |
//! | the first columns of a projection are unique if those of its input are | if it reorders them |
//! | a merge of sorted partitions keeps all of their keys | if it compares only the first ones |
//! | a filter whose estimated range has one value leaves a constant | for `id / 10 = 3`, `CAST(time AS DATE) = ...` and NaN |
//! | `min`, `max` and `count` over a frame only rise or only fall | for NULLs and for frames that move |

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, JoinType, LogicalPlan, Projection, SetMonotonicity, WindowFunctionDefinition};
use datafusion::physical_expr::expressions::{Column, is_not_null};
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, conjunction};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::output_requirements::OutputRequirementExec;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::joins::{HashJoinExec, NestedLoopJoinExec, SortMergeJoinExec};
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, replace_children_if_necessary};

use super::opaque::{OpaqueExec, opaque};
use super::output_columns;
use crate::codec::converter::window_exprs;
use crate::recursion;

/// Hides the inputs from which an operator would infer a wrong order. This rule runs just before sort enforcement,
/// after join selection and filter pushdown.
#[derive(Debug)]
pub(crate) struct SoundOrderings;

impl PhysicalOptimizerRule for SoundOrderings {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        guard_inputs(&plan, false)
    }

    fn name(&self) -> &str {
        "sound_orderings"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// `is_sorted_above` is true if an operator above the plan needs sorted rows.
fn guard_inputs(plan: &Arc<dyn ExecutionPlan>, is_sorted_above: bool) -> Result<Arc<dyn ExecutionPlan>> {
    let is_sorted = is_sorted_above || needs_order(plan);
    let mut inputs: Vec<Arc<dyn ExecutionPlan>> = Vec::new();
    for (index, input) in plan.children().into_iter().enumerate() {
        let input = recursion::grow_stack(|| guard_inputs(input, is_sorted))?;
        let is_misleading = null_extends_equivalences(plan, index, &input)
            || (index == 0 && appends_left_order(plan, is_sorted_above)?)
            || (is_sorted_above && sorts_unique_keys(plan, &input))
            || (is_sorted && is_top_k(&input) && !plan.is::<GlobalLimitExec>());
        inputs.push(if is_misleading { Arc::new(OpaqueExec::new(input)) } else { input });
    }
    let plan = replace_children_if_necessary(Arc::clone(plan), inputs)?;
    let filter = plan.downcast_ref::<FilterExec>().map(without_estimated_constants).transpose()?;
    Ok(filter.flatten().unwrap_or(plan))
}

/// The requirement at the root only repeats the sort below it.
fn needs_order(plan: &Arc<dyn ExecutionPlan>) -> bool {
    plan.is::<SortExec>()
        || (!plan.is::<OutputRequirementExec>() && plan.required_input_ordering().iter().any(Option::is_some))
}

/// True if the operator may output NULLs for columns of this input, and that breaks one of its constants or equalities.
fn null_extends_equivalences(plan: &Arc<dyn ExecutionPlan>, index: usize, input: &Arc<dyn ExecutionPlan>) -> bool {
    let equivalences = input.equivalence_properties();
    if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        return aggregate.group_expr().has_grouping_set() && !equivalences.eq_group().is_empty();
    }
    let join_type = (plan.downcast_ref::<HashJoinExec>().map(|join| *join.join_type()))
        .or_else(|| plan.downcast_ref::<NestedLoopJoinExec>().map(|join| *join.join_type()))
        .or_else(|| plan.downcast_ref::<SortMergeJoinExec>().map(SortMergeJoinExec::join_type));
    // A join replaces all columns of a row at once, so equal columns stay equal.
    let mut equal = equivalences.eq_group().iter().flat_map(|class| class.iter());
    matches!((join_type, index), (Some(JoinType::Full), _) | (Some(JoinType::Left), 1) | (Some(JoinType::Right), 0))
        && (!equivalences.constants().is_empty() || equal.any(|expr| !expr.is::<Column>()))
}

/// True for a hash join that may claim the order of its left side. A sort above it may move to its right side.
fn appends_left_order(plan: &Arc<dyn ExecutionPlan>, is_sorted_above: bool) -> Result<bool> {
    let Some(join) = plan.downcast_ref::<HashJoinExec>() else { return Ok(false) };
    let may_be_sorted =
        |side: &Arc<dyn ExecutionPlan>| side.exists(|node| Ok(node.output_ordering().is_some() || needs_order(node)));
    Ok(matches!(join.join_type(), JoinType::Inner | JoinType::Right)
        && may_be_sorted(join.left())?
        && (is_sorted_above || may_be_sorted(join.right())?))
}

/// True for a sort or a window over columns that seem unique. Rows that are sorted by those would satisfy any longer
/// list of keys.
fn sorts_unique_keys(plan: &Arc<dyn ExecutionPlan>, input: &Arc<dyn ExecutionPlan>) -> bool {
    (plan.is::<SortExec>() || (!window_exprs(plan).is_empty() && needs_order(plan)))
        && !input.equivalence_properties().constraints().is_empty()
}

/// True for a top-k. DataFusion would push a sort with more keys into its partitions, and still merge them by the old
/// keys.
fn is_top_k(plan: &Arc<dyn ExecutionPlan>) -> bool {
    (plan.is::<SortExec>() && plan.fetch().is_some())
        || (plan.is::<GlobalLimitExec>() && plan.output_ordering().is_some())
}

/// Rewrites the filter so that no constants are inferred from its range estimate; `None` if none are.
///
/// DataFusion estimates ranges only for conjunctions of comparisons. These hold for no NULL, so a further `IS NOT NULL`
/// drops no row, and it turns the estimate off.
fn without_estimated_constants(filter: &FilterExec) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let count_constants = |predicate: &Arc<dyn PhysicalExpr>| -> Result<usize> {
        let unprojected = FilterExecBuilder::new(Arc::clone(predicate), Arc::clone(filter.input())).build()?;
        Ok(unprojected.properties().equivalence_properties().constants().len())
    };
    let Some(column) = collect_columns(filter.predicate()).into_iter().min_by_key(Column::index) else {
        return Ok(None);
    };
    let constants = count_constants(filter.predicate())?;
    let unestimated = conjunction([Arc::clone(filter.predicate()), is_not_null(Arc::new(column))?]);
    if constants == 0 || count_constants(&unestimated)? >= constants {
        return Ok(None);
    }
    Ok(Some(Arc::new(FilterExecBuilder::from(filter).with_predicate(unestimated).build()?)))
}

/// Hides the results of window aggregates that DataFusion wrongly considers monotonic.
pub(super) fn hide_running_aggregates(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Window(window) = &node else { return Ok(Transformed::no(node)) };
    let mut columns = output_columns(&node);
    let mut is_hidden = false;
    let results = columns.iter_mut().zip(window.schema.iter()).skip(window.input.schema().fields().len());
    for ((column, (table, field)), expr) in results.zip(&window.window_expr) {
        let Expr::WindowFunction(call) = expr.clone().unalias_nested().data else { continue };
        let WindowFunctionDefinition::AggregateUDF(function) = &call.fun else { continue };
        let frame = &call.params.window_frame;
        let is_whole_partition = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
        if !is_whole_partition && function.inner().set_monotonicity(field.data_type()) != SetMonotonicity::NotMonotonic
        {
            *column = opaque(std::mem::take(column)).alias_qualified(table.cloned(), field.name());
            is_hidden = true;
        }
    }
    if !is_hidden {
        return Ok(Transformed::no(node));
    }
    Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new(columns, Arc::new(node))?)))
}

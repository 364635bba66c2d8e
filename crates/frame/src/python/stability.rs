//! Determines which properties of a plan's output survive recomputation, and so how the output may be split.
//!
//! An operator under memory pressure emits its rows in a different order. That also changes values such as
//! `first_value`, `row_number` and float sums. If these chose a row's partition, recomputing a lost output could put
//! the row in two partitions or in none.

use std::sync::Arc;

use datafusion::common::JoinSide;
use datafusion::common::tree_node::TreeNode;
use datafusion::error::Result;
use datafusion::functions::core::input_file_name::InputFileNameFunc;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};

use crate::codec::converter::window_exprs;
use crate::codec::file_scan::file_scan_config;
use crate::plan::cardinality::join_column_origin;
use crate::plan::movable::is_movable;
use crate::plan::repeatable::is_repeatable;
use crate::recursion;

pub(super) struct Stability {
    /// True if the rows have the same order in every run.
    pub(super) keeps_order: bool,
    /// True if there is one output, whose order the query may have asked for.
    pub(super) may_be_sorted: bool,
    /// True for each column whose values do not depend on the order of rows.
    pub(super) columns: Vec<bool>,
}

impl Stability {
    pub(super) fn of(plan: &Arc<dyn ExecutionPlan>) -> Result<Stability> {
        let may_reorder =
            plan.exists(|node| Ok(node.is::<AggregateExec>() || node.is::<SortExec>() || node.children().len() > 1))?;
        // The root does not show an order whose keys are not selected.
        let may_be_sorted = plan.output_partitioning().partition_count() == 1
            && plan.exists(|node| Ok(node.output_ordering().is_some()))?;
        Ok(Stability { keeps_order: !may_reorder, may_be_sorted, columns: stable_columns(plan)? })
    }
}

/// True if an expression reads only columns that are marked stable in `columns`.
pub(super) fn is_stable(expr: &Arc<dyn PhysicalExpr>, columns: &[bool]) -> bool {
    is_movable(expr) && collect_columns(expr).iter().all(|column| columns.get(column.index()) == Some(&true))
}

fn stable_columns(plan: &Arc<dyn ExecutionPlan>) -> Result<Vec<bool>> {
    let (schema, children) = (plan.schema(), plan.children());
    let width = schema.fields().len();
    let mut inputs: Vec<Vec<bool>> = Vec::with_capacity(children.len());
    for child in &children {
        inputs.push(recursion::grow_stack(|| stable_columns(child))?);
    }
    let Some(input) = inputs.first() else { return stable_scan(plan) };
    let mut columns: Vec<bool> = if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        projection.expr().iter().map(|column| is_stable(&column.expr, input)).collect()
    } else if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        stable_aggregates(aggregate, input)
    } else if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        let origins = (0..width).map(|column| join_column_origin(join, column));
        origins
            .map(|(side, index)| side != JoinSide::None && inputs[usize::from(side == JoinSide::Right)][index])
            .collect()
    } else if let Some(projected) = plan.downcast_ref::<FilterExec>().and_then(|filter| filter.projection().as_ref()) {
        projected.iter().map(|index| input[*index]).collect()
    } else if !window_exprs(plan).is_empty() || (children.len() == 1 && children[0].schema() == schema) {
        input.clone()
    } else {
        vec![inputs.iter().flatten().all(|column| *column); width]
    };
    columns.resize(width, false);
    Ok(columns)
}

/// `input_file_name()` is declared volatile only so that it stays in its scan.
fn stable_scan(plan: &Arc<dyn ExecutionPlan>) -> Result<Vec<bool>> {
    let is_file_name = |expr: &Arc<dyn PhysicalExpr>| {
        ScalarFunctionExpr::try_downcast_func::<InputFileNameFunc>(expr.as_ref()).is_some()
    };
    let width = plan.schema().fields().len();
    let Some(projection) = file_scan_config(plan).and_then(|scan| scan.file_source.projection()) else {
        return Ok(vec![is_repeatable(plan)?; width]);
    };
    let mut columns = Vec::with_capacity(width);
    for expr in projection.expr_iter() {
        columns.push(!expr.exists(|part| Ok(part.is_volatile_node() && !is_file_name(part)))?);
    }
    columns.resize(width, false);
    Ok(columns)
}

/// The keys, and the exact aggregates of stable inputs. Partial aggregates pass on whether all their inputs are stable.
fn stable_aggregates(aggregate: &AggregateExec, input: &[bool]) -> Vec<bool> {
    let mut columns: Vec<bool> = aggregate.group_expr().expr().iter().map(|(key, _)| is_stable(key, input)).collect();
    let (schema, functions) = (aggregate.schema(), aggregate.aggr_expr());
    let are_inputs_stable = input.iter().all(|column| *column)
        && functions.iter().all(|function| function.expressions().iter().all(is_movable));
    if matches!(aggregate.mode(), AggregateMode::Partial) {
        columns.resize(schema.fields().len(), are_inputs_stable);
    } else if columns.len() + functions.len() == schema.fields().len() {
        for function in functions {
            let (name, is_float) = (function.fun().name(), schema.field(columns.len()).data_type().is_floating());
            let is_exact = matches!(name, "count" | "min" | "max") || (name == "sum" && !is_float);
            columns.push(are_inputs_stable && is_exact);
        }
    }
    columns
}

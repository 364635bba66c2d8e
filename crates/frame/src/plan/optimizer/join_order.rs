//! Join reordering, and the choice of build side and of broadcast or partitioned mode.
//!
//! DataFusion joins tables in the order of the query text. This rule reorders adjacent inner joins (`join_graph`) to
//! minimize the estimated intermediate rows. Other joins keep their position, and get their smaller input on the left,
//! which is the build side.
//!
//! DataFusion's plan is kept if a table's size is unknown, or if all tables are small.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::{ExecutionPlan, replace_children_if_necessary};

use super::join_graph::JoinGraph;
use crate::plan::cardinality::{PlanEstimate, ROWS_MIN};
use crate::recursion;

/// Up to this many rows, building the hash table in every task is cheaper than an extra stage.
const CHEAP_BUILD_ROWS: f64 = 20_000.0;

/// The minimum fraction of probe-side rows that is assumed to pass the key filter.
const PROBE_FRACTION_MIN: f64 = 0.05;

/// The assumed size in bytes of a variable-length value.
const VARIABLE_WIDTH_BYTES: usize = 32;

/// The optimizer rule. It runs after DataFusion's join selection, and before distribution is enforced.
#[derive(Debug)]
pub(super) struct JoinOrder;

impl PhysicalOptimizerRule for JoinOrder {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, options: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        if options.optimizer.join_reordering { reorder_joins(&plan, options) } else { Ok(plan) }
    }

    fn name(&self) -> &str {
        "join_order"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn reorder_joins(plan: &Arc<dyn ExecutionPlan>, options: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
    let reorder_input = |input: &Arc<dyn ExecutionPlan>| recursion::grow_stack(|| reorder_joins(input, options));
    if let Some(graph) = JoinGraph::of(plan)? {
        return graph.build_joins(reorder_input, |join| {
            choose_build_side(&join, options)?.map_or_else(|| Ok(Arc::new(join) as _), Ok)
        });
    }
    let children = plan.children().into_iter().map(reorder_input).collect::<Result<Vec<_>>>()?;
    if children.is_empty() {
        return Ok(Arc::clone(plan));
    }
    let plan = replace_children_if_necessary(Arc::clone(plan), children)?;
    let chosen = plan.downcast_ref::<HashJoinExec>().map(|join| choose_build_side(join, options)).transpose()?;
    Ok(chosen.flatten().unwrap_or(plan))
}

/// Makes the smaller input the build side, and chooses the partition mode; `None` if the join is unchanged.
fn choose_build_side(join: &HashJoinExec, options: &ConfigOptions) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some((left, right)) = PlanEstimate::of(join.left()).zip(PlanEstimate::of(join.right())) else {
        return Ok(None);
    };
    let is_small = left.columns.iter().chain(&right.columns).all(|column| column.table_rows < ROWS_MIN);
    if is_small || join.null_aware {
        return Ok(None);
    }
    let rows = PlanEstimate::of_join(join, &left, &right).rows;
    if right.rows < left.rows && join.join_type().supports_swap() {
        return join.swap_inputs(choose_partition_mode(join.right(), right.rows, left.rows, rows, options)).map(Some);
    }
    join.builder()
        .with_partition_mode(choose_partition_mode(join.left(), left.rows, right.rows, rows, options))
        .build_exec()
        .map(Some)
}

/// Broadcasts the build side if it is small, and if a hash table in every task costs less than shuffling both sides.
fn choose_partition_mode(
    build: &Arc<dyn ExecutionPlan>,
    build_rows: f64,
    probe_rows: f64,
    output_rows: f64,
    options: &ConfigOptions,
) -> PartitionMode {
    let (optimizer, tasks) = (&options.optimizer, options.execution.target_partitions);
    let schema = build.schema();
    let width: usize =
        schema.fields().iter().map(|field| field.data_type().primitive_width().unwrap_or(VARIABLE_WIDTH_BYTES)).sum();
    let is_small = build_rows < optimizer.hash_join_single_partition_threshold_rows as f64
        && build_rows * (width as f64) < optimizer.hash_join_single_partition_threshold as f64;
    let shuffled_rows = build_rows + output_rows.clamp(probe_rows * PROBE_FRACTION_MIN, probe_rows);
    let is_cheaper = build_rows <= CHEAP_BUILD_ROWS || build_rows * (tasks as f64 - 1.0) <= 2.0 * shuffled_rows;
    let is_broadcast = is_small && is_cheaper || tasks == 1 || !optimizer.repartition_joins;
    if is_broadcast { PartitionMode::CollectLeft } else { PartitionMode::Partitioned }
}

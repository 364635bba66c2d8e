//! Guards against limit pushdown that would change the result.
//!
//! For `GROUP BY ... ORDER BY ... LIMIT` DataFusion has a top-k aggregate, which loses a NaN or panics on it. It is
//! also chosen below a window function, which needs all groups, and for a sort key that merely shares the name of the
//! aggregate's column, as in `SELECT -k AS k`. In these cases the regular aggregate and a sort are used instead.
//!
//! DataFusion also pushes limits below windows, but does not add up the lookahead of several windows.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateInputMode};
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, replace_children_if_necessary};

use crate::codec::converter::window_exprs;
use crate::plan::cardinality::column_index;
use crate::recursion;

/// Removes the limit from aggregates that must keep all groups. This rule directly follows the one that sets it.
#[derive(Debug)]
pub(crate) struct SoundTopK;

impl PhysicalOptimizerRule for SoundTopK {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        check_top_k(plan, None)
    }

    fn name(&self) -> &str {
        "sound_top_k"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// `key` is the column by which a top-k sort above ranks the rows, if no operator in between needs all rows.
fn check_top_k(mut plan: Arc<dyn ExecutionPlan>, key: Option<usize>) -> Result<Arc<dyn ExecutionPlan>> {
    let mut input_key = None;
    if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        let fields = aggregate.schema().fields().clone();
        // Such an aggregate has one key and at most one function, and ranks by the last of them.
        let is_sound = key == Some(aggregate.aggr_expr().len()) && !fields.iter().any(|f| f.data_type().is_floating());
        if is_sound {
            input_key = key.filter(|_| aggregate.mode().input_mode() == AggregateInputMode::Partial);
        } else if aggregate.limit_options().is_some_and(|limit| limit.descending.is_some()) {
            plan = Arc::new(aggregate.with_new_limit_options(None));
        }
    } else if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        input_key = key.and_then(|key| column_index(&projection.expr().get(key)?.expr));
    } else if plan.is::<SortExec>() && plan.fetch().is_some() {
        input_key = plan.output_ordering().and_then(|ordering| column_index(&ordering.first().expr));
    } else if plan.is::<RepartitionExec>() || plan.is::<CoalescePartitionsExec>() || plan.is::<UnionExec>() {
        input_key = key;
    }
    let inputs =
        plan.children().into_iter().map(|input| recursion::grow_stack(|| check_top_k(Arc::clone(input), input_key)));
    let inputs = inputs.collect::<Result<_>>()?;
    replace_children_if_necessary(plan, inputs)
}

/// DataFusion's rule that limits the input of windows, for plans with only one window operator.
#[derive(Debug)]
pub(crate) struct SingleWindowLimitPushdown(pub(crate) Arc<dyn PhysicalOptimizerRule + Send + Sync>);

impl PhysicalOptimizerRule for SingleWindowLimitPushdown {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, options: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let mut windows = 0;
        plan.apply(|node| {
            windows += usize::from(!window_exprs(node).is_empty());
            Ok(TreeNodeRecursion::Continue)
        })?;
        if windows > 1 { Ok(plan) } else { self.0.optimize(plan, options) }
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}

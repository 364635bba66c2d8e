//! Bounds the memory that aggregates preallocate based on a number in the statement.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::common::{ScalarValue, plan_err};
use datafusion::error::Result;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::Literal;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;

/// A top-k aggregate preallocates 10 * k entries. With a larger `LIMIT`, the regular aggregate runs instead.
const TOP_GROUPS_MAX: usize = 100_000;

const CENTROIDS_MAX: u64 = 10_000_000;

#[derive(Debug)]
pub(crate) struct BoundedCapacities;

impl PhysicalOptimizerRule for BoundedCapacities {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let bounded = plan.transform_up(|node| {
            let Some(aggregate) = node.downcast_ref::<AggregateExec>() else { return Ok(Transformed::no(node)) };
            aggregate.aggr_expr().iter().try_for_each(|call| check_centroids(call))?;
            Ok(match aggregate.limit_options().is_some_and(|options| options.limit > TOP_GROUPS_MAX) {
                true => Transformed::yes(Arc::new(aggregate.with_new_limit_options(None)) as _),
                false => Transformed::no(node),
            })
        });
        bounded.data()
    }

    fn name(&self) -> &str {
        "bounded_capacities"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn check_centroids(call: &AggregateFunctionExpr) -> Result<()> {
    let (name, args) = (call.fun().name(), call.expressions());
    if name.starts_with("approx_percentile_cont")
        && let Some(last) = args.last().and_then(|arg| arg.downcast_ref::<Literal>())
        && let Ok(ScalarValue::UInt64(Some(centroids))) = last.value().cast_to(&DataType::UInt64)
        && centroids > CENTROIDS_MAX
    {
        return plan_err!("{name} takes at most {CENTROIDS_MAX} centroids: use percentile_cont for an exact value");
    }
    Ok(())
}

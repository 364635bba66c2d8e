//! Keeps floats out of DataFusion's aggregate for `GROUP BY ... ORDER BY ... LIMIT`, which loses a NaN or panics at it.
//! The plain aggregate and the sort above it give the rows instead.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;

#[derive(Debug)]
pub(crate) struct NoFloatTopK;

impl PhysicalOptimizerRule for NoFloatTopK {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let plain = plan.transform_up(|node| {
            Ok(match node.downcast_ref::<AggregateExec>().filter(|aggregate| is_float_top_k(aggregate)) {
                Some(aggregate) => Transformed::yes(Arc::new(aggregate.with_new_limit_options(None)) as _),
                None => Transformed::no(node),
            })
        });
        plain.data()
    }

    fn name(&self) -> &str {
        "no_float_top_k"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn is_float_top_k(aggregate: &AggregateExec) -> bool {
    aggregate.limit_options().is_some_and(|limit| limit.descending.is_some())
        && aggregate.schema().fields().iter().any(|field| field.data_type().is_floating())
}

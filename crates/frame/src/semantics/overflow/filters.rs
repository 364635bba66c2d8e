//! Short-circuits checked arithmetic in filters, so that a row that other terms reject cannot cause an overflow error.
//!
//! DataFusion evaluates all terms of `AND` on all rows. It also merges the filters of a query and its subqueries, so
//! users could not otherwise filter out large values before the arithmetic.

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::physical_expr::expressions::case;
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr, conjunction, split_conjunction};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};

use super::CheckedOperator;

/// Turns `plain AND checked` into `plain AND CASE WHEN plain THEN checked END`. Runs before filter pushdown.
#[derive(Debug)]
pub(crate) struct GuardedArithmetic;

impl PhysicalOptimizerRule for GuardedArithmetic {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, _: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let guarded = plan.transform_up(|node| {
            let Some(filter) = node.downcast_ref::<FilterExec>() else { return Ok(Transformed::no(node)) };
            let terms = split_conjunction(filter.predicate()).into_iter().cloned();
            let (checked, plain): (Vec<_>, Vec<_>) = terms.partition(may_overflow);
            let guards: Vec<_> = plain.iter().filter(|term| !is_volatile(term)).cloned().collect();
            if checked.is_empty() || guards.is_empty() {
                return Ok(Transformed::no(node));
            }
            let checked = case(None, vec![(conjunction(guards), conjunction(checked))], None)?;
            let filter =
                FilterExecBuilder::from(filter).with_predicate(conjunction(plain.into_iter().chain([checked])));
            Ok(Transformed::yes(Arc::new(filter.build()?) as _))
        });
        guarded.data()
    }

    fn name(&self) -> &str {
        "guarded_arithmetic"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

fn may_overflow(term: &Arc<dyn PhysicalExpr>) -> bool {
    let is_checked =
        |part: &Arc<dyn PhysicalExpr>| Ok(ScalarFunctionExpr::try_downcast_func::<CheckedOperator>(&**part).is_some());
    matches!(term.exists(is_checked), Ok(true))
}

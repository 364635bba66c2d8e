//! Limits constant folding. The optimizer would copy, hash and print a large literal many times, and it would be sent
//! with every task.

use std::cell::Cell;
use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::execution::SessionStateBuilder;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

const FOLDED_BYTES_MAX: usize = 1 << 20;

thread_local! {
    /// True while this thread simplifies expressions. A function cannot tell that from its arguments.
    static IS_FOLDING: Cell<bool> = const { Cell::new(false) };
}

/// Wraps the rules that fold constants. Call it after anything that replaces the optimizer's rules.
pub(crate) fn limit_folding(mut builder: SessionStateBuilder) -> SessionStateBuilder {
    let rules = &mut builder.optimizer().get_or_insert_default().rules;
    for rule in rules.iter_mut().filter(|rule| rule.name() == "simplify_expressions") {
        *rule = Arc::new(LimitedFolding(Arc::clone(rule)));
    }
    builder
}

pub(super) fn is_too_large_to_fold(bytes: usize) -> bool {
    bytes > FOLDED_BYTES_MAX && IS_FOLDING.get()
}

#[derive(Debug)]
struct LimitedFolding(Arc<dyn OptimizerRule + Send + Sync>);

impl OptimizerRule for LimitedFolding {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        let _restore = RestoreFlag(IS_FOLDING.replace(true));
        self.0.rewrite(plan, config)
    }
}

struct RestoreFlag(bool);

impl Drop for RestoreFlag {
    fn drop(&mut self) {
        IS_FOLDING.set(self.0);
    }
}

//! Guards filter pushdown against duplicate column names.
//!
//! DataFusion's physical filter pushdown resolves columns by unqualified name. After a join of two tables that both
//! have `id`, a filter on one could be applied to the other. So during pushdown a barrier is placed above each operator
//! in which a name is ambiguous.
//!
//! A barrier also protects volatile columns, which a pushed-down filter would evaluate a second time.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::JoinType;
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};

use crate::codec::file_scan::file_scan_config;
use crate::plan::cardinality::column_index;
use crate::plan::node_macros::unary_node_methods;

/// Runs one of DataFusion's filter pushdown rules with barriers in place.
#[derive(Debug)]
pub(super) struct WithBarriers(pub(super) Arc<dyn PhysicalOptimizerRule + Send + Sync>);

impl PhysicalOptimizerRule for WithBarriers {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, options: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let with_barriers = plan.transform_up(|input| {
            Ok(match has_duplicate_names(&input) || has_volatile_column(&input) {
                true => Transformed::yes(Arc::new(BarrierExec { input }) as _),
                false => Transformed::no(input),
            })
        });
        let without_barriers = self.0.optimize(with_barriers.data()?, options)?.transform_up(|node| {
            Ok(match node.downcast_ref::<BarrierExec>() {
                Some(barrier) => Transformed::yes(Arc::clone(&barrier.input)),
                None => Transformed::no(node),
            })
        });
        without_barriers.data()
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}

fn has_volatile_column(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let projection = plan.downcast_ref::<ProjectionExec>().map(ProjectionExec::projection_expr);
    let projection = projection.or_else(|| file_scan_config(plan)?.file_source.projection());
    projection.is_some_and(|projection| projection.expr_iter().any(|expr| is_volatile(&expr)))
}

fn has_duplicate_names(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let repeats_a_name = |plan: &Arc<dyn ExecutionPlan>| {
        let (schema, mut names) = (plan.schema(), HashSet::new());
        !schema.fields().iter().all(|field| names.insert(field.name()))
    };
    repeats_a_name(plan)
        || plan.children().into_iter().any(repeats_a_name)
        || plan.downcast_ref::<HashJoinExec>().is_some_and(has_misnamed_key)
}

/// A semi join pushes a filter on a key to the other side's column of the same name. True if that column is not the
/// matching key.
fn has_misnamed_key(join: &HashJoinExec) -> bool {
    let schemas = [join.left().schema(), join.right().schema()];
    let (output_side, other_side) = match join.join_type() {
        JoinType::LeftSemi => (0, 1),
        JoinType::RightSemi => (1, 0),
        _ => return false,
    };
    join.on().iter().map(|(left, right)| [column_index(left), column_index(right)]).any(|key| {
        let same_name = key[output_side]
            .and_then(|column| schemas[other_side].index_of(schemas[output_side].field(column).name()).ok());
        same_name.is_some() && same_name != key[other_side]
    })
}

/// Passes its input through, and blocks filter pushdown, as operators do by default.
#[derive(Debug)]
struct BarrierExec {
    input: Arc<dyn ExecutionPlan>,
}

impl BarrierExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(BarrierExec { input }))
    }
}

impl DisplayAs for BarrierExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BarrierExec")
    }
}

impl ExecutionPlan for BarrierExec {
    fn name(&self) -> &'static str {
        "BarrierExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    unary_node_methods!();

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(partition, context)
    }
}

//! Plans `TABLESAMPLE`, which DataFusion parses and ignores. Every method samples single rows.

use datafusion::common::{not_impl_err, plan_datafusion_err, plan_err};
use datafusion::error::Result;
use datafusion::functions::expr_fn::random;
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder, col, lit};
use datafusion::sql::sqlparser::ast::{TableFactor, TableSample, TableSampleKind, TableSampleUnit};

use super::output_columns;

/// The column with a random number for each row.
const RANDOM_COLUMN: &str = "__sample_draw";

#[derive(Debug)]
pub(super) struct TableSamples;

impl RelationPlanner for TableSamples {
    fn plan_relation(
        &self,
        mut relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let sample = match &mut relation {
            TableFactor::Table { sample, .. } | TableFactor::Derived { sample, .. } => sample.take(),
            _ => None,
        };
        let Some(TableSampleKind::BeforeTableAlias(sample) | TableSampleKind::AfterTableAlias(sample)) = sample else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };
        let plan = sample_rows(context.plan(relation)?, &sample)?;
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))))
    }
}

fn sample_rows(table: LogicalPlan, sample: &TableSample) -> Result<LogicalPlan> {
    let TableSample { quantity: Some(quantity), seed: None, bucket: None, offset: None, .. } = sample else {
        return not_impl_err!(
            "TABLESAMPLE with REPEATABLE, SEED, BUCKET or OFFSET: for the same rows in each run, filter by a hash of \
             a key, as in WHERE md5(CAST(id AS TEXT)) < '1'"
        );
    };
    let size = quantity.value.to_string();
    let columns = output_columns(&table);
    let with_random =
        LogicalPlanBuilder::from(table).project(columns.iter().cloned().chain([random().alias(RANDOM_COLUMN)]))?;
    let sampled = if quantity.unit == Some(TableSampleUnit::Rows) {
        let rows =
            size.parse().map_err(|_| plan_datafusion_err!("TABLESAMPLE needs a whole number of rows, not {size}"))?;
        with_random.sort([col(RANDOM_COLUMN).sort(true, false)])?.limit(0, Some(rows))?
    } else {
        let Ok(percent @ 0.0..=100.0) = size.parse::<f64>() else {
            return plan_err!("TABLESAMPLE needs a percentage from 0 to 100, or a number with ROWS, not {size}");
        };
        with_random.filter(col(RANDOM_COLUMN).lt(lit(percent / 100.0)))?
    };
    sampled.project(columns)?.build()
}

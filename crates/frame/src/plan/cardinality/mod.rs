//! Cardinality estimation from the row counts and min/max statistics of files.
//!
//! DataFusion's own estimates ignore keys. These assume that a join follows a foreign key: every value on the side with
//! more values has a match in the other side's table. A wrong estimate affects speed, never the result.

mod selectivity;

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::{ColumnStatistics, JoinSide, ScalarValue};
use datafusion::logical_expr::JoinType;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, Column};
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ExecutionPlan, StatisticsArgs, StatisticsContext};

use super::key_filters::KeyFilterExec;
use super::single_partition::SinglePartitionExec;
use crate::recursion;
use crate::semantics::OpaqueExec;
pub(crate) use selectivity::DEFAULT_SELECTIVITY;

/// Below this number of rows in a table, a better plan saves less than it costs.
pub(crate) const ROWS_MIN: f64 = 10_000.0;

/// The estimated output of a plan.
#[derive(Clone, Debug)]
pub(crate) struct PlanEstimate {
    /// At least 1.
    pub(crate) rows: f64,
    pub(crate) columns: Vec<ColumnEstimate>,
}

/// The estimated values of a column. All counts are at least 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ColumnEstimate {
    /// The number of rows in the table that the column comes from.
    pub(crate) table_rows: f64,
    /// An upper bound on its distinct values in that table.
    domain: f64,
    /// The distinct values that remain at this point of the plan.
    distinct: f64,
    /// The minimum and maximum, if they are known and numeric or temporal.
    pub(crate) bounds: Option<(f64, f64)>,
}

impl ColumnEstimate {
    fn unknown(rows: f64) -> ColumnEstimate {
        ColumnEstimate { table_rows: rows, domain: rows, distinct: rows, bounds: None }
    }

    fn of(statistics: &ColumnStatistics, rows: f64) -> ColumnEstimate {
        let min_max = statistics.min_value.get_value().zip(statistics.max_value.get_value());
        let bounds = min_max.and_then(|(low, high)| scalar_to_f64(low).zip(scalar_to_f64(high)));
        let is_discrete = min_max.is_some_and(|(low, _)| !low.data_type().is_floating());
        let domain = bounds.filter(|_| is_discrete).map_or(rows, |(low, high)| (high - low + 1.0).clamp(1.0, rows));
        ColumnEstimate { table_rows: rows, domain, distinct: domain, bounds }
    }

    /// The fraction of `other`'s rows whose value occurs in this column.
    pub(crate) fn match_fraction(&self, other: &ColumnEstimate) -> f64 {
        /// A key's range may have gaps. A range that is this many times wider is assumed to contain other values too.
        const GAPS_MAX: f64 = 8.0;
        let domain = self.domain.min(other.domain);
        let domain = if other.bounds.is_some() { domain.max(other.domain / GAPS_MAX) } else { domain };
        (self.distinct / domain).min(1.0)
    }
}

/// Converts a value to `f64`, such that consecutive values of any type except floats differ by 1.
fn scalar_to_f64(value: &ScalarValue) -> Option<f64> {
    match value {
        ScalarValue::Decimal128(units, ..) => units.map(|units| units as f64),
        ScalarValue::Date32(days) => days.map(f64::from),
        _ if value.data_type().is_temporal() => scalar_to_f64(&value.cast_to(&DataType::Int64).ok()?),
        _ if value.data_type().is_integer() || value.data_type().is_floating() => {
            f64::try_from(value.cast_to(&DataType::Float64).ok()?).ok().filter(|number| number.is_finite())
        }
        _ => None,
    }
}

/// The column index, if the expression is a column reference.
pub(crate) fn column_index(expr: &Arc<dyn PhysicalExpr>) -> Option<usize> {
    expr.downcast_ref::<Column>().map(Column::index)
}

/// Maps an output column of a join to its input side and index. A mark column has no side.
pub(crate) fn join_column_origin(join: &HashJoinExec, column: usize) -> (JoinSide, usize) {
    let column = join.projection.as_ref().map_or(column, |projected| projected[column]);
    let (left_columns, right_columns) = (join.left().schema().fields().len(), join.right().schema().fields().len());
    match join.join_type() {
        JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark if column < right_columns => {
            (JoinSide::Right, column)
        }
        JoinType::RightMark => (JoinSide::None, 0),
        _ if column < left_columns => (JoinSide::Left, column),
        JoinType::LeftMark => (JoinSide::None, 0),
        _ => (JoinSide::Right, column - left_columns),
    }
}

/// The selectivity of an equijoin on these keys, relative to the cross product.
pub(crate) fn join_selectivity(keys: &[(ColumnEstimate, ColumnEstimate)]) -> f64 {
    let combinations: f64 = keys.iter().map(|(left, right)| left.domain.min(right.domain)).product();
    // A composite key has no more distinct values than its table has rows.
    let rows = |side: fn(&(ColumnEstimate, ColumnEstimate)) -> f64| keys.iter().map(side).fold(1.0, f64::max);
    1.0 / combinations.min(rows(|key| key.0.table_rows)).min(rows(|key| key.1.table_rows))
}

impl PlanEstimate {
    /// `None` if the plan has a table of unknown size, or an operator whose effect is unknown.
    pub(crate) fn of(plan: &Arc<dyn ExecutionPlan>) -> Option<PlanEstimate> {
        let estimate = recursion::grow_stack(|| PlanEstimate::without_limit(plan))?;
        let rows = plan.fetch().map_or(estimate.rows, |limit| estimate.rows.min(limit as f64));
        Some(estimate.with_rows(rows))
    }

    fn without_limit(plan: &Arc<dyn ExecutionPlan>) -> Option<PlanEstimate> {
        if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
            return Some(PlanEstimate::of_join(
                join,
                &PlanEstimate::of(join.left())?,
                &PlanEstimate::of(join.right())?,
            ));
        }
        let Some(input) = plan.children().pop() else { return PlanEstimate::of_table(plan) };
        if let Some(filter) = plan.downcast_ref::<FilterExec>() {
            let input = PlanEstimate::of(input)?;
            let rows = input.rows * selectivity::estimate_selectivity(filter.predicate(), &input.columns);
            let projected = filter
                .projection()
                .as_ref()
                .map(|projected| projected.iter().map(|index| input.columns[*index]).collect());
            return Some(PlanEstimate { rows, columns: projected.unwrap_or(input.columns) });
        }
        if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
            let input = PlanEstimate::of(input)?;
            let columns = projection.expr().iter().map(|column| input.column(&column.expr)).collect();
            return Some(PlanEstimate { rows: input.rows, columns });
        }
        if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
            let input = PlanEstimate::of(input)?;
            let mut columns: Vec<_> = aggregate.group_expr().expr().iter().map(|(key, _)| input.column(key)).collect();
            let rows = columns.iter().map(|key| key.distinct).product::<f64>().min(input.rows);
            columns.resize(plan.schema().fields().len(), ColumnEstimate::unknown(rows));
            return Some(PlanEstimate { rows, columns });
        }
        let keeps_rows = plan.is::<RepartitionExec>()
            || plan.is::<CoalescePartitionsExec>()
            || plan.is::<SinglePartitionExec>()
            || plan.is::<OpaqueExec>()
            || plan.is::<SortExec>()
            // The estimate of its join already accounts for this filter.
            || plan.is::<KeyFilterExec>();
        if keeps_rows { PlanEstimate::of(input) } else { None }
    }

    fn of_table(plan: &Arc<dyn ExecutionPlan>) -> Option<PlanEstimate> {
        let statistics = StatisticsContext::new().compute(plan.as_ref(), &StatisticsArgs::new()).ok()?;
        let rows = (*statistics.num_rows.get_value()? as f64).max(1.0);
        let mut columns: Vec<_> =
            statistics.column_statistics.iter().map(|column| ColumnEstimate::of(column, rows)).collect();
        columns.resize(plan.schema().fields().len(), ColumnEstimate::unknown(rows));
        Some(PlanEstimate { rows, columns })
    }

    pub(crate) fn of_join(join: &HashJoinExec, left: &PlanEstimate, right: &PlanEstimate) -> PlanEstimate {
        let keys: Vec<_> = join
            .on()
            .iter()
            .map(|(left_expr, right_expr)| (left.column(left_expr), right.column(right_expr)))
            .collect();
        let filter_selectivity = if join.filter().is_some() { DEFAULT_SELECTIVITY } else { 1.0 };
        let pairs = left.rows * right.rows * join_selectivity(&keys) * filter_selectivity;
        let (mut left_columns, mut right_columns) = (left.columns.clone(), right.columns.clone());
        let (mut left_match_fraction, mut right_match_fraction) = (1.0_f64, 1.0_f64);
        for ((left_expr, right_expr), (left_key, right_key)) in join.on().iter().zip(&keys) {
            (left_match_fraction, right_match_fraction) = (
                left_match_fraction.min(right_key.match_fraction(left_key)),
                right_match_fraction.min(left_key.match_fraction(right_key)),
            );
            if matches!(join.join_type(), JoinType::Inner | JoinType::LeftSemi | JoinType::RightSemi) {
                let common = (left_key.distinct * right_key.match_fraction(left_key)).clamp(1.0, right_key.distinct);
                column_index(left_expr).into_iter().for_each(|index| left_columns[index].distinct = common);
                column_index(right_expr).into_iter().for_each(|index| right_columns[index].distinct = common);
            }
        }
        let rows = match join.join_type() {
            JoinType::Inner => pairs,
            JoinType::Left => pairs.max(left.rows),
            JoinType::Right => pairs.max(right.rows),
            JoinType::Full => pairs.max(left.rows).max(right.rows),
            JoinType::LeftSemi => left.rows * left_match_fraction,
            JoinType::RightSemi => right.rows * right_match_fraction,
            JoinType::LeftAnti => left.rows * (1.0 - left_match_fraction).max(DEFAULT_SELECTIVITY),
            JoinType::RightAnti => right.rows * (1.0 - right_match_fraction).max(DEFAULT_SELECTIVITY),
            JoinType::LeftMark => left.rows,
            JoinType::RightMark => right.rows,
        };
        let columns = (0..join.schema().fields().len()).map(|column| match join_column_origin(join, column) {
            (JoinSide::Left, index) => left_columns[index],
            (JoinSide::Right, index) => right_columns[index],
            (JoinSide::None, _) => ColumnEstimate::unknown(2.0),
        });
        PlanEstimate { rows, columns: columns.collect() }.with_rows(rows)
    }

    /// The estimate for an expression over this plan's columns.
    pub(crate) fn column(&self, expr: &Arc<dyn PhysicalExpr>) -> ColumnEstimate {
        let uncast = expr.downcast_ref::<CastExpr>().map_or(expr, CastExpr::expr);
        column_index(uncast)
            .and_then(|index| self.columns.get(index).copied())
            .unwrap_or(ColumnEstimate::unknown(self.rows))
    }

    fn with_rows(mut self, rows: f64) -> PlanEstimate {
        self.rows = rows.max(1.0);
        self.columns.iter_mut().for_each(|column| column.distinct = column.distinct.min(self.rows));
        self
    }
}

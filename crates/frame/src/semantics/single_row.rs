//! Subqueries with at most one row.
//!
//! As a join, an aggregate without `GROUP BY` loses the row that it has for an empty input. DataFusion restores that row
//! only in scalar subqueries. Of these it assumes that they always have a row.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::{
    Distinct, Expr, FetchType, LogicalPlan, LogicalPlanBuilder, SkipType, case, lit, scalar_subquery,
};

use super::position::Position;
use super::{has_expr, output_columns, rewrite_exprs};
use crate::deep;

const VALUE: &str = "__value";

/// The row that a subquery selects from an aggregate without `GROUP BY`, as expressions of the outer query.
pub(super) struct AggregateRow {
    pub(super) values: Vec<Expr>,
    /// Whether the row passes the subquery's filters.
    pub(super) exists: Expr,
}

impl AggregateRow {
    /// `None` for other subqueries.
    pub(super) fn of(plan: &LogicalPlan) -> Result<Option<AggregateRow>> {
        if is_scalar_aggregate(plan) {
            let select = |column: Expr| LogicalPlanBuilder::from(plan.clone()).project([column.alias(VALUE)])?.build();
            let values = output_columns(plan).into_iter().map(|column| Ok(scalar_subquery(Arc::new(select(column)?))));
            return Ok(Some(AggregateRow { values: values.collect::<Result<_>>()?, exists: lit(true) }));
        }
        let Some(input) = row_source(plan) else { return Ok(None) };
        let Some(mut row) = deep::step(|| AggregateRow::of(input))? else { return Ok(None) };
        match plan {
            LogicalPlan::Projection(projection) => {
                row.values = projection.expr.iter().map(|expr| row.inline(expr, input)).collect::<Result<_>>()?;
            }
            LogicalPlan::Filter(filter) => row.exists = row.inline(&filter.predicate, input)?.is_true().and(row.exists),
            _ => {}
        }
        Ok(Some(row))
    }

    /// Moves an expression over `input`, whose row this is, to the outer query.
    fn inline(&self, expr: &Expr, input: &LogicalPlan) -> Result<Expr> {
        let inlined = expr.clone().transform_up(|part| {
            Ok(Transformed::yes(match part {
                Expr::Column(column) => self.values[input.schema().index_of_column(&column)?].clone(),
                Expr::OuterReferenceColumn(_, column) => Expr::Column(column),
                part => part.unalias(),
            }))
        });
        inlined.data()
    }
}

/// True if the plan has an [`AggregateRow`].
pub(super) fn selects_aggregate(plan: &LogicalPlan) -> bool {
    row_sources(plan).any(is_scalar_aggregate)
}

fn is_scalar_aggregate(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty())
}

fn row_sources(plan: &LogicalPlan) -> impl Iterator<Item = &LogicalPlan> {
    std::iter::successors(Some(plan), |plan| row_source(plan))
}

/// The input of a filter, or of an operator that makes one row of one row.
fn row_source(plan: &LogicalPlan) -> Option<&LogicalPlan> {
    match plan {
        LogicalPlan::Projection(projection) => Some(&projection.input),
        LogicalPlan::Filter(filter) => Some(&filter.input),
        LogicalPlan::SubqueryAlias(alias) => Some(&alias.input),
        LogicalPlan::Distinct(Distinct::All(input)) => Some(input),
        LogicalPlan::Limit(limit) => match (limit.get_skip_type(), limit.get_fetch_type()) {
            (Ok(SkipType::Literal(0)), Ok(FetchType::Literal(None | Some(1..)))) => Some(&limit.input),
            _ => None,
        },
        _ => None,
    }
}

/// Makes the node's scalar subqueries nullable if they may have no row.
pub(super) fn allow_missing_rows(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(&node, |expr| matches!(expr, Expr::ScalarSubquery(scalar) if hides_null(&scalar.subquery)))? {
        return Ok(Transformed::no(node));
    }
    let position = if matches!(node, LogicalPlan::Filter(_)) { Position::Conjunct } else { Position::Value };
    rewrite_exprs(node, |expr| make_nullable(expr, position))
}

fn make_nullable(expr: Expr, position: Position) -> Result<Transformed<Expr>> {
    match &expr {
        // A `CASE` without `ELSE` is nullable, and one with an operand is not simplified.
        Expr::ScalarSubquery(scalar) if hides_null(&scalar.subquery) => {
            case(lit(true)).when(lit(true), expr).end().map(Transformed::yes)
        }
        // Such a condition is right as it is, and may become the key of a join.
        Expr::BinaryExpr(both)
            if position == Position::Conjunct
                && matches!((&*both.left, &*both.right), (Expr::Column(_), Expr::ScalarSubquery(_))) =>
        {
            Ok(Transformed::no(expr))
        }
        _ => {
            let below = position.below(&expr);
            expr.map_children(|child| deep::step(|| make_nullable(child, below)))
        }
    }
}

fn hides_null(plan: &LogicalPlan) -> bool {
    let has_row = row_sources(plan).take_while(|node| !matches!(node, LogicalPlan::Filter(_))).any(|node| {
        is_scalar_aggregate(node) || matches!(node, LogicalPlan::EmptyRelation(empty) if empty.produce_one_row)
    });
    !has_row && matches!(&plan.schema().fields()[..], [field] if !field.is_nullable())
}

//! Corrects subqueries that return at most one row, including the "count bug" of decorrelation.
//!
//! When an aggregate without `GROUP BY` is decorrelated into a join, it loses the row that it returns for an empty
//! input. DataFusion restores that row only in scalar and lateral subqueries that select nothing but expressions of the
//! aggregates. It also assumes that a scalar subquery always returns a row.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::{
    Distinct, Expr, FetchType, Join, JoinType, LogicalPlan, LogicalPlanBuilder, SkipType, Subquery, case, col, lit,
    scalar_subquery, when,
};

use super::null_context::NullContext;
use super::{has_expr, output_columns, rewrite_exprs};
use crate::recursion;

const VALUE: &str = "__value";
const HAS_ROW: &str = "__has_row";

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
        let Some(mut row) = recursion::grow_stack(|| AggregateRow::of(input))? else { return Ok(None) };
        match plan {
            LogicalPlan::Projection(projection) => {
                row.values = projection.expr.iter().map(|expr| row.inline(expr, input)).collect::<Result<_>>()?;
            }
            LogicalPlan::Filter(filter) => row.exists = row.inline(&filter.predicate, input)?.is_true().and(row.exists),
            _ => {}
        }
        Ok(Some(row))
    }

    /// The values, which are NULL and not computed if there is no row.
    fn optional_values(&self) -> Result<Vec<Expr>> {
        if self.exists == lit(true) {
            return Ok(self.values.clone());
        }
        self.values.iter().map(|value| when(self.exists.clone(), value.clone()).end()).collect()
    }

    /// Rewrites an expression over `input`, which produces this row, as an expression of the outer query.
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

/// True if the plan has an [`AggregateRow`] whose input depends on the outer row.
pub(super) fn selects_correlated_aggregate(plan: &LogicalPlan) -> bool {
    row_sources(plan).any(|node| is_scalar_aggregate(node) && !node.all_out_ref_exprs().is_empty())
}

/// The right side of a lateral join.
pub(super) fn lateral_subquery(join: &Join) -> Option<&Subquery> {
    let side = match &*join.right {
        LogicalPlan::SubqueryAlias(alias) => &alias.input,
        side => side,
    };
    if let LogicalPlan::Subquery(subquery) = side { Some(subquery) } else { None }
}

/// Lifts the operators above the aggregate out of the node's scalar and lateral subqueries, if DataFusion would compute
/// their row incorrectly.
pub(super) fn lift_aggregate_rows(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if let LogicalPlan::Join(join) = &node
        && matches!(join.join_type, JoinType::Inner | JoinType::Left)
        && let Some(subquery) = lateral_subquery(join).filter(|subquery| needs_lifting(subquery))
        && let Some(row) = AggregateRow::of(&subquery.subquery)?
    {
        return join_row(join, &row).map(Transformed::yes);
    }
    if !has_expr(&node, |expr| matches!(expr, Expr::ScalarSubquery(subquery) if needs_lifting(subquery)))? {
        return Ok(Transformed::no(node));
    }
    rewrite_exprs(node, |expr| {
        expr.transform_up(|part| {
            let row = match &part {
                Expr::ScalarSubquery(subquery) if needs_lifting(subquery) => AggregateRow::of(&subquery.subquery)?,
                _ => None,
            };
            let value = row.map(|row| row.optional_values()).transpose()?.and_then(|mut values| values.pop());
            Ok(value.map_or(Transformed::no(part), Transformed::yes))
        })
    })
}

fn needs_lifting(subquery: &Subquery) -> bool {
    let is_plain = match &*subquery.subquery {
        LogicalPlan::Projection(select) => {
            is_scalar_aggregate(&select.input)
                && select.expr.iter().all(|expr| expr.any_column_refs() && !expr.contains_outer())
        }
        plan => is_scalar_aggregate(plan),
    };
    !is_plain && !subquery.outer_ref_columns.is_empty() && selects_aggregate(&subquery.subquery)
}

/// The lateral join with a row, as a projection of its left side.
fn join_row(join: &Join, row: &AggregateRow) -> Result<LogicalPlan> {
    let (left, right) = (output_columns(&join.left), join.right.schema().columns());
    let values = row.optional_values()?.into_iter().zip(&right);
    let values = values.map(|(value, column)| value.alias_qualified(column.relation.clone(), &column.name));
    let pairs = left.iter().cloned().chain(values).chain([row.exists.clone().alias(HAS_ROW)]);
    let mut pairs = LogicalPlanBuilder::from(Arc::clone(&join.left)).project(pairs)?;
    let keys = join.on.iter().map(|(left, right)| left.clone().eq(right.clone()));
    let is_match = keys.chain(join.filter.clone()).fold(col(HAS_ROW), Expr::and);
    let mut columns = left;
    for column in right {
        let value = Expr::Column(column.clone());
        columns.push(match join.join_type {
            JoinType::Inner => value,
            _ => when(is_match.clone(), value).end()?.alias_qualified(column.relation, column.name),
        });
    }
    if join.join_type == JoinType::Inner {
        pairs = pairs.filter(is_match)?;
    }
    pairs.project(columns)?.build()
}

fn is_scalar_aggregate(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty())
}

fn row_sources(plan: &LogicalPlan) -> impl Iterator<Item = &LogicalPlan> {
    std::iter::successors(Some(plan), |plan| row_source(plan))
}

/// The input of a filter, or of an operator that maps one row to one row.
pub(super) fn row_source(plan: &LogicalPlan) -> Option<&LogicalPlan> {
    match plan {
        LogicalPlan::Projection(projection) => Some(&projection.input),
        LogicalPlan::Filter(filter) => Some(&filter.input),
        LogicalPlan::SubqueryAlias(alias) => Some(&alias.input),
        LogicalPlan::Distinct(Distinct::All(input)) => Some(input),
        LogicalPlan::Sort(sort) if sort.fetch != Some(0) => Some(&sort.input),
        LogicalPlan::Limit(limit) => match (limit.get_skip_type(), limit.get_fetch_type()) {
            (Ok(SkipType::Literal(0)), Ok(FetchType::Literal(None | Some(1..)))) => Some(&limit.input),
            _ => None,
        },
        _ => None,
    }
}

/// Makes the node's scalar subqueries nullable if they may have no row.
pub(super) fn allow_missing_rows(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(
        &node,
        |expr| matches!(expr, Expr::ScalarSubquery(scalar) if is_wrongly_non_nullable(&scalar.subquery)),
    )? {
        return Ok(Transformed::no(node));
    }
    let null_context = if matches!(node, LogicalPlan::Filter(_)) { NullContext::Conjunct } else { NullContext::Value };
    rewrite_exprs(node, |expr| make_nullable(expr, null_context))
}

fn make_nullable(expr: Expr, null_context: NullContext) -> Result<Transformed<Expr>> {
    match &expr {
        // A `CASE` without `ELSE` is nullable, and one with an operand is not simplified.
        Expr::ScalarSubquery(scalar) if is_wrongly_non_nullable(&scalar.subquery) => {
            case(lit(true)).when(lit(true), expr).end().map(Transformed::yes)
        }
        // Such a condition is right as it is, and may become the key of a join.
        Expr::BinaryExpr(binary)
            if null_context == NullContext::Conjunct
                && matches!((&*binary.left, &*binary.right), (Expr::Column(_), Expr::ScalarSubquery(_))) =>
        {
            Ok(Transformed::no(expr))
        }
        _ => {
            let operand_context = null_context.for_operands(&expr);
            expr.map_children(|child| recursion::grow_stack(|| make_nullable(child, operand_context)))
        }
    }
}

fn is_wrongly_non_nullable(plan: &LogicalPlan) -> bool {
    let has_row = row_sources(plan).take_while(|node| !matches!(node, LogicalPlan::Filter(_))).any(|node| {
        is_scalar_aggregate(node) || matches!(node, LogicalPlan::EmptyRelation(empty) if empty.produce_one_row)
    });
    !has_row && matches!(&plan.schema().fields()[..], [field] if !field.is_nullable())
}

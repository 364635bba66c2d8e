//! Projects the operands of a subquery's correlated predicates into uniquely named columns.
//!
//! To decorrelate, DataFusion adds the columns of such a predicate to the subquery's output and grouping keys. It then
//! resolves them by unqualified name, so it confuses `b.k` with `c.k`. For `CAST(s AS BIGINT) = outer.k` it groups by
//! `s`, and so creates several groups for one outer row.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::Column;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::utils::{conjunction, split_conjunction, split_conjunction_owned};
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprSchemable, Filter, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, col,
};

use super::output_columns;
use crate::recursion;

/// Rewrites the node if it is a subquery that needs it.
pub(super) fn name_operands(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match node {
        LogicalPlan::Subquery(subquery)
            if !subquery.outer_ref_columns.is_empty() && exported_columns(&subquery.subquery, false)?.is_none() =>
        {
            let plan = project_correlated_columns(Arc::unwrap_or_clone(subquery.subquery), &mut 0)?.data;
            Ok(Transformed::yes(LogicalPlan::Subquery(Subquery { subquery: Arc::new(plan), ..subquery })))
        }
        node => Ok(Transformed::no(node)),
    }
}

/// The subquery's side of `inner = outer`; `None` for other conditions.
pub(super) fn equated_operand(term: &Expr) -> Option<&Expr> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = term else { return None };
    let is_inner = |side: &Expr| side.any_column_refs() && !side.contains_outer();
    [(left, right), (right, left)]
        .into_iter()
        .find_map(|(inner, outer)| (is_inner(inner) && !outer.any_column_refs()).then_some(&**inner))
}

/// The columns that DataFusion needs in the plan's output; `None` if it would confuse or lose one. `is_grouped` is true
/// if there is a grouping above the plan.
fn exported_columns(plan: &LogicalPlan, is_grouped: bool) -> Result<Option<BTreeSet<Column>>> {
    let mut columns = BTreeSet::new();
    if matches!(plan, LogicalPlan::Subquery(_)) {
        return Ok(Some(columns));
    }
    let is_grouped = is_grouped || matches!(plan, LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_));
    for input in plan.inputs() {
        let Some(input_columns) = recursion::grow_stack(|| exported_columns(input, is_grouped))? else {
            return Ok(None);
        };
        columns.extend(input_columns);
    }
    match plan {
        LogicalPlan::Filter(filter) => {
            for term in split_conjunction(&filter.predicate).into_iter().filter(|term| term.contains_outer()) {
                if is_grouped && equated_operand(term).is_some_and(|operand| !is_one_to_one(operand, plan)) {
                    return Ok(None);
                }
                columns.extend(term.column_refs().into_iter().cloned());
            }
        }
        LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) => {
            let output = plan.schema().columns();
            let has_name_collision = |column: &Column| {
                output
                    .iter()
                    .chain(&columns)
                    .any(|other| other.name == column.name && other.relation != column.relation)
            };
            if columns.iter().any(has_name_collision) {
                return Ok(None);
            }
        }
        LogicalPlan::SubqueryAlias(alias) => {
            if !columns.iter().all(|column| alias.input.schema().has_column(column)) {
                return Ok(None);
            }
            columns = columns.into_iter().map(|column| Column::new(Some(alias.alias.clone()), column.name)).collect();
        }
        _ => {}
    }
    Ok(Some(columns))
}

/// True for a column, and for a cast of one between integers.
fn is_one_to_one(operand: &Expr, filter: &LogicalPlan) -> bool {
    let is_integer = |expr: &Expr| expr.get_type(filter.schema()).is_ok_and(|data_type| data_type.is_integer());
    match operand {
        Expr::Cast(cast) => matches!(*cast.expr, Expr::Column(_)) && is_integer(&cast.expr) && is_integer(operand),
        _ => matches!(operand, Expr::Column(_)),
    }
}

/// `count` is the number of columns that were added so far.
fn project_correlated_columns(plan: LogicalPlan, count: &mut usize) -> Result<Transformed<LogicalPlan>> {
    let columns = match plan {
        LogicalPlan::Subquery(_) => return Ok(Transformed::no(plan)),
        LogicalPlan::SubqueryAlias(ref alias) => output_columns(&alias.input).into_iter().zip(plan.schema().columns()),
        _ => Vec::new().into_iter().zip(Vec::new()),
    };
    let rewritten = plan.map_children(|input| recursion::grow_stack(|| project_correlated_columns(input, count)))?;
    Ok(Transformed::yes(match rewritten.data {
        LogicalPlan::Filter(filter) if filter.predicate.contains_outer() => project_operands(filter, count)?,
        plan if !rewritten.transformed => return Ok(Transformed::no(plan)),
        // DataFusion adds columns to a projection, but not to an alias.
        LogicalPlan::SubqueryAlias(alias) => {
            let columns = columns.map(|(input, output)| input.alias_qualified(output.relation, output.name));
            LogicalPlanBuilder::from(alias.input).project(columns)?.build()?
        }
        plan => plan.recompute_schema()?,
    }))
}

/// Computes the operands above the filter's uncorrelated terms, which may guard them, and below its correlated terms.
fn project_operands(filter: Filter, count: &mut usize) -> Result<LogicalPlan> {
    let mut columns = output_columns(&filter.input);
    let (correlated, uncorrelated): (Vec<_>, _) =
        split_conjunction_owned(filter.predicate).into_iter().partition(Expr::contains_outer);
    let mut terms = Vec::new();
    for term in correlated {
        let equated = equated_operand(&term).cloned();
        let renamed = term.transform_down(|part| {
            if !matches!(part, Expr::Column(_)) && Some(&part) != equated.as_ref() {
                return Ok(Transformed::no(part));
            }
            *count += 1;
            let name = format!("__correlated_{count}");
            columns.push(part.alias(&name));
            Ok(Transformed::yes(col(name)))
        });
        terms.push(renamed.data()?);
    }
    let add_filter = |plan: LogicalPlanBuilder, terms: Vec<Expr>| match conjunction(terms) {
        Some(predicate) => plan.filter(predicate),
        None => Ok(plan),
    };
    add_filter(add_filter(LogicalPlanBuilder::from(filter.input), uncorrelated)?.project(columns)?, terms)?.build()
}

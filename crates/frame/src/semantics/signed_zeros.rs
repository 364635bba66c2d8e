//! Makes `-0.0` equal `0.0` everywhere.
//!
//! DataFusion's comparisons, joins and groupings do that. Its `IN` lists, `CASE x WHEN`, `nullif`, sorts, windows and
//! `DISTINCT` aggregates compare bits, and so does the simplifier with constants. These get `x + 0.0`, which is `0.0`
//! for both zeros and `x` otherwise.

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::error::Result;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{BinaryExpr, Case, Expr, ExprSchemable, LogicalPlan, Operator, lit};

use super::simplifier::{Comparison, constant_value};
use super::{has_expr, input_schema, rewrite_exprs};

/// Normalizes the keys of sorts and windows, and the operands of `CASE` and `nullif`.
pub(super) fn normalize_keys(mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut is_changed = false;
    if let LogicalPlan::Sort(sort) = &mut node {
        // Rows that tie in the last key may have any order.
        let keys = sort.expr.iter_mut().rev().skip(1).map(|key| &mut key.expr);
        is_changed = normalize_all(keys, sort.input.schema());
    }
    let predicate = |expr: &Expr| match expr {
        Expr::ScalarFunction(call) => call.name() == "nullif",
        _ => matches!(expr, Expr::WindowFunction(_) | Expr::Case(Case { expr: Some(_), .. })),
    };
    Transformed::new_transformed(node, is_changed).transform_data(|node| normalize_operands(node, predicate))
}

/// Normalizes `IN` lists that may contain a zero. Runs after the simplifier, which merges comparisons into lists.
pub(super) fn normalize_lists(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let may_be_zero = |element: &Expr| element.as_literal().is_none_or(is_float_zero);
    normalize_operands(node, |expr| matches!(expr, Expr::InList(test) if test.list.iter().any(may_be_zero)))
}

/// Normalizes the arguments of `DISTINCT` aggregates. Runs after the rule that turns some of them into groupings.
pub(super) fn normalize_distinct(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    normalize_operands(node, |expr| matches!(expr, Expr::AggregateFunction(call) if call.params.distinct))
}

/// Replaces the constants that are `-0.0`. Returns true if there was one.
pub(super) fn normalize_constants(comparison: &mut Comparison<'_>, context: &SimplifyContext) -> bool {
    let Some(zero) = float_zero(comparison.operand, context.schema()) else { return false };
    let mut is_changed = false;
    for (_, other) in &mut comparison.others {
        if constant_value(other, context).is_some_and(|value| is_float_zero(&value) && value != zero) {
            **other = lit(zero.clone());
            is_changed = true;
        }
    }
    is_changed
}

pub(super) fn is_float_zero(value: &ScalarValue) -> bool {
    match value {
        ScalarValue::Float16(Some(number)) => number.to_f32() == 0.0,
        ScalarValue::Float32(Some(number)) => *number == 0.0,
        ScalarValue::Float64(Some(number)) => *number == 0.0,
        _ => false,
    }
}

fn normalize_operands(node: LogicalPlan, predicate: impl Fn(&Expr) -> bool) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(&node, &predicate)? {
        return Ok(Transformed::no(node));
    }
    let schema = input_schema(&node)?;
    rewrite_exprs(node, |expr| {
        expr.transform_up(|mut part| {
            let is_changed = predicate(&part) && normalize_all(compared_operands(&mut part), &schema);
            Ok(Transformed::new_transformed(part, is_changed))
        })
    })
}

fn compared_operands(expr: &mut Expr) -> Vec<&mut Expr> {
    match expr {
        Expr::InList(test) => test.list.iter_mut().chain([&mut *test.expr]).collect(),
        Expr::Case(case) => {
            case.when_then_expr.iter_mut().map(|(when, _)| &mut **when).chain(case.expr.as_deref_mut()).collect()
        }
        Expr::ScalarFunction(call) => call.args.iter_mut().collect(),
        Expr::AggregateFunction(call) => {
            call.params.args.iter_mut().chain(call.params.order_by.iter_mut().map(|key| &mut key.expr)).collect()
        }
        Expr::WindowFunction(call) => {
            let params = &mut call.params;
            let distinct = if params.distinct { &mut params.args[..] } else { &mut [] };
            let keys = params.order_by.iter_mut().map(|key| &mut key.expr);
            params.partition_by.iter_mut().chain(keys).chain(distinct).collect()
        }
        _ => Vec::new(),
    }
}

/// Adds `0.0` to each float that may be `-0.0`. Returns true if there was one.
fn normalize_all<'a>(exprs: impl IntoIterator<Item = &'a mut Expr>, schema: &DFSchema) -> bool {
    let mut is_changed = false;
    for expr in exprs {
        let Some(zero) = float_zero(expr, schema) else { continue };
        let is_normal = match &*expr {
            Expr::Literal(value, _) => !is_float_zero(value) || *value == zero,
            Expr::BinaryExpr(BinaryExpr { op: Operator::Plus, right, .. }) => right.as_literal() == Some(&zero),
            _ => false,
        };
        if !is_normal {
            *expr = std::mem::take(expr) + lit(zero);
            is_changed = true;
        }
    }
    is_changed
}

/// `0.0` of the expression's type; `None` if that is not a float.
fn float_zero(expr: &Expr, schema: &DFSchema) -> Option<ScalarValue> {
    let float = expr.get_type(schema).ok().filter(|data_type| data_type.is_floating())?;
    ScalarValue::new_zero(&float).ok()
}

//! Guards against unsound expression simplifications, by rewriting expressions just before the simplifier sees them.
//!
//! `casts` and `signed_zeros` have the rules for comparisons. The other identities that do not hold are here:
//!
//! | DataFusion simplifies | which is wrong |
//! |---|---|
//! | `x % 1` to 0 | for decimals |
//! | `x ^ x` to 0 | for NULL |
//! | `s ~ '.*'` to `s IS NOT NULL` | for NULL |
//! | `s ~ 'a\\b'` to `LIKE` | since the backslash becomes an escape |
//! | `power(b, log(b, x))` to `x`, and considers `log(b, x)` increasing | for `x < 0`, and for `b < 1` |

use std::sync::Arc;

use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, LogicalPlan, Operator, lit};
use datafusion::optimizer::OptimizerConfig;
use datafusion::optimizer::simplify_expressions::ExprSimplifier;

use super::opaque::{is_opaque, opaque};
use super::{casts, has_expr, input_schema, rewrite_exprs, signed_zeros};
use crate::recursion;

pub(super) fn guard_exprs(node: LogicalPlan, config: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(&node, |expr| !matches!(expr, Expr::Column(_) | Expr::Literal(..) | Expr::Alias(_)))? {
        return Ok(Transformed::no(node));
    }
    let context = SimplifyContext::builder()
        .with_schema(Arc::new(input_schema(&node)?))
        .with_config_options(config.options())
        .with_query_execution_start_time(config.query_execution_start_time())
        .build();
    let is_projection = matches!(node, LogicalPlan::Projection(_));
    rewrite_exprs(node, |expr| {
        expr.transform_up(|part| {
            let is_logarithm = matches!(&part, Expr::ScalarFunction(f) if f.name() == "log" && f.args.len() == 2);
            let needs_barrier = is_logarithm
                || casts::is_unsound_to_unwrap(&part, &context)
                || (is_projection && casts::changes_order(&part, &context));
            Ok(if needs_barrier && part.any_column_refs() {
                casts::check_opaque_depth(&part)?;
                Transformed::yes(opaque(part))
            } else {
                guard_expr(part, &context)
            })
        })
    })
}

/// The value of an expression that the simplifier will fold.
pub(super) fn constant_value(expr: &Expr, context: &SimplifyContext) -> Option<ScalarValue> {
    match expr {
        Expr::Literal(value, _) => Some(value.clone()),
        _ if expr.any_column_refs() => None,
        _ => ExprSimplifier::new(context.clone()).simplify(expr.clone()).ok()?.as_literal().cloned(),
    }
}

/// A comparison, `BETWEEN` or `IN`, as one or more tests `operand op other`.
pub(super) struct Comparison<'a> {
    pub(super) operand: &'a mut Expr,
    pub(super) others: Vec<(Operator, &'a mut Expr)>,
}

impl<'a> Comparison<'a> {
    fn of(expr: &'a mut Expr) -> Option<Comparison<'a>> {
        use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
        let (operand, others) = match expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => match *op {
                Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom => match left.any_column_refs()
                {
                    true => (left, vec![(*op, &mut **right)]),
                    false => (right, vec![(op.swap().unwrap_or(*op), &mut **left)]),
                },
                _ => return None,
            },
            Expr::Between(range) => (&mut range.expr, vec![(GtEq, &mut *range.low), (LtEq, &mut *range.high)]),
            Expr::InList(test) => (&mut test.expr, test.list.iter_mut().map(|element| (Eq, element)).collect()),
            _ => return None,
        };
        Some(Comparison { operand, others })
    }
}

fn guard_expr(expr: Expr, context: &SimplifyContext) -> Transformed<Expr> {
    let is_wrapped = is_opaque(&expr);
    match expr {
        // An earlier pass has already made the argument opaque.
        Expr::ScalarFunction(mut call) if is_wrapped && call.args.iter().any(is_opaque) => {
            Transformed::yes(call.args.swap_remove(0))
        }
        // Here the bounds are the operands.
        Expr::Between(Between { expr, negated, low, high }) if !expr.any_column_refs() && !expr.is_volatile() => {
            let within =
                guard_expr(low.lt_eq(*expr.clone()), context).data.and(guard_expr(high.gt_eq(*expr), context).data);
            Transformed::yes(if negated { !within } else { within })
        }
        mut expr => {
            let is_changed = match Comparison::of(&mut expr) {
                Some(mut comparison) => {
                    signed_zeros::normalize_constants(&mut comparison, context)
                        | casts::guard_comparison(&mut comparison, context)
                }
                None => guard_operands(&mut expr, context),
            };
            Transformed::new_transformed(expr, is_changed)
        }
    }
}

/// Returns true if an operand changed.
fn guard_operands(expr: &mut Expr, context: &SimplifyContext) -> bool {
    use Operator::{BitwiseXor, Modulo, RegexIMatch, RegexMatch, RegexNotIMatch, RegexNotMatch};
    match expr {
        Expr::BinaryExpr(BinaryExpr { op: Modulo, right, .. }) => negate_decimal_one(right, context),
        Expr::BinaryExpr(BinaryExpr { left, op: BitwiseXor, right }) => {
            hide_repeated_term(left, right) | hide_repeated_term(right, left)
        }
        Expr::BinaryExpr(BinaryExpr {
            op: RegexMatch | RegexIMatch | RegexNotMatch | RegexNotIMatch, right, ..
        }) => guard_pattern(right),
        Expr::ScalarFunction(call) if call.name() == "regexp_like" => call.args.get_mut(1).is_some_and(guard_pattern),
        _ => false,
    }
}

/// The sign of a divisor does not change the remainder.
fn negate_decimal_one(divisor: &mut Expr, context: &SimplifyContext) -> bool {
    let decimal = context.get_data_type(divisor).ok().filter(|data_type| data_type.is_decimal());
    let one = decimal.and_then(|decimal| ScalarValue::new_one(&decimal).ok());
    let one = one.filter(|one| constant_value(divisor, context).as_ref() == Some(one));
    let Some(negated) = one.and_then(|one| one.arithmetic_negate().ok()) else { return false };
    *divisor = lit(negated);
    true
}

/// Wraps `term` in opaque calls until it differs from all terms of the `^` chain.
fn hide_repeated_term(chain: &Expr, term: &mut Expr) -> bool {
    let mut is_wrapped = false;
    while term.any_column_refs() && has_xor_term(chain, term) {
        *term = opaque(std::mem::take(term));
        is_wrapped = true;
    }
    is_wrapped
}

fn has_xor_term(chain: &Expr, term: &Expr) -> bool {
    match chain {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::BitwiseXor, right }) => {
            recursion::grow_stack(|| has_xor_term(left, term) || has_xor_term(right, term))
        }
        _ => chain == term,
    }
}

/// Puts a pattern into a capture group, which the simplifier leaves alone.
fn guard_pattern(pattern: &mut Expr) -> bool {
    use ScalarValue::{LargeUtf8, Utf8, Utf8View};
    match pattern {
        Expr::Cast(cast) => guard_pattern(&mut cast.expr),
        Expr::Literal(Utf8(Some(text)) | LargeUtf8(Some(text)) | Utf8View(Some(text)), _) => {
            let has_group = text.starts_with('(') && !text.starts_with("(?");
            let is_misread = !has_group && (text == ".*" || text.contains(r"\\") || text.contains(r"\x5"));
            if is_misread {
                *text = format!("({text})");
            }
            is_misread
        }
        _ => false,
    }
}

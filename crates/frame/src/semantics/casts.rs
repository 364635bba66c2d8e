//! Guards against cast unwrapping and preimage rewrites that would change the result of a comparison.
//!
//! DataFusion turns `CAST(x AS t) = c` into `x = c`, in the optimizer and again in each scan, and
//! `extract(year FROM x) = c` into a range of `x`. That lets statistics skip row groups. But it is wrong if the cast
//! rounds or shifts values, if `c` has digits that `x` lacks, or if the type of `x` cannot hold the range.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{ScalarValue, plan_err};
use datafusion::error::Result;
use datafusion::logical_expr::preimage::PreimageResult;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, Operator, lit};
use datafusion::logical_expr_common::casts::try_cast_literal_to_type;

use super::opaque::{is_opaque, opaque};
use super::simplifier::{Comparison, constant_value};

/// True for a cast that DataFusion wrongly assumes to be reversible or order-preserving.
pub(super) fn is_unsound_to_unwrap(expr: &Expr, context: &SimplifyContext) -> bool {
    let Some(cast) = AnyCast::of(expr) else { return false };
    let (Some(from), Some(to)) = (value_type(cast.input, context), value_type(expr, context)) else { return false };
    match (&from, &to) {
        _ if from == to || from.is_string() => false,
        _ if cast.is_try => true,
        (DataType::Timestamp(_, None), DataType::Timestamp(_, Some(zone))) => !matches!(&**zone, "UTC" | "+00:00"),
        (_, DataType::Boolean | DataType::Time32(_) | DataType::Time64(_)) => true,
        _ if to.is_floating() || to.is_string() => false,
        _ => scale(&from).is_some_and(|digits| digits < 0 || digits > scale(&to).unwrap_or(0)),
    }
}

/// True for a cast from or to a string. In a projection, DataFusion casts the input's bounds to get the result's,
/// although `'9'` is larger than `'10'`. An opaque expression has no bounds.
pub(super) fn changes_order(expr: &Expr, context: &SimplifyContext) -> bool {
    let is_string = |expr| value_type(expr, context).is_some_and(|data_type| data_type.is_string());
    AnyCast::of(expr).is_some_and(|cast| is_string(cast.input) != is_string(expr)) && !cast_chain(expr).any(is_opaque)
}

/// Fails if a chain has so many opaque casts that recursing through them could overflow the stack.
pub(super) fn check_opaque_depth(expr: &Expr) -> Result<()> {
    const OPAQUE_CASTS_MAX: usize = 32;
    let chain = std::iter::successors(Some(expr), |expr| match expr {
        Expr::ScalarFunction(call) if is_opaque(expr) => call.args.first(),
        _ => Some(AnyCast::of(expr)?.input),
    });
    if chain.filter(|expr| is_opaque(expr)).count() >= OPAQUE_CASTS_MAX {
        return plan_err!(
            "a value goes through more than {OPAQUE_CASTS_MAX} casts that lose information: remove some of them"
        );
    }
    Ok(())
}

/// Rounds timestamp bounds to the operand's unit, and makes the operand opaque if unwrapping it would be lossy.
/// Returns true if anything changed.
pub(super) fn guard_comparison(comparison: &mut Comparison<'_>, context: &SimplifyContext) -> bool {
    let step = timestamp_step(comparison.operand, context);
    if step == 1 && !is_numeric_call(comparison.operand, context) {
        return false;
    }
    let (mut is_rounded, mut is_exact) = (false, true);
    for (op, other) in comparison.others.iter_mut().filter(|(_, other)| !other.any_column_refs()) {
        let Some(mut value) = constant_value(other, context) else {
            // The result of a subquery may be a literal by the time that a scan sees it.
            is_exact &= step == 1;
            continue;
        };
        if round_bound(&mut value, *op, step) {
            **other = lit(value.clone());
            is_rounded = true;
        }
        is_exact &= unwraps_losslessly(&value, comparison.operand, context);
    }
    if !is_exact {
        *comparison.operand = opaque(std::mem::take(comparison.operand));
    }
    is_rounded || !is_exact
}

/// `CAST`, `TRY_CAST`, or a function that is simplified to one of them.
struct AnyCast<'a> {
    input: &'a Expr,
    is_try: bool,
}

impl<'a> AnyCast<'a> {
    fn of(expr: &'a Expr) -> Option<AnyCast<'a>> {
        let (input, is_try) = match expr {
            Expr::Cast(cast) => (&*cast.expr, false),
            Expr::TryCast(cast) => (&*cast.expr, true),
            Expr::ScalarFunction(call) => match call.name() {
                "arrow_cast" | "cast_to_type" => (call.args.first()?, false),
                "arrow_try_cast" | "try_cast_to_type" => (call.args.first()?, true),
                _ => return None,
            },
            _ => return None,
        };
        Some(AnyCast { input, is_try })
    }
}

/// The expression, followed by the input of each nested cast.
fn cast_chain(expr: &Expr) -> impl Iterator<Item = &Expr> {
    std::iter::successors(Some(expr), |expr| Some(AnyCast::of(expr)?.input))
}

fn value_type(expr: &Expr, context: &SimplifyContext) -> Option<DataType> {
    Some(match context.get_data_type(expr).ok()? {
        DataType::Dictionary(_, values) => *values,
        other => other,
    })
}

fn scale(data_type: &DataType) -> Option<i8> {
    use DataType::{Decimal32, Decimal64, Decimal128, Decimal256};
    match data_type {
        Decimal32(_, scale) | Decimal64(_, scale) | Decimal128(_, scale) | Decimal256(_, scale) => Some(*scale),
        _ => None,
    }
}

fn is_numeric_call(operand: &Expr, context: &SimplifyContext) -> bool {
    let call = cast_chain(operand).last().filter(|inner| matches!(inner, Expr::ScalarFunction(_)));
    call.and_then(|call| value_type(call, context)).is_some_and(|result| result.is_numeric())
}

/// The granularity in ticks of a timestamp that was cast from a coarser unit. Otherwise 1.
fn timestamp_step(operand: &Expr, context: &SimplifyContext) -> i64 {
    let mut ticks_per_second = cast_chain(operand).map_while(|expr| match value_type(expr, context)? {
        DataType::Timestamp(TimeUnit::Second, _) => Some(1),
        DataType::Timestamp(TimeUnit::Millisecond, _) => Some(1_000),
        DataType::Timestamp(TimeUnit::Microsecond, _) => Some(1_000_000),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => Some(1_000_000_000),
        _ => None,
    });
    ticks_per_second.next().map_or(1, |finest| finest / ticks_per_second.fold(finest, i64::min))
}

/// Rounds the bound of `x op bound` to an equivalent multiple of `step`. Returns true if it changed.
fn round_bound(bound: &mut ScalarValue, op: Operator, step: i64) -> bool {
    use ScalarValue::{TimestampMicrosecond, TimestampMillisecond, TimestampNanosecond};
    let (TimestampMillisecond(Some(ticks), _)
    | TimestampMicrosecond(Some(ticks), _)
    | TimestampNanosecond(Some(ticks), _)) = bound
    else {
        return false;
    };
    let rounded = match (op, ticks.rem_euclid(step)) {
        (_, 0) => None,
        (Operator::Gt | Operator::LtEq, excess) => ticks.checked_sub(excess),
        (Operator::GtEq | Operator::Lt, excess) => ticks.checked_add(step - excess),
        _ => None,
    };
    *ticks = rounded.unwrap_or(*ticks);
    rounded.is_some()
}

/// True if DataFusion can move the constant through the operand's casts and functions without loss.
fn unwraps_losslessly(value: &ScalarValue, operand: &Expr, context: &SimplifyContext) -> bool {
    if let Some(cast) = AnyCast::of(operand) {
        let unwrapped = context.get_data_type(cast.input).ok().and_then(|from| try_cast_literal_to_type(value, &from));
        return unwrapped.is_none_or(|unwrapped| {
            unwrapped.cast_to(&value.data_type()).is_ok_and(|round_trip| round_trip == *value)
                && unwraps_losslessly(&unwrapped, cast.input, context)
        });
    }
    let Expr::ScalarFunction(call) = operand else { return true };
    match call.func.preimage(&call.args, &lit(value.clone()), context) {
        Ok(PreimageResult::None) => true,
        Ok(PreimageResult::Range { interval, .. }) => !interval.lower().is_null() && !interval.upper().is_null(),
        Err(_) => false,
    }
}

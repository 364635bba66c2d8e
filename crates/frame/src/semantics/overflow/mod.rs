//! Checked integer arithmetic: `+`, `-` and `*` fail on overflow, where DataFusion's operators wrap around.
//!
//! The analyzer replaces each operator with a function before constant folding. If the operands' types and literals
//! prove that it cannot overflow, the operator is kept, and so are DataFusion's optimizations for it.

mod constants;
mod filters;
mod function;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::error::Result;
use datafusion::logical_expr::Operator::{Minus, Multiply, Plus};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, lit};

use super::{has_expr, input_schema, rewrite_exprs};
use crate::recursion;
use crate::sql::chains::{check_steps, is_chain};
pub(super) use constants::check_constant_arguments;
pub(crate) use filters::GuardedArithmetic;
pub(crate) use function::CheckedOperator;

pub(super) fn check_operators(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let is_arithmetic = |expr: &Expr| {
        matches!(expr, Expr::BinaryExpr(BinaryExpr { op: Plus | Minus | Multiply, .. }) | Expr::Negative(_))
            || is_chain(expr)
    };
    if !has_expr(&node, is_arithmetic)? {
        return Ok(Transformed::no(node));
    }
    let schema = input_schema(&node)?;
    rewrite_exprs(node, |expr| with_checked_operators(expr, &schema))
}

/// The expression's types must be coerced.
pub(crate) fn with_checked_operators(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut part| match part {
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Plus | Minus | Multiply), right }) => {
            Ok(match may_overflow(&left, op, &right, schema)? {
                true => Transformed::yes(CheckedOperator::function(op).call(vec![*left, *right])),
                false => Transformed::no(Expr::BinaryExpr(BinaryExpr { left, op, right })),
            })
        }
        Expr::Negative(operand) => {
            let data_type = operand.get_type(schema)?;
            let zero = data_type.is_integer().then(|| ScalarValue::new_zero(&data_type).map(lit)).transpose()?;
            Ok(match zero {
                Some(zero) if may_overflow(&zero, Minus, &operand, schema)? => {
                    Transformed::yes(CheckedOperator::function(Minus).call(vec![zero, *operand]))
                }
                _ => Transformed::no(Expr::Negative(operand)),
            })
        }
        _ => {
            let is_changed = check_steps(&mut part, schema)?;
            Ok(Transformed::new_transformed(part, is_changed))
        }
    })
}

fn may_overflow(left: &Expr, op: Operator, right: &Expr, schema: &DFSchema) -> Result<bool> {
    // Check the right operand first: in a left-deep chain it is the shallow one.
    let Some(limits) = IntegerBounds::of_type(&right.get_type(schema)?) else { return Ok(false) };
    let (Some(left), Some(right)) = (IntegerBounds::of(left, schema)?, IntegerBounds::of(right, schema)?) else {
        return Ok(false);
    };
    let result = left.apply(op, right);
    Ok(result.min < limits.min || result.max > limits.max)
}

/// The range of an integer expression.
#[derive(Clone, Copy)]
struct IntegerBounds {
    min: i128,
    max: i128,
}

impl IntegerBounds {
    /// `None` for other types than integers. The operators in the expression must be free of overflow.
    fn of(expr: &Expr, schema: &DFSchema) -> Result<Option<IntegerBounds>> {
        let bounds_of = |operand: &Expr| recursion::grow_stack(|| IntegerBounds::of(operand, schema));
        match expr {
            Expr::Literal(value, _) if value.data_type().is_integer() => {
                let number = i128::try_from(value.cast_to(&DataType::Decimal128(38, 0))?).unwrap_or_default();
                Ok(Some(IntegerBounds { min: number, max: number }))
            }
            Expr::Cast(cast) => {
                let Some(limits) = IntegerBounds::of_type(cast.field.data_type()) else { return Ok(None) };
                let input = bounds_of(&cast.expr)?.unwrap_or(limits);
                Ok(Some(IntegerBounds { min: input.min.max(limits.min), max: input.max.min(limits.max) }))
            }
            Expr::BinaryExpr(BinaryExpr { left, op: op @ (Plus | Minus | Multiply), right }) => {
                match bounds_of(left)?.zip(bounds_of(right)?) {
                    Some((left, right)) => Ok(Some(left.apply(*op, right))),
                    // The difference of two dates is an integer too.
                    None => Ok(IntegerBounds::of_type(&expr.get_type(schema)?)),
                }
            }
            _ => Ok(IntegerBounds::of_type(&expr.get_type(schema)?)),
        }
    }

    fn of_type(data_type: &DataType) -> Option<IntegerBounds> {
        let bits = 8 * data_type.primitive_width().filter(|_| data_type.is_integer())?;
        Some(match data_type.is_signed_integer() {
            true => IntegerBounds { min: -(1 << (bits - 1)), max: (1 << (bits - 1)) - 1 },
            false => IntegerBounds { min: 0, max: (1 << bits) - 1 },
        })
    }

    fn apply(self, op: Operator, right: IntegerBounds) -> IntegerBounds {
        let apply = match op {
            Plus => i128::saturating_add,
            Minus => i128::saturating_sub,
            _ => i128::saturating_mul,
        };
        let mut corners = [
            apply(self.min, right.min),
            apply(self.min, right.max),
            apply(self.max, right.min),
            apply(self.max, right.max),
        ];
        corners.sort_unstable();
        IntegerBounds { min: corners[0], max: corners[3] }
    }
}

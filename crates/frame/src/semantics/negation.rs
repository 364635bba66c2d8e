//! Guards against DataFusion's simplifier, which mistakes `-x` for the bitwise complement, as in `x & -x = 0`.

use datafusion::common::ScalarValue;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::Operator::{BitwiseAnd, BitwiseOr, BitwiseXor};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, lit};

use super::{has_expr, input_schema, rewrite_exprs};

/// Writes the negation of an integer as `0 - x` in a node that has a bitwise operator.
pub(super) fn subtract_from_zero(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let is_bitwise =
        |expr: &Expr| matches!(expr, Expr::BinaryExpr(BinaryExpr { op: BitwiseAnd | BitwiseOr | BitwiseXor, .. }));
    if !has_expr(&node, is_bitwise)? {
        return Ok(Transformed::no(node));
    }
    let schema = input_schema(&node)?;
    rewrite_exprs(node, |expr| {
        expr.transform_up(|part| {
            let Expr::Negative(operand) = part else { return Ok(Transformed::no(part)) };
            Ok(match operand.get_type(&schema) {
                Ok(integer) if integer.is_signed_integer() => {
                    Transformed::yes(lit(ScalarValue::new_zero(&integer)?) - *operand)
                }
                _ => Transformed::no(Expr::Negative(operand)),
            })
        })
    })
}

//! Comparisons of timestamps beyond the year 2262, as in `valid_to = '9999-12-31'`.
//!
//! To compare a timestamp with a date or a string, DataFusion casts both to nanoseconds, which overflow there. If no
//! operand has nanoseconds, microseconds give the same answer.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::DFSchema;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Operator, cast};

use super::{has_expr, rewrite_exprs};

pub(super) fn compare_in_microseconds(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !has_expr(&node, |expr| matches!(expr, Expr::Cast(cast) if is_nanoseconds(cast.field.data_type())))? {
        return Ok(Transformed::no(node));
    }
    let schema = &merge_schema(&node.inputs());
    rewrite_exprs(node, |expr| expr.transform_up(|expr| Ok(rewrite_comparison(expr, schema))))
}

fn is_nanoseconds(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(TimeUnit::Nanosecond, _))
}

fn rewrite_comparison(mut expr: Expr, schema: &DFSchema) -> Transformed<Expr> {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    let operands: Vec<&mut Expr> = match &mut expr {
        Expr::BinaryExpr(binary)
            if matches!(binary.op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom) =>
        {
            vec![&mut binary.left, &mut binary.right]
        }
        Expr::Between(range) => vec![&mut range.expr, &mut range.low, &mut range.high],
        Expr::InList(test) => test.list.iter_mut().chain([&mut *test.expr]).collect(),
        _ => return Transformed::no(expr),
    };
    let narrowed: Option<Vec<Expr>> = operands.iter().map(|operand| narrow_to_microseconds(operand, schema)).collect();
    let Some(narrowed) = narrowed else { return Transformed::no(expr) };
    operands.into_iter().zip(narrowed).for_each(|(operand, narrowed)| *operand = narrowed);
    Transformed::yes(expr)
}

/// Rewrites a cast to nanoseconds as a cast to microseconds; `None` for other expressions, or if digits could be lost.
fn narrow_to_microseconds(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::Cast(outer) = expr else { return None };
    let DataType::Timestamp(TimeUnit::Nanosecond, zone) = outer.field.data_type() else { return None };
    let inner = match outer.expr.get_type(schema).ok()? {
        DataType::Timestamp(TimeUnit::Nanosecond, _) => narrow_to_microseconds(&outer.expr, schema)?,
        DataType::Timestamp(..) | DataType::Date32 | DataType::Date64 | DataType::Null => (*outer.expr).clone(),
        _ => {
            let fraction = outer.expr.as_literal()?.try_as_str()??.split_once('.').map_or("", |(_, fraction)| fraction);
            (fraction.bytes().take_while(u8::is_ascii_digit).count() <= 6).then(|| (*outer.expr).clone())?
        }
    };
    Some(cast(inner, DataType::Timestamp(TimeUnit::Microsecond, zone.clone())))
}

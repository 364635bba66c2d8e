//! Whether an expression may be moved to another operator of a plan.

use std::sync::Arc;

use datafusion::common::tree_node::TreeNode;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::LambdaVariable;
use datafusion::physical_expr_common::physical_expr::is_volatile;

/// True if the expression's value for a row depends neither on when it is evaluated nor on the row's other columns.
/// Lambda variables are indexed after the input columns, so their indices depend on the schema.
pub(crate) fn is_movable(expr: &Arc<dyn PhysicalExpr>) -> bool {
    !is_volatile(expr) && matches!(expr.exists(|part| Ok(part.is::<LambdaVariable>())), Ok(false))
}

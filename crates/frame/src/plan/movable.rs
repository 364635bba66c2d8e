//! Tells if an expression may be computed elsewhere than the plan says.

use std::sync::Arc;

use datafusion::common::tree_node::TreeNode;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::LambdaVariable;
use datafusion::physical_expr_common::physical_expr::is_volatile;

/// True if the expression has the same value for a row whenever it is computed, and whatever other columns the row has.
/// The variables of a lambda are numbered behind the columns, so they would have to move with them.
pub(crate) fn is_movable(expr: &Arc<dyn PhysicalExpr>) -> bool {
    !is_volatile(expr) && matches!(expr.exists(|part| Ok(part.is::<LambdaVariable>())), Ok(false))
}

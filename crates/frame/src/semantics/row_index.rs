//! Keeps `file_row_index()` in its scan.
//!
//! If a scan's filter repeats a subexpression, DataFusion computes that in a projection below the filter. Its later
//! passes then leave the call above the filter, where it cannot be evaluated.

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::has_expr;

/// The start of DataFusion's names for common subexpressions.
const COMMON_EXPR_PREFIX: &str = "__common_expr";

/// Applies `eliminate` to the common subexpressions of a whole plan, unless that could separate a call from its scan.
pub(super) fn eliminate_safely(
    plan: LogicalPlan,
    eliminate: impl FnOnce(LogicalPlan) -> Result<Transformed<LogicalPlan>>,
) -> Result<Transformed<LogicalPlan>> {
    if !plan.exists(|node| has_expr(node, is_row_index))? {
        return eliminate(plan);
    }
    let rewritten = eliminate(plan.clone())?;
    let is_unsafe = rewritten.data.exists(|node| Ok(is_scan_filter_with_common_exprs(node)))?;
    Ok(if is_unsafe { Transformed::no(plan) } else { rewritten })
}

fn is_row_index(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.func.name() == "file_row_index")
}

fn is_scan_filter_with_common_exprs(node: &LogicalPlan) -> bool {
    let LogicalPlan::Filter(filter) = node else { return false };
    let LogicalPlan::Projection(projection) = &*filter.input else { return false };
    matches!(*projection.input, LogicalPlan::TableScan(_))
        && projection.schema.fields().iter().any(|field| field.name().starts_with(COMMON_EXPR_PREFIX))
}

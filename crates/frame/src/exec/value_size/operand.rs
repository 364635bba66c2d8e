//! Checks the size of values that are about to be copied: the operands of `||`, and large constants.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{DataType, FieldRef, Schema};
use datafusion::common::internal_datafusion_err;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, Operator};
use datafusion::physical_expr::expressions::{BinaryExpr, CaseExpr, Literal};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::projection::ProjectionExec;

use super::{check_operand, check_value};
use crate::recursion;

/// Literals of up to this size may be repeated for each row of a batch.
const LITERAL_BYTES_MAX: usize = 8 << 10;

/// Adds size checks to an expression whose children already have them. `is_root` is true if an operator consumes the
/// value directly, and so expands a constant to every row.
pub(crate) fn with_checked_operands(expr: Arc<dyn PhysicalExpr>, is_root: bool) -> Result<Arc<dyn PhysicalExpr>> {
    if is_concatenation(&expr) {
        return checked_concatenation(expr);
    }
    if expr.is::<CaseExpr>() && expr.children().into_iter().any(may_be_large_constant) {
        let children = expr.children().into_iter().cloned().map(checked_constant).collect();
        return expr.with_new_children(children);
    }
    Ok(if is_root { checked_constant(expr) } else { expr })
}

/// Adds the same checks to the projections of a plan that the client runs alone, such as a recursive query.
pub(crate) fn with_checked_projections(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let checked = plan.transform_up(|node| {
        let Some(projection) = node.downcast_ref::<ProjectionExec>() else { return Ok(Transformed::no(node)) };
        let (mut columns, mut has_changed) = (projection.expr().to_vec(), false);
        for column in &mut columns {
            let checked = Arc::clone(&column.expr).transform_up(|expr| {
                let checked = with_checked_operands(Arc::clone(&expr), false)?;
                Ok(if Arc::ptr_eq(&checked, &expr) { Transformed::no(expr) } else { Transformed::yes(checked) })
            });
            let checked = checked_constant(checked.data()?);
            has_changed |= !Arc::ptr_eq(&checked, &column.expr);
            column.expr = checked;
        }
        if !has_changed {
            return Ok(Transformed::no(node));
        }
        let input = Arc::clone(projection.input());
        Ok(Transformed::yes(Arc::new(ProjectionExec::try_new_with_schema_metadata(columns, input, &node.schema())?)))
    });
    checked.data()
}

fn is_concatenation(expr: &Arc<dyn PhysicalExpr>) -> bool {
    expr.downcast_ref::<BinaryExpr>().is_some_and(|binary| *binary.op() == Operator::StringConcat)
}

/// Recurses, because `a || b || c` is decoded in one piece.
fn checked_concatenation(expr: Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
    if !is_concatenation(&expr) {
        return Ok(expr);
    }
    let operands = expr.children().into_iter().map(|operand| {
        let expr = recursion::grow_stack(|| checked_concatenation(Arc::clone(operand)))?;
        Ok(Arc::new(CheckedOperand { subject: Subject::Concatenation, expr }) as _)
    });
    let operands = operands.collect::<Result<_>>()?;
    expr.with_new_children(operands)
}

fn checked_constant(expr: Arc<dyn PhysicalExpr>) -> Arc<dyn PhysicalExpr> {
    if may_be_large_constant(&expr) { Arc::new(CheckedOperand { subject: Subject::Constant, expr }) } else { expr }
}

/// True for a large literal, and for a call with literals that the client has not folded.
fn may_be_large_constant(expr: &Arc<dyn PhysicalExpr>) -> bool {
    match expr.downcast_ref::<ScalarFunctionExpr>() {
        Some(call) => {
            !call.args().is_empty() && call.args().iter().all(|arg| arg.is::<Literal>() || may_be_large_constant(arg))
        }
        None => expr.downcast_ref::<Literal>().is_some_and(|literal| literal.value().size() > LITERAL_BYTES_MAX),
    }
}

/// What copies a checked value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    Concatenation,
    Constant,
}

#[derive(Debug, Eq)]
struct CheckedOperand {
    subject: Subject,
    expr: Arc<dyn PhysicalExpr>,
}

impl PartialEq for CheckedOperand {
    fn eq(&self, other: &CheckedOperand) -> bool {
        self.expr.eq(&other.expr)
    }
}

impl Hash for CheckedOperand {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.expr.hash(state);
    }
}

impl fmt::Display for CheckedOperand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.expr, f)
    }
}

impl PhysicalExpr for CheckedOperand {
    fn return_field(&self, input: &Schema) -> Result<FieldRef> {
        self.expr.return_field(input)
    }

    fn data_type(&self, input: &Schema) -> Result<DataType> {
        self.expr.data_type(input)
    }

    fn nullable(&self, input: &Schema) -> Result<bool> {
        self.expr.nullable(input)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let value = self.expr.evaluate(batch)?;
        match self.subject {
            Subject::Concatenation => check_operand("||", &value, batch.num_rows())?,
            Subject::Constant => check_value("a constant", &value, batch.num_rows())?,
        }
        Ok(value)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.expr]
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Arc<dyn PhysicalExpr>>) -> Result<Arc<dyn PhysicalExpr>> {
        let expr = children.pop().ok_or_else(|| internal_datafusion_err!("a size check needs one child expression"))?;
        Ok(Arc::new(CheckedOperand { subject: self.subject, expr }))
    }

    /// Scans of Parquet would otherwise fold the check of a constant away, with a batch of one row.
    fn is_volatile_node(&self) -> bool {
        may_be_large_constant(&self.expr)
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.expr.fmt_sql(f)
    }
}

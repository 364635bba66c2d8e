//! The encoding of checked arithmetic and of [`OpaqueExec`]: a marker, and a substitute that DataFusion can encode.
//!
//! Workers never run a substitute, but restore the original. Stored tasks and the workers of protocol 12 fix its form.
//!
//! | original | substitute |
//! |---|---|
//! | `checked_add(a, b)` and the like | the operator on decimals, and a cast back |
//! | `OpaqueExec` | a projection, whose columns are ignored |
//! | `starling_opaque(x)`, up to protocol 12 | an `operator_chain` call with the single term `x` |

use std::sync::{Arc, LazyLock};

use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::logical_expr::{Operator, ScalarUDF};
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::projection::ProjectionExec;

use super::messages::malformed_plan;
use crate::semantics::{CheckedOperator, OpaqueExec, opaque_function};

const WIDE_DECIMAL: DataType = DataType::Decimal128(20, 0);

/// `None` for other functions than checked arithmetic.
pub(crate) fn substitute_call(call: &ScalarFunctionExpr) -> Option<Arc<dyn PhysicalExpr>> {
    let checked = call.fun().inner().downcast_ref::<CheckedOperator>()?;
    let [left, right] = call.args() else { return None };
    let widen = |operand: &Arc<dyn PhysicalExpr>| Arc::new(CastExpr::new(Arc::clone(operand), WIDE_DECIMAL, None));
    let wide = Arc::new(BinaryExpr::new(widen(left), checked.op, widen(right)));
    Some(Arc::new(CastExpr::new(wide, call.return_type().clone(), None)))
}

/// The reverse of [`substitute_call`], for a call with this return field.
pub(crate) fn restore_call(substitute: &Arc<dyn PhysicalExpr>, field: FieldRef) -> Result<Arc<dyn PhysicalExpr>> {
    let unknown_error = || malformed_plan("an unknown substitute of a function");
    match substitute.children()[..] {
        [_, value] => Ok(scalar_call(opaque_function(), vec![Arc::clone(value)], field)),
        [wide] => {
            let is_checked =
                |wide: &&BinaryExpr| matches!(wide.op(), Operator::Plus | Operator::Minus | Operator::Multiply);
            let wide = wide.downcast_ref::<BinaryExpr>().filter(is_checked).ok_or_else(unknown_error)?;
            let operands = [wide.left(), wide.right()]
                .into_iter()
                .map(|operand| operand.downcast_ref::<CastExpr>().map(|cast| Arc::clone(cast.expr())));
            let operands = operands.collect::<Option<_>>().ok_or_else(unknown_error)?;
            Ok(scalar_call(CheckedOperator::function(*wide.op()), operands, field))
        }
        _ => Err(unknown_error()),
    }
}

/// `None` for other operators than [`OpaqueExec`].
pub(crate) fn substitute_opaque(plan: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let (true, [input]) = (plan.is::<OpaqueExec>(), &plan.children()[..]) else { return Ok(None) };
    let columns: [(Arc<dyn PhysicalExpr>, String); 0] = [];
    Ok(Some(Arc::new(ProjectionExec::try_new(columns, Arc::clone(input))?)))
}

/// The reverse of [`substitute_opaque`].
pub(crate) fn restore_opaque(substitute: &Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let [input] = substitute.children()[..] else { return Err(malformed_plan("an opaque operator needs one input")) };
    Ok(Arc::new(OpaqueExec::new(Arc::clone(input))))
}

/// A call of a function that reads no setting.
fn scalar_call(function: Arc<ScalarUDF>, args: Vec<Arc<dyn PhysicalExpr>>, field: FieldRef) -> Arc<dyn PhysicalExpr> {
    static OPTIONS: LazyLock<Arc<ConfigOptions>> = LazyLock::new(Arc::default);
    Arc::new(ScalarFunctionExpr::new(function.name(), Arc::clone(&function), args, field, Arc::clone(&OPTIONS)))
}

//! The functions `checked_add`, `checked_subtract` and `checked_multiply`. SQL cannot call them by name.

use std::sync::Arc;

use datafusion::arrow::compute::kernels::numeric::{add, mul, sub};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::arrow::error::ArrowError;
use datafusion::common::exec_datafusion_err;
use datafusion::common::utils::take_function_args;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{
    ColumnarValue, Expr, Operator, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::physical_expr_common::datum::apply;

use crate::settings::WRAP_INTEGER_OVERFLOW;

/// `+`, `-` or `*` of two integers of the same type.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct CheckedOperator {
    pub(crate) op: Operator,
    signature: Signature,
}

impl CheckedOperator {
    pub(crate) fn function(op: Operator) -> Arc<ScalarUDF> {
        Arc::new(ScalarUDF::new_from_impl(CheckedOperator { op, signature: Signature::any(2, Volatility::Immutable) }))
    }
}

impl ScalarUDFImpl for CheckedOperator {
    fn name(&self) -> &str {
        match self.op {
            Operator::Plus => "checked_add",
            Operator::Minus => "checked_subtract",
            _ => "checked_multiply",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    /// Names the output column as the original operator would.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let [left, right] = take_function_args(self.name(), args)?;
        Ok(format!("{} {} {}", left.schema_name(), self.op, right.schema_name()))
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        let [left, _] = take_function_args(self.name(), arguments)?;
        Ok(left.clone())
    }

    fn return_field_from_args(&self, call: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let [left, right] = take_function_args(self.name(), call.arg_fields)?;
        Ok(Arc::new(Field::new(self.name(), left.data_type().clone(), left.is_nullable() || right.is_nullable())))
    }

    fn is_strict(&self) -> bool {
        true
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [left, right] = take_function_args(self.name(), call.args)?;
        let kernel = match self.op {
            Operator::Plus => add,
            Operator::Minus => sub,
            _ => mul,
        };
        apply(&left, &right, kernel).map_err(|error| with_overflow_advice(error, &left.data_type()))
    }
}

fn with_overflow_advice(error: DataFusionError, integer: &DataType) -> DataFusionError {
    let DataFusionError::ArrowError(cause, _) = &error else { return error };
    let ArrowError::ArithmeticOverflow(text) = &**cause else { return error };
    exec_datafusion_err!(
        "{} overflows {integer}: cast an operand to a wider type, such as DECIMAL(38, 0), or let integers wrap around \
         with SET {WRAP_INTEGER_OVERFLOW} = true",
        text.trim_start_matches("Overflow happened on: ")
    )
}

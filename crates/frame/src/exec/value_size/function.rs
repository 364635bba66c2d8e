//! Wraps DataFusion's functions, so that they check the size of their result first.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef};
use datafusion::common::resources_err;
use datafusion::error::Result;
use datafusion::execution::FunctionRegistry;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::sort_properties::ExprProperties;
use datafusion::logical_expr::{
    ColumnarValue, Documentation, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

use super::estimate::ResultGrowth;
use super::folding::is_too_large_to_fold;
use super::{ValueReservation, check_value};

/// Wraps the functions whose results can be much larger than their arguments.
pub(crate) fn limit_functions(registry: &mut dyn FunctionRegistry) -> Result<()> {
    for (growth, names) in ResultGrowth::FUNCTIONS {
        for name in names {
            let limited = LimitedFunction { function: registry.udf(name)?, growth };
            registry.register_udf(Arc::new(ScalarUDF::new_from_impl(limited)))?;
        }
    }
    Ok(())
}

#[derive(PartialEq, Eq, Hash)]
struct LimitedFunction {
    function: Arc<ScalarUDF>,
    growth: ResultGrowth,
}

/// `codec::round_trip` compares functions by this output, so plans with the unwrapped function, which the `DataFrame`
/// API creates, pass too.
impl fmt::Debug for LimitedFunction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.function.inner().fmt(f)
    }
}

impl ScalarUDFImpl for LimitedFunction {
    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let is_constant = call.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let rows = if is_constant { 1 } else { call.number_rows };
        // These functions repeat constant arguments for each row.
        for constant in call.args.iter().filter(|arg| matches!(arg, ColumnarValue::Scalar(_))) {
            check_value(self.name(), constant, rows)?;
        }
        // If the arguments cannot be measured, let the function report its own error.
        let bytes = self.growth.result_bytes(&self.function, &call, rows).unwrap_or_default();
        if is_too_large_to_fold(bytes as usize) {
            // The optimizer drops this error, and keeps the call.
            return resources_err!("the result of {} is too large for a literal", self.name());
        }
        let _reservation = ValueReservation::new(self.name(), bytes as usize, rows)?;
        self.function.inner().invoke_with_args(call)
    }

    fn name(&self) -> &str {
        self.function.inner().name()
    }

    fn aliases(&self) -> &[String] {
        self.function.inner().aliases()
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        self.function.inner().schema_name(args)
    }

    fn signature(&self) -> &Signature {
        self.function.inner().signature()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.function.inner().coerce_types(types)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.function.inner().return_type(types)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.function.inner().return_field_from_args(args)
    }

    fn is_strict(&self) -> bool {
        self.function.inner().is_strict()
    }

    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        self.function.inner().simplify(args, context)
    }

    fn preserves_lex_ordering(&self, inputs: &[ExprProperties]) -> Result<bool> {
        self.function.inner().preserves_lex_ordering(inputs)
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.function.inner().documentation()
    }
}

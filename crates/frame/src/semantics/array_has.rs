//! An `array_has` that gives the same result for a list literal as for a list column.
//!
//! DataFusion simplifies the former to `IN`, which is NULL instead of false if the list has a NULL. That is correct for
//! `x = ANY (list)`, which calls DataFusion's function directly and so is not affected.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::Array;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::functions_nested::array_has::array_has_udf;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Documentation, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

pub(crate) fn array_has_function() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(ArrayHas(array_has_udf())))
}

#[derive(PartialEq, Eq, Hash)]
struct ArrayHas(Arc<ScalarUDF>);

/// `codec::round_trip` compares functions by this output, and workers may run either version for the other.
impl fmt::Debug for ArrayHas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.0.inner(), f)
    }
}

impl ScalarUDFImpl for ArrayHas {
    fn simplify(&self, args: Vec<Expr>, context: &SimplifyContext) -> Result<ExprSimplifyResult> {
        match args.first() {
            Some(Expr::Literal(ScalarValue::List(list), _))
                if !list.value(0).is_empty() && list.value(0).logical_null_count() == 0 =>
            {
                self.0.simplify(args, context)
            }
            _ => Ok(ExprSimplifyResult::Original(args)),
        }
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        self.0.return_type(arguments)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        self.0.invoke_with_args(call)
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.0.documentation()
    }
}

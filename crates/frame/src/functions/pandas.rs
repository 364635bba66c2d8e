//! The elementwise operations of pandas that SQL can express only by repeating an operand.
//!
//! DataFusion's expressions are trees, so each nested `CASE` or `coalesce` would multiply the work below it. These
//! functions evaluate each argument once.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray};
use datafusion::arrow::compute::is_not_null;
use datafusion::arrow::compute::kernels::numeric::mul;
use datafusion::arrow::compute::kernels::zip::zip;
use datafusion::arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::{ScalarValue, exec_datafusion_err, exec_err};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

/// Each has the type of its first argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Operation {
    /// `pandas_round(x)` rounds to an integer, and ties to the even one.
    Round,
    /// `pandas_clip(x, low, high)` takes constant bounds, and keeps NULL and NaN.
    Clip,
    /// `pandas_fillna(x, y)` is `coalesce(x, y)`.
    FillNull,
    /// `pandas_floordiv(x, divisor)` takes a positive constant, and rounds down.
    FloorDivide,
    /// `pandas_square(x)` fails if an integer overflows.
    Square,
    /// `pandas_not_null(x)` fails for NULL. Its result counts as nullable, so that `count` and `IS NULL` evaluate it.
    NotNull,
}

pub(crate) fn pandas_functions() -> impl Iterator<Item = Arc<ScalarUDF>> {
    use DataType::{Float64, Int64};
    use Volatility::Immutable;
    let functions = [
        ("pandas_round", Operation::Round, Signature::exact(vec![Float64], Immutable)),
        ("pandas_clip", Operation::Clip, Signature::uniform(3, vec![Int64, Float64], Immutable)),
        ("pandas_fillna", Operation::FillNull, Signature::comparable(2, Immutable)),
        ("pandas_floordiv", Operation::FloorDivide, Signature::exact(vec![Int64, Int64], Immutable)),
        ("pandas_square", Operation::Square, Signature::any(1, Immutable)),
        ("pandas_not_null", Operation::NotNull, Signature::any(1, Immutable)),
    ];
    functions.into_iter().map(|(name, operation, signature)| {
        Arc::new(ScalarUDF::new_from_impl(PandasFunction { name, operation, signature }))
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct PandasFunction {
    name: &'static str,
    operation: Operation,
    signature: Signature,
}

impl ScalarUDFImpl for PandasFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        arguments.first().cloned().ok_or_else(|| exec_datafusion_err!("{} needs an argument", self.name))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        use ColumnarValue::Scalar;
        use ScalarValue::{Float64, Int64};
        let [first, others @ ..] = &call.args[..] else { return exec_err!("{} needs an argument", self.name) };
        let values = first.to_array(call.number_rows)?;
        let result = match (self.operation, others) {
            (Operation::Round, []) => map_values::<Float64Type>(&values, f64::round_ties_even)?,
            (Operation::Clip, [Scalar(Float64(Some(low))), Scalar(Float64(Some(high)))]) => {
                map_values::<Float64Type>(&values, |value| clip(value, *low, *high))?
            }
            (Operation::Clip, [Scalar(Int64(Some(low))), Scalar(Int64(Some(high)))]) => {
                map_values::<Int64Type>(&values, |value| clip(value, *low, *high))?
            }
            (Operation::FloorDivide, [Scalar(Int64(Some(divisor)))]) if *divisor > 0 => {
                map_values::<Int64Type>(&values, |value| value.div_euclid(*divisor))?
            }
            (Operation::Square, []) => mul(&values, &values)?,
            (Operation::FillNull | Operation::NotNull, _) if values.logical_null_count() == 0 => values,
            (Operation::FillNull, [other]) => zip(&is_not_null(&values)?, &values, &other.to_array(values.len())?)?,
            (Operation::NotNull, _) => return exec_err!("a value is missing in a column of integers"),
            _ => return exec_err!("{} takes valid constants after its first argument", self.name),
        };
        Ok(ColumnarValue::Array(result))
    }
}

fn map_values<T: ArrowPrimitiveType>(array: &ArrayRef, function: impl Fn(T::Native) -> T::Native) -> Result<ArrayRef> {
    match array.as_primitive_opt::<T>() {
        Some(values) => Ok(Arc::new(values.unary::<_, T>(function))),
        None => exec_err!("expected {}, and not {}", T::DATA_TYPE, array.data_type()),
    }
}

fn clip<T: PartialOrd>(value: T, low: T, high: T) -> T {
    if value < low {
        low
    } else if value > high {
        high
    } else {
        value
    }
}

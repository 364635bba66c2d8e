//! The function `nan_to_null`, with which aggregates, keys and sorts treat NaN as missing, as pandas does.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, ArrowPrimitiveType, AsArray, PrimitiveArray};
use datafusion::arrow::buffer::{BooleanBuffer, NullBuffer};
use datafusion::arrow::datatypes::{DataType, Float32Type, Float64Type};
use datafusion::common::utils::take_function_args;
use datafusion::common::{ScalarValue, exec_err};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

pub(crate) fn nan_to_null_function() -> Arc<ScalarUDF> {
    let signature = Signature::uniform(1, vec![DataType::Float64, DataType::Float32], Volatility::Immutable);
    Arc::new(ScalarUDF::new_from_impl(NanToNull { signature }))
}

/// The same as `nanvl(x, NULL)`, but it copies no values.
#[derive(Debug, PartialEq, Eq, Hash)]
struct NanToNull {
    signature: Signature,
}

impl ScalarUDFImpl for NanToNull {
    fn name(&self) -> &str {
        "nan_to_null"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        let [floats] = take_function_args(self.name(), arguments)?;
        Ok(floats.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match take_function_args(self.name(), call.args)? {
            [ColumnarValue::Array(floats)] => mask_nan(&floats).map(ColumnarValue::Array),
            [ColumnarValue::Scalar(float)] => {
                ScalarValue::try_from_array(&mask_nan(&float.to_array()?)?, 0).map(ColumnarValue::Scalar)
            }
        }
    }
}

fn mask_nan(floats: &ArrayRef) -> Result<ArrayRef> {
    match floats.data_type() {
        DataType::Float64 => Ok(mask::<Float64Type>(floats, f64::is_nan)),
        DataType::Float32 => Ok(mask::<Float32Type>(floats, f32::is_nan)),
        other => exec_err!("nan_to_null takes floats, and not {other}"),
    }
}

fn mask<T: ArrowPrimitiveType>(array: &ArrayRef, is_nan: impl Fn(T::Native) -> bool) -> ArrayRef {
    let values = array.as_primitive::<T>().values();
    // Without an early exit, this loop is vectorized.
    if !values.iter().fold(false, |has_nan, &value| has_nan | is_nan(value)) {
        return Arc::clone(array);
    }
    let validity = NullBuffer::new(BooleanBuffer::collect_bool(values.len(), |row| !is_nan(values[row])));
    Arc::new(PrimitiveArray::<T>::new(values.clone(), NullBuffer::union(array.nulls(), Some(&validity))))
}

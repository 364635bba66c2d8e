//! The value that marks missing elements, as xarray stores it.
//!
//! ```text
//! version 2:   the array's fill_value, which is null if no element is missing
//! version 3:   the attribute _FillValue; a float is the Base64 of its eight bytes
//! ```

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use starling_kernels::{Complex64, DType, Kind, Scalar};

use super::json::float_value;

pub(crate) const FILL_VALUE: &str = "_FillValue";

/// Parses a float from a JSON number, a decimal string or Base64.
pub(crate) fn parse_float(value: &Value) -> Option<f64> {
    let Value::String(text) = value else { return value.as_f64() };
    text.parse().ok().or_else(|| decode_float(text))
}

pub(super) fn decode_float(base64: &str) -> Option<f64> {
    Some(f64::from_le_bytes(BASE64_STANDARD.decode(base64).ok()?.try_into().ok()?))
}

/// Parses an attribute as a scalar; `None` if the dtype cannot represent it.
pub(crate) fn parse_element(value: &Value, dtype: DType) -> Option<Scalar> {
    let wide = match (dtype.kind(), value) {
        (Kind::Bool, _) => Scalar::new(value.as_bool()?),
        (Kind::Complex, Value::Array(parts)) => {
            Scalar::new(Complex64::new(parse_float(parts.first()?)?, parse_float(parts.get(1)?)?))
        }
        (Kind::Float | Kind::Complex, _) => Scalar::new(parse_float(value)?),
        (Kind::Signed | Kind::Unsigned, _) => {
            let integral_float = || parse_float(value).filter(|float| float.fract() == 0.0).map(|float| float as i128);
            let integer = value.as_number().and_then(|number| number.as_i128()).or_else(integral_float)?;
            let count = 1_i128 << (8 * dtype.nbytes());
            let min = if dtype.kind() == Kind::Signed { -count / 2 } else { 0 };
            (min..min + count).contains(&integer).then(|| Scalar::new(integer as i64))?
        }
    };
    Some(wide.cast(dtype))
}

/// Gives a complex array of version 2 the fill value zero if it has none. `zarrs` does so only for the other types.
pub(super) fn with_complex_default(mut array: Value) -> Value {
    if array["fill_value"].is_null() && array["dtype"].as_str().is_some_and(|code| code.get(1..2) == Some("c")) {
        array["fill_value"] = json!([0.0, 0.0]);
    }
    array
}

/// An element as the `fill_value` of an array.
pub(super) fn to_metadata(element: Scalar) -> Value {
    to_json(element, float_value)
}

/// An element as the attribute `_FillValue` of version 3.
pub(super) fn to_attribute(element: Scalar) -> Value {
    to_json(element, |float| BASE64_STANDARD.encode(float.to_le_bytes()).into())
}

fn to_json(element: Scalar, encode_float: fn(f64) -> Value) -> Value {
    match element.dtype().kind() {
        Kind::Bool => element.get::<bool>().into(),
        Kind::Signed => element.get::<i64>().into(),
        Kind::Unsigned => element.get::<u64>().into(),
        Kind::Float => encode_float(element.get()),
        Kind::Complex => {
            let number: Complex64 = element.get();
            json!([encode_float(number.re), encode_float(number.im)])
        }
    }
}

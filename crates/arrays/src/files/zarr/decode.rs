//! Masks and scales stored values by the CF conventions, with the results of xarray's `mask_and_scale`.
//!
//! Decoding consists of ordinary elementwise operations, so it is fused with the operations that follow.

use serde_json::{Map, Value};
use starling_kernels::{Complex64, DType, Kind, Op, Scalar};

use crate::formats::zarr::fill_value::{FILL_VALUE, parse_element, parse_float};
use crate::handle::AnyArray;

/// How to decode stored values.
pub(super) struct Decoding {
    stored: DType,
    /// The stored type with the sign that `_Unsigned` gives it.
    reinterpreted: DType,
    /// The stored values that become NaN.
    missing: Vec<Scalar>,
    /// True if an attribute names missing values, even if they are NaN already.
    has_mask: bool,
    scale: Option<f64>,
    offset: Option<f64>,
}

impl Decoding {
    /// Fails with the reason if an attribute is not a number.
    pub(super) fn new(stored: DType, encoding: &Map<String, Value>) -> Result<Decoding, String> {
        let attribute = |name: &str| encoding.get(name).filter(|value| !value.is_null() && stored != DType::Bool);
        let not_a_number = |name: &str, value: &Value| {
            format!("the attribute {name} is {value}, which is not a number: correct it, or use mask_and_scale(false)")
        };
        let number = |name: &str| {
            let Some(value) = attribute(name) else { return Ok(None) };
            let float = if let [single] = as_list(value) { parse_float(single) } else { None };
            float.map(Some).ok_or_else(|| not_a_number(name, value))
        };
        let reinterpreted = attribute("_Unsigned").and_then(|flag| with_sign(stored, flag)).unwrap_or(stored);
        let fill = attribute(FILL_VALUE).map(|value| (FILL_VALUE, value));
        let missing_values =
            attribute("missing_value").into_iter().flat_map(as_list).map(|value| ("missing_value", value));
        let mut missing = Vec::new();
        for (name, value) in fill.into_iter().chain(missing_values) {
            match parse_element(value, stored).or_else(|| parse_element(value, reinterpreted)) {
                Some(element) if !element.get::<f64>().is_nan() => missing.push(element.cast(stored)),
                None if parse_float(value).is_none() => return Err(not_a_number(name, value)),
                // No element is equal to this number.
                _ => {}
            }
        }
        let has_mask = attribute(FILL_VALUE).or(attribute("missing_value")).is_some();
        Ok(Decoding {
            stored,
            reinterpreted,
            missing,
            has_mask,
            scale: number("scale_factor")?,
            offset: number("add_offset")?,
        })
    }

    pub(super) fn changes_values(&self) -> bool {
        self.reinterpreted != self.stored
            || !self.missing.is_empty()
            || self.scale.is_some_and(|scale| scale != 1.0)
            || self.offset.is_some_and(|offset| offset != 0.0)
    }

    pub(super) fn apply(&self, stored: &AnyArray) -> AnyArray {
        let dtype = self.decoded_type();
        let constant = |value: Scalar| AnyArray::scalar(stored.cluster(), value);
        let mut decoded = stored.astype(self.reinterpreted).astype(dtype);
        for (op, operand) in [(Op::Mul, self.scale), (Op::Add, self.offset)] {
            if let Some(operand) = operand {
                decoded = decoded.apply(op, &[&constant(Scalar::new(operand).cast(dtype))]);
            }
        }
        for missing in &self.missing {
            let nan = constant(Scalar::new(Complex64::new(f64::NAN, f64::NAN)).cast(dtype));
            decoded = stored.apply(Op::Eq, &[&constant(*missing)]).apply(Op::Select, &[&nan, &decoded]);
        }
        decoded
    }

    fn decoded_type(&self) -> DType {
        match self.stored.kind() {
            Kind::Complex => self.stored,
            Kind::Float if self.has_mask && self.missing.is_empty() => self.stored,
            _ if self.scale.is_some() || self.offset.is_some() => DType::Float64,
            _ if self.missing.is_empty() || self.stored.is_inexact() => self.reinterpreted,
            _ if self.stored.nbytes() <= 2 => DType::Float32,
            _ => DType::Float64,
        }
    }
}

fn as_list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// The integer type of the same size that the attribute `_Unsigned` asks for.
fn with_sign(stored: DType, is_unsigned: &Value) -> Option<DType> {
    let kind = if is_unsigned.as_str()?.parse().ok()? { Kind::Unsigned } else { Kind::Signed };
    DType::ALL
        .into_iter()
        .find(|dtype| stored.is_integer() && dtype.kind() == kind && dtype.nbytes() == stored.nbytes())
}

//! Scalar values in table metadata: partition values and column defaults.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, Decimal128Array, Float32Array, Float64Array, Int32Array, Int64Array,
    StringArray,
};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use serde::{Deserialize, Serialize};

/// A value that is not NULL, in the physical form of its column's type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StoredValue {
    /// A boolean.
    Boolean(bool),
    /// An integer or a date.
    Int(i32),
    /// An integer, a time or a timestamp.
    Long(i64),
    /// The bits of an `f32`.
    Float(u32),
    /// The bits of an `f64`.
    Double(u64),
    /// The unscaled value of a decimal.
    Decimal(i128),
    /// A string.
    String(String),
    /// Bytes or a UUID.
    Binary(Vec<u8>),
}

impl StoredValue {
    /// An array of one element. The value may have been written before its column was promoted to this type.
    ///
    /// # Errors
    /// The value cannot have the type.
    pub fn to_array(&self, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
        let array: ArrayRef = match self {
            StoredValue::Boolean(value) => Arc::new(BooleanArray::from(vec![*value])),
            StoredValue::Int(value) => Arc::new(Int32Array::from(vec![*value])),
            StoredValue::Long(value) => Arc::new(Int64Array::from(vec![*value])),
            StoredValue::Float(bits) => Arc::new(Float32Array::from(vec![f32::from_bits(*bits)])),
            StoredValue::Double(bits) => Arc::new(Float64Array::from(vec![f64::from_bits(*bits)])),
            StoredValue::String(value) => Arc::new(StringArray::from(vec![value.as_str()])),
            StoredValue::Binary(value) => Arc::new(BinaryArray::from_iter_values([value])),
            StoredValue::Decimal(value) if matches!(data_type, DataType::Decimal128(..)) => {
                Arc::new(Decimal128Array::from(vec![*value]).with_data_type(data_type.clone()))
            }
            StoredValue::Decimal(_) => return Err(ArrowError::CastError(format!("a decimal is not a {data_type}"))),
        };
        arrow::compute::cast(&array, data_type)
    }
}

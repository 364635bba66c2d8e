//! NaN and the infinities, for which JSON has no numbers. They are written as the strings `"NaN"`, `"Infinity"` and
//! `"-Infinity"`, so that every parser accepts the file, and they stay distinct from NULL.

use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::{Array, AsArray, Float64Array};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, FieldRef, Float64Type};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::writer::{
    Encoder, EncoderFactory, EncoderOptions, NullableEncoder, WriterBuilder, make_encoder,
};

use super::value::JsonValue;

const NAN: &str = "\"NaN\"";
const INFINITY: &str = "\"Infinity\"";
const NEGATIVE_INFINITY: &str = "\"-Infinity\"";

/// Arrow's JSON writer, with strings for NaN and the infinities in place of `null`.
pub fn json_writer() -> WriterBuilder {
    WriterBuilder::new().with_encoder_factory(Arc::new(FloatEncoders))
}

pub(super) fn is_non_finite(value: JsonValue<'_>) -> bool {
    matches!(value.raw(), NAN | INFINITY | NEGATIVE_INFINITY)
}

#[derive(Debug)]
struct FloatEncoders;

impl EncoderFactory for FloatEncoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        _: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        static WITHOUT_FACTORY: LazyLock<EncoderOptions> = LazyLock::new(EncoderOptions::default);
        if !array.data_type().is_floating() {
            return Ok(None);
        }
        let floats = cast(array, &DataType::Float64)?.as_primitive::<Float64Type>().clone();
        let encoder = FloatEncoder { floats, finite: make_encoder(field, array, &WITHOUT_FACTORY)? };
        Ok(Some(NullableEncoder::new(Box::new(encoder), array.nulls().cloned())))
    }
}

struct FloatEncoder<'a> {
    floats: Float64Array,
    finite: NullableEncoder<'a>,
}

impl Encoder for FloatEncoder<'_> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let text = match self.floats.value(row) {
            f64::INFINITY => INFINITY,
            f64::NEG_INFINITY => NEGATIVE_INFINITY,
            float if float.is_nan() => NAN,
            _ => return self.finite.encode(row, out),
        };
        out.extend_from_slice(text.as_bytes());
    }
}

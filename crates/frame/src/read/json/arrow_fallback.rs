//! Fallback to Arrow's JSON reader, for types that occur only in user-supplied schemas, such as timestamps and maps.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, new_empty_array};
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::ReaderBuilder;

use super::mismatch::{JsonColumnError, JsonMismatch, LateMismatches};
use super::value::JsonValue;

/// Buffers the JSON text of values, which Arrow then decodes in one pass.
pub(super) struct ArrowColumn {
    data_type: DataType,
    /// The strings, each followed by a newline.
    texts: Vec<u8>,
    ends: Vec<usize>,
}

impl ArrowColumn {
    pub(super) fn new(data_type: &DataType) -> ArrowColumn {
        ArrowColumn { data_type: data_type.clone(), texts: Vec::new(), ends: Vec::new() }
    }

    pub(super) fn push(&mut self, raw: &str) {
        self.texts.extend_from_slice(raw.as_bytes());
        self.texts.push(b'\n');
        self.ends.push(self.texts.len());
    }

    /// The number of values so far.
    pub(super) fn rows(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn truncate(&mut self, rows: usize) {
        self.ends.truncate(rows);
        self.texts.truncate(self.ends.last().copied().unwrap_or_default());
    }

    fn array(&self, texts: &[u8], rows: usize) -> Result<ArrayRef, ArrowError> {
        let field = Field::new("value", self.data_type.clone(), true);
        let reader = ReaderBuilder::new_with_field(field).with_batch_size(rows.max(1)).with_coerce_primitive(true);
        let mut decoder = reader.build_decoder()?;
        decoder.decode(texts)?;
        match decoder.flush()? {
            Some(batch) => Ok(Arc::clone(batch.column(0))),
            None => Ok(new_empty_array(&self.data_type)),
        }
    }

    pub(super) fn finish(&mut self, late_mismatches: &mut LateMismatches) -> Result<ArrayRef, JsonColumnError> {
        let array = match self.array(&self.texts, self.ends.len()) {
            Ok(array) => Ok(array),
            Err(error) => self.decode_one_by_one(error, late_mismatches),
        };
        self.texts.clear();
        self.ends.clear();
        array
    }

    /// Decodes the values one by one, with NULL for each mismatch. `error` is the error of the bulk decode.
    fn decode_one_by_one(
        &self,
        error: ArrowError,
        late_mismatches: &mut LateMismatches,
    ) -> Result<ArrayRef, JsonColumnError> {
        let mut valid_values = ArrowColumn::new(&self.data_type);
        let (mut start, mut mismatches) = (0, 0);
        for (row, end) in self.ends.iter().enumerate() {
            let text = String::from_utf8_lossy(self.texts.get(start..*end).unwrap_or_default());
            start = *end;
            let value = JsonValue::new(&text);
            if self.array(text.as_bytes(), 1).is_ok() {
                valid_values.push(value.raw());
                continue;
            }
            late_mismatches.mismatch(row, JsonMismatch::of(value, &self.data_type))?;
            valid_values.push("null");
            mismatches += 1;
        }
        if mismatches == 0 {
            return Err(JsonColumnError::Arrow(error));
        }
        Ok(valid_values.array(&valid_values.texts, valid_values.ends.len())?)
    }
}

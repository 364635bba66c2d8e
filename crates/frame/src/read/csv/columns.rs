//! Builds Arrow columns from the strings of fields, which are parsed as in Arrow's own CSV reader.

use std::sync::Arc;

use datafusion::arrow::array::builder::NullBufferBuilder;
use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::array::types::{
    ArrowPrimitiveType, ArrowTimestampType, Date32Type, Date64Type, Decimal32Type, Decimal64Type, Decimal128Type,
    Decimal256Type, DecimalType, Float16Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    Time32MillisecondType, Time32SecondType, Time64MicrosecondType, Time64NanosecondType, TimestampMicrosecondType,
    TimestampMillisecondType, TimestampNanosecondType, TimestampSecondType, UInt8Type, UInt16Type, UInt32Type,
    UInt64Type,
};
use datafusion::arrow::array::{ArrayRef, BooleanArray, BooleanBufferBuilder, NullArray, PrimitiveArray, StringArray};
use datafusion::arrow::buffer::{Buffer, OffsetBuffer, ScalarBuffer};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::cast_utils::{Parser, parse_decimal, string_to_datetime};
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::arrow::error::ArrowError;

use super::value_types::{infer_value_type, is_zero_padded};
use starling_files::csv_parse::{Form, Splitter, with_point, without_thousands};

/// The error for a string that does not fit the column's type.
#[derive(Debug)]
pub(crate) struct InvalidValue;

/// The reason why a column cannot be finished.
#[derive(Debug)]
pub(crate) enum TextColumnError {
    /// The text of this row is not UTF-8.
    NotUtf8(usize),
    Arrow(ArrowError),
}

impl From<ArrowError> for TextColumnError {
    fn from(error: ArrowError) -> TextColumnError {
        TextColumnError::Arrow(error)
    }
}

/// An Arrow column that is being built.
pub(crate) trait TextColumn: Send {
    /// Appends the value of a string that is not empty.
    fn push(&mut self, text: &[u8]) -> Result<(), InvalidValue>;

    /// Unescapes a field, and appends its value. `scratch` is a buffer for that.
    fn push_escaped(
        &mut self,
        splitter: &Splitter,
        field: &[u8],
        form: Form,
        scratch: &mut Vec<u8>,
    ) -> Result<(), InvalidValue> {
        scratch.clear();
        splitter.unescape(field, form, scratch);
        self.push(scratch)
    }

    /// Appends a NULL.
    fn push_null(&mut self);

    /// Keeps only the first `rows` values.
    fn truncate(&mut self, rows: usize);

    /// The size of the values so far in bytes, or 0 if all have the same size.
    fn nbytes(&self) -> usize {
        0
    }

    /// Returns the array of all values. The column is empty afterwards and can be reused.
    fn finish(&mut self) -> Result<ArrayRef, TextColumnError>;
}

/// Creates a column builder of this type, with capacity for `rows` rows.
///
/// # Errors
/// Values of the type cannot be read from text.
pub(crate) fn new_text_column(data_type: &DataType, rows: usize) -> Result<Box<dyn TextColumn>, ArrowError> {
    use DataType as T;
    fn parsed_column<P: ArrowPrimitiveType + Parser>(data_type: &DataType, rows: usize) -> Box<dyn TextColumn> {
        primitive_column::<P>(data_type, rows, |text| P::parse(std::str::from_utf8(text).ok()?))
    }
    Ok(match data_type {
        T::Null => Box::new(NullColumn { rows: 0 }),
        T::Boolean => {
            Box::new(BooleanColumn { values: BooleanBufferBuilder::new(rows), nulls: NullBufferBuilder::new(rows) })
        }
        T::Int8 => parsed_column::<Int8Type>(data_type, rows),
        T::Int16 => parsed_column::<Int16Type>(data_type, rows),
        T::Int32 => parsed_column::<Int32Type>(data_type, rows),
        T::Int64 => primitive_column::<Int64Type>(data_type, rows, parse_integer),
        T::UInt8 => parsed_column::<UInt8Type>(data_type, rows),
        T::UInt16 => parsed_column::<UInt16Type>(data_type, rows),
        T::UInt32 => parsed_column::<UInt32Type>(data_type, rows),
        T::UInt64 => parsed_column::<UInt64Type>(data_type, rows),
        T::Float16 => parsed_column::<Float16Type>(data_type, rows),
        T::Float32 => parsed_column::<Float32Type>(data_type, rows),
        T::Float64 => parsed_column::<Float64Type>(data_type, rows),
        T::Date32 => parsed_column::<Date32Type>(data_type, rows),
        T::Date64 => parsed_column::<Date64Type>(data_type, rows),
        T::Time32(TimeUnit::Second) => parsed_column::<Time32SecondType>(data_type, rows),
        T::Time32(TimeUnit::Millisecond) => parsed_column::<Time32MillisecondType>(data_type, rows),
        T::Time64(TimeUnit::Microsecond) => parsed_column::<Time64MicrosecondType>(data_type, rows),
        T::Time64(TimeUnit::Nanosecond) => parsed_column::<Time64NanosecondType>(data_type, rows),
        T::Timestamp(unit, zone) => {
            let zone = zone.as_deref().unwrap_or("+00:00").parse::<Tz>()?;
            match unit {
                TimeUnit::Second => timestamp_column::<TimestampSecondType>(data_type, rows, zone),
                TimeUnit::Millisecond => timestamp_column::<TimestampMillisecondType>(data_type, rows, zone),
                TimeUnit::Microsecond => timestamp_column::<TimestampMicrosecondType>(data_type, rows, zone),
                TimeUnit::Nanosecond => timestamp_column::<TimestampNanosecondType>(data_type, rows, zone),
            }
        }
        T::Decimal32(precision, scale) => decimal_column::<Decimal32Type>(data_type, rows, *precision, *scale),
        T::Decimal64(precision, scale) => decimal_column::<Decimal64Type>(data_type, rows, *precision, *scale),
        T::Decimal128(precision, scale) => decimal_column::<Decimal128Type>(data_type, rows, *precision, *scale),
        T::Decimal256(precision, scale) => decimal_column::<Decimal256Type>(data_type, rows, *precision, *scale),
        T::Utf8 => Box::new(StringColumn::new(rows, None)),
        T::LargeUtf8 | T::Utf8View => Box::new(StringColumn::new(rows, Some(data_type.clone()))),
        T::Dictionary(key, value) if key.is_dictionary_key_type() && **value == T::Utf8 => {
            Box::new(StringColumn::new(rows, Some(data_type.clone())))
        }
        other => return Err(ArrowError::NotYetImplemented(format!("values of type {other} cannot be read from CSV"))),
    })
}

/// As [`new_text_column`], for a type that was inferred from a sample. A value is invalid if that type would lose its
/// leading zero or its last digits. So is `NaN`, which the caller then reads as a null marker.
pub(super) fn new_inferred_column(
    data_type: &DataType,
    rows: usize,
    has_commas: bool,
) -> Result<Box<dyn TextColumn>, ArrowError> {
    Ok(match data_type {
        DataType::Int64 => primitive_column::<Int64Type>(data_type, rows, |text| {
            if is_zero_padded(text.trim_ascii()) { None } else { parse_integer(text) }
        }),
        // The sample takes `09,50` for an amount, and its comma has become a point here.
        DataType::Float64 if has_commas => primitive_column::<Float64Type>(data_type, rows, |text| {
            if is_zero_padded(text.trim_ascii()) && !text.contains(&b'.') { None } else { parse_exact_double(text) }
        }),
        DataType::Float64 => primitive_column::<Float64Type>(data_type, rows, |text| {
            if is_zero_padded(text.trim_ascii()) { None } else { parse_exact_double(text) }
        }),
        _ => new_text_column(data_type, rows)?,
    })
}

/// Parses a double, unless it is NaN or an integer that would be rounded.
#[inline]
fn parse_exact_double(text: &[u8]) -> Option<f64> {
    let number = std::str::from_utf8(text).ok()?;
    let float = Float64Type::parse(number)?;
    let is_exact = float.abs() < EXACT_INTEGER_MAX || !float.is_nan() && !is_rounded_integer(number.trim());
    is_exact.then_some(float)
}

/// A `Float64` holds all integers up to this size.
const EXACT_INTEGER_MAX: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

#[cold]
fn is_rounded_integer(number: &str) -> bool {
    !number.contains(['.', 'e', 'E']) && infer_value_type(number).lossless_type(number).is_long()
}

/// Wraps a numeric column that has decimal commas or thousands separators. Other columns are returned unchanged.
pub(crate) fn with_local_numbers(
    column: Box<dyn TextColumn>,
    data_type: &DataType,
    has_decimal_comma: bool,
    thousands: Option<u8>,
) -> Box<dyn TextColumn> {
    if !data_type.is_numeric() || !has_decimal_comma && thousands.is_none() {
        return column;
    }
    Box::new(LocalizedNumberColumn { column, has_decimal_comma, thousands, text: Vec::new(), number: Vec::new() })
}

struct LocalizedNumberColumn {
    column: Box<dyn TextColumn>,
    has_decimal_comma: bool,
    thousands: Option<u8>,
    text: Vec<u8>,
    number: Vec<u8>,
}

impl TextColumn for LocalizedNumberColumn {
    fn push(&mut self, text: &[u8]) -> Result<(), InvalidValue> {
        let decimal = if self.has_decimal_comma { b',' } else { b'.' };
        let has_thousands =
            self.thousands.is_some_and(|separator| without_thousands(text, separator, decimal, &mut self.text));
        let text = if has_thousands { self.text.as_slice() } else { text };
        if !self.has_decimal_comma {
            return self.column.push(text);
        }
        if with_point(text, &mut self.number) { self.column.push(&self.number) } else { Err(InvalidValue) }
    }

    fn push_null(&mut self) {
        self.column.push_null();
    }

    fn truncate(&mut self, rows: usize) {
        self.column.truncate(rows);
    }

    fn finish(&mut self) -> Result<ArrayRef, TextColumnError> {
        self.column.finish()
    }
}

fn primitive_column<P: ArrowPrimitiveType>(
    data_type: &DataType,
    rows: usize,
    parse: impl Fn(&[u8]) -> Option<P::Native> + Send + 'static,
) -> Box<dyn TextColumn> {
    Box::new(PrimitiveColumn::<P, _> {
        values: Vec::with_capacity(rows),
        nulls: NullBufferBuilder::new(rows),
        rows,
        data_type: data_type.clone(),
        parse,
    })
}

fn timestamp_column<P: ArrowTimestampType>(data_type: &DataType, rows: usize, zone: Tz) -> Box<dyn TextColumn> {
    primitive_column::<P>(data_type, rows, move |text| {
        let time = string_to_datetime(&zone, std::str::from_utf8(text).ok()?).ok()?;
        match P::UNIT {
            TimeUnit::Second => Some(time.timestamp()),
            TimeUnit::Millisecond => Some(time.timestamp_millis()),
            TimeUnit::Microsecond => Some(time.timestamp_micros()),
            TimeUnit::Nanosecond => time.timestamp_nanos_opt(),
        }
    })
}

fn decimal_column<P: DecimalType>(data_type: &DataType, rows: usize, precision: u8, scale: i8) -> Box<dyn TextColumn> {
    primitive_column::<P>(data_type, rows, move |text| {
        let text = std::str::from_utf8(text).ok().filter(|text| fits_decimal_parser(text, P::MAX_PRECISION.into()))?;
        parse_decimal::<P>(text, precision, scale).ok()
    })
}

/// False for a number whose digits or exponent would overflow in Arrow's parser, which reads `1e65536` as 1.
fn fits_decimal_parser(number: &str, digits_max: usize) -> bool {
    let digits = |part: &str| part.trim_start_matches(['+', '-', '0']).bytes().filter(u8::is_ascii_digit).count();
    match memchr::memchr2(b'e', b'E', number.as_bytes()) {
        Some(exponent_start) => {
            digits(&number[..exponent_start]) <= digits_max && digits(&number[exponent_start + 1..]) <= 4
        }
        // Without an exponent, decimals beyond the scale are skipped.
        None => {
            number.len() <= digits_max
                || number.split('.').next().is_some_and(|integer_part| digits(integer_part) <= digits_max)
        }
    }
}

#[inline]
fn parse_integer(text: &[u8]) -> Option<i64> {
    parse_short_integer(text).or_else(|| Int64Type::parse(std::str::from_utf8(text).ok()?))
}

/// Parses an integer of up to 18 digits, the most common case. Returns `None` for all other strings.
#[inline]
fn parse_short_integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > 18 {
        return None;
    }
    let mut value = 0_i64;
    for byte in digits {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        value = value * 10 + i64::from(digit);
    }
    Some(if negative { -value } else { value })
}

struct PrimitiveColumn<P: ArrowPrimitiveType, F> {
    values: Vec<P::Native>,
    nulls: NullBufferBuilder,
    rows: usize,
    data_type: DataType,
    parse: F,
}

impl<P: ArrowPrimitiveType, F: Fn(&[u8]) -> Option<P::Native> + Send> TextColumn for PrimitiveColumn<P, F> {
    fn push(&mut self, text: &[u8]) -> Result<(), InvalidValue> {
        self.values.push((self.parse)(text).ok_or(InvalidValue)?);
        self.nulls.append_non_null();
        Ok(())
    }

    fn push_null(&mut self) {
        self.values.push(P::Native::default());
        self.nulls.append_null();
    }

    fn truncate(&mut self, rows: usize) {
        if self.values.len() > rows {
            self.values.truncate(rows);
            self.nulls.truncate(rows);
        }
    }

    fn finish(&mut self) -> Result<ArrayRef, TextColumnError> {
        let values = std::mem::replace(&mut self.values, Vec::with_capacity(self.rows));
        let array = PrimitiveArray::<P>::try_new(ScalarBuffer::from(values), self.nulls.finish())?;
        Ok(Arc::new(array.with_data_type(self.data_type.clone())))
    }
}

struct BooleanColumn {
    values: BooleanBufferBuilder,
    nulls: NullBufferBuilder,
}

impl TextColumn for BooleanColumn {
    fn push(&mut self, text: &[u8]) -> Result<(), InvalidValue> {
        let value = if text.eq_ignore_ascii_case(b"true") {
            true
        } else if text.eq_ignore_ascii_case(b"false") {
            false
        } else {
            return Err(InvalidValue);
        };
        self.values.append(value);
        self.nulls.append_non_null();
        Ok(())
    }

    fn push_null(&mut self) {
        self.values.append(false);
        self.nulls.append_null();
    }

    fn truncate(&mut self, rows: usize) {
        if self.values.len() > rows {
            self.values.truncate(rows);
            self.nulls.truncate(rows);
        }
    }

    fn finish(&mut self) -> Result<ArrayRef, TextColumnError> {
        Ok(Arc::new(BooleanArray::new(self.values.finish(), self.nulls.finish())))
    }
}

/// A column without any text in its sample. It can only hold NULLs.
struct NullColumn {
    rows: usize,
}

impl TextColumn for NullColumn {
    fn push(&mut self, _: &[u8]) -> Result<(), InvalidValue> {
        Err(InvalidValue)
    }

    fn push_null(&mut self) {
        self.rows += 1;
    }

    fn truncate(&mut self, rows: usize) {
        self.rows = self.rows.min(rows);
    }

    fn finish(&mut self) -> Result<ArrayRef, TextColumnError> {
        Ok(Arc::new(NullArray::new(std::mem::take(&mut self.rows))))
    }
}

/// A column of strings. Their bytes are appended to one buffer, which is validated as UTF-8 at the end.
struct StringColumn {
    bytes: Vec<u8>,
    offsets: Vec<i32>,
    nulls: NullBufferBuilder,
    rows: usize,
    /// The type that the strings are cast to at the end, if it is not `Utf8`.
    cast_to: Option<DataType>,
}

impl StringColumn {
    fn new(rows: usize, cast_to: Option<DataType>) -> StringColumn {
        let mut offsets = Vec::with_capacity(rows + 1);
        offsets.push(0);
        StringColumn { bytes: Vec::new(), offsets, nulls: NullBufferBuilder::new(rows), rows, cast_to }
    }

    fn end(&mut self) -> Result<(), InvalidValue> {
        // Batches end long before their strings reach 2 GiB, so only a single string can be too large.
        self.offsets.push(i32::try_from(self.bytes.len()).map_err(|_| InvalidValue)?);
        self.nulls.append_non_null();
        Ok(())
    }
}

impl TextColumn for StringColumn {
    fn push(&mut self, text: &[u8]) -> Result<(), InvalidValue> {
        self.bytes.extend_from_slice(text);
        self.end()
    }

    fn push_escaped(
        &mut self,
        splitter: &Splitter,
        field: &[u8],
        form: Form,
        _scratch: &mut Vec<u8>,
    ) -> Result<(), InvalidValue> {
        splitter.unescape(field, form, &mut self.bytes);
        self.end()
    }

    fn push_null(&mut self) {
        self.offsets.push(self.offsets.last().copied().unwrap_or(0));
        self.nulls.append_null();
    }

    fn truncate(&mut self, rows: usize) {
        if self.offsets.len() > rows + 1 {
            self.offsets.truncate(rows + 1);
            self.nulls.truncate(rows);
        }
        // A value that failed may have left bytes.
        self.bytes.truncate(self.offsets.last().map_or(0, |end| *end as usize));
    }

    fn nbytes(&self) -> usize {
        self.bytes.len()
    }

    fn finish(&mut self) -> Result<ArrayRef, TextColumnError> {
        let bytes = std::mem::take(&mut self.bytes);
        // The next batch probably has about the same size.
        self.bytes.reserve(bytes.len() + bytes.len() / 8);
        let mut offsets = Vec::with_capacity(self.rows + 1);
        offsets.push(0);
        let offsets = OffsetBuffer::new(ScalarBuffer::from(std::mem::replace(&mut self.offsets, offsets)));
        let bytes = Buffer::from_vec(bytes);
        let array = StringArray::try_new(offsets.clone(), bytes.clone(), self.nulls.finish())
            .map_err(|_| TextColumnError::NotUtf8(first_invalid_row(&offsets, &bytes)))?;
        Ok(match &self.cast_to {
            None => Arc::new(array),
            Some(data_type) => cast(&array, data_type)?,
        })
    }
}

/// The first row whose text is not UTF-8.
fn first_invalid_row(offsets: &[i32], bytes: &[u8]) -> usize {
    let is_invalid = |pair: &[i32]| {
        let text = bytes.get(pair[0] as usize..pair[1] as usize);
        text.is_none_or(|text| std::str::from_utf8(text).is_err())
    };
    offsets.windows(2).position(is_invalid).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decimal_with_too_many_digits_is_invalid() {
        let is_value =
            |text: &str| new_text_column(&DataType::Decimal128(20, 4), 1).unwrap().push(text.as_bytes()).is_ok();
        let long = "1".repeat(260);
        assert!(["1.5e+003", "-1e-300", &format!("001.{long}")].into_iter().all(is_value));
        assert!(!["1e65536", &long, &format!("0.{long}e0")].into_iter().any(is_value));
    }
}

//! Estimates the bytes of a function's result from its arguments. The sizes are floats, whose products do not overflow.

use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::length::length;
use datafusion::arrow::datatypes::{DataType, Float64Type, IntervalMonthDayNanoType, TimeUnit};
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF};

use super::MODERATE_BYTES_MAX;

const DAY_SECONDS: f64 = 86_400.0;

/// The way in which a result grows with the arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum ResultGrowth {
    /// `(value, count)`
    Repeat,
    /// `(string, length, [fill])`
    Pad,
    /// `(list, length, [fill])`
    Resize,
    /// `([start], stop, [step])`
    Series,
    /// `(string, pattern, replacement, ...)`
    Replace,
    /// `(list, values...)`, with the values once for each element.
    EachElement,
    /// `(separator, values...)`
    Separated,
    /// All arguments, once for each row.
    Concat,
}

impl ResultGrowth {
    /// The functions that can make large results of small arguments. `make_array` must stay as it is, since the
    /// optimizer recognizes it by equality.
    pub(super) const FUNCTIONS: [(ResultGrowth, &[&str]); 8] = [
        (ResultGrowth::Repeat, &["repeat", "array_repeat"]),
        (ResultGrowth::Pad, &["lpad", "rpad"]),
        (ResultGrowth::Resize, &["array_resize"]),
        (ResultGrowth::Series, &["range", "generate_series"]),
        (ResultGrowth::Replace, &["replace", "regexp_replace"]),
        (ResultGrowth::EachElement, &["array_to_string", "array_replace_all"]),
        (ResultGrowth::Separated, &["concat_ws"]),
        (ResultGrowth::Concat, &["concat", "array_concat", "array_append", "array_prepend"]),
    ];

    /// The bytes of the first `rows` rows of a call's result.
    pub(super) fn result_bytes(self, function: &ScalarUDF, call: &ScalarFunctionArgs, rows: usize) -> Result<f64> {
        let total = |values: &[ColumnarValue]| values.iter().map(|value| total_bytes(value, rows)).sum::<f64>();
        let mean = |values: &[ColumnarValue]| total(values) / rows.max(1) as f64;
        Ok(match (self, &call.args[..]) {
            (ResultGrowth::Repeat, [value, count]) => {
                let (sizes, counts) = (RowNumbers::sizes(value)?, RowNumbers::values(count)?);
                // Empty strings and NULLs take space in a list too.
                let min_item_bytes = if call.return_type().is_nested() { 8.0 } else { 0.0 };
                sum_rows(rows, |row| sizes.at(row).max(min_item_bytes) * counts.at(row))
            }
            (ResultGrowth::Pad, [_, length, fill @ ..]) => {
                // A character of the fill has up to four bytes.
                RowNumbers::values(length)?.sum(rows) * mean(fill).clamp(1.0, 4.0)
            }
            (ResultGrowth::Resize, [_, length, fill @ ..]) => {
                RowNumbers::values(length)?.sum(rows) * mean(fill).max(8.0)
            }
            (ResultGrowth::Series, [stop]) => RowNumbers::values(stop)?.sum(rows) * 8.0,
            (ResultGrowth::Series, [start, stop, step @ ..]) => {
                let (starts, stops) = (RowNumbers::values(start)?, RowNumbers::values(stop)?);
                let steps = step.first().map_or(Ok(RowNumbers(vec![1.0])), RowNumbers::values)?;
                sum_rows(rows, |row| (stops.at(row) - starts.at(row)) / steps.at(row)) * 8.0
            }
            (ResultGrowth::Replace, [string, _, replacement, ..]) => {
                replaced_bytes(function, call, string, replacement, rows)?
            }
            (ResultGrowth::EachElement, [list, values @ ..]) => {
                total_bytes(list, rows) + leaf_count(&as_array(list)?) * copy_count(list, rows) * mean(values)
            }
            (ResultGrowth::Separated, [separator, values @ ..]) => {
                total_bytes(separator, rows) * values.len() as f64 + total(values)
            }
            (_, values) => total(values),
        })
    }
}

/// Counts the matches only if the result could be large and much larger than the string, since that takes two more
/// calls.
fn replaced_bytes(
    function: &ScalarUDF,
    call: &ScalarFunctionArgs,
    string: &ColumnarValue,
    replacement: &ColumnarValue,
    rows: usize,
) -> Result<f64> {
    let (string_bytes, sizes) = (total_bytes(string, rows), RowNumbers::sizes(replacement)?);
    let longest = sizes.0.iter().copied().fold(0.0, f64::max);
    if longest <= 2.0 || (string_bytes + rows as f64) * longest <= MODERATE_BYTES_MAX as f64 {
        return Ok(string_bytes);
    }
    let sizes_with = |text: &str| {
        let mut trial = call.clone();
        trial.args[2] = ColumnarValue::Scalar(ScalarValue::from(text).cast_to(&replacement.data_type())?);
        RowNumbers::sizes(&function.invoke_with_args(trial)?)
    };
    let (original, without_matches, with_marker) = (RowNumbers::sizes(string)?, sizes_with("")?, sizes_with("x")?);
    // Each reference to a group may repeat the whole match.
    let texts = cast(&as_array(replacement)?, &DataType::Utf8View)?;
    let references = texts.as_string_view().iter().flatten().map(|text| text.matches(['\\', '$']).count()).max();
    Ok(sum_rows(rows, |row| {
        let (matches, matched_bytes) =
            (with_marker.at(row) - without_matches.at(row), original.at(row) - without_matches.at(row));
        without_matches.at(row) + matches * sizes.at(row) + matched_bytes * references.unwrap_or_default() as f64
    }))
}

/// Rows with NULL, a negative count or a step of zero have no size: the function decides about them.
fn sum_rows(rows: usize, size_of: impl Fn(usize) -> f64) -> f64 {
    (0..rows).map(size_of).filter(|size| size.is_finite() && *size > 0.0).sum()
}

/// A number for each row, or one for all rows. NULL is NaN.
struct RowNumbers(Vec<f64>);

impl RowNumbers {
    fn of(array: &dyn Array, factor: f64) -> Result<RowNumbers> {
        let floats = cast(array, &DataType::Float64)?;
        Ok(RowNumbers(
            floats.as_primitive::<Float64Type>().iter().map(|float| float.unwrap_or(f64::NAN) * factor).collect(),
        ))
    }

    /// The values, with dates, timestamps and intervals in seconds.
    fn values(value: &ColumnarValue) -> Result<RowNumbers> {
        let array = as_array(value)?;
        if let Some(intervals) = array.as_primitive_opt::<IntervalMonthDayNanoType>() {
            let seconds = intervals.iter().map(|interval| {
                let Some(interval) = interval else { return f64::NAN };
                let days = f64::from(interval.months) * 30.4 + f64::from(interval.days);
                days * DAY_SECONDS + interval.nanoseconds as f64 * 1e-9
            });
            return Ok(RowNumbers(seconds.collect()));
        }
        let factor = match array.data_type() {
            DataType::Date32 => DAY_SECONDS,
            DataType::Date64 | DataType::Timestamp(TimeUnit::Millisecond, _) => 1e-3,
            DataType::Timestamp(TimeUnit::Microsecond, _) => 1e-6,
            DataType::Timestamp(TimeUnit::Nanosecond, _) => 1e-9,
            _ => 1.0,
        };
        RowNumbers::of(&cast(&array, &DataType::Int64)?, factor)
    }

    /// The bytes of each string, or the mean of other values.
    fn sizes(value: &ColumnarValue) -> Result<RowNumbers> {
        let array = as_array(value)?;
        match array.data_type().is_string() {
            true => RowNumbers::of(&length(&array)?, 1.0),
            false => Ok(RowNumbers(vec![array_bytes(&array) / array.len() as f64])),
        }
    }

    fn at(&self, row: usize) -> f64 {
        self.0.get(row).or(self.0.first()).copied().unwrap_or(f64::NAN)
    }

    fn sum(&self, rows: usize) -> f64 {
        sum_rows(rows, |row| self.at(row))
    }
}

/// The array, or one row of a scalar.
fn as_array(value: &ColumnarValue) -> Result<ArrayRef> {
    value.to_array(1)
}

fn copy_count(value: &ColumnarValue, rows: usize) -> f64 {
    if matches!(value, ColumnarValue::Scalar(_)) { rows as f64 } else { 1.0 }
}

/// The bytes of a copy of the value with this many rows.
pub(super) fn total_bytes(value: &ColumnarValue, rows: usize) -> f64 {
    let bytes = match value {
        ColumnarValue::Scalar(scalar) if let Some(text) = scalar.try_as_str() => text.map_or(0, str::len) as f64,
        _ => as_array(value).map_or(0.0, |array| array_bytes(&array)),
    };
    bytes * copy_count(value, rows)
}

/// Counts shared strings once for each row, and of a slice only its own part of the buffers.
fn array_bytes(array: &ArrayRef) -> f64 {
    if let Some(width) = array.data_type().primitive_width() {
        (width * array.len()) as f64
    } else if let Some(views) = array.as_string_view_opt() {
        views.lengths().map(u64::from).sum::<u64>() as f64
    } else if let Some(dictionary) = array.as_any_dictionary_opt() {
        array_bytes(dictionary.values()) / dictionary.values().len().max(1) as f64 * array.len() as f64
    } else if let Some(elements) = list_elements(array) {
        array_bytes(&elements)
    } else {
        array.to_data().get_slice_memory_size().unwrap_or_default() as f64
    }
}

fn leaf_count(array: &ArrayRef) -> f64 {
    list_elements(array).map_or(array.len() as f64, |elements| leaf_count(&elements))
}

fn list_elements(array: &ArrayRef) -> Option<ArrayRef> {
    let (values, start, end) = if let Some(lists) = array.as_list_opt::<i32>() {
        (lists.values(), lists.offsets()[0] as usize, lists.offsets()[lists.len()] as usize)
    } else {
        let lists = array.as_list_opt::<i64>()?;
        (lists.values(), lists.offsets()[0] as usize, lists.offsets()[lists.len()] as usize)
    };
    Some(values.slice(start, end - start))
}

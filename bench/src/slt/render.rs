//! Result formatting and row comparison, following DataFusion's sqllogictest conventions.
//!
//! NULL is `NULL`, and an empty string is `(empty)`. Floats have up to twelve decimal places, and decimals as many as
//! they need. A multi-line string in the last column is expanded into numbered rows, with dashes for leading spaces.
//! Everything else uses Arrow's display format.

use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Float16Type, Float32Type, Float64Type};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use sqllogictest::Normalizer;

const NULL: &str = "NULL";
const FLOAT_DIGITS: usize = 12;
/// A placeholder in files for any text.
const IGNORED: &str = "<slt:ignore>";

/// The rows of an answer. `root` is replaced by `WORKSPACE_ROOT`.
pub(super) fn rows(batches: &[RecordBatch], root: Option<&str>) -> Result<Vec<Vec<String>>, ArrowError> {
    let mut rows = Vec::new();
    for batch in batches {
        for row in 0..batch.num_rows() {
            let cells = batch.columns().iter().map(|column| cell(column, row));
            let cells = cells.collect::<Result<Vec<_>, _>>()?;
            let lines = expand_multiline_cell(cells).into_iter();
            rows.extend(lines.map(|line| match root {
                Some(root) => line.into_iter().map(|cell| cell.replace(root, "WORKSPACE_ROOT")).collect(),
                None => line,
            }));
        }
    }
    Ok(rows)
}

fn cell(column: &ArrayRef, row: usize) -> Result<String, ArrowError> {
    if column.is_null(row) {
        return Ok(NULL.to_owned());
    }
    match column.data_type() {
        DataType::Float16 => Ok(float(column.as_primitive::<Float16Type>().value(row).to_f32().to_string())),
        DataType::Float32 => Ok(float(column.as_primitive::<Float32Type>().value(row).to_string())),
        DataType::Float64 => Ok(float(column.as_primitive::<Float64Type>().value(row).to_string())),
        data_type if data_type.is_decimal() => Ok(round_half_even(&displayed(column, row)?, usize::MAX)),
        DataType::Utf8 => Ok(text(column.as_string::<i32>().value(row))),
        DataType::LargeUtf8 => Ok(text(column.as_string::<i64>().value(row))),
        DataType::Utf8View => Ok(text(column.as_string_view().value(row))),
        DataType::Dictionary(..) => {
            let dictionary = column.as_any_dictionary();
            cell(dictionary.values(), dictionary.normalized_keys()[row])
        }
        _ => displayed(column, row),
    }
}

fn displayed(column: &ArrayRef, row: usize) -> Result<String, ArrowError> {
    let options = datafusion::config::FormatOptions { null: NULL.to_owned(), ..Default::default() };
    let options = FormatOptions::try_from(&options).map_err(|error| ArrowError::ExternalError(Box::new(error)))?;
    Ok(ArrayFormatter::try_new(column.as_ref(), &options)?.value(row).to_string())
}

fn text(text: &str) -> String {
    if text.is_empty() { "(empty)".to_owned() } else { text.trim_end_matches('\n').replace('\0', "\\0") }
}

/// Formats a float from its `Display` text, which has all digits and no exponent.
fn float(displayed: String) -> String {
    match displayed.as_str() {
        "inf" => "Infinity".to_owned(),
        "-inf" => "-Infinity".to_owned(),
        // The sign of a NaN depends on the machine.
        "NaN" | "-NaN" => "NaN".to_owned(),
        number => round_half_even(number, FLOAT_DIGITS),
    }
}

/// Rounds a decimal number half to even, to at most `digits` digits after the point. Zeros at the end are removed.
fn round_half_even(number: &str, digits: usize) -> String {
    let (negative, number) = match number.strip_prefix('-') {
        Some(number) => (true, number),
        None => (false, number),
    };
    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    let fraction_len = fraction.len().min(digits);
    let mut result_digits: Vec<u8> = integer.bytes().chain(fraction[..fraction_len].bytes()).collect();
    let dropped = &fraction.as_bytes()[fraction_len..];
    let is_odd = result_digits.last().is_some_and(|digit| digit % 2 == 1);
    let rounds_up = match dropped.split_first() {
        None => false,
        Some((first, rest)) if *first == b'5' && rest.iter().all(|digit| *digit == b'0') => is_odd,
        Some((first, _)) => *first >= b'5',
    };
    if rounds_up {
        match result_digits.iter().rposition(|digit| *digit != b'9') {
            Some(position) => {
                result_digits[position] += 1;
                result_digits[position + 1..].fill(b'0');
            }
            None => {
                result_digits.fill(b'0');
                result_digits.insert(0, b'1');
            }
        }
    }
    let point_index = result_digits.len() - fraction_len;
    let as_text = |digits: &[u8]| String::from_utf8_lossy(digits).into_owned();
    let (integer, fraction) = (as_text(&result_digits[..point_index]), as_text(&result_digits[point_index..]));
    let integer = match integer.trim_start_matches('0') {
        "" => "0",
        integer => integer,
    };
    let fraction = fraction.trim_end_matches('0');
    let sign = if negative && (integer != "0" || !fraction.is_empty()) { "-" } else { "" };
    let point = if fraction.is_empty() { "" } else { "." };
    format!("{sign}{integer}{point}{fraction}")
}

/// Splits a last cell of several lines into rows of their own. The first row keeps the other cells.
fn expand_multiline_cell(mut row: Vec<String>) -> Vec<Vec<String>> {
    match row.pop() {
        None => vec![row],
        Some(last) if !last.contains('\n') => {
            row.push(last);
            vec![row]
        }
        Some(last) => {
            let lines = last.split('\n').zip(1..).map(|(line, number)| {
                let content = line.trim_start();
                let dashes = "-".repeat(line.len() - content.len());
                vec![format!("{number:02}){dashes}{content}")]
            });
            std::iter::once(row).chain(lines).collect()
        }
    }
}

/// The form in which lines are compared.
#[expect(clippy::ptr_arg, reason = "the runner's type")]
pub(super) fn without_trailing_blanks(line: &String) -> String {
    line.trim_end().to_owned()
}

/// True if the rows are those of the file, in which a placeholder matches any text.
pub(super) fn same_rows(normalizer: Normalizer, actual: &[Vec<String>], expected: &[String]) -> bool {
    let expected: Vec<String> = expected.iter().map(normalizer).collect();
    let actual: Vec<String> = actual.iter().map(|cells| cells.join(" ").trim_end().to_owned()).collect();
    if !expected.iter().any(|line| line.contains(IGNORED)) {
        return actual == expected;
    }
    let (expected, actual) = (expected.join("\n"), actual.join("\n"));
    let mut rest = actual.as_str();
    for (number, fragment) in expected.split(IGNORED).enumerate() {
        match rest.find(fragment) {
            // The first fragment must be at the start.
            Some(position) if number > 0 || position == 0 => rest = &rest[position + fragment.len()..],
            _ => return false,
        }
    }
    true
}

//! Strict mode, for scans that replace `pandas.read_csv`. Wherever pandas might read a different value, or the lenient
//! reader would repair something, the scan fails.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use memchr::memchr;
use starling_bag::csv_files::CsvError;
use starling_files::csv_parse::{Dialect, Encoding};

use super::columns::{InvalidValue, TextColumn};
use super::options::Format;
use super::tasks::Sample;

/// The dialect of a file, which must begin with a header of `columns` names: those of the table's `first` file.
pub(super) fn checked_dialect(
    path: String,
    sample: &Sample,
    first: &Sample,
    format: &Format,
    columns: usize,
) -> Result<Dialect, CsvError> {
    let problem = if sample.dialect.encoding != Encoding::Utf8 {
        "the file is not in UTF-8"
    } else if sample.dialect.head > 0 {
        "the first line is not the header"
    } else if sample.columns.len() != columns {
        return Err(CsvError::FieldCount { path, line: 1, expected: columns, found: sample.columns.len() });
    } else if sample.columns != first.columns {
        "the header differs from that of the first file"
    } else {
        return Ok(Dialect { marks: format.marks(), escape: None, comment: None, ..sample.dialect.clone() });
    };
    Err(CsvError::Row { path, line: 1, message: problem.to_owned() })
}

/// True for a record of one field that pandas skips.
pub(super) fn is_blank_line(record: &[u8]) -> bool {
    record.iter().all(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'))
}

/// Checks the fields of one range of a file.
pub(super) struct StrictFields {
    nulls: Vec<Vec<u8>>,
    /// A prefilter for `nulls`, of which pandas has 19: indexed by last byte, with a bit for each length.
    null_lengths: [u64; 256],
    /// One for each column that is read.
    checks: Vec<FieldCheck>,
}

/// What is checked before Arrow's more lenient parser gets a field.
enum FieldCheck {
    Nothing,
    String,
    Float,
    Timestamp { decimals_max: usize, has_zone: bool, first: Option<TimestampShape> },
}

/// pandas takes the format of all timestamps from the first one.
#[derive(Clone, Copy, PartialEq, Eq)]
struct TimestampShape {
    /// The byte between date and time.
    separator: Option<u8>,
    has_decimals: bool,
    zone: [u8; 6],
}

impl StrictFields {
    pub(super) fn new<'a>(nulls: &[String], types: impl Iterator<Item = &'a DataType>) -> StrictFields {
        let nulls: Vec<Vec<u8>> = nulls.iter().map(|null| null.as_bytes().to_vec()).collect();
        let mut null_lengths = [0; 256];
        for (byte, bit) in nulls.iter().map(|null| filter_entry(null)) {
            null_lengths[byte] |= bit;
        }
        StrictFields { nulls, null_lengths, checks: types.map(FieldCheck::of).collect() }
    }

    /// Appends an unescaped field to `column`, which has this index among those that are read.
    #[inline]
    pub(super) fn push(&mut self, index: usize, column: &mut dyn TextColumn, text: &[u8]) -> Result<(), InvalidValue> {
        let (byte, bit) = filter_entry(text);
        if self.null_lengths[byte] & bit != 0 && self.nulls.iter().any(|null| null == text) {
            column.push_null();
            return Ok(());
        }
        if self.checks[index].accepts(text) { column.push(text) } else { Err(InvalidValue) }
    }
}

#[inline]
fn filter_entry(text: &[u8]) -> (usize, u64) {
    (text.last().map_or(0, |byte| usize::from(*byte)), 1 << (text.len() % 64))
}

impl FieldCheck {
    fn of(data_type: &DataType) -> FieldCheck {
        match data_type {
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => FieldCheck::String,
            DataType::Float64 => FieldCheck::Float,
            DataType::Timestamp(unit, zone) => {
                let decimals_max = match unit {
                    TimeUnit::Second => 0,
                    TimeUnit::Millisecond => 3,
                    TimeUnit::Microsecond => 6,
                    TimeUnit::Nanosecond => 9,
                };
                FieldCheck::Timestamp { decimals_max, has_zone: zone.is_some(), first: None }
            }
            _ => FieldCheck::Nothing,
        }
    }

    #[inline]
    fn accepts(&mut self, text: &[u8]) -> bool {
        match self {
            FieldCheck::Nothing => true,
            // pandas truncates a string at a NUL byte.
            FieldCheck::String => memchr(0, text).is_none(),
            // A NaN that is not among the nulls is a string for pandas.
            FieldCheck::Float => {
                matches!(
                    text,
                    [.., b'0'..=b'9' | b'.'] | b"inf" | b"-inf" | b"Inf" | b"-Inf" | b"Infinity" | b"-Infinity"
                )
            }
            FieldCheck::Timestamp { decimals_max, has_zone, first } => TimestampShape::of(text, *decimals_max)
                .is_some_and(|shape| (shape.zone[0] != 0) == *has_zone && *first.get_or_insert(shape) == shape),
        }
    }
}

impl TimestampShape {
    /// The shape of `2024-01-02` or `2024-01-02 03:04:05.678+09:00`, whose decimals and zone are optional.
    fn of(text: &[u8], decimals_max: usize) -> Option<TimestampShape> {
        let mut shape = TimestampShape { separator: None, has_decimals: false, zone: [0; 6] };
        let mut rest = match text.get("2024-01-02".len()..)? {
            [] => return Some(shape),
            [separator @ (b' ' | b'T'), _, _, b':', _, _, b':', b'0'..=b'5', _, rest @ ..] => {
                shape.separator = Some(*separator);
                rest
            }
            _ => return None,
        };
        if let [b'.', decimals @ ..] = rest {
            let count = decimals.iter().take(decimals_max).take_while(|byte| byte.is_ascii_digit()).count();
            (shape.has_decimals, rest) = (true, &decimals[count..]);
        }
        shape.zone.get_mut(..rest.len())?.copy_from_slice(rest);
        matches!(rest, [] | [b'Z'] | [b'+' | b'-', _, _, b':', _, _]).then_some(shape)
    }
}

//! The type of a single CSV value, and the rules for merging types within a column.
//!
//! The types are those that Arrow infers, with four exceptions. Digits with a leading zero are strings, since the zero
//! would be lost. Times with an offset get a time zone. Numbers may have a decimal comma, unless commas separate
//! fields. Amounts and identifiers that a `Float64` would round are strings.

use datafusion::arrow::array::timezone::Tz;
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use serde::{Deserialize, Serialize};

use super::float_precision::{has_many_decimals, loses_digits};
use starling_files::csv_parse::commas;

/// The types that can be inferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum InferredType {
    Null,
    Boolean,
    Int64,
    Float64,
    Date32,
    Timestamp {
        /// The number of decimals of the seconds: 0, 3, 6 or 9.
        digits: u8,
        has_offset: bool,
    },
    Utf8,
    /// Integers of which a `Float64` would round some.
    LongInt64,
    /// Numbers that neither an `Int64` nor a `Float64` holds. They are read as text.
    LongNumber,
    /// Results of arithmetic of which a `Float64` rounds some.
    RoundedFloat64,
}

impl InferredType {
    pub(super) fn data_type(self) -> DataType {
        match self {
            InferredType::Null => DataType::Null,
            InferredType::Boolean => DataType::Boolean,
            InferredType::Int64 | InferredType::LongInt64 => DataType::Int64,
            InferredType::Float64 | InferredType::RoundedFloat64 => DataType::Float64,
            InferredType::Date32 => DataType::Date32,
            InferredType::Timestamp { digits, has_offset } => {
                let unit = match digits {
                    0 => TimeUnit::Second,
                    3 => TimeUnit::Millisecond,
                    6 => TimeUnit::Microsecond,
                    _ => TimeUnit::Nanosecond,
                };
                DataType::Timestamp(unit, has_offset.then(|| "+00:00".into()))
            }
            InferredType::Utf8 | InferredType::LongNumber => DataType::Utf8,
        }
    }

    pub(super) fn is_number(self) -> bool {
        self.is_long() || matches!(self, InferredType::Int64 | InferredType::Float64 | InferredType::RoundedFloat64)
    }

    /// True for numbers that must not become a `Float64`.
    pub(super) fn is_long(self) -> bool {
        matches!(self, InferredType::LongInt64 | InferredType::LongNumber)
    }

    /// The type that keeps all digits of a string of this type.
    pub(super) fn lossless_type(self, text: &str) -> InferredType {
        let is_integer = || {
            let unsigned = text.strip_prefix('-').unwrap_or(text).as_bytes();
            matches!(unsigned, [b'1'..=b'9', ..]) && digits(unsigned) == unsigned.len()
        };
        match self {
            // JavaScript prints a large float with zeros in place of its last digits.
            InferredType::Int64 if text.ends_with('0') && !loses_digits(text) => self,
            // Comparing the digits of each identifier would be slow.
            InferredType::Int64 if text.len() > f64::DIGITS as usize => match text.parse::<i64>() {
                Ok(integer) if integer as f64 as i128 != i128::from(integer) => InferredType::LongInt64,
                _ => self,
            },
            InferredType::Float64 if loses_digits(text) => match has_many_decimals(text) {
                true => InferredType::RoundedFloat64,
                false => InferredType::LongNumber,
            },
            InferredType::Utf8 if is_integer() && loses_digits(text) => InferredType::LongNumber,
            _ => self,
        }
    }

    /// The type of a column with values of both types.
    pub(super) fn merge(self, other: InferredType) -> InferredType {
        match (self, other) {
            (this, other) if this == other => this,
            (InferredType::Null, kind) | (kind, InferredType::Null) => kind,
            (InferredType::Int64, InferredType::Float64) | (InferredType::Float64, InferredType::Int64) => {
                InferredType::Float64
            }
            (InferredType::Int64, InferredType::LongInt64) | (InferredType::LongInt64, InferredType::Int64) => {
                InferredType::LongInt64
            }
            (this, other) if this.is_number() && other.is_number() => match this.is_long() || other.is_long() {
                true => InferredType::LongNumber,
                false => InferredType::RoundedFloat64,
            },
            (InferredType::Date32, time_type @ InferredType::Timestamp { has_offset: false, .. })
            | (time_type @ InferredType::Timestamp { has_offset: false, .. }, InferredType::Date32) => time_type,
            (
                InferredType::Timestamp { digits, has_offset },
                InferredType::Timestamp { digits: other_digits, has_offset: other_has_offset },
            ) if has_offset == other_has_offset => {
                InferredType::Timestamp { digits: digits.max(other_digits), has_offset }
            }
            // The time zone of a time without an offset is unknown.
            _ => InferredType::Utf8,
        }
    }

    /// Widens the type by values late in the file. Late strings do not turn a column into text, since a single wrong
    /// value would do it.
    pub(super) fn widen(self, late: InferredType) -> InferredType {
        match self.merge(late) {
            InferredType::Utf8 => self,
            kind => kind,
        }
    }
}

/// True for a number with thousands separators or a decimal comma.
pub(super) fn has_number_separators(text: &str) -> bool {
    const SEPARATORS: [char; 4] = [',', '.', '\'', ' '];
    const NUMBER_BYTES_MAX: usize = 40;
    if text.len() > NUMBER_BYTES_MAX {
        return false;
    }
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let groups: Vec<&str> = unsigned.split(SEPARATORS).collect();
    let separators: Vec<&str> = unsigned.matches(SEPARATORS).collect();
    let is_digits = |group: &&str| !group.is_empty() && digits(group.as_bytes()) == group.len();
    let [first, middle @ .., last] = &groups[..] else { return false };
    // A leading zero shows a code or a phone number.
    let are_thousands =
        first.len() <= 3 && !is_zero_padded(first.as_bytes()) && middle.iter().all(|group| group.len() == 3);
    let has_decimals = !middle.is_empty() && separators.first() != separators.last();
    commas(text.as_bytes()).is_some()
        || groups.iter().all(is_digits) && are_thousands && (last.len() == 3 || has_decimals)
}

/// True if a number begins with a zero that it would lose, as `01067`, `-007` and `010.20` do.
#[inline]
pub(super) fn is_zero_padded(text: &[u8]) -> bool {
    matches!(text, [b'0', b'0'..=b'9', ..] | [b'-', b'0', b'0'..=b'9', ..])
}

/// The type of a single value.
pub(super) fn infer_value_type(text: &str) -> InferredType {
    let bytes = text.as_bytes();
    match bytes.first() {
        Some(b'0'..=b'9' | b'-' | b'.') => {}
        _ => {
            return if text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false") {
                InferredType::Boolean
            } else if matches!(text, "NaN" | "nan" | "inf") {
                InferredType::Float64
            } else {
                InferredType::Utf8
            };
        }
    }
    if text == "-inf" {
        return InferredType::Float64;
    }
    number_type(bytes).or_else(|| time_type(text)).unwrap_or(InferredType::Utf8)
}

/// The number of digits at the start.
fn digits(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

fn number_type(bytes: &[u8]) -> Option<InferredType> {
    let unsigned = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let integer_digits = digits(unsigned);
    let has_leading_zero = integer_digits > 1 && unsigned.first() == Some(&b'0');
    let mut rest = &unsigned[integer_digits..];
    if rest.is_empty() && integer_digits > 0 {
        let is_long = bytes.len() >= 19 && std::str::from_utf8(bytes).ok()?.parse::<i64>().is_err();
        return Some(if has_leading_zero || is_long { InferredType::Utf8 } else { InferredType::Int64 });
    }
    let mut decimals = 0;
    if let Some(after) = rest.strip_prefix(b".") {
        decimals = digits(after);
        rest = &after[decimals..];
    }
    if integer_digits + decimals == 0 {
        return None;
    }
    if let [b'e' | b'E', exponent @ ..] = rest {
        let exponent = match exponent {
            [b'+' | b'-', digits @ ..] => digits,
            digits => digits,
        };
        if exponent.is_empty() || digits(exponent) < exponent.len() {
            return None;
        }
        rest = &[];
    }
    if !rest.is_empty() {
        return None;
    }
    Some(if has_leading_zero { InferredType::Utf8 } else { InferredType::Float64 })
}

/// Parses a date, or a date and a time separated by `T` or a space.
fn time_type(text: &str) -> Option<InferredType> {
    let matches_pattern = |text: &[u8], pattern: &[u8]| {
        let matches_byte =
            |(byte, pattern): (&u8, &u8)| if *pattern == b'0' { byte.is_ascii_digit() } else { byte == pattern };
        text.len() == pattern.len() && text.iter().zip(pattern).all(matches_byte)
    };
    let bytes = text.as_bytes();
    if !matches_pattern(bytes.get(..10)?, b"0000-00-00") {
        return None;
    }
    let Some(separator) = bytes.get(10) else { return Some(InferredType::Date32) };
    if !matches!(separator, b'T' | b' ') || !matches_pattern(bytes.get(11..19)?, b"00:00:00") {
        return None;
    }
    let mut zone = text.get(19..)?;
    let mut fraction = 0;
    if let Some(after) = zone.strip_prefix('.') {
        fraction = digits(after.as_bytes());
        zone = &after[fraction..];
        if !(1..=9).contains(&fraction) {
            return None;
        }
    }
    let digits = fraction.div_ceil(3) as u8 * 3;
    let is_zone = zone.eq_ignore_ascii_case("z") || zone.trim_start().parse::<Tz>().is_ok();
    match zone.is_empty() {
        true => Some(InferredType::Timestamp { digits, has_offset: false }),
        false => is_zone.then_some(InferredType::Timestamp { digits, has_offset: true }),
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::csv::reader::Format;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn inferred_types_match_arrow(
            text in "-?[0-9]{0,3}\\.?[0-9]{0,2}([eE][-+]?[0-9]{0,2})?|[0-9]{18,20}|2024-0[0-9]-1[0-9]([T ]1[0-9]:00:00(\\.[0-9]{0,10})?)?|[tT]rue|inf|[-.,eE:T0-9 ]{1,12}",
        ) {
            let has_leading_zero = text.trim_start_matches('-').starts_with('0') && text.trim_start_matches('-').len() > 1;
            prop_assume!(!text.is_empty() && !has_leading_zero);
            let file = format!("a,b\n\"{text}\",x\n");
            let (schema, _) = Format::default().with_header(true).infer_schema(file.as_bytes(), None).unwrap();
            let arrow_type = schema.field(0).data_type();
            prop_assert_eq!(&infer_value_type(&text).data_type(), arrow_type, "{}", text);
        }
    }
}

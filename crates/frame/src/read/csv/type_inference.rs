//! Type inference for one CSV column. It also records the value that prevents a numeric or date type, for warnings.
//!
//! Numbers, dates and times in nonstandard formats are recognized if they are unambiguous. Ambiguous ones, such as
//! `01/02/2024` or `(12)`, stay strings, with a warning. Null markers such as `NA` do not affect the type.

use std::borrow::Cow;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use super::near_miss::{DateFormats, NearMiss};
use super::null_markers::is_null_marker;
use super::value_types::{InferredType, infer_value_type, is_zero_padded};
use starling_files::csv_parse::{CommaRole, commas, normalize_spelling, without_thousands};

/// The number format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NumberFormat {
    pub(super) decimals: DecimalSeparator,
    /// The thousands separator, if the user gave one.
    pub(super) thousands: Option<u8>,
    /// If set, null markers count as what they spell: `NA` as a string, and `NaN` as a double.
    pub(super) keeps_markers: bool,
}

/// The decimal separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DecimalSeparator {
    /// A point.
    Point,
    /// A comma, which the user gave.
    Comma,
    /// A point or a comma, to be inferred from the column's values.
    Inferred,
}

/// What the values of a column are to a person, whatever type they get. Of two samples, the greater content counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum ColumnContent {
    /// Empty fields, spaces and null markers, which are NULL in a column of any other type than text.
    Missing,
    /// Strings that occur among numbers as well as in text, such as `-` or `192.168.100.200`.
    Inconclusive,
    /// Numbers or dates, in any format.
    Values,
    /// At least one string that is none of these.
    Text,
}

/// A string and its line.
type LocatedText = (String, u64);

/// A summary of a column's sampled values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ColumnSample {
    /// The common type of the values that are not strings.
    kind: Option<InferredType>,
    has_strings: bool,
    has_booleans: bool,
    has_integers: bool,
    /// True if some digits have a leading zero, as in `01067`.
    has_zero_padding: bool,
    /// The common type of all values that are not ordinary strings, including near misses. `count` is their number.
    value_type: Option<InferredType>,
    count: usize,
    /// The first number with a point.
    first_point: Option<LocatedText>,
    /// True if the point in some number is certainly a decimal point.
    has_decimal_points: bool,
    /// True if some number with a point ends in a zero.
    has_trailing_zeros: bool,
    has_commas: bool,
    /// True if some number has a comma that could be a decimal or a thousands separator.
    has_ambiguous_commas: bool,
    /// The first [`NearMiss`]. `near_miss_count` counts all of them.
    near_miss: Option<LocatedText>,
    near_miss_count: usize,
    /// The distinct strings that may mean NULL, other than the null markers.
    markers: Vec<String>,
    /// The formats that fit all near misses which are dates.
    date_formats: Option<DateFormats>,
    /// The first ordinary string.
    text: Option<LocatedText>,
    /// True if there are several distinct ordinary strings.
    has_several_strings: bool,
    /// True if a field has only spaces, or a null marker.
    has_blanks: bool,
    /// True if a string begins with a space.
    has_spaces: bool,
    /// True if a string begins with a space and a quote.
    has_space_before_quote: bool,
}

/// A single string is reported as a probable mistake only if the column has at least this many typed values.
const VALUES_MIN: usize = 3;

/// After this many near misses the column's type is settled.
const NEAR_MISSES_MAX: usize = 1000;

impl ColumnSample {
    /// Adds a non-empty field from line `line`.
    pub(super) fn observe(&mut self, raw: &str, number_format: NumberFormat, line: u64) {
        let decimals = number_format.decimals;
        let raw_type = infer_value_type(raw);
        let normalized = if raw_type == InferredType::Utf8 { normalize_spelling(raw) } else { Cow::Borrowed(raw) };
        if normalized.is_empty() || !number_format.keeps_markers && is_null_marker(&normalized) {
            self.has_blanks = true;
            return;
        }
        let mut number = Vec::new();
        let mut strip_thousands = |decimal: u8| match number_format.thousands {
            Some(separator) => without_thousands(normalized.as_bytes(), separator, decimal, &mut number),
            None => false,
        };
        let had_thousands = match decimals {
            DecimalSeparator::Point => strip_thousands(b'.'),
            DecimalSeparator::Comma => strip_thousands(b','),
            DecimalSeparator::Inferred => strip_thousands(b'.') || strip_thousands(b','),
        };
        let text: &str = if had_thousands { std::str::from_utf8(&number).unwrap_or(&normalized) } else { &normalized };
        let mut kind = if text == raw { raw_type } else { infer_value_type(text) };
        match kind {
            InferredType::Float64 if text.contains('.') && decimals == DecimalSeparator::Comma => {
                kind = InferredType::Utf8
            }
            InferredType::Float64 if text.contains('.') => {
                self.has_decimal_points =
                    self.has_decimal_points || decimals == DecimalSeparator::Point || !may_have_thousands(text);
                self.has_trailing_zeros |= text.ends_with('0');
                self.first_point.get_or_insert_with(|| (raw.to_owned(), line));
            }
            InferredType::Utf8 if decimals != DecimalSeparator::Point => match commas(text.as_bytes()) {
                Some(CommaRole::Either) if decimals == DecimalSeparator::Inferred => {
                    self.has_ambiguous_commas = true;
                    self.observe_value(InferredType::Float64);
                    self.near_miss.get_or_insert_with(|| (raw.to_owned(), line));
                    return;
                }
                Some(_) => {
                    self.has_commas = true;
                    kind = InferredType::Float64;
                }
                None => {}
            },
            _ => {}
        }
        match kind {
            InferredType::Utf8 => self.observe_string(text, raw, line),
            _ => self.observe_value(kind),
        }
        match kind.lossless_type(text) {
            InferredType::Utf8 => self.has_strings = true,
            kind => self.kind = Some(self.kind.map_or(kind, |previous| previous.merge(kind))),
        }
    }

    fn observe_value(&mut self, kind: InferredType) {
        self.value_type = Some(self.value_type.map_or(kind, |previous| previous.merge(kind)));
        self.has_booleans |= kind == InferredType::Boolean;
        self.has_integers |= kind == InferredType::Int64;
        self.count += 1;
    }

    fn observe_string(&mut self, text: &str, raw: &str, line: u64) {
        if let Some(rest) = raw.strip_prefix(' ') {
            self.has_spaces = true;
            self.has_space_before_quote |= rest.trim_start().starts_with('"');
        }
        self.has_zero_padding |= is_zero_padded(text.as_bytes()) && is_code(text);
        // Two ordinary strings, or very many near misses, settle the type.
        let is_repeated = self.text.as_ref().is_some_and(|(first, _)| first == raw);
        if self.has_several_strings || is_repeated || self.near_miss_count >= NEAR_MISSES_MAX {
            return;
        }
        match NearMiss::of(text) {
            Some(NearMiss::Placeholder) => {
                if !self.markers.iter().any(|marker| marker == text) {
                    self.markers.push(text.to_owned());
                }
            }
            Some(NearMiss::Date { formats, has_time }) => {
                self.date_formats = Some(self.date_formats.map_or(formats, |previous| previous.narrow(formats)));
                let timestamp = InferredType::Timestamp { digits: 0, has_offset: false };
                self.observe_value(if has_time { timestamp } else { InferredType::Date32 });
            }
            // Some addresses are written like billions, so only the other values tell what the column holds.
            Some(NearMiss::Separators) if text.parse::<Ipv4Addr>().is_ok() => return,
            Some(_) => self.observe_value(InferredType::Float64),
            None if self.text.is_some() || is_code(text) => {
                self.has_several_strings = true;
                return;
            }
            None => {
                self.text = Some((raw.to_owned(), line));
                return;
            }
        }
        self.near_miss_count += 1;
        self.near_miss.get_or_insert_with(|| (raw.to_owned(), line));
    }

    pub(super) fn kind(&self) -> InferredType {
        if self.has_strings { InferredType::Utf8 } else { self.kind_without_strings() }
    }

    /// The type of a column that continues with the values of `late`. They can widen numbers and times. Only a leading
    /// zero among integers makes the column text, since otherwise a single wrong value would do that.
    pub(super) fn kind_with(&self, late: &ColumnSample) -> InferredType {
        match self.kind() {
            InferredType::Int64 | InferredType::LongInt64 if late.has_zero_padding => InferredType::Utf8,
            kind => kind.widen(late.kind_without_strings()),
        }
    }

    pub(super) fn content(&self) -> ColumnContent {
        if self.text.is_some() || self.has_several_strings || self.has_booleans {
            ColumnContent::Text
        } else if self.count > 0 {
            ColumnContent::Values
        } else if self.has_strings {
            ColumnContent::Inconclusive
        } else {
            ColumnContent::Missing
        }
    }

    fn kind_without_strings(&self) -> InferredType {
        let empty_type = if self.has_blanks { InferredType::Utf8 } else { InferredType::Null };
        let kind = self.kind.unwrap_or(empty_type);
        let is_number = kind.is_number() || self.kind.is_none();
        match (self.has_commas, self.has_ambiguous_commas) {
            (false, false) => kind,
            // With a point and a comma one of them separates thousands, but it is unknown which.
            _ if self.first_point.is_some() || !is_number => InferredType::Utf8,
            (true, _) => kind.merge(InferredType::Float64),
            (false, true) => InferredType::Utf8,
        }
    }

    /// True if the column's numbers have decimal commas.
    pub(super) fn has_decimal_commas(&self) -> bool {
        self.has_commas && self.kind_without_strings().is_number()
    }

    /// True if the column proves that the file uses decimal commas.
    pub(super) fn proves_decimal_commas(&self) -> bool {
        self.has_commas && !self.has_several_strings
    }

    /// True if the column proves that the file uses decimal points.
    pub(super) fn proves_decimal_points(&self) -> bool {
        self.has_decimal_points && !self.has_several_strings
    }

    /// True for `48.200` beside `310`. A program that pads decimals with zeros would have written `310.000`.
    pub(super) fn suggests_thousands(&self) -> bool {
        self.has_trailing_zeros && self.has_integers
    }

    /// Makes the column a string column if all its points could be thousands separators, as in `1.200`.
    pub(super) fn reject_ambiguous_points(&mut self) {
        if self.first_point.is_some() && !self.has_decimal_points {
            self.kind = Some(InferredType::Utf8);
        }
    }

    /// The value that prevents a numeric or date type, with its line and the type of the other values.
    pub(super) fn blocking_value(&self) -> Option<(&str, u64, InferredType)> {
        let is_notable =
            |kind: &InferredType| !matches!(kind, InferredType::Null | InferredType::Boolean | InferredType::Utf8);
        let kind = self.value_type.filter(is_notable)?;
        if self.has_several_strings || self.kind() != InferredType::Utf8 {
            return None;
        }
        let (text, line) = match &self.text {
            Some(_) if self.count < VALUES_MIN => return None,
            Some(text) => text,
            None => self.near_miss.as_ref().or(self.first_point.as_ref())?,
        };
        Some((text.as_str(), *line, kind))
    }

    /// The strings that may mean NULL, as a value for the option `nulls`.
    pub(super) fn markers(&self) -> String {
        let others = self.text.iter().map(|(text, _)| text.trim());
        self.markers.iter().map(String::as_str).chain(others).collect::<Vec<_>>().join(",")
    }

    /// The formats that fit the column's dates, if these are strings.
    pub(super) fn date_formats(&self) -> Option<DateFormats> {
        self.date_formats
    }

    /// True for a column of strings, if one begins with a space.
    pub(super) fn has_spaces(&self) -> bool {
        self.has_spaces && self.kind() == InferredType::Utf8
    }

    /// True if a quote follows a space, and so is read as part of the value.
    pub(super) fn has_space_before_quote(&self) -> bool {
        self.has_space_before_quote
    }
}

/// True if the only point or comma of a number may separate thousands, as in `1.200`.
pub(super) fn may_have_thousands(number: &str) -> bool {
    commas(number.replace('.', ",").as_bytes()) == Some(CommaRole::Either)
}

/// True if a string has only digits but is not a number, such as `01067` or a very long one.
fn is_code(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'-' | b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_of(texts: &[&str], decimals: DecimalSeparator) -> ColumnSample {
        let mut previous = ColumnSample::default();
        let number_format = NumberFormat { decimals, thousands: None, keeps_markers: false };
        texts.iter().zip(2..).for_each(|(text, line)| previous.observe(text, number_format, line));
        previous
    }

    fn inferred_type(texts: &[&str]) -> InferredType {
        sample_of(texts, DecimalSeparator::Inferred).kind()
    }

    #[test]
    fn a_leading_zero_makes_a_string() {
        for text in ["007", "-01", "00", "01.5"] {
            assert_eq!(inferred_type(&[text, "12"]), InferredType::Utf8, "{text}");
        }
        assert_eq!(inferred_type(&["0", "-0", "10"]), InferredType::Int64);
        assert_eq!(inferred_type(&["0", "0.5", ".5"]), InferredType::Float64);
    }

    #[test]
    fn offsets_stay_and_mixed_times_are_texts() {
        let time = |digits, has_offset| InferredType::Timestamp { digits, has_offset };
        assert_eq!(inferred_type(&["2024-03-31T00:30:00+01:00", "2024-03-31 00:30:00.5Z"]), time(3, true));
        assert_eq!(inferred_type(&["2024-03-31T00:30:00", "2024-03-31"]), time(0, false));
        assert_eq!(inferred_type(&["2024-03-31T00:30:00", "2024-03-31T00:30:00Z"]), InferredType::Utf8);
        assert_eq!(inferred_type(&["2024-03-31T00:30:00 o'clock"]), InferredType::Utf8);
    }

    #[test]
    fn unambiguous_nonstandard_formats_are_typed() {
        assert_eq!(inferred_type(&[" 12", "7 ", " "]), InferredType::Int64);
        assert_eq!(inferred_type(&["\u{2212}0.75", "12.5"]), InferredType::Float64);
        assert_eq!(inferred_type(&["2024/2/1", "2024-02-01"]), InferredType::Date32);
        assert_eq!(inferred_type(&["2024-02-01 08:30"]), InferredType::Timestamp { digits: 0, has_offset: false });
        assert_eq!(inferred_type(&[" true"]), InferredType::Boolean);
        assert_eq!(inferred_type(&[" ", "  "]), InferredType::Utf8);
    }

    #[test]
    fn a_decimal_comma_is_inferred_from_the_column() {
        assert_eq!(inferred_type(&["3,94", "4", "1,200"]), InferredType::Float64);
        assert_eq!(inferred_type(&["1,200", "900"]), InferredType::Utf8);
        assert_eq!(inferred_type(&["1,5", "2.5"]), InferredType::Utf8);
        assert_eq!(inferred_type(&["2,5", "x"]), InferredType::Utf8);
        assert_eq!(sample_of(&["3,94"], DecimalSeparator::Point).kind(), InferredType::Utf8);
        assert_eq!(sample_of(&["1,200", "900"], DecimalSeparator::Comma).kind(), InferredType::Float64);
        assert_eq!(sample_of(&["1,200", "1.5"], DecimalSeparator::Comma).kind(), InferredType::Utf8);
    }

    #[test]
    fn a_point_is_ambiguous_if_other_columns_have_decimal_commas() {
        let after_rejection = |texts: &[&str]| {
            let mut previous = sample_of(texts, DecimalSeparator::Inferred);
            previous.reject_ambiguous_points();
            (previous.kind(), previous.blocking_value().map(|(text, line, _)| (text.to_owned(), line)))
        };
        assert_eq!(after_rejection(&["3", "1.200"]), (InferredType::Utf8, Some(("1.200".to_owned(), 3))));
        assert_eq!(after_rejection(&["1.200", "2.5"]), (InferredType::Float64, None));
        assert_eq!(after_rejection(&["3", "4"]), (InferredType::Int64, None));
        assert!(sample_of(&["1,5"], DecimalSeparator::Inferred).proves_decimal_commas());
        assert!(!sample_of(&["1,5", "x", "y"], DecimalSeparator::Inferred).proves_decimal_commas());
    }

    #[test]
    fn thousands_separators_need_an_option() {
        let kind = |text: &str, decimals, thousands| {
            let mut previous = ColumnSample::default();
            previous.observe(text, NumberFormat { decimals, thousands, keeps_markers: false }, 2);
            previous.kind()
        };
        assert_eq!(kind("1,200.50", DecimalSeparator::Point, Some(b',')), InferredType::Float64);
        assert_eq!(kind("1,200", DecimalSeparator::Point, Some(b',')), InferredType::Int64);
        assert_eq!(kind("1.200,50", DecimalSeparator::Comma, Some(b'.')), InferredType::Float64);
        assert_eq!(kind("1\u{a0}200,50", DecimalSeparator::Inferred, Some(b' ')), InferredType::Float64);
        assert_eq!(kind("1 200.50", DecimalSeparator::Inferred, Some(b' ')), InferredType::Float64);
        assert_eq!(kind("1,200.50", DecimalSeparator::Point, None), InferredType::Utf8);
    }

    #[test]
    fn the_value_that_prevents_a_numeric_type_is_reported() {
        let near_miss = |texts: &[&str]| {
            let previous = sample_of(texts, DecimalSeparator::Inferred);
            previous.blocking_value().map(|(text, line, kind)| (text.to_owned(), line, kind))
        };
        let expected = |text: &str, line, kind| Some((text.to_owned(), line, kind));
        assert_eq!(near_miss(&["34", "N/A", "-"]), expected("-", 4, InferredType::Int64));
        assert_eq!(near_miss(&["1,200.50", "80.00"]), expected("1,200.50", 2, InferredType::Float64));
        assert_eq!(near_miss(&["1,200"]), expected("1,200", 2, InferredType::Float64));
        assert_eq!(near_miss(&["2024-02-01", "?"]), expected("?", 3, InferredType::Date32));
        assert_eq!(near_miss(&["31/01/2024", "1/2/2024"]), expected("31/01/2024", 2, InferredType::Date32));
        assert_eq!(near_miss(&["$5", "$7.50"]), expected("$5", 2, InferredType::Float64));
        assert_eq!(near_miss(&["5", "(7)", "(8)"]), expected("(7)", 3, InferredType::Float64));
        // A single string may be a mistake, but several make a column of strings.
        assert_eq!(near_miss(&["1", "2", "3", "Total"]), expected("Total", 5, InferredType::Int64));
        assert_eq!(near_miss(&["1", "2", "3", "4a", "4b"]), None);
        assert_eq!(near_miss(&["34", "N/A", "unknown"]), None);
        assert_eq!(near_miss(&["10115", "80331", "20095", "01067"]), None);
        assert_eq!(near_miss(&["a", "-"]), None);
        assert_eq!(near_miss(&["3", "4"]), None);
        assert_eq!(near_miss(&["-", "-"]), None);
    }

    #[test]
    fn null_markers_leave_the_type_to_the_other_values() {
        assert_eq!(inferred_type(&["34", "NA", " #N/A", "NaN"]), InferredType::Int64);
        assert_eq!(inferred_type(&["null", "1,5"]), InferredType::Float64);
        assert_eq!(inferred_type(&["2024-02-01", "None"]), InferredType::Date32);
        assert_eq!(inferred_type(&["NA", "DE"]), InferredType::Utf8);
        assert_eq!(inferred_type(&["NA"]), InferredType::Utf8);
    }

    #[test]
    fn content_tells_values_in_any_format_from_text() {
        let content = |texts: &[&str]| sample_of(texts, DecimalSeparator::Point).content();
        let values: [&[&str]; 6] = [
            &["1,200", "80", "NA"],
            &["01/15/2024", "?"],
            &["2024-03-31T00:30:00", "2024-03-31T00:30:00Z"],
            &["1.200.100.200", "3.000"],
            &["+1.5", "-2"],
            &["18446744073709551615", "7"],
        ];
        for texts in values {
            assert_eq!(content(texts), ColumnContent::Values, "{texts:?}");
        }
        let text: [&[&str]; 4] =
            [&["38", "40", "XL"], &["10115", "01067"], &["192.168.100.200", "10.0.0.1"], &["true", "1"]];
        for texts in text {
            assert_eq!(content(texts), ColumnContent::Text, "{texts:?}");
        }
        assert_eq!(content(&["192.168.100.200", "-"]), ColumnContent::Inconclusive);
        assert_eq!(content(&[" ", "NA"]), ColumnContent::Missing);
    }
}

//! Type inference for one CSV column. It also records the value that prevents a numeric or date type, for warnings.
//!
//! Numbers, dates and times in nonstandard formats are recognized if they are unambiguous. Ambiguous ones, such as
//! `01/02/2024` or `(12)`, stay strings, with a warning.

use std::borrow::Cow;

use super::value_types::{InferredType, has_number_separators, infer_value_type};
use starling_files::csv_parse::{CommaRole, commas, normalize_spelling, without_thousands};

/// The number format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NumberFormat {
    pub(super) decimals: DecimalSeparator,
    /// The thousands separator, if the user gave one.
    pub(super) thousands: Option<u8>,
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

/// A string and its line.
type LocatedText = (String, u64);

/// A summary of a column's sampled values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ColumnSample {
    kind: Option<InferredType>,
    /// The common type of all values that are not ordinary strings, including near misses. `count` is their number.
    value_type: Option<InferredType>,
    count: usize,
    /// The first number with a point.
    first_point: Option<LocatedText>,
    /// True if the point in some number is certainly a decimal point.
    has_decimal_points: bool,
    has_commas: bool,
    /// True if some number has a comma that could be a decimal or a thousands separator.
    has_ambiguous_commas: bool,
    /// The first [`NearMiss`]. `near_miss_count` counts all of them.
    near_miss: Option<LocatedText>,
    near_miss_count: usize,
    /// The distinct strings that look like NULL markers.
    markers: Vec<String>,
    /// The first ordinary string.
    text: Option<LocatedText>,
    /// True if there are several distinct ordinary strings.
    has_several_strings: bool,
    /// True if a field has only spaces.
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
        if normalized.is_empty() {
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
        let kind = kind.lossless_type(text);
        self.kind = Some(self.kind.map_or(kind, |previous| previous.merge(kind)));
    }

    fn observe_value(&mut self, kind: InferredType) {
        self.value_type = Some(self.value_type.map_or(kind, |previous| previous.merge(kind)));
        self.count += 1;
    }

    fn observe_string(&mut self, text: &str, raw: &str, line: u64) {
        if let Some(rest) = raw.strip_prefix(' ') {
            self.has_spaces = true;
            self.has_space_before_quote |= rest.trim_start().starts_with('"');
        }
        // Two ordinary strings, or very many near misses, settle the type.
        let is_repeated = self.text.as_ref().is_some_and(|(first, _)| first == raw);
        if self.has_several_strings || is_repeated || self.near_miss_count >= NEAR_MISSES_MAX {
            return;
        }
        match NearMiss::of(text) {
            Some(NearMiss::NullMarker) => {
                if !self.markers.iter().any(|marker| marker == text) {
                    self.markers.push(text.to_owned());
                }
            }
            Some(NearMiss::Date { has_time: false }) => self.observe_value(InferredType::Date32),
            Some(NearMiss::Date { has_time: true }) => {
                self.observe_value(InferredType::Timestamp { digits: 0, has_offset: false });
            }
            Some(NearMiss::Separators | NearMiss::Unit(_) | NearMiss::Negative) => {
                self.observe_value(InferredType::Float64)
            }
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

    /// True if the column is numeric, with decimal commas.
    pub(super) fn has_decimal_commas(&self) -> bool {
        self.has_commas && self.kind().is_number()
    }

    /// True if the column proves that the file uses decimal commas.
    pub(super) fn proves_decimal_commas(&self) -> bool {
        self.has_commas && !self.has_several_strings
    }

    /// Makes the column a string column if all its points could be thousands separators, as in `1.200`. Call this if
    /// other columns have decimal commas.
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

    /// True for a column of strings, if one begins with a space.
    pub(super) fn has_spaces(&self) -> bool {
        self.has_spaces && self.kind() == InferredType::Utf8
    }

    /// True if a quote follows a space, and so is read as part of the value.
    pub(super) fn has_space_before_quote(&self) -> bool {
        self.has_space_before_quote
    }
}

/// True if the point of a number may separate thousands, as in `1.200`.
fn may_have_thousands(number: &str) -> bool {
    commas(number.replace('.', ",").as_bytes()) == Some(CommaRole::Either)
}

/// True if a string has only digits but is not a number, such as `01067` or a very long one.
fn is_code(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'-' | b'.'))
}

/// A string that a person would read as a number, a date or NULL, but that does not parse as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NearMiss {
    /// A string that means NULL.
    NullMarker,
    /// A number with thousands separators, or with another decimal separator.
    Separators,
    /// A number with a currency symbol or a percent sign.
    Unit(char),
    /// A negative number in brackets, or with its minus sign at the end.
    Negative,
    /// A date that begins with the day or the month.
    Date { has_time: bool },
}

/// Strings that people write for missing values.
const NULL_MARKERS: [&str; 14] =
    ["n/a", "na", "#n/a", "null", "(null)", "\\n", "none", "nil", "nan", "-", "--", "?", ".", "missing"];

const UNITS: [char; 6] = ['$', '€', '£', '¥', '₹', '%'];

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

impl NearMiss {
    pub(super) fn of(text: &str) -> Option<NearMiss> {
        if NULL_MARKERS.iter().any(|marker| marker.eq_ignore_ascii_case(text)) {
            return Some(NearMiss::NullMarker);
        }
        if has_number_separators(text) {
            return Some(NearMiss::Separators);
        }
        if is_date(text) {
            return Some(NearMiss::Date { has_time: text.contains(':') });
        }
        let is_sign = |character: char| {
            character.is_whitespace() || matches!(character, '(' | ')' | '-') || UNITS.contains(&character)
        };
        let number = text.trim_matches(is_sign);
        if !matches!(infer_value_type(number), InferredType::Int64 | InferredType::Float64)
            && !has_number_separators(number)
        {
            return None;
        }
        let unit = text.chars().find(|character| UNITS.contains(character));
        Some(match unit {
            Some(unit) => NearMiss::Unit(unit),
            None if number.len() < text.len() => NearMiss::Negative,
            // A number with another decimal separator.
            None => NearMiss::Separators,
        })
    }
}

/// True if a string begins with a date that has its day or month first: `31/01/2024`, `1.2.2024 08:30`, `1 Feb 2024`.
fn is_date(text: &str) -> bool {
    let parts = text.split(['/', '.', '-', ' ', ',']).filter(|part| !part.is_empty());
    let parts: Vec<&str> = parts.take(3).collect();
    let &[first, second, year] = parts.as_slice() else { return false };
    let is_in_range = |part: &str, max: u8| part.parse::<u8>().is_ok_and(|number| (1..=max).contains(&number));
    let is_name =
        |part: &str| part.get(..3).is_some_and(|name| MONTHS.iter().any(|month| month.eq_ignore_ascii_case(name)));
    let is_month = |part: &str| is_in_range(part, 12) || is_name(part);
    let is_year = year.len() == 4 && year.starts_with(['1', '2']) && year.bytes().all(|byte| byte.is_ascii_digit());
    is_year && (is_in_range(first, 31) && is_month(second) || is_month(first) && is_in_range(second, 31))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_of(texts: &[&str], decimals: DecimalSeparator) -> ColumnSample {
        let mut previous = ColumnSample::default();
        let number_format = NumberFormat { decimals, thousands: None };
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
            previous.observe(text, NumberFormat { decimals, thousands }, 2);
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
        assert_eq!(near_miss(&["34", "N/A", "-"]), expected("N/A", 3, InferredType::Int64));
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
    fn near_misses_are_classified() {
        let known = [
            ("#N/A", NearMiss::NullMarker),
            ("1 234,25", NearMiss::Separators),
            ("12,50 €", NearMiss::Unit('€')),
            ("$-0.75", NearMiss::Unit('$')),
            ("45%", NearMiss::Unit('%')),
            ("(0.75)", NearMiss::Negative),
            ("0.75-", NearMiss::Negative),
            ("31.12.2024", NearMiss::Date { has_time: false }),
            ("12/31/2024 08:30", NearMiss::Date { has_time: true }),
            ("1 Feb 2024", NearMiss::Date { has_time: false }),
            ("March 3, 2024", NearMiss::Date { has_time: false }),
        ];
        for (text, near_miss) in known {
            assert_eq!(NearMiss::of(text), Some(near_miss), "{text}");
        }
        for text in ["x", "", "12a", "10-20", "978-3-16", "31/31/2024", "1.2.3", "+49 30 1234567", "08:30"] {
            assert_eq!(NearMiss::of(text), None, "{text}");
        }
    }
}

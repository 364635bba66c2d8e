//! Type inference for one CSV column. It also records the value that prevents a numeric or date type, for warnings.
//!
//! Numbers, dates and times in nonstandard formats are recognized if they are unambiguous. Ambiguous ones, such as
//! `01/02/2024` or `(12)`, stay strings, with a warning.

use std::borrow::Cow;

use super::value_types::{InferredType, kind_of, thousands_are_apart};
use starling_files::csv_parse::{Commas, commas, respelled, without_thousands};

/// The number format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Numerals {
    pub(super) decimals: Decimals,
    /// The thousands separator, if the user gave one.
    pub(super) thousands: Option<u8>,
}

/// The decimal separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decimals {
    /// A point.
    Point,
    /// A comma, which the user gave.
    Comma,
    /// A point or a comma, to be inferred from the column's values.
    Found,
}

/// A string and its line.
type LocatedText = (String, u64);

/// A summary of a column's sampled values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ColumnSample {
    kind: Option<InferredType>,
    /// The common type of all values that are not ordinary strings, including near misses. `count` is their number.
    typed: Option<InferredType>,
    count: usize,
    /// The first number with a point.
    point: Option<LocatedText>,
    /// True if the point in some number is certainly a decimal point.
    has_decimal_points: bool,
    has_commas: bool,
    /// True if some number has a comma that could be a decimal or a thousands separator.
    has_either: bool,
    /// The first near miss. `near_miss_count` is their number.
    odd: Option<LocatedText>,
    odds: usize,
    /// The different strings that seem to mean NULL.
    markers: Vec<String>,
    /// The first ordinary string.
    text: Option<LocatedText>,
    /// True if there are several distinct ordinary strings.
    has_texts: bool,
    /// True if a field has only spaces.
    has_blanks: bool,
    /// True if a string begins with a space.
    has_spaces: bool,
    /// True if a string begins with a space and a quote.
    has_late_quotes: bool,
}

/// A single string is reported as a probable mistake only if the column has at least this many typed values.
const VALUES_MIN: usize = 3;

/// After this many near misses the column's type is settled.
const ODDS_MAX: usize = 1000;

impl ColumnSample {
    /// Adds a non-empty field from line `line`.
    pub(super) fn see(&mut self, written: &str, numerals: Numerals, line: u64) {
        let decimals = numerals.decimals;
        let plain = kind_of(written);
        let spelled = if plain == InferredType::Utf8 { respelled(written) } else { Cow::Borrowed(written) };
        if spelled.is_empty() {
            self.has_blanks = true;
            return;
        }
        let mut number = Vec::new();
        let mut joins = |decimal: u8| match numerals.thousands {
            Some(separator) => without_thousands(spelled.as_bytes(), separator, decimal, &mut number),
            None => false,
        };
        let is_joined = match decimals {
            Decimals::Point => joins(b'.'),
            Decimals::Comma => joins(b','),
            Decimals::Found => joins(b'.') || joins(b','),
        };
        let text: &str = if is_joined { std::str::from_utf8(&number).unwrap_or(&spelled) } else { &spelled };
        let mut kind = if text == written { plain } else { kind_of(text) };
        match kind {
            InferredType::Float64 if text.contains('.') && decimals == Decimals::Comma => kind = InferredType::Utf8,
            InferredType::Float64 if text.contains('.') => {
                self.has_decimal_points =
                    self.has_decimal_points || decimals == Decimals::Point || !may_have_thousands(text);
                self.point.get_or_insert_with(|| (written.to_owned(), line));
            }
            InferredType::Utf8 if decimals != Decimals::Point => match commas(text.as_bytes()) {
                Some(Commas::Either) if decimals == Decimals::Found => {
                    self.has_either = true;
                    self.see_value(InferredType::Float64);
                    self.odd.get_or_insert_with(|| (written.to_owned(), line));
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
            InferredType::Utf8 => self.see_text(text, written, line),
            _ => self.see_value(kind),
        }
        let kind = kind.keeping_digits(text);
        self.kind = Some(self.kind.map_or(kind, |seen| seen.merge(kind)));
    }

    fn see_value(&mut self, kind: InferredType) {
        self.typed = Some(self.typed.map_or(kind, |seen| seen.merge(kind)));
        self.count += 1;
    }

    fn see_text(&mut self, text: &str, written: &str, line: u64) {
        if let Some(behind) = written.strip_prefix(' ') {
            self.has_spaces = true;
            self.has_late_quotes |= behind.trim_start().starts_with('"');
        }
        // Two ordinary strings, or very many near misses, settle the type.
        let is_known = self.text.as_ref().is_some_and(|(first, _)| first == written);
        if self.has_texts || is_known || self.odds >= ODDS_MAX {
            return;
        }
        match Oddity::of(text) {
            Some(Oddity::Marker) => {
                if !self.markers.iter().any(|marker| marker == text) {
                    self.markers.push(text.to_owned());
                }
            }
            Some(Oddity::Date { has_time: false }) => self.see_value(InferredType::Date32),
            Some(Oddity::Date { has_time: true }) => {
                self.see_value(InferredType::Timestamp { digits: 0, has_offset: false });
            }
            Some(Oddity::Separators | Oddity::Unit(_) | Oddity::Negative) => self.see_value(InferredType::Float64),
            None if self.text.is_some() || is_code(text) => {
                self.has_texts = true;
                return;
            }
            None => {
                self.text = Some((written.to_owned(), line));
                return;
            }
        }
        self.odds += 1;
        self.odd.get_or_insert_with(|| (written.to_owned(), line));
    }

    pub(super) fn kind(&self) -> InferredType {
        let nothing = if self.has_blanks { InferredType::Utf8 } else { InferredType::Null };
        let kind = self.kind.unwrap_or(nothing);
        let is_number = kind.is_number() || self.kind.is_none();
        match (self.has_commas, self.has_either) {
            (false, false) => kind,
            // With a point and a comma one of them separates thousands, but it is unknown which.
            _ if self.point.is_some() || !is_number => InferredType::Utf8,
            (true, _) => kind.merge(InferredType::Float64),
            (false, true) => InferredType::Utf8,
        }
    }

    /// True if the column is numeric, with decimal commas.
    pub(super) fn has_decimal_commas(&self) -> bool {
        self.has_commas && self.kind().is_number()
    }

    /// True if the column proves that the file uses decimal commas.
    pub(super) fn shows_commas(&self) -> bool {
        self.has_commas && !self.has_texts
    }

    /// Makes the column a string column if all its points could be thousands separators, as in `1.200`. Call this if
    /// other columns have decimal commas.
    pub(super) fn doubt_points(&mut self) {
        if self.point.is_some() && !self.has_decimal_points {
            self.kind = Some(InferredType::Utf8);
        }
    }

    /// The value that prevents a numeric or date type, with its line and the type of the other values.
    pub(super) fn odd(&self) -> Option<(&str, u64, InferredType)> {
        let is_notable =
            |kind: &InferredType| !matches!(kind, InferredType::Null | InferredType::Boolean | InferredType::Utf8);
        let kind = self.typed.filter(is_notable)?;
        if self.has_texts || self.kind() != InferredType::Utf8 {
            return None;
        }
        let (text, line) = match &self.text {
            Some(_) if self.count < VALUES_MIN => return None,
            Some(text) => text,
            None => self.odd.as_ref().or(self.point.as_ref())?,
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
    pub(super) fn has_late_quotes(&self) -> bool {
        self.has_late_quotes
    }
}

/// True if the point of a number may separate thousands, as in `1.200`.
fn may_have_thousands(number: &str) -> bool {
    commas(number.replace('.', ",").as_bytes()) == Some(Commas::Either)
}

/// True if a string has only digits but is not a number, such as `01067` or a very long one.
fn is_code(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'-' | b'.'))
}

/// A string that a person would read as a number, a date or NULL, but that does not parse as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Oddity {
    /// A string that means NULL.
    Marker,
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
const MARKERS: [&str; 14] =
    ["n/a", "na", "#n/a", "null", "(null)", "\\n", "none", "nil", "nan", "-", "--", "?", ".", "missing"];

const UNITS: [char; 6] = ['$', '€', '£', '¥', '₹', '%'];

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

impl Oddity {
    pub(super) fn of(text: &str) -> Option<Oddity> {
        if MARKERS.iter().any(|marker| marker.eq_ignore_ascii_case(text)) {
            return Some(Oddity::Marker);
        }
        if thousands_are_apart(text) {
            return Some(Oddity::Separators);
        }
        if is_date(text) {
            return Some(Oddity::Date { has_time: text.contains(':') });
        }
        let is_sign =
            |letter: char| letter.is_whitespace() || matches!(letter, '(' | ')' | '-') || UNITS.contains(&letter);
        let number = text.trim_matches(is_sign);
        if !matches!(kind_of(number), InferredType::Int64 | InferredType::Float64) && !thousands_are_apart(number) {
            return None;
        }
        let unit = text.chars().find(|letter| UNITS.contains(letter));
        Some(match unit {
            Some(unit) => Oddity::Unit(unit),
            None if number.len() < text.len() => Oddity::Negative,
            // A number with another decimal separator.
            None => Oddity::Separators,
        })
    }
}

/// True if a string begins with a date that has its day or month first: `31/01/2024`, `1.2.2024 08:30`, `1 Feb 2024`.
fn is_date(text: &str) -> bool {
    let parts = text.split(['/', '.', '-', ' ', ',']).filter(|part| !part.is_empty());
    let parts: Vec<&str> = parts.take(3).collect();
    let &[first, second, year] = parts.as_slice() else { return false };
    let within = |part: &str, most: u8| part.parse::<u8>().is_ok_and(|number| (1..=most).contains(&number));
    let is_name =
        |part: &str| part.get(..3).is_some_and(|name| MONTHS.iter().any(|month| month.eq_ignore_ascii_case(name)));
    let is_month = |part: &str| within(part, 12) || is_name(part);
    let is_year = year.len() == 4 && year.starts_with(['1', '2']) && year.bytes().all(|byte| byte.is_ascii_digit());
    is_year && (within(first, 31) && is_month(second) || is_month(first) && within(second, 31))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(texts: &[&str], decimals: Decimals) -> ColumnSample {
        let mut seen = ColumnSample::default();
        let numerals = Numerals { decimals, thousands: None };
        texts.iter().zip(2..).for_each(|(text, line)| seen.see(text, numerals, line));
        seen
    }

    fn found(texts: &[&str]) -> InferredType {
        seen(texts, Decimals::Found).kind()
    }

    #[test]
    fn a_leading_zero_makes_a_text() {
        for text in ["007", "-01", "00", "01.5"] {
            assert_eq!(found(&[text, "12"]), InferredType::Utf8, "{text}");
        }
        assert_eq!(found(&["0", "-0", "10"]), InferredType::Int64);
        assert_eq!(found(&["0", "0.5", ".5"]), InferredType::Float64);
    }

    #[test]
    fn offsets_stay_and_mixed_times_are_texts() {
        let time = |digits, has_offset| InferredType::Timestamp { digits, has_offset };
        assert_eq!(found(&["2024-03-31T00:30:00+01:00", "2024-03-31 00:30:00.5Z"]), time(3, true));
        assert_eq!(found(&["2024-03-31T00:30:00", "2024-03-31"]), time(0, false));
        assert_eq!(found(&["2024-03-31T00:30:00", "2024-03-31T00:30:00Z"]), InferredType::Utf8);
        assert_eq!(found(&["2024-03-31T00:30:00 o'clock"]), InferredType::Utf8);
    }

    #[test]
    fn what_is_spelled_another_way_without_a_doubt_has_its_type() {
        assert_eq!(found(&[" 12", "7 ", " "]), InferredType::Int64);
        assert_eq!(found(&["\u{2212}0.75", "12.5"]), InferredType::Float64);
        assert_eq!(found(&["2024/2/1", "2024-02-01"]), InferredType::Date32);
        assert_eq!(found(&["2024-02-01 08:30"]), InferredType::Timestamp { digits: 0, has_offset: false });
        assert_eq!(found(&[" true"]), InferredType::Boolean);
        assert_eq!(found(&[" ", "  "]), InferredType::Utf8);
    }

    #[test]
    fn a_comma_is_before_decimals_if_the_column_shows_it() {
        assert_eq!(found(&["3,94", "4", "1,200"]), InferredType::Float64);
        assert_eq!(found(&["1,200", "900"]), InferredType::Utf8);
        assert_eq!(found(&["1,5", "2.5"]), InferredType::Utf8);
        assert_eq!(found(&["2,5", "x"]), InferredType::Utf8);
        assert_eq!(seen(&["3,94"], Decimals::Point).kind(), InferredType::Utf8);
        assert_eq!(seen(&["1,200", "900"], Decimals::Comma).kind(), InferredType::Float64);
        assert_eq!(seen(&["1,200", "1.5"], Decimals::Comma).kind(), InferredType::Utf8);
    }

    #[test]
    fn a_point_may_be_between_thousands_where_others_have_commas() {
        let doubted = |texts: &[&str]| {
            let mut seen = seen(texts, Decimals::Found);
            seen.doubt_points();
            (seen.kind(), seen.odd().map(|(text, line, _)| (text.to_owned(), line)))
        };
        assert_eq!(doubted(&["3", "1.200"]), (InferredType::Utf8, Some(("1.200".to_owned(), 3))));
        assert_eq!(doubted(&["1.200", "2.5"]), (InferredType::Float64, None));
        assert_eq!(doubted(&["3", "4"]), (InferredType::Int64, None));
        assert!(seen(&["1,5"], Decimals::Found).shows_commas());
        assert!(!seen(&["1,5", "x", "y"], Decimals::Found).shows_commas());
    }

    #[test]
    fn thousands_are_apart_only_if_that_is_said() {
        let kind = |text: &str, decimals, thousands| {
            let mut seen = ColumnSample::default();
            seen.see(text, Numerals { decimals, thousands }, 2);
            seen.kind()
        };
        assert_eq!(kind("1,200.50", Decimals::Point, Some(b',')), InferredType::Float64);
        assert_eq!(kind("1,200", Decimals::Point, Some(b',')), InferredType::Int64);
        assert_eq!(kind("1.200,50", Decimals::Comma, Some(b'.')), InferredType::Float64);
        assert_eq!(kind("1\u{a0}200,50", Decimals::Found, Some(b' ')), InferredType::Float64);
        assert_eq!(kind("1 200.50", Decimals::Found, Some(b' ')), InferredType::Float64);
        assert_eq!(kind("1,200.50", Decimals::Point, None), InferredType::Utf8);
    }

    #[test]
    fn what_keeps_a_column_from_being_numbers_is_told() {
        let odd = |texts: &[&str]| {
            let seen = seen(texts, Decimals::Found);
            seen.odd().map(|(text, line, kind)| (text.to_owned(), line, kind))
        };
        let expected = |text: &str, line, kind| Some((text.to_owned(), line, kind));
        assert_eq!(odd(&["34", "N/A", "-"]), expected("N/A", 3, InferredType::Int64));
        assert_eq!(odd(&["1,200.50", "80.00"]), expected("1,200.50", 2, InferredType::Float64));
        assert_eq!(odd(&["1,200"]), expected("1,200", 2, InferredType::Float64));
        assert_eq!(odd(&["2024-02-01", "?"]), expected("?", 3, InferredType::Date32));
        assert_eq!(odd(&["31/01/2024", "1/2/2024"]), expected("31/01/2024", 2, InferredType::Date32));
        assert_eq!(odd(&["$5", "$7.50"]), expected("$5", 2, InferredType::Float64));
        assert_eq!(odd(&["5", "(7)", "(8)"]), expected("(7)", 3, InferredType::Float64));
        // A single string may be a mistake, but several make a column of strings.
        assert_eq!(odd(&["1", "2", "3", "Total"]), expected("Total", 5, InferredType::Int64));
        assert_eq!(odd(&["1", "2", "3", "4a", "4b"]), None);
        assert_eq!(odd(&["34", "N/A", "unknown"]), None);
        assert_eq!(odd(&["10115", "80331", "20095", "01067"]), None);
        assert_eq!(odd(&["a", "-"]), None);
        assert_eq!(odd(&["3", "4"]), None);
        assert_eq!(odd(&["-", "-"]), None);
    }

    #[test]
    fn texts_that_are_something_else_to_a_person_are_known() {
        let known = [
            ("#N/A", Oddity::Marker),
            ("1 234,25", Oddity::Separators),
            ("12,50 €", Oddity::Unit('€')),
            ("$-0.75", Oddity::Unit('$')),
            ("45%", Oddity::Unit('%')),
            ("(0.75)", Oddity::Negative),
            ("0.75-", Oddity::Negative),
            ("31.12.2024", Oddity::Date { has_time: false }),
            ("12/31/2024 08:30", Oddity::Date { has_time: true }),
            ("1 Feb 2024", Oddity::Date { has_time: false }),
            ("March 3, 2024", Oddity::Date { has_time: false }),
        ];
        for (text, oddity) in known {
            assert_eq!(Oddity::of(text), Some(oddity), "{text}");
        }
        for text in ["x", "", "12a", "10-20", "978-3-16", "31/31/2024", "1.2.3", "+49 30 1234567", "08:30"] {
            assert_eq!(Oddity::of(text), None, "{text}");
        }
    }
}

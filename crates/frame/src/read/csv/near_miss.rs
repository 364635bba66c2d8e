//! Recognizes strings that a person reads as numbers, dates or missing values, but that the reader does not convert.

use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};

use super::value_types::{InferredType, has_number_separators, infer_value_type};

/// A string that a person would read as a number, a date or NULL, but that does not parse as one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NearMiss {
    /// A string that may mean NULL.
    Placeholder,
    /// A number with thousands separators, or with another decimal separator.
    Separators,
    /// A number with a currency symbol or a percent sign.
    Unit(char),
    /// A negative number in brackets, or with its minus sign at the end.
    Negative,
    /// A number that only a declared column accepts: one with a plus sign, or an infinity such as `Inf`.
    Notation,
    /// A number in the full-width digits of East Asian text.
    FullWidth,
    /// An integer beyond 64 bits.
    LongInteger,
    /// A date in another format than ISO 8601.
    Date { formats: DateFormats, has_time: bool },
}

/// Strings that people write for missing values, in any case.
const PLACEHOLDERS: [&str; 14] =
    ["n/a", "na", "#n/a", "null", "(null)", "\\n", "none", "nil", "nan", "-", "--", "?", ".", "missing"];

/// The errors that spreadsheets save in place of a formula's result.
const SPREADSHEET_ERRORS: [&str; 6] = ["#DIV/0!", "#VALUE!", "#REF!", "#NUM!", "#NAME?", "#NULL!"];

/// The characters of full-width numbers, and their counterparts in ASCII.
pub(super) const FULL_WIDTH: &str = "０１２３４５６７８９．－";
pub(super) const HALF_WIDTH: &str = "0123456789.-";

const UNITS: [char; 6] = ['$', '€', '£', '¥', '₹', '%'];

/// An integer with a plus sign and this many digits is assumed to be a phone number.
const PHONE_DIGITS_MIN: usize = 7;

impl NearMiss {
    pub(super) fn of(text: &str) -> Option<NearMiss> {
        if PLACEHOLDERS.iter().chain(&SPREADSHEET_ERRORS).any(|placeholder| placeholder.eq_ignore_ascii_case(text)) {
            return Some(NearMiss::Placeholder);
        }
        if has_number_separators(text) {
            return Some(NearMiss::Separators);
        }
        if has_other_notation(text) {
            return Some(NearMiss::Notation);
        }
        if is_full_width_number(text) {
            return Some(NearMiss::FullWidth);
        }
        if is_long_integer(text) {
            return Some(NearMiss::LongInteger);
        }
        if let Some(date) = parse_date(text) {
            return Some(date);
        }
        let is_sign = |character: char| {
            character.is_whitespace() || matches!(character, '(' | ')' | '-') || UNITS.contains(&character)
        };
        let number = text.trim_matches(is_sign);
        if !is_plain_number(number) && !has_number_separators(number) {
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

fn is_plain_number(text: &str) -> bool {
    matches!(infer_value_type(text), InferredType::Int64 | InferredType::Float64)
}

fn has_other_notation(text: &str) -> bool {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if unsigned.eq_ignore_ascii_case("inf") || unsigned.eq_ignore_ascii_case("infinity") {
        return true;
    }
    let is_phone_number = unsigned.len() >= PHONE_DIGITS_MIN && unsigned.bytes().all(|byte| byte.is_ascii_digit());
    text.starts_with('+') && is_plain_number(unsigned) && !is_phone_number
}

fn is_full_width_number(text: &str) -> bool {
    let narrow = |character| FULL_WIDTH.chars().zip(HALF_WIDTH.chars()).find(|(wide, _)| *wide == character);
    let to_ascii = |character| narrow(character).map_or(character, |(_, ascii)| ascii);
    !text.is_ascii() && is_plain_number(&text.chars().map(to_ascii).collect::<String>())
}

fn is_long_integer(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let is_integer =
        digits.starts_with(|first| matches!(first, '1'..='9')) && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_integer && text.parse::<i64>().is_err()
}

/// The formats of dates that are recognized, as `to_date` takes them. `%B` and `%A` also match abbreviated names.
const DATE_FORMATS: [&str; 22] = [
    "%d/%m/%Y",
    "%m/%d/%Y",
    "%d.%m.%Y",
    "%m.%d.%Y",
    "%d-%m-%Y",
    "%m-%d-%Y",
    "%d/%m/%y",
    "%m/%d/%y",
    "%d.%m.%y",
    "%d-%m-%y",
    "%m-%d-%y",
    "%Y.%m.%d",
    "%Y-%m-%d",
    "%d %B %Y",
    "%d. %B %Y",
    "%d-%B-%Y",
    "%d-%B-%y",
    "%d/%B/%Y",
    "%B %d, %Y",
    "%B %d %Y",
    "%A, %d %B %Y",
    "%A, %B %d, %Y",
];

/// A longer string is no date, even with a weekday, a time and a zone.
const DATE_BYTES_MAX: usize = 64;

/// The letters that may follow a time, as in `PM CEST`.
const TIME_LETTERS_MAX: usize = 6;

/// A set of [`DATE_FORMATS`], with a bit for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DateFormats(u32);

impl DateFormats {
    /// The formats that fit the dates of both sets. If there are none, the set stays as it is.
    pub(super) fn narrow(self, other: DateFormats) -> DateFormats {
        match self.0 & other.0 {
            0 => self,
            common => DateFormats(common),
        }
    }

    pub(super) fn formats(self) -> impl Iterator<Item = &'static str> {
        let numbered = DATE_FORMATS.into_iter().enumerate();
        numbered.filter(move |(index, _)| self.0 & (1 << index) != 0).map(|(_, format)| format)
    }
}

/// Parses a date that a time may follow: `31/01/2024`, `1.2.2024 08:30`, `1 Feb 2024`.
fn parse_date(text: &str) -> Option<NearMiss> {
    if text.len() > DATE_BYTES_MAX || !text.bytes().any(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let (mut formats, mut has_time) = (0, false);
    for (index, format) in DATE_FORMATS.into_iter().enumerate() {
        if let Some(rest) = strip_date(text, format)
            && (rest.is_empty() || is_time(rest))
        {
            formats |= 1 << index;
            has_time = !rest.is_empty();
        }
    }
    (formats != 0).then_some(NearMiss::Date { formats: DateFormats(formats), has_time })
}

/// The text after a date in this format.
fn strip_date<'a>(text: &'a str, format: &str) -> Option<&'a str> {
    let mut parsed = Parsed::new();
    let rest = parse_and_remainder(&mut parsed, text, StrftimeItems::new(format)).ok()?;
    let is_plausible = match parsed.year() {
        Some(year) => (1000..3000).contains(&year),
        // Without a century or leading zeros, `1.2.10` is more likely a version and `1-2-10` a code.
        None => format.contains(['/', 'B']) || text.len() - rest.len() == "01.02.10".len(),
    };
    is_plausible.then_some(rest)
}

/// True for the time after a date, with the separator between them.
fn is_time(text: &str) -> bool {
    let Some(time) = text.strip_prefix([' ', 'T', ':', ',']) else { return false };
    parse_and_remainder(&mut Parsed::new(), time, StrftimeItems::new("%H:%M"))
        .is_ok_and(|rest| rest.chars().filter(|character| character.is_alphabetic()).count() <= TIME_LETTERS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_misses_are_classified() {
        let known = [
            ("missing", NearMiss::Placeholder),
            ("1 234,25", NearMiss::Separators),
            ("12,50 €", NearMiss::Unit('€')),
            ("$-0.75", NearMiss::Unit('$')),
            ("45%", NearMiss::Unit('%')),
            ("(0.75)", NearMiss::Negative),
            ("0.75-", NearMiss::Negative),
            ("+0.75", NearMiss::Notation),
            ("-Inf", NearMiss::Notation),
            ("18446744073709551615", NearMiss::LongInteger),
        ];
        for (text, near_miss) in known {
            assert_eq!(NearMiss::of(text), Some(near_miss), "{text}");
        }
        let codes = ["12a", "10-20", "978-3-16", "1.2.3", "3.11.12", "+49 30 1234567", "+49301234567", "012 345 678"];
        for text in codes.into_iter().chain(["x", "", "31/31/2024", "08:30", "1 May 2024 was a holiday"]) {
            assert_eq!(NearMiss::of(text), None, "{text}");
        }
    }

    #[test]
    fn dates_have_the_formats_that_fit() {
        let dates: [(&str, &[&str], bool); 8] = [
            ("31.12.2024", &["%d.%m.%Y"], false),
            ("12/31/2024 08:30", &["%m/%d/%Y"], true),
            ("01/02/2024", &["%d/%m/%Y", "%m/%d/%Y"], false),
            ("1/15/24 8:30 PM", &["%m/%d/%y"], true),
            ("1 Feb 2024", &["%d %B %Y"], false),
            ("15-Jan-24", &["%d-%B-%y"], false),
            ("March 3, 2024", &["%B %d, %Y"], false),
            ("Mon, 15 Jan 2024 10:00:00 GMT", &["%A, %d %B %Y"], true),
        ];
        for (text, expected, expects_time) in dates {
            let Some(NearMiss::Date { formats, has_time }) = NearMiss::of(text) else { panic!("{text} is no date") };
            assert_eq!(formats.formats().collect::<Vec<_>>(), expected, "{text}");
            assert_eq!(has_time, expects_time, "{text}");
        }
    }
}

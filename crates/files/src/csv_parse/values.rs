//! Normalizes locale-specific numbers, dates and times: decimal commas, thousands separators and typographic signs.

use std::borrow::Cow;

/// The meaning of a comma in a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommaRole {
    /// A decimal separator.
    Decimals,
    /// Ambiguous: a decimal or thousands separator, as in `1,200`.
    Either,
}

/// The meaning of the comma in a number with a single one; `None` for any other text.
pub fn commas(text: &[u8]) -> Option<CommaRole> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let comma = memchr::memchr(b',', digits)?;
    let (integer_part, decimals) = (&digits[..comma], &digits[comma + 1..]);
    if decimals.is_empty() || !integer_part.iter().chain(decimals).all(u8::is_ascii_digit) {
        return None;
    }
    let is_ambiguous = decimals.len() == 3 && (1..=3).contains(&integer_part.len()) && integer_part[0] != b'0';
    Some(if is_ambiguous { CommaRole::Either } else { CommaRole::Decimals })
}

/// Writes the number with a point instead of its comma. Returns false if the text already has a point, and so is no
/// number.
pub fn with_point(text: &[u8], number: &mut Vec<u8>) -> bool {
    number.clear();
    number.extend(text.iter().map(|byte| if *byte == b',' { b'.' } else { *byte }));
    !text.contains(&b'.')
}

/// Normalizes a number with the given decimal and thousands separators. `decimal` defaults to a comma, unless the comma
/// separates thousands. Returns false if the text is already normalized or is not a number.
pub(super) fn normalize_number(text: &[u8], decimal: Option<u8>, thousands: Option<u8>, number: &mut Vec<u8>) -> bool {
    let decimal = decimal.unwrap_or(match thousands {
        Some(b',') => b'.',
        Some(b' ' | b'\'') if !text.contains(&b',') => b'.',
        _ => b',',
    });
    let mut ungrouped = Vec::new();
    let had_separators = thousands.is_some_and(|separator| without_thousands(text, separator, decimal, &mut ungrouped));
    let text = if had_separators { ungrouped.as_slice() } else { text };
    if decimal == b',' && commas(text).is_some() {
        return with_point(text, number);
    }
    number.clear();
    number.extend_from_slice(text);
    had_separators
}

/// Writes the number without the separators between its thousands. Returns false if these do not separate groups of
/// three digits.
pub fn without_thousands(text: &[u8], separator: u8, decimal: u8, number: &mut Vec<u8>) -> bool {
    number.clear();
    let unsigned = text.strip_prefix(b"-").unwrap_or(text);
    let end = memchr::memchr(decimal, unsigned).unwrap_or(unsigned.len());
    let (integer_part, rest) = unsigned.split_at(end);
    let mut groups = 0;
    number.extend_from_slice(&text[..text.len() - unsigned.len()]);
    for group in integer_part.split(|byte| *byte == separator) {
        let is_group = if groups == 0 { (1..=3).contains(&group.len()) } else { group.len() == 3 };
        if !is_group || !group.iter().all(u8::is_ascii_digit) {
            return false;
        }
        number.extend_from_slice(group);
        groups += 1;
    }
    number.extend_from_slice(rest);
    groups > 1 && !rest.contains(&separator)
}

/// Normalizes an unambiguous number, date or time. The result has ASCII minus signs, spaces and apostrophes, hyphens in
/// dates, and seconds in times. Surrounding whitespace is always trimmed.
pub fn normalize_spelling(text: &str) -> Cow<'_, str> {
    const NUMBER_BYTES_MAX: usize = 64;
    let text = text.trim();
    let begins_number = |first: char| first.is_ascii_digit() || matches!(first, '-' | '.' | ',' | '\u{2212}');
    if text.len() > NUMBER_BYTES_MAX || !text.starts_with(begins_number) {
        return Cow::Borrowed(text);
    }
    if let Some(time) = iso_8601(text) {
        return Cow::Owned(time);
    }
    if text.is_ascii() {
        return Cow::Borrowed(text);
    }
    let to_ascii = |character: char| match character {
        '\u{2212}' => '-',
        '\u{a0}' | '\u{2009}' | '\u{202f}' => ' ',
        '\u{2019}' => '\'',
        other => other,
    };
    Cow::Owned(text.chars().map(to_ascii).collect())
}

/// Turns `2024/2/1` into `2024-02-01`, and `2024-02-01 8:30` into `2024-02-01 08:30:00`. A date that does not begin
/// with the year is ambiguous.
fn iso_8601(text: &str) -> Option<String> {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (date, time) = match text.split_once([' ', 'T']) {
        Some((date, time)) => (date, Some(time)),
        None => (text, None),
    };
    // With hyphens but without leading zeros, the text may be a part number.
    let (separator, digits_min) = if date.contains('/') { ('/', 1) } else { ('-', 2) };
    let mut parts = date.split(separator);
    let (year, month, day) = (parts.next()?, parts.next()?, parts.next()?);
    let is_year = year.len() == 4 && year.starts_with(['1', '2']) && is_number(year);
    let parse_in_range = |part: &str, max: u8| {
        let is_short = is_number(part) && (digits_min..=2).contains(&part.len());
        part.parse::<u8>().ok().filter(|number| is_short && (1..=max).contains(number))
    };
    let (month, day) = (parse_in_range(month, 12)?, parse_in_range(day, 31)?);
    if !is_year || parts.next().is_some() {
        return None;
    }
    let date = format!("{year}-{month:02}-{day:02}");
    let Some(time) = time else { return Some(date) };
    let (hour, rest) = time.split_once(':')?;
    let (minute, rest) = rest.split_at_checked(2)?;
    if !is_number(hour) || hour.len() > 2 || !is_number(minute) {
        return None;
    }
    let seconds = if rest.starts_with(':') { "" } else { ":00" };
    Some(format!("{date} {hour:0>2}:{minute}{seconds}{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comma_before_three_digits_is_ambiguous() {
        for text in ["3,9432", "-0,125", "1234,567", ",5", "12,3"] {
            assert_eq!(commas(text.as_bytes()), Some(CommaRole::Decimals), "{text}");
        }
        for text in ["1,200", "-999,000"] {
            assert_eq!(commas(text.as_bytes()), Some(CommaRole::Either), "{text}");
        }
        for text in ["", "12", "1,2,3", "1.200,50", "a,5", "5,", ",", "1,5 EUR"] {
            assert_eq!(commas(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn numbers_are_normalized_with_user_separators() {
        let normalize = |text: &str, decimal: Option<u8>, thousands: Option<u8>| {
            let mut number = Vec::new();
            let was_normalized = normalize_number(text.as_bytes(), decimal, thousands, &mut number);
            was_normalized.then(|| String::from_utf8(number).unwrap())
        };
        assert_eq!(normalize("1.200,50", Some(b','), Some(b'.')).as_deref(), Some("1200.50"));
        assert_eq!(normalize("1.200,50", None, Some(b'.')).as_deref(), Some("1200.50"));
        assert_eq!(normalize("1,200.50", None, Some(b',')).as_deref(), Some("1200.50"));
        assert_eq!(normalize("1 200,5", None, Some(b' ')).as_deref(), Some("1200.5"));
        assert_eq!(normalize("1'200.5", None, Some(b'\'')).as_deref(), Some("1200.5"));
        assert_eq!(normalize("1,200", Some(b','), None).as_deref(), Some("1.200"));
        for text in ["12", "a,5", "1,2,3", ""] {
            assert_eq!(normalize(text, Some(b','), Some(b'.')), None, "{text}");
        }
        assert_eq!(normalize("2.5", Some(b'.'), Some(b',')), None);
    }

    #[test]
    fn thousands_are_groups_of_three_digits() {
        let without = |text: &str, separator, decimal| {
            let mut number = Vec::new();
            let is_number = without_thousands(text.as_bytes(), separator, decimal, &mut number);
            is_number.then(|| String::from_utf8(number).unwrap())
        };
        assert_eq!(without("-1,200,000.50", b',', b'.').as_deref(), Some("-1200000.50"));
        assert_eq!(without("1.200,50", b'.', b',').as_deref(), Some("1200,50"));
        for text in ["1,20", "1200,000", ",200", "1.5,200", "12", "a,200"] {
            assert_eq!(without(text, b',', b'.'), None, "{text}");
        }
    }

    #[test]
    fn unambiguous_numbers_and_times_are_normalized() {
        let cases = [
            (" 12.50 ", "12.50"),
            ("\u{2212}0.75", "-0.75"),
            ("1\u{a0}234,25", "1 234,25"),
            ("1\u{2019}234.25", "1'234.25"),
            ("2024/02/01", "2024-02-01"),
            ("2024/2/1 8:30", "2024-02-01 08:30:00"),
            ("2024-02-01T08:30", "2024-02-01 08:30:00"),
            ("2024-02-01 08:30Z", "2024-02-01 08:30:00Z"),
            ("2024/02/01 08:30:09.5", "2024-02-01 08:30:09.5"),
            (" Tom Hill", "Tom Hill"),
            ("   ", ""),
        ];
        for (text, expected) in cases {
            assert_eq!(normalize_spelling(text), expected, "{text}");
        }
        for text in
            ["01/02/2024", "2024/13/1", "2024-2-1", "5000/1/2", "2024/1/2/3", "2024/02/01 noon", "12 Main St", "1/2"]
        {
            assert_eq!(normalize_spelling(text), text);
        }
    }
}

//! Dates in the notation of the data dumps, `2014-03-13T20:32:04.033`.

use std::fmt;

use chrono::{DateTime, Datelike, NaiveDate, NaiveTime, Utc};
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// A time in milliseconds since 1970, read from a date and time without a zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Moment(pub i64);

impl Moment {
    /// Parses `YYYY-MM-DDTHH:MM:SS`, which may be followed by a point and up to three digits.
    pub fn parse(text: &str) -> Option<Moment> {
        let bytes = text.as_bytes();
        let (date, rest) = bytes.split_at_checked(19)?;
        let number = |range: std::ops::Range<usize>| digits(&date[range]);
        let separators = [(4, b'-'), (7, b'-'), (10, b'T'), (13, b':'), (16, b':')];
        if !separators.iter().all(|&(index, separator)| date[index] == separator) {
            return None;
        }
        let (year, month, day) = (number(0..4)?, number(5..7)?, number(8..10)?);
        let (hour, minute, second) = (number(11..13)?, number(14..16)?, number(17..19)?);
        if !(1..=31).contains(&day) || hour > 23 || minute > 59 || second > 60 {
            return None;
        }
        let millis = match rest {
            [] => 0,
            [b'.', fraction @ ..] if (1..=3).contains(&fraction.len()) => {
                digits(fraction)? * 10_i64.pow(3 - fraction.len() as u32)
            }
            _ => return None,
        };
        // A day beyond the end of its month and a leap second carry over.
        let month_start = NaiveDate::from_ymd_opt(year as i32, month as u32, 1)?.and_time(NaiveTime::MIN).and_utc();
        let seconds = (((day - 1) * 24 + hour) * 60 + minute) * 60 + second;
        Some(Moment(month_start.timestamp_millis() + seconds * 1000 + millis))
    }

    /// Appends the time in the notation that [`parse`](Moment::parse) reads.
    pub fn write(self, text: &mut Vec<u8>) {
        let (year, month, day) = self.civil();
        let millis_of_day = self.0.rem_euclid(86_400_000);
        let (seconds, millis) = (millis_of_day / 1000, millis_of_day % 1000);
        let parts = [
            (year, 4, b'-'),
            (month, 2, b'-'),
            (day, 2, b'T'),
            (seconds / 3600, 2, b':'),
            (seconds / 60 % 60, 2, b':'),
        ];
        for (number, width, separator) in parts {
            push_number(text, number, width);
            text.push(separator);
        }
        push_number(text, seconds % 60, 2);
        text.push(b'.');
        push_number(text, millis, 3);
    }

    /// The month of this time.
    pub fn month(self) -> Month {
        let (year, month, _) = self.civil();
        Month { year: year as i32, month: month as u8 }
    }

    /// Year, month and day. A time outside the calendar has its first or last date.
    fn civil(self) -> (i64, i64, i64) {
        let limit = if self.0 < 0 { DateTime::<Utc>::MIN_UTC } else { DateTime::<Utc>::MAX_UTC };
        let date = DateTime::from_timestamp_millis(self.0).unwrap_or(limit).naive_utc();
        (date.year().into(), date.month().into(), date.day().into())
    }
}

impl<'de> Deserialize<'de> for Moment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Moment, D::Error> {
        // In a file this is a string, and between tasks a number.
        if deserializer.is_human_readable() {
            deserializer.deserialize_str(MomentVisitor)
        } else {
            i64::deserialize(deserializer).map(Moment)
        }
    }
}

struct MomentVisitor;

impl Visitor<'_> for MomentVisitor {
    type Value = Moment;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a date and time such as 2014-03-13T20:32:04.033")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Moment, E> {
        Moment::parse(text).ok_or_else(|| E::invalid_value(serde::de::Unexpected::Str(text), &self))
    }
}

/// A month of a year.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Month {
    /// The year.
    pub year: i32,
    /// The number of the month, from 1.
    pub month: u8,
}

impl fmt::Display for Month {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04}-{:02}", self.year, self.month)
    }
}

fn digits(bytes: &[u8]) -> Option<i64> {
    bytes.iter().try_fold(0, |number, byte| byte.is_ascii_digit().then(|| number * 10 + i64::from(byte - b'0')))
}

fn push_number(text: &mut Vec<u8>, number: i64, width: u32) {
    for exponent in (0..width).rev() {
        text.push(b'0' + (number / 10_i64.pow(exponent) % 10) as u8);
    }
}

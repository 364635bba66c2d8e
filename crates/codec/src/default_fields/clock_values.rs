//! Recognizes a default that may come from the clock.
//!
//! A timestamp in seconds, or today's date, is the same in two samples, and equals the real value of a fresh message.
//! Only its value shows what it is. A constant that is mistaken for one never counts as default, which is safe.

use std::time::SystemTime;

use ciborium::Value;

const SECONDS_PER_YEAR: f64 = 365.2425 * 86_400.0;
/// A default may be a deadline, so times within this distance from now count too.
const DISTANCE_YEARS_MAX: f64 = 2.0;
/// Seconds, milliseconds, microseconds and nanoseconds.
const TICKS_PER_SECOND: [f64; 4] = [1.0, 1e3, 1e6, 1e9];

/// Returns whether a value contains a Unix time or a year that is close to now.
pub(super) fn may_show_current_time(value: &Value) -> bool {
    match value {
        Value::Integer(number) => is_near_now(i128::from(*number) as f64),
        Value::Float(number) => is_near_now(*number),
        Value::Text(text) => text.split(|character: char| !character.is_ascii_digit()).any(are_digits_near_now),
        Value::Array(elements) => elements.iter().any(may_show_current_time),
        Value::Map(entries) => entries.iter().any(|(_, value)| may_show_current_time(value)),
        Value::Tag(_, content) => may_show_current_time(content),
        _ => false,
    }
}

/// A date without separators begins with its year.
fn are_digits_near_now(digits: &str) -> bool {
    let year = digits.get(..4).unwrap_or(digits);
    digits.parse().is_ok_and(is_near_now) || year.parse().is_ok_and(is_near_now)
}

fn is_near_now(number: f64) -> bool {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let is_near = |years: f64| (years - now.as_secs_f64() / SECONDS_PER_YEAR).abs() <= DISTANCE_YEARS_MAX;
    is_near(number - 1970.0) || TICKS_PER_SECOND.iter().any(|ticks| is_near(number / ticks / SECONDS_PER_YEAR))
}

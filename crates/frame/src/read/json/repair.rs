//! Repairs records that common writers produce although JSON forbids them: strings with tabs and other unescaped
//! control characters, and the bare `NaN`, `Infinity` and `-Infinity` of Python's `json.dumps`.

use memchr::memchr_iter;
use serde::de::IgnoredAny;

/// Each bare float, and its replacement. pandas has NaN for a missing value in columns of any type. The infinities
/// become strings that a column of floats accepts.
const BARE_FLOATS: [(&[u8], &[u8]); 3] =
    [(b"NaN", b"null"), (b"Infinity", b"\"Infinity\""), (b"-Infinity", b"\"-Infinity\"")];

/// The beginnings of the parser's errors for what can be repaired.
const REPAIRABLE_ERRORS: [&str; 3] = ["control character", "expected value", "invalid number"];

/// The end of a record that needs repair.
pub(super) enum RepairedEnd {
    At(usize),
    /// The record continues past the end of the input.
    Incomplete,
    /// The record cannot be repaired.
    Never,
}

/// Writes the record at the beginning of `bytes` to `record` as valid JSON. `error` is the parser's.
pub(super) fn repair_record(bytes: &[u8], error: &serde_json::Error, record: &mut Vec<u8>) -> RepairedEnd {
    let message = error.to_string();
    if !REPAIRABLE_ERRORS.iter().any(|start| message.starts_with(start)) {
        return RepairedEnd::Never;
    }
    match (rewrite(bytes, record), serde_json::from_slice::<IgnoredAny>(record)) {
        (RepairedEnd::At(length), Ok(_)) => RepairedEnd::At(length),
        (RepairedEnd::Incomplete, Err(error)) if is_cut_off(record, &error) => RepairedEnd::Incomplete,
        _ => RepairedEnd::Never,
    }
}

/// True if more bytes could remove the error. A number that is cut off at the end of the bytes looks invalid.
pub(super) fn is_cut_off(bytes: &[u8], error: &serde_json::Error) -> bool {
    if error.is_eof() {
        return true;
    }
    let lines_before = error.line().saturating_sub(1);
    let line_start = match lines_before.checked_sub(1) {
        None => 0,
        Some(last) => memchr_iter(b'\n', bytes).nth(last).map_or(0, |newline| newline + 1),
    };
    line_start + error.column() >= bytes.len() && bytes.last() != Some(&b'}')
}

/// Copies the record at the beginning of `bytes`, with escapes for control characters, and without bare floats.
fn rewrite(bytes: &[u8], record: &mut Vec<u8>) -> RepairedEnd {
    record.clear();
    let (mut depth, mut is_in_string, mut is_escaped) = (0_usize, false, false);
    let mut rest = bytes;
    while let Some((byte, after)) = rest.split_first() {
        match byte {
            // A newline here mostly means that the text's closing quote is missing.
            b'\n' if is_in_string => return RepairedEnd::Never,
            0..0x20 if is_escaped => return RepairedEnd::Never,
            0..0x20 if is_in_string => {
                record.extend_from_slice(format!("\\u{byte:04x}").as_bytes());
                rest = after;
                continue;
            }
            b'N' | b'I' | b'-' if !is_in_string => {
                if let Some((float, replacement)) = BARE_FLOATS.iter().find(|(float, _)| rest.starts_with(float)) {
                    record.extend_from_slice(replacement);
                    rest = &rest[float.len()..];
                    continue;
                }
                if BARE_FLOATS.iter().any(|(float, _)| float.starts_with(rest)) {
                    return RepairedEnd::Incomplete;
                }
            }
            b'"' if !is_escaped => is_in_string = !is_in_string,
            // No value can follow a value, so this begins the next record, and the rest of the input need not be copied.
            b'{' if !is_in_string && ends_with_value(record) => return RepairedEnd::Never,
            b'{' | b'[' if !is_in_string => depth += 1,
            b'}' | b']' if !is_in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        is_escaped = is_in_string && *byte == b'\\' && !is_escaped;
        record.push(*byte);
        rest = after;
        if depth == 0 {
            return RepairedEnd::At(bytes.len() - rest.len());
        }
    }
    RepairedEnd::Incomplete
}

fn ends_with_value(record: &[u8]) -> bool {
    !matches!(record.trim_ascii_end().last(), None | Some(b':' | b',' | b'['))
}

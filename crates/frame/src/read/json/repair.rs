//! Repairs records whose strings contain tabs and other control characters, which JSON requires to be escaped.

use serde::de::IgnoredAny;

/// The end of a record that needs repair.
pub(super) enum RepairedEnd {
    At(usize),
    /// The record continues past the end of the input.
    Incomplete,
    /// The record cannot be repaired.
    Never,
}

/// Writes the record at the beginning of `bytes` to `record` with the missing escapes. `error` is the parser's.
pub(super) fn repair_record(bytes: &[u8], error: &serde_json::Error, record: &mut Vec<u8>) -> RepairedEnd {
    if !error.to_string().starts_with("control character") {
        return RepairedEnd::Never;
    }
    match escape(bytes, record) {
        RepairedEnd::At(_) if serde_json::from_slice::<IgnoredAny>(record).is_err() => RepairedEnd::Never,
        end => end,
    }
}

/// Copies the record at the beginning of `bytes`, and escapes the control characters in its strings.
fn escape(bytes: &[u8], record: &mut Vec<u8>) -> RepairedEnd {
    record.clear();
    let (mut depth, mut is_in_string, mut is_escaped) = (0_usize, false, false);
    for (index, byte) in bytes.iter().enumerate() {
        match byte {
            // A newline here mostly means that the text's closing quote is missing.
            b'\n' if is_in_string => return RepairedEnd::Never,
            0..0x20 if is_escaped => return RepairedEnd::Never,
            0..0x20 if is_in_string => {
                record.extend_from_slice(format!("\\u{byte:04x}").as_bytes());
                continue;
            }
            b'"' if !is_escaped => is_in_string = !is_in_string,
            b'{' | b'[' if !is_in_string => depth += 1,
            b'}' | b']' if !is_in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        is_escaped = is_in_string && *byte == b'\\' && !is_escaped;
        record.push(*byte);
        if depth == 0 {
            return RepairedEnd::At(index + 1);
        }
    }
    RepairedEnd::Incomplete
}

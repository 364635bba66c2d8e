//! Escapes control characters, so that text from data, errors and other nodes cannot inject terminal escape sequences.
//!
//! A control character is shown as `\u001b`. In a JSON string that denotes the same character, so printed JSON keeps
//! its values. Newlines and tabs are not escaped.

use std::borrow::Cow;
use std::io::{self, Write};

/// The first byte of the control characters U+0080 to U+009F in UTF-8, and of some others.
const C1_LEAD: u8 = 0xC2;

fn needs_escape(character: char) -> bool {
    character.is_control() && !matches!(character, '\n' | '\t')
}

fn escape_of(character: char) -> String {
    format!("\\u{:04x}", u32::from(character))
}

/// The text with its control characters escaped.
pub(crate) fn escape_controls(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if needs_escape(character) { escaped.push_str(&escape_of(character)) } else { escaped.push(character) }
    }
    Cow::Owned(escaped)
}

/// A writer that escapes control characters in a UTF-8 stream, which may be split at any byte.
pub(crate) struct EscapingWriter<W> {
    out: W,
    /// True if the last byte was [`C1_LEAD`], which is not written yet.
    is_after_lead: bool,
}

impl<W> EscapingWriter<W> {
    pub(crate) fn new(out: W) -> EscapingWriter<W> {
        EscapingWriter { out, is_after_lead: false }
    }
}

impl<W: Write> Write for EscapingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut escaped = Vec::with_capacity(bytes.len());
        for &byte in bytes {
            let is_after_lead = std::mem::replace(&mut self.is_after_lead, byte == C1_LEAD);
            // In both cases the byte is the character's code point.
            if (is_after_lead || byte.is_ascii()) && needs_escape(byte.into()) {
                escaped.extend(escape_of(byte.into()).bytes());
            } else if is_after_lead {
                escaped.extend([C1_LEAD, byte]);
            } else if byte != C1_LEAD {
                escaped.push(byte);
            }
        }
        self.out.write_all(&escaped).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a\u{1b}[2J\r\u{9b}\u{7f}\t£ě\n";
    const ESCAPED: &str = "a\\u001b[2J\\u000d\\u009b\\u007f\t£ě\n";

    #[test]
    fn control_characters_are_escaped_wherever_the_text_is_cut() {
        assert_eq!(escape_controls(TEXT), ESCAPED);
        for size in 1..TEXT.len() {
            let mut writer = EscapingWriter::new(Vec::new());
            TEXT.as_bytes().chunks(size).for_each(|piece| writer.write_all(piece).unwrap());
            assert_eq!(writer.out, ESCAPED.as_bytes());
        }
    }

    #[test]
    fn escaped_json_has_the_same_values() {
        let json = serde_json::to_string(TEXT).unwrap();
        assert_eq!(serde_json::from_str::<String>(&escape_controls(&json)).unwrap(), TEXT);
    }
}

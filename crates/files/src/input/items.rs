//! Finds the end of an item in a JSON array by its brackets and quotes, even if the item is not valid JSON.

/// An incremental scanner for one item, which accepts chunks of any size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ItemScan {
    /// The stack of expected closing brackets.
    closing: Vec<u8>,
    last: ScanState,
}

/// The kind of the last byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ScanState {
    /// Whitespace, a bracket, a comma or a colon. A string may begin after it.
    #[default]
    Between,
    /// Part of a number or a name, or of something invalid.
    Word,
    /// Part of a string.
    Text,
    /// A backslash in a string.
    Escape,
    /// The quote that closes a string.
    Quote,
}

/// The result of scanning for the end of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums)]
pub enum ItemEnd {
    /// The item ends before this byte, which is a comma or closes the array.
    At(usize),
    /// More bytes are needed.
    ToCome,
    /// The end cannot be found, for this reason.
    Lost(&'static str),
}

const BRACKETS: &str = "its brackets do not match";
const QUOTES: &str = "it has a quote that neither opens nor closes a string";
const OPEN: &str = "a string in it is not closed";

impl ItemScan {
    /// Scans the next bytes of the item and looks for its end.
    pub fn end(&mut self, bytes: &[u8]) -> ItemEnd {
        for (at, &byte) in bytes.iter().enumerate() {
            self.last = match (self.last, byte) {
                (ScanState::Text | ScanState::Escape, b'\n') => return ItemEnd::Lost(OPEN),
                (ScanState::Text, b'\\') => ScanState::Escape,
                (ScanState::Text, b'"') => ScanState::Quote,
                (ScanState::Text | ScanState::Escape, _) => ScanState::Text,
                (ScanState::Between, b'"') => ScanState::Text,
                (_, b'"') => return ItemEnd::Lost(QUOTES),
                (_, b',' | b']') if self.closing.is_empty() => return ItemEnd::At(at),
                (_, b'{' | b'[') => {
                    self.closing.push(if byte == b'{' { b'}' } else { b']' });
                    ScanState::Between
                }
                (_, b'}' | b']') => {
                    if self.closing.pop() != Some(byte) {
                        return ItemEnd::Lost(BRACKETS);
                    }
                    ScanState::Between
                }
                (_, b',' | b':' | b' ' | b'\t' | b'\r' | b'\n') => ScanState::Between,
                (ScanState::Quote, _) => return ItemEnd::Lost(QUOTES),
                _ => ScanState::Word,
            };
        }
        ItemEnd::ToCome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Finds the end of the item at the beginning of a string, in pieces of `step` bytes.
    fn end(text: &str, step: usize) -> ItemEnd {
        let mut scan = ItemScan::default();
        for (number, piece) in text.as_bytes().chunks(step).enumerate() {
            match scan.end(piece) {
                ItemEnd::At(at) => return ItemEnd::At(number * step + at),
                ItemEnd::ToCome => {}
                lost => return lost,
            }
        }
        ItemEnd::ToCome
    }

    #[test]
    fn an_item_ends_at_the_next_comma_or_bracket_outside_of_it() {
        let items = [
            r#"{"a": [1, {"b": "x, ]}\" {"}], "c": {}}"#,
            r#""a, \\""#,
            "-1.5e3 ",
            "null",
            "[[], [1, 2]]",
            // These items are not valid JSON.
            "{bro ken}",
            r#"{"n" 1, "m": 2,}"#,
            "{'a': 1} // x",
            "restarted",
        ];
        for item in items {
            for rest in [", {\"n\": 1}]", "]"] {
                for step in [1, 3, 1000] {
                    assert_eq!(end(&format!("{item}{rest}"), step), ItemEnd::At(item.len()), "{item} by {step}");
                }
            }
            assert_eq!(end(item, 2), ItemEnd::ToCome, "{item}");
        }
    }

    #[test]
    fn unbalanced_items_are_errors() {
        let wrong = [
            (r#"{"a": 1, {"a": 2}, {"a": 3}]"#, BRACKETS),
            (r#"}, {"a": 2}]"#, BRACKETS),
            ("{\"a\": \"x}, {\"a\": 2}]", QUOTES),
            ("{\"a\": x\"}, {\"a\": \"y\"}]", QUOTES),
            ("{\"a\": \"say \"hi\"\"}, {}]", QUOTES),
            ("{\"a\": \"x},\n{\"a\": 2}]", OPEN),
        ];
        for (text, why) in wrong {
            for step in [1, 1000] {
                assert_eq!(end(text, step), ItemEnd::Lost(why), "{text}");
            }
        }
    }
}

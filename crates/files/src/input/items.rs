//! Finds the end of an item in a JSON array by its brackets and quotes, even if the item is not valid JSON.

/// An incremental scanner for one item, which accepts chunks of any size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ItemScan {
    /// The stack of expected closing brackets.
    expected_brackets: Vec<u8>,
    state: ScanState,
}

/// The kind of the last byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ScanState {
    /// Whitespace, a bracket, a comma or a colon. A string may begin after it.
    #[default]
    BetweenTokens,
    /// Part of a number or a name, or of something invalid.
    Word,
    /// Part of a string.
    InString,
    /// A backslash in a string.
    Escape,
    /// The quote that closes a string.
    Quote,
}

/// The result of scanning for the end of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemEnd {
    /// The item ends before this byte, which is a comma or closes the array.
    At(usize),
    /// More bytes are needed.
    ToCome,
    /// The end cannot be found, for this reason.
    Lost(&'static str),
}

const MISMATCHED_BRACKETS: &str = "its brackets do not match";
const STRAY_QUOTE: &str = "it has a quote that neither opens nor closes a string";
const UNCLOSED_STRING: &str = "a string in it is not closed";

impl ItemScan {
    /// Scans the next bytes of the item and looks for its end.
    pub fn end(&mut self, bytes: &[u8]) -> ItemEnd {
        for (offset, &byte) in bytes.iter().enumerate() {
            self.state = match (self.state, byte) {
                (ScanState::InString | ScanState::Escape, b'\n') => return ItemEnd::Lost(UNCLOSED_STRING),
                (ScanState::InString, b'\\') => ScanState::Escape,
                (ScanState::InString, b'"') => ScanState::Quote,
                (ScanState::InString | ScanState::Escape, _) => ScanState::InString,
                (ScanState::BetweenTokens, b'"') => ScanState::InString,
                (_, b'"') => return ItemEnd::Lost(STRAY_QUOTE),
                (_, b',' | b']') if self.expected_brackets.is_empty() => return ItemEnd::At(offset),
                (_, b'{' | b'[') => {
                    self.expected_brackets.push(if byte == b'{' { b'}' } else { b']' });
                    ScanState::BetweenTokens
                }
                (_, b'}' | b']') => {
                    if self.expected_brackets.pop() != Some(byte) {
                        return ItemEnd::Lost(MISMATCHED_BRACKETS);
                    }
                    ScanState::BetweenTokens
                }
                (_, b',' | b':' | b' ' | b'\t' | b'\r' | b'\n') => ScanState::BetweenTokens,
                (ScanState::Quote, _) => return ItemEnd::Lost(STRAY_QUOTE),
                _ => ScanState::Word,
            };
        }
        ItemEnd::ToCome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Finds the end of the item at the beginning of a string, in pieces of `chunk_size` bytes.
    fn end(text: &str, chunk_size: usize) -> ItemEnd {
        let mut scan = ItemScan::default();
        for (number, chunk) in text.as_bytes().chunks(chunk_size).enumerate() {
            match scan.end(chunk) {
                ItemEnd::At(offset) => return ItemEnd::At(number * chunk_size + offset),
                ItemEnd::ToCome => {}
                error => return error,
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
                for chunk_size in [1, 3, 1000] {
                    assert_eq!(
                        end(&format!("{item}{rest}"), chunk_size),
                        ItemEnd::At(item.len()),
                        "{item} by {chunk_size}"
                    );
                }
            }
            assert_eq!(end(item, 2), ItemEnd::ToCome, "{item}");
        }
    }

    #[test]
    fn unbalanced_items_are_errors() {
        let cases = [
            (r#"{"a": 1, {"a": 2}, {"a": 3}]"#, MISMATCHED_BRACKETS),
            (r#"}, {"a": 2}]"#, MISMATCHED_BRACKETS),
            ("{\"a\": \"x}, {\"a\": 2}]", STRAY_QUOTE),
            ("{\"a\": x\"}, {\"a\": \"y\"}]", STRAY_QUOTE),
            ("{\"a\": \"say \"hi\"\"}, {}]", STRAY_QUOTE),
            ("{\"a\": \"x},\n{\"a\": 2}]", UNCLOSED_STRING),
        ];
        for (text, reason) in cases {
            for chunk_size in [1, 1000] {
                assert_eq!(end(text, chunk_size), ItemEnd::Lost(reason), "{text}");
            }
        }
    }
}

//! The special bytes of CSV: quote, delimiter and byte-order mark.

use serde::{Deserialize, Serialize};

/// The UTF-8 byte-order mark.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The quote and delimiter characters of a dialect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Punctuation {
    /// The quote character, which is escaped by doubling.
    pub quote: u8,
    /// The field delimiter.
    pub delimiter: u8,
}

impl Default for Punctuation {
    fn default() -> Punctuation {
        Punctuation { quote: b'"', delimiter: b',' }
    }
}

impl Punctuation {
    /// Returns true if `byte` may precede an opening quote or follow a closing one.
    pub fn is_edge(self, byte: u8) -> bool {
        byte == self.delimiter || byte == b'\n' || byte == b'\r' || byte == self.quote
    }
}

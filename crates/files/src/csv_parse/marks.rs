//! The bytes that separate the records and fields of a string.

use serde::{Deserialize, Serialize};

/// The three bytes that may precede a text in UTF-8, and are not part of it.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The bytes that separate fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Marks {
    /// The byte that opens and closes a field. Written twice, it is text.
    pub quote: u8,
    /// The byte between fields.
    pub delimiter: u8,
}

impl Default for Marks {
    fn default() -> Marks {
        Marks { quote: b'"', delimiter: b',' }
    }
}

impl Marks {
    /// Returns true if `byte` may stand before an opening quote and after a closing one.
    pub fn is_edge(self, byte: u8) -> bool {
        byte == self.delimiter || byte == b'\n' || byte == b'\r' || byte == self.quote
    }
}

//! Task labels: display names that replace the function name, like Dask's task prefixes.
//!
//! Some functions run all kinds of work, such as every Python call or every query stage. Labels distinguish their
//! tasks. Everything that groups tasks by function groups labelled tasks by label.
//!
//! A client sends each label once, in [`FromClient::Labels`](crate::wire::FromClient::Labels). Its tasks then carry the
//! label's id in place of the function's, so a label adds nothing to a task's size.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::ids::KindId;

/// The maximum number of distinct labels per client. Tasks with further labels are shown under their function name.
pub const LABELS_MAX: usize = 4_096;

/// The maximum size of a label's text, in bytes.
pub const LABEL_BYTES_MAX: usize = 200;

/// A name for tasks of one function.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Label {
    /// The function that the tasks run.
    pub function: KindId,
    /// The name, as [`label_text`] returns it.
    pub text: String,
}

impl Label {
    /// The id that tasks with this label name in place of their function's.
    pub fn kind(&self) -> KindId {
        Label::kind_of(self.function, &self.text)
    }

    /// The id of the label with this function and text.
    pub fn kind_of(function: KindId, text: &str) -> KindId {
        // FNV-1a. The id of a function is such a hash, too, which this one continues.
        let add = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        KindId(text.bytes().fold(add(function.0, b'#'), add))
    }

    /// True if the text is not empty, and is as [`label_text`] returns it.
    pub fn is_valid(&self) -> bool {
        !self.text.is_empty() && matches!(label_text(&self.text), Cow::Borrowed(_))
    }
}

/// The text of a label: without control characters, so on one line, and cut at [`LABEL_BYTES_MAX`].
///
/// ```
/// use starling_core::label::label_text;
///
/// assert_eq!(label_text("SELECT 1\nFROM posts"), "SELECT 1 FROM posts");
/// ```
pub fn label_text(text: &str) -> Cow<'_, str> {
    let is_truncated = text.len() > LABEL_BYTES_MAX;
    if !is_truncated && !text.contains(char::is_control) {
        return Cow::Borrowed(text);
    }
    let end = if is_truncated { text.floor_char_boundary(LABEL_BYTES_MAX - '…'.len_utf8()) } else { text.len() };
    let mut line = text.split_at(end).0.replace(char::is_control, " ");
    if is_truncated {
        line.push('…');
    }
    Cow::Owned(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(function: u64, text: &str) -> Label {
        Label { function: KindId(function), text: text.to_owned() }
    }

    #[test]
    fn same_label_on_another_function_has_another_id() {
        assert_ne!(label(1, "sum").kind(), label(2, "sum").kind());
    }

    #[test]
    fn long_label_is_truncated_at_a_character_boundary() {
        let text = label_text(&"ä".repeat(LABEL_BYTES_MAX)).into_owned();
        assert_eq!(text, format!("{}…", "ä".repeat(98)));
    }

    #[test]
    fn any_length_yields_a_valid_label() {
        for length in [1, LABEL_BYTES_MAX, LABEL_BYTES_MAX + 1, 10_000] {
            assert!(label(1, &label_text(&"\u{1b}".repeat(length))).is_valid(), "{length}");
        }
    }

    #[test]
    fn control_characters_make_a_label_invalid() {
        assert!(!label(1, "one\ntwo").is_valid());
    }
}

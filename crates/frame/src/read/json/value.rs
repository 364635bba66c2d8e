//! Lazy JSON values: slices of text that `serde_json` has already validated. Numbers keep their source text, so that
//! none is rounded through a float on its way into a string or decimal column.

use std::borrow::Cow;

use memchr::memchr2;

/// A value within valid JSON text, without whitespace around it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JsonValue<'a>(&'a str);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JsonKind {
    Null,
    Boolean,
    Number,
    Text,
    List,
    Object,
}

impl<'a> JsonValue<'a> {
    /// Wraps the text of a value, which must be valid JSON.
    pub(crate) fn new(text: &'a str) -> JsonValue<'a> {
        JsonValue(text.trim_ascii())
    }

    /// The source text of the value.
    pub(crate) fn raw(self) -> &'a str {
        self.0
    }

    pub(crate) fn kind(self) -> JsonKind {
        match self.0.as_bytes().first() {
            Some(b'n') | None => JsonKind::Null,
            Some(b't' | b'f') => JsonKind::Boolean,
            Some(b'"') => JsonKind::Text,
            Some(b'[') => JsonKind::List,
            Some(b'{') => JsonKind::Object,
            Some(_) => JsonKind::Number,
        }
    }

    /// The unescaped content of a string; `None` if it contains a lone surrogate.
    pub(crate) fn text(self) -> Option<Cow<'a, str>> {
        let inner = self.0.get(1..self.0.len().saturating_sub(1))?;
        match memchr::memchr(b'\\', inner.as_bytes()) {
            None => Some(Cow::Borrowed(inner)),
            Some(_) => serde_json::from_str(self.0).ok().map(Cow::Owned),
        }
    }

    /// The items of a list.
    pub(crate) fn items(self) -> impl Iterator<Item = JsonValue<'a>> {
        let mut rest = InnerValues::of_container(self.0);
        std::iter::from_fn(move || rest.value())
    }

    /// The keys and values of an object, in order. A key with a lone surrogate is returned still escaped.
    pub(crate) fn fields(self) -> impl Iterator<Item = (Cow<'a, str>, JsonValue<'a>)> {
        let mut rest = InnerValues::of_container(self.0);
        std::iter::from_fn(move || {
            let key = rest.value()?;
            Some((key.text().unwrap_or(Cow::Borrowed(key.0)), rest.value()?))
        })
    }
}

/// The text between the brackets of a list or an object, and the position in it.
struct InnerValues<'a> {
    text: &'a str,
    offset: usize,
}

impl<'a> InnerValues<'a> {
    fn of_container(text: &'a str) -> InnerValues<'a> {
        InnerValues { text: text.get(1..text.len().saturating_sub(1)).unwrap_or_default(), offset: 0 }
    }

    /// The next key or value.
    fn value(&mut self) -> Option<JsonValue<'a>> {
        let bytes = self.text.as_bytes();
        let is_separator = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | b',' | b':');
        let start = self.offset + bytes.get(self.offset..)?.iter().position(|byte| !is_separator(byte))?;
        self.offset = end_of(bytes, start);
        self.text.get(start..self.offset).map(JsonValue)
    }
}

/// The end of the value that begins at `start`.
fn end_of(text: &[u8], start: usize) -> usize {
    let mut offset = start;
    match text.get(start) {
        Some(b'"') => end_of_string(text, start),
        Some(b'[' | b'{') => {
            let mut depth = 0;
            while let Some(byte) = text.get(offset) {
                match byte {
                    b'"' => {
                        offset = end_of_string(text, offset);
                        continue;
                    }
                    b'[' | b'{' => depth += 1,
                    b']' | b'}' => depth -= 1,
                    _ => {}
                }
                offset += 1;
                if depth == 0 {
                    break;
                }
            }
            offset
        }
        _ => {
            let is_end = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | b',' | b':' | b']' | b'}');
            let rest = text.get(start..).unwrap_or_default();
            rest.iter().position(is_end).map_or(text.len(), |length| start + length)
        }
    }
}

/// The end of the string whose opening quote is at `start`.
fn end_of_string(text: &[u8], start: usize) -> usize {
    let mut offset = start + 1;
    while let Some(found) = text.get(offset..).and_then(|rest| memchr2(b'"', b'\\', rest)) {
        offset += found + 1;
        if text.get(offset - 1) == Some(&b'"') {
            return offset;
        }
        // Skips the escaped character, which may be a quote.
        offset += 1;
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Map, Value as Json};

    use super::*;

    /// Any JSON value, with characters in its strings that are hard to split.
    fn json() -> impl Strategy<Value = Json> {
        let text = "[a\"\\\\,:{}\\[\\]\n\u{fc}\u{1f600} ]{0,6}";
        let leaf = prop_oneof![
            Just(Json::Null),
            any::<bool>().prop_map(Json::from),
            any::<i64>().prop_map(Json::from),
            any::<i32>().prop_map(|quarters| Json::from(f64::from(quarters) / 4.0)),
            text.prop_map(Json::from),
        ];
        leaf.prop_recursive(4, 32, 5, move |inner| {
            let objects = prop::collection::vec((text, inner.clone()), 0..5);
            prop_oneof![
                prop::collection::vec(inner, 0..5).prop_map(Json::from),
                objects.prop_map(|fields| Json::Object(Map::from_iter(fields))),
            ]
        })
    }

    fn reassemble(value: JsonValue<'_>) -> Json {
        match value.kind() {
            JsonKind::List => value.items().map(reassemble).collect(),
            JsonKind::Object => value.fields().map(|(key, value)| (key.into_owned(), reassemble(value))).collect(),
            JsonKind::Text => Json::from(value.text().unwrap()),
            _ => serde_json::from_str(value.raw()).unwrap(),
        }
    }

    proptest! {
        #[test]
        fn splitting_and_reassembling_round_trips(json in json()) {
            for raw in [serde_json::to_string(&json).unwrap(), serde_json::to_string_pretty(&json).unwrap()] {
                prop_assert_eq!(reassemble(JsonValue::new(&raw)), json.clone());
            }
        }
    }

    #[test]
    fn a_lone_surrogate_is_not_a_string() {
        assert_eq!(JsonValue::new(r#""\ud83d\ude00""#).text().unwrap(), "\u{1f600}");
        assert_eq!(JsonValue::new(r#""\ud83d""#).text(), None);
        assert_eq!(JsonValue::new(r#"{"\ud83d": 1}"#).fields().next().unwrap().0, r#""\ud83d""#);
    }
}

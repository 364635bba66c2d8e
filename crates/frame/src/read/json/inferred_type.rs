//! Infers the type of a column from its JSON values.
//!
//! ```text
//!  integer of up to 15 digits -> of 64 bits -> of up to 38 digits ─┐
//!                            `-> float ────────────────────────────┤
//!  true or false, list, object ───────────────────────────────────┴─> text, with each value as it is written
//! ```
//!
//! A float cannot represent a long integer exactly, so a column with both is text.

use std::collections::HashMap;

use datafusion::arrow::datatypes::{DataType, Field, Fields};
use serde::{Deserialize, Serialize};

use super::non_finite::is_non_finite;
use super::value::{JsonKind, JsonValue};

/// The largest nesting of lists and objects. Deeper ones become text.
const DEPTH_MAX: usize = 32;

/// The largest number of keys of an object. If there are more, the keys are probably data, and the object becomes text.
pub(super) const KEYS_MAX: usize = 10_000;

/// The common type of the values at one JSON path. List items, and the values of each object key, have their own
/// shapes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) enum JsonShape {
    /// No values but NULLs.
    #[default]
    Nothing,
    Boolean,
    /// Whole numbers of up to 15 digits, which floats represent exactly.
    Short,
    /// Whole numbers of 64 bits.
    Integer,
    /// Whole numbers of up to 38 digits.
    Long,
    Float,
    /// Strings, or values that have no other common type.
    Text,
    List(Box<JsonShape>),
    Object(ObjectShape),
    /// Only the strings that stand for NaN and the infinities.
    NonFinite,
}

impl JsonShape {
    /// Adds a value.
    pub(super) fn observe(&mut self, value: JsonValue<'_>) {
        self.observe_at(value, 0);
    }

    fn observe_at(&mut self, value: JsonValue<'_>, depth: usize) {
        match (&mut *self, value.kind()) {
            (JsonShape::Text, _) | (_, JsonKind::Null) => return,
            (JsonShape::List(shape), JsonKind::List) => {
                value.items().for_each(|item| shape.observe_at(item, depth + 1));
                return;
            }
            (JsonShape::Object(keys), JsonKind::Object) => {
                keys.observe(value, depth + 1);
                if keys.len() <= KEYS_MAX || depth == 0 {
                    return;
                }
            }
            (JsonShape::Nothing, JsonKind::List) if depth < DEPTH_MAX => {
                *self = JsonShape::List(Box::default());
                return self.observe_at(value, depth);
            }
            (JsonShape::Nothing, JsonKind::Object) if depth < DEPTH_MAX => {
                *self = JsonShape::Object(ObjectShape::default());
                return self.observe_at(value, depth);
            }
            (_, JsonKind::Boolean) => return self.widen(JsonShape::Boolean),
            (_, JsonKind::Number) => return self.widen(number_shape(value.raw())),
            (_, JsonKind::Text) if is_non_finite(value) => return self.widen(JsonShape::NonFinite),
            (_, JsonKind::Text | JsonKind::List | JsonKind::Object) => {}
        }
        *self = JsonShape::Text;
    }

    /// Adds the values of another shape.
    pub(super) fn widen(&mut self, other: JsonShape) {
        match (&mut *self, other) {
            (_, JsonShape::Nothing) | (JsonShape::Text, _) => {}
            (JsonShape::Nothing, other) => *self = other,
            (JsonShape::List(current), JsonShape::List(other)) => current.widen_within(*other),
            (JsonShape::Object(current), JsonShape::Object(other)) => current.widen(other),
            (current, other) if *current == other => {}
            (JsonShape::Short, other @ (JsonShape::Integer | JsonShape::Long | JsonShape::Float)) => *self = other,
            (JsonShape::Integer | JsonShape::Long | JsonShape::Float, JsonShape::Short)
            | (JsonShape::Long, JsonShape::Integer) => {}
            (JsonShape::Integer, JsonShape::Long) => *self = JsonShape::Long,
            (JsonShape::NonFinite, JsonShape::Short | JsonShape::Float)
            | (JsonShape::Short | JsonShape::Float, JsonShape::NonFinite) => *self = JsonShape::Float,
            _ => *self = JsonShape::Text,
        }
    }

    /// Like [`widen`](JsonShape::widen), for values within a list or an object.
    fn widen_within(&mut self, other: JsonShape) {
        self.widen(other);
        if matches!(self, JsonShape::Object(keys) if keys.len() > KEYS_MAX) {
            *self = JsonShape::Text;
        }
    }

    /// The number of different keys, if the values are objects.
    pub(super) fn keys(&self) -> usize {
        if let JsonShape::Object(keys) = self { keys.len() } else { 0 }
    }

    /// The columns of a table whose records have this shape.
    pub(super) fn fields(&self, is_fully_sampled: bool) -> Fields {
        if let JsonShape::Object(keys) = self { keys.fields(is_fully_sampled) } else { Fields::empty() }
    }

    /// The Arrow type. A column without values is `Null` if all records were sampled (`is_fully_sampled`), and
    /// otherwise a string, which can hold any later value.
    pub(super) fn data_type(&self, is_fully_sampled: bool) -> DataType {
        match self {
            JsonShape::Nothing if is_fully_sampled => DataType::Null,
            JsonShape::NonFinite if is_fully_sampled => DataType::Float64,
            JsonShape::Nothing | JsonShape::NonFinite | JsonShape::Text => DataType::Utf8,
            JsonShape::Boolean => DataType::Boolean,
            JsonShape::Short | JsonShape::Integer => DataType::Int64,
            JsonShape::Long => DataType::Decimal128(38, 0),
            JsonShape::Float => DataType::Float64,
            JsonShape::List(items) => DataType::new_list(items.data_type(is_fully_sampled), true),
            JsonShape::Object(keys) => DataType::Struct(keys.fields(is_fully_sampled)),
        }
    }
}

fn number_shape(raw: &str) -> JsonShape {
    let digits = raw.strip_prefix('-').unwrap_or(raw);
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return JsonShape::Float;
    }
    match digits.len() {
        0..=15 => JsonShape::Short,
        16..=38 if raw.parse::<i64>().is_err() => JsonShape::Long,
        16..=38 => JsonShape::Integer,
        // No numeric type can represent it.
        _ => JsonShape::Text,
    }
}

/// The keys of objects in order of first appearance, with the shapes of their values.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ObjectShape {
    shapes: Vec<(String, JsonShape)>,
    /// The index of each key, filled when it is first needed.
    #[serde(skip)]
    key_indices: HashMap<String, usize>,
}

impl PartialEq for ObjectShape {
    fn eq(&self, other: &ObjectShape) -> bool {
        self.shapes == other.shapes
    }
}

impl ObjectShape {
    fn len(&self) -> usize {
        self.shapes.len()
    }

    fn fields(&self, is_fully_sampled: bool) -> Fields {
        self.shapes.iter().map(|(key, shape)| Field::new(key, shape.data_type(is_fully_sampled), true)).collect()
    }

    fn observe(&mut self, object: JsonValue<'_>, depth: usize) {
        for (number, (key, value)) in object.fields().enumerate() {
            self.shape_of(&key, number).observe_at(value, depth);
        }
    }

    fn widen(&mut self, other: ObjectShape) {
        for (number, (key, shape)) in other.shapes.into_iter().enumerate() {
            self.shape_of(&key, number).widen_within(shape);
        }
    }

    /// The shape of a key's values. `index_hint` is the key's index in most objects.
    fn shape_of(&mut self, key: &str, index_hint: usize) -> &mut JsonShape {
        let index = match self.shapes.get(index_hint) {
            Some((name, _)) if name == key => index_hint,
            _ => self.index_of(key),
        };
        &mut self.shapes[index].1
    }

    fn index_of(&mut self, key: &str) -> usize {
        if self.key_indices.len() != self.shapes.len() {
            self.key_indices = self.shapes.iter().enumerate().map(|(index, (key, _))| (key.clone(), index)).collect();
        }
        if let Some(index) = self.key_indices.get(key) {
            return *index;
        }
        self.key_indices.insert(key.to_owned(), self.shapes.len());
        self.shapes.push((key.to_owned(), JsonShape::Nothing));
        self.shapes.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape_of_values(values: &[&str]) -> JsonShape {
        let mut shape = JsonShape::default();
        values.iter().for_each(|value| shape.observe(JsonValue::new(value)));
        shape
    }

    fn type_of(values: &[&str]) -> String {
        let all = shape_of_values(values).data_type(true).to_string();
        // The order of the values, and their division among workers, do not matter.
        let mut merged = JsonShape::default();
        values.iter().rev().for_each(|value| merged.widen(shape_of_values(&[value])));
        assert_eq!(all, merged.data_type(true).to_string(), "{values:?}");
        all
    }

    #[test]
    fn a_column_is_as_wide_as_its_widest_value() {
        assert_eq!(type_of(&["null"]), "Null");
        assert_eq!(type_of(&["1", "null", "-9223372036854775808"]), "Int64");
        assert_eq!(type_of(&["1", "9223372036854775808"]), "Decimal128(38, 0)");
        assert_eq!(type_of(&["1", "2.75"]), "Float64");
        assert_eq!(type_of(&["1e3"]), "Float64");
        assert_eq!(type_of(&["1", "\"NaN\"", "\"-Infinity\""]), "Float64");
        assert_eq!(type_of(&["\"NaN\"", "\"Nan\""]), "Utf8");
        // Text keeps all digits.
        assert_eq!(type_of(&["9007199254740993", "0.5"]), "Utf8");
        assert_eq!(type_of(&["true", "false"]), "Boolean");
        for mixed in [["1", "\"1\""], ["true", "1"], ["[1]", "1"], ["{}", "[]"], ["{\"a\": 1}", "\"a\""]] {
            assert_eq!(type_of(&mixed), "Utf8");
        }
        assert_eq!(type_of(&[&"9".repeat(39)]), "Utf8");
    }

    #[test]
    fn lists_and_objects_are_widened_item_by_item_and_key_by_key() {
        assert_eq!(type_of(&["[]", "[1, null]", "[2.5]"]), "List(Float64)");
        let object = shape_of_values(&[r#"{"a": 1, "b": {"c": []}}"#, r#"{"d": "x", "b": {"c": [true]}, "a": 2.5}"#]);
        let expected = DataType::Struct(Fields::from(vec![
            Field::new("a", DataType::Float64, true),
            Field::new(
                "b",
                DataType::Struct(vec![Field::new("c", DataType::new_list(DataType::Boolean, true), true)].into()),
                true,
            ),
            Field::new("d", DataType::Utf8, true),
        ]));
        assert_eq!(object.data_type(true), expected);
    }

    #[test]
    fn an_all_null_sample_gives_a_string_column() {
        assert_eq!(shape_of_values(&["null"]).data_type(false), DataType::Utf8);
        assert_eq!(shape_of_values(&["[]"]).data_type(false), DataType::new_list(DataType::Utf8, true));
    }

    #[test]
    fn objects_with_data_for_keys_and_deep_values_are_text() {
        let many = (0..=KEYS_MAX).map(|key| format!("\"{key}\": 1")).collect::<Vec<_>>().join(",");
        let record = format!("{{\"ids\": {{{many}}}}}");
        assert_eq!(shape_of_values(&[&record]).data_type(true), shape_of_values(&[r#"{"ids": ""}"#]).data_type(true));
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        assert!(shape_of_values(&[&deep]).data_type(true).to_string().contains("Utf8"));
    }
}

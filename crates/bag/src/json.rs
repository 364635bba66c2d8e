//! JSON values as items.

use std::borrow::Cow;
use std::fmt;
use std::ops::{Deref, DerefMut};

use serde::de::{Deserializer, Error as _};
use serde::ser::{Error as _, Serializer};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A JSON value that can be sent between tasks, encoded as text. A [`serde_json::Value`] cannot be, since the binary
/// encoding is not self-describing. Human-readable formats serialize a `Json` as the value itself.
///
/// ```
/// use starling_bag::Json;
///
/// let json = Json(serde_json::json!({"name": "Ada", "age": 36}));
/// assert_eq!(json["name"], "Ada");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Json(pub Value);

impl Deref for Json {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.0
    }
}

impl DerefMut for Json {
    fn deref_mut(&mut self) -> &mut Value {
        &mut self.0
    }
}

impl From<Value> for Json {
    fn from(value: Value) -> Json {
        Json(value)
    }
}

impl From<Json> for Value {
    fn from(json: Json) -> Value {
        json.0
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return self.0.serialize(serializer);
        }
        let mut value = Cow::Borrowed(&self.0);
        if !is_sorted(&value) {
            value.to_mut().sort_all_objects();
        }
        serializer.serialize_str(&serde_json::to_string(&*value).map_err(S::Error::custom)?)
    }
}

/// True if the fields of all objects are in order. They may not be if a crate of the program has turned on
/// `preserve_order` of `serde_json`. Equal values need equal encodings, since these are compared as keys.
fn is_sorted(value: &Value) -> bool {
    match value {
        Value::Array(values) => values.iter().all(is_sorted),
        Value::Object(fields) => fields.keys().is_sorted() && fields.values().all(is_sorted),
        _ => true,
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Json, D::Error> {
        if deserializer.is_human_readable() {
            return Value::deserialize(deserializer).map(Json);
        }
        let text = Cow::<'de, str>::deserialize(deserializer)?;
        serde_json::from_str(&text).map(Json).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_json_value_travels_as_text_and_is_itself_in_json() {
        let json = Json(serde_json::json!({"a": [1, null, "é"], "b": {"c": 1.5}}));
        let bytes = postcard::to_stdvec(&(json.clone(), 7)).unwrap();
        assert_eq!(postcard::from_bytes::<(Json, i32)>(&bytes).unwrap(), (json.clone(), 7));
        let text = serde_json::to_string(&json).unwrap();
        assert_eq!(text, r#"{"a":[1,null,"é"],"b":{"c":1.5}}"#);
        assert_eq!(serde_json::from_str::<Json>(&text).unwrap(), json);
    }

    #[test]
    fn equal_values_have_equal_encodings_whatever_the_order_of_their_fields() {
        let encoded = |text: &str| postcard::to_stdvec(&serde_json::from_str::<Json>(text).unwrap()).unwrap();
        assert_eq!(encoded(r#"{"b": 2, "a": 1}"#), encoded(r#"{"a":1,"b":2}"#));
    }
}

//! Shows CBOR as JSON. What JSON lacks becomes a string, and the rest of the value stays readable.

use ciborium::Value as Cbor;
use serde_json::{Map, Number, Value};

/// The tags of integers beyond 64 bits, from RFC 8949.
const POSITIVE_BIGNUM: u64 = 2;
const NEGATIVE_BIGNUM: u64 = 3;

pub(crate) fn json_of(value: &Cbor) -> Value {
    match value {
        Cbor::Null => Value::Null,
        Cbor::Bool(flag) => Value::Bool(*flag),
        Cbor::Text(text) => text.as_str().into(),
        Cbor::Bytes(bytes) => bytes.as_slice().into(),
        Cbor::Integer(integer) => {
            let integer = i128::from(*integer);
            Number::from_i128(integer).map_or_else(|| integer.to_string().into(), Value::Number)
        }
        Cbor::Float(float) => Number::from_f64(*float).map_or_else(|| float.to_string().into(), Value::Number),
        Cbor::Tag(POSITIVE_BIGNUM, _) if let Ok(integer) = value.deserialized::<u128>() => integer.to_string().into(),
        Cbor::Tag(NEGATIVE_BIGNUM, _) if let Ok(integer) = value.deserialized::<i128>() => integer.to_string().into(),
        Cbor::Tag(tag, content) => serde_json::json!({ "tag": tag, "value": json_of(content) }),
        Cbor::Array(elements) => elements.iter().map(json_of).collect(),
        Cbor::Map(entries) => json_of_map(entries),
        other => format!("{other:?}").into(),
    }
}

/// A key that is not a string is written as its JSON. If two keys then look alike, the map becomes a list of pairs.
fn json_of_map(entries: &[(Cbor, Cbor)]) -> Value {
    let pairs: Vec<[Value; 2]> = entries.iter().map(|(key, value)| [json_of(key), json_of(value)]).collect();
    let mut object = Map::new();
    for [key, value] in &pairs {
        object.insert(key.as_str().map_or_else(|| key.to_string(), str::to_owned), value.clone());
    }
    if object.len() == pairs.len() { object.into() } else { pairs.into() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    fn shown(value: impl serde::Serialize) -> Value {
        let mut bytes = Vec::new();
        ciborium::into_writer(&value, &mut bytes).unwrap();
        json_of(&ciborium::from_reader(&bytes[..]).unwrap())
    }

    #[test]
    fn values_that_json_lacks_stay_readable() {
        assert_eq!(shown(BTreeMap::from([((1, 2), 3)])), json!({ "[1,2]": 3 }));
        assert_eq!(shown((u128::MAX, i128::MIN, 7_u128)), json!([u128::MAX.to_string(), i128::MIN.to_string(), 7]));
        assert_eq!(shown([f64::INFINITY, f64::NAN, 0.5]), json!(["inf", "NaN", 0.5]));
        assert_eq!(shown(BTreeMap::from([(None, 1), (Some("null"), 2)])), json!([[null, 1], ["null", 2]]));
    }
}

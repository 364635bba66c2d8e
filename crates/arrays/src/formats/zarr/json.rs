//! JSON as Python writes it, with the bare words `NaN`, `Infinity` and `-Infinity`.

use serde_json::{Map, Value};
use starling_files::blobs;

use crate::error::ArrayError;
use crate::formats::errors::file_error;

const NON_FINITE: [&str; 3] = ["NaN", "Infinity", "-Infinity"];

/// The prefix of strings that stand for bare words while a file is edited.
const BARE_PREFIX: &str = "\\u0000bare ";

/// The object in a file; `None` if there is no such file. Bare words become strings, as in Zarr's fill values.
pub(crate) fn read_object(name: &str) -> Result<Option<Map<String, Value>>, ArrayError> {
    read_with_prefix(name, "")
}

/// As [`read_object`], for an object that goes to [`write_edited`], which restores its bare words.
pub(crate) fn read_for_edit(name: &str) -> Result<Option<Map<String, Value>>, ArrayError> {
    read_with_prefix(name, BARE_PREFIX)
}

pub(crate) fn write_edited(name: &str, json: &Value) -> Result<(), ArrayError> {
    let restore = |text: String, word: &str| text.replace(&format!("\"{BARE_PREFIX}{word}\""), word);
    Ok(blobs::write(name, NON_FINITE.into_iter().fold(format!("{json:#}"), restore).into())?)
}

fn read_with_prefix(name: &str, prefix: &str) -> Result<Option<Map<String, Value>>, ArrayError> {
    let Some(bytes) = blobs::read(name, None)? else { return Ok(None) };
    let corrupt = |error: serde_json::Error| file_error(name, format!("the file is damaged: {error}; copy it again"));
    serde_json::from_slice(&quote_non_finite(&bytes, prefix)).map(Some).map_err(corrupt)
}

/// Turns the bare words into strings that begin with `prefix`.
pub(super) fn quote_non_finite(mut text: &[u8], prefix: &str) -> Vec<u8> {
    let mut valid = Vec::with_capacity(text.len());
    let (mut is_in_string, mut is_escaped) = (false, false);
    while let [byte, rest @ ..] = text {
        if !is_in_string && let Some(word) = NON_FINITE.iter().find(|word| text.starts_with(word.as_bytes())) {
            valid.extend_from_slice(format!("\"{prefix}{word}\"").as_bytes());
            text = &text[word.len()..];
            continue;
        }
        is_in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        valid.push(*byte);
        text = rest;
    }
    valid
}

/// A float as a number, or as a string if it is not finite.
pub(super) fn float_value(float: f64) -> Value {
    match float {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ if float.is_nan() => "NaN".into(),
        _ => float.into(),
    }
}

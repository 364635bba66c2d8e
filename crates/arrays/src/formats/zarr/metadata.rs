//! The JSON files that describe Zarr arrays and groups.
//!
//! ```text
//! version 3:   zarr.json
//! version 2:   .zarray or .zgroup, and .zattrs with the attributes
//! ```

use serde_json::{Map, Value, json};
use starling_files::blobs;
use starling_kernels::{DType, Kind};

use super::options::{ZarrCompression, ZarrOptions, ZarrVersion};
use crate::error::ArrayError;
use crate::formats::errors::refused;
use crate::formats::npy::header::code;

/// The content of a folder or of a part of a store.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// An array with this description, which is JSON without the user's attributes.
    Array(String),
    Group(ZarrVersion),
    /// Neither an array nor a group.
    Nothing,
}

/// Looks into a folder.
pub(crate) fn look(root: &str) -> Result<Found, ArrayError> {
    if let Some(mut json) = object(&format!("{root}/zarr.json"))? {
        json.remove("attributes");
        return match json.get("node_type").and_then(Value::as_str) {
            Some("array") => Ok(Found::Array(Value::Object(json).to_string())),
            Some("group") => Ok(Found::Group(ZarrVersion::V3)),
            _ => Err(refused(&format!("{root}/zarr.json"), "it describes neither an array nor a group")),
        };
    }
    if let Some(json) = object(&format!("{root}/.zarray"))? {
        return Ok(Found::Array(Value::Object(json).to_string()));
    }
    let is_group = blobs::size(&format!("{root}/.zgroup"))?.is_some();
    Ok(if is_group { Found::Group(ZarrVersion::V2) } else { Found::Nothing })
}

/// The attributes of an array or group, as JSON; `None` if there is neither.
pub(crate) fn attributes(root: &str) -> Result<Option<String>, ArrayError> {
    if let Some(mut json) = object(&format!("{root}/zarr.json"))? {
        let attributes = json.remove("attributes").unwrap_or_else(|| json!({}));
        return Ok(Some(attributes.to_string()));
    }
    if let Some(attributes) = object(&format!("{root}/.zattrs"))? {
        return Ok(Some(Value::Object(attributes).to_string()));
    }
    Ok(if look(root)? == Found::Nothing { None } else { Some("{}".to_owned()) })
}

/// The object in a JSON file; `None` if there is no such file.
fn object(name: &str) -> Result<Option<Map<String, Value>>, ArrayError> {
    let Some(bytes) = blobs::read(name, None)? else { return Ok(None) };
    let damaged = |error: serde_json::Error| refused(name, format!("the file is damaged: {error}; copy it again"));
    serde_json::from_slice(&bytes).map(Some).map_err(damaged)
}

/// A new file that describes something: its name, and its text.
pub(crate) type Described = (String, String);

/// The description of a new array, without its attributes.
pub(crate) fn array(dtype: DType, shape: &[usize], chunk: &[usize], options: &ZarrOptions) -> Value {
    let zero = match dtype.kind() {
        Kind::Bool => json!(false),
        Kind::Signed | Kind::Unsigned => json!(0),
        Kind::Float => json!(0.0),
        Kind::Complex => json!([0.0, 0.0]),
    };
    match options.version {
        ZarrVersion::V3 => {
            let codec = |name: &str, configuration: Value| json!({ "name": name, "configuration": configuration });
            let mut codecs = vec![codec("bytes", json!({ "endian": "little" }))];
            match options.compression {
                ZarrCompression::None => {}
                ZarrCompression::Gzip { level } => codecs.push(codec("gzip", json!({ "level": level }))),
                ZarrCompression::Zstd { level } => {
                    codecs.push(codec("zstd", json!({ "level": level, "checksum": true })));
                }
            }
            json!({
                "zarr_format": 3,
                "node_type": "array",
                "shape": shape,
                "data_type": dtype.name(),
                "chunk_grid": codec("regular", json!({ "chunk_shape": chunk })),
                "chunk_key_encoding": codec("default", json!({ "separator": "/" })),
                "fill_value": zero,
                "codecs": codecs,
            })
        }
        ZarrVersion::V2 => {
            let compressor = match options.compression {
                ZarrCompression::None => Value::Null,
                ZarrCompression::Gzip { level } => json!({ "id": "gzip", "level": level }),
                ZarrCompression::Zstd { level } => json!({ "id": "zstd", "level": level }),
            };
            let order = if dtype.nbytes() == 1 { '|' } else { '<' };
            json!({
                "zarr_format": 2,
                "shape": shape,
                "chunks": chunk,
                "dtype": format!("{order}{}", code(dtype)),
                "compressor": compressor,
                "fill_value": zero,
                "order": "C",
                "filters": null,
                "dimension_separator": ".",
            })
        }
    }
}

/// The files of a new array with this description. The last one makes it an array.
pub(crate) fn array_files(mut array: Value, options: &ZarrOptions) -> Vec<Described> {
    let attributes = Value::Object(options.attributes.clone());
    match options.version {
        ZarrVersion::V3 => {
            array["attributes"] = attributes;
            vec![("zarr.json".to_owned(), format!("{array:#}"))]
        }
        ZarrVersion::V2 => {
            vec![(".zattrs".to_owned(), format!("{attributes:#}")), (".zarray".to_owned(), format!("{array:#}"))]
        }
    }
}

/// The file of a new group.
pub(crate) fn group_file(version: ZarrVersion) -> Described {
    match version {
        ZarrVersion::V3 => {
            let group = json!({ "zarr_format": 3, "node_type": "group", "attributes": {} });
            ("zarr.json".to_owned(), format!("{group:#}"))
        }
        ZarrVersion::V2 => (".zgroup".to_owned(), format!("{:#}", json!({ "zarr_format": 2 }))),
    }
}

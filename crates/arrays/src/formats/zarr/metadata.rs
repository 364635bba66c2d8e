//! The JSON metadata of Zarr arrays and groups.
//!
//! ```text
//! version 3:   zarr.json
//! version 2:   .zarray or .zgroup, and .zattrs with the attributes
//! ```

use serde_json::{Map, Value, json};
use starling_files::blobs;
use starling_kernels::{DType, Scalar};

use super::fill_value::{FILL_VALUE, decode_float, parse_element, to_attribute, to_metadata};
use super::json::{float_value, read_object};
use super::options::{ZarrCompression, ZarrOptions, ZarrVersion};
use super::variable::{DIMENSIONS, default_dimensions};
use crate::error::ArrayError;
use crate::formats::errors::file_error;
use crate::formats::npy::header::code;

/// The kind of Zarr node in a directory or under a store prefix.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ZarrNode {
    /// An array, with its JSON metadata but without the user's attributes.
    Array(String),
    Group(ZarrVersion),
    /// Neither an array nor a group.
    Nothing,
}

/// Detects the kind of node in a directory.
pub(crate) fn inspect_directory(root: &str) -> Result<ZarrNode, ArrayError> {
    if let Some(mut json) = read_object(&format!("{root}/zarr.json"))? {
        json.remove("attributes");
        return match json.get("node_type").and_then(Value::as_str) {
            Some("array") => Ok(ZarrNode::Array(Value::Object(json).to_string())),
            Some("group") => Ok(ZarrNode::Group(ZarrVersion::V3)),
            _ => Err(file_error(&format!("{root}/zarr.json"), "it describes neither an array nor a group")),
        };
    }
    if let Some(json) = read_object(&format!("{root}/.zarray"))? {
        return Ok(ZarrNode::Array(Value::Object(json).to_string()));
    }
    let is_group = blobs::size(&format!("{root}/.zgroup"))?.is_some();
    Ok(if is_group { ZarrNode::Group(ZarrVersion::V2) } else { ZarrNode::Nothing })
}

/// The attributes of an array or group; `None` if there is neither.
pub(crate) fn attributes(root: &str) -> Result<Option<Map<String, Value>>, ArrayError> {
    if let Some(mut json) = read_object(&format!("{root}/zarr.json"))? {
        let Some(Value::Object(mut attributes)) = json.remove("attributes") else { return Ok(Some(Map::new())) };
        if let Some(fill) = attributes.get_mut(FILL_VALUE)
            && let Some(float) = fill.as_str().and_then(decode_float)
        {
            *fill = float_value(float);
        }
        return Ok(Some(attributes));
    }
    if let Some(attributes) = read_object(&format!("{root}/.zattrs"))? {
        return Ok(Some(attributes));
    }
    Ok((inspect_directory(root)? != ZarrNode::Nothing).then(Map::new))
}

/// As [`attributes`], without the names of dimensions that an array got by default.
pub(crate) fn user_attributes(root: &str) -> Result<Option<Map<String, Value>>, ArrayError> {
    let Some(mut attributes) = attributes(root)? else { return Ok(None) };
    if let Some(names) = attributes.get(DIMENSIONS)
        && let Some(shape) = read_object(&format!("{root}/.zarray"))?.and_then(|mut array| array.remove("shape"))
        && serde_json::from_value(shape).is_ok_and(|shape: Vec<usize>| *names == json!(default_dimensions(&shape)))
    {
        attributes.remove(DIMENSIONS);
    }
    Ok(Some(attributes))
}

/// A metadata file to write: its name and contents.
pub(crate) type MetadataFile = (String, String);

/// The metadata of a new array, without its attributes.
pub(crate) fn array(dtype: DType, shape: &[usize], chunk: &[usize], options: &ZarrOptions) -> Value {
    let missing = missing_element(dtype, options);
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
                "fill_value": to_metadata(missing.unwrap_or(Scalar::new(false).cast(dtype))),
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
                "fill_value": missing.map(to_metadata),
                "order": "C",
                "filters": null,
                "dimension_separator": ".",
            })
        }
    }
}

/// The value that marks missing elements of a new array.
fn missing_element(dtype: DType, options: &ZarrOptions) -> Option<Scalar> {
    parse_element(options.attributes.get(FILL_VALUE)?, dtype)
}

/// The metadata files of a new array. Writing the last one commits the array.
pub(crate) fn array_files(
    mut array: Value,
    dtype: DType,
    dimensions: &[String],
    options: &ZarrOptions,
) -> Vec<MetadataFile> {
    let mut attributes = options.attributes.clone();
    let missing = missing_element(dtype, options);
    if missing.is_none()
        && let Some(value) = attributes.remove(FILL_VALUE)
    {
        tracing::warn!("the attribute {FILL_VALUE} is not written, since {value} is not a value of {dtype}");
    }
    let mut attributes = Value::Object(attributes);
    match options.version {
        ZarrVersion::V3 => {
            if let Some(missing) = missing {
                attributes[FILL_VALUE] = to_attribute(missing);
            }
            array["dimension_names"] = json!(dimensions);
            array["attributes"] = attributes;
            vec![("zarr.json".to_owned(), format!("{array:#}"))]
        }
        ZarrVersion::V2 => {
            attributes[DIMENSIONS] = json!(dimensions);
            vec![(".zattrs".to_owned(), format!("{attributes:#}")), (".zarray".to_owned(), format!("{array:#}"))]
        }
    }
}

/// The metadata file of a new group.
pub(crate) fn group_file(version: ZarrVersion) -> MetadataFile {
    match version {
        ZarrVersion::V3 => {
            let group = json!({ "zarr_format": 3, "node_type": "group", "attributes": {} });
            ("zarr.json".to_owned(), format!("{group:#}"))
        }
        ZarrVersion::V2 => (".zgroup".to_owned(), format!("{:#}", json!({ "zarr_format": 2 }))),
    }
}

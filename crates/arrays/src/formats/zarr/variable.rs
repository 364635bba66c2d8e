//! A Zarr array as xarray sees it: a variable with names of dimensions, attributes and an encoding.

use serde_json::{Map, Value};

use super::fill_value::FILL_VALUE;

/// The attribute with the names of the dimensions in version 2.
pub(super) const DIMENSIONS: &str = "_ARRAY_DIMENSIONS";

const ENCODING: [&str; 5] = [FILL_VALUE, "missing_value", "scale_factor", "add_offset", "_Unsigned"];

/// The result of [`zarr_variable`](crate::files::zarr_variable).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZarrVariable {
    /// The name of each axis. Axis 0 of length 100 is `dim_0_100` if the store has no name for it.
    pub dimensions: Vec<String>,
    /// The attributes without those of `encoding`, so that they can be written with decoded values.
    pub attributes: Map<String, Value>,
    /// Those of `_FillValue`, `missing_value`, `scale_factor`, `add_offset` and `_Unsigned` that the array has. To
    /// write values that were not decoded, add these to the attributes.
    pub encoding: Map<String, Value>,
}

impl ZarrVariable {
    pub(super) fn new(array: &Value, shape: &[usize], mut attributes: Map<String, Value>) -> ZarrVariable {
        let attribute_dimensions = attributes.remove(DIMENSIONS);
        let fill = &array["fill_value"];
        // Writers other than xarray default to a fill value of 0, which does not mark missing data.
        if array["zarr_format"] == 2 && !fill.is_null() && (attribute_dimensions.is_some() || !is_zero(fill)) {
            attributes.insert(FILL_VALUE.to_owned(), fill.clone());
        }
        let names = array.get("dimension_names").or(attribute_dimensions.as_ref()).unwrap_or(&Value::Null);
        let name = |(axis, default): (usize, String)| names[axis].as_str().map_or(default, str::to_owned);
        let dimensions = default_dimensions(shape).into_iter().enumerate().map(name).collect();
        let (encoding, attributes) = attributes.into_iter().partition(|(name, _)| ENCODING.contains(&name.as_str()));
        ZarrVariable { dimensions, attributes, encoding }
    }
}

fn is_zero(fill: &Value) -> bool {
    *fill == 0.0 || *fill == false || fill.as_array().is_some_and(|parts| parts.iter().all(is_zero))
}

/// The default names include the lengths, since xarray rejects a group in which one name has two lengths.
pub(super) fn default_dimensions(shape: &[usize]) -> Vec<String> {
    shape.iter().enumerate().map(|(axis, len)| format!("dim_{axis}_{len}")).collect()
}

/// The dimension names of a new array without explicit ones: from its attributes, or else the defaults.
pub(crate) fn implied_dimensions(shape: &[usize], attributes: &Map<String, Value>) -> Vec<String> {
    if let Some(declared) = attributes.get(DIMENSIONS) {
        match serde_json::from_value::<Vec<String>>(declared.clone()) {
            Ok(names) if names.len() == shape.len() => return names,
            _ => {
                tracing::warn!(
                    "the attribute {DIMENSIONS} is ignored, since {declared} does not fit the shape {shape:?}"
                )
            }
        }
    }
    default_dimensions(shape)
}

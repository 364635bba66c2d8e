//! The options for reading and writing Zarr arrays.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A version of the Zarr format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ZarrVersion {
    /// Version 2, which older readers need.
    V2,
    /// Version 3.
    #[default]
    V3,
}

/// The compression of a new Zarr array's chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZarrCompression {
    /// No compression.
    None,
    /// gzip, with a level from 0 to 9.
    Gzip {
        /// The level.
        level: u32,
    },
    /// Zstandard, with a level up to 22.
    Zstd {
        /// The level. Higher ones take longer, and give smaller files.
        level: i32,
    },
}

impl Default for ZarrCompression {
    fn default() -> ZarrCompression {
        ZarrCompression::Zstd { level: 3 }
    }
}

/// Options of [`to_zarr`](crate::AnyArray::to_zarr).
///
/// ```
/// use starling_arrays::files::{ZarrOptions, ZarrVersion};
///
/// let options = ZarrOptions { chunks: Some(vec![1, 721, 0]), version: ZarrVersion::V2, ..ZarrOptions::default() };
/// ```
#[derive(Clone, Debug, Default)]
pub struct ZarrOptions {
    /// The shape of the stored chunks; 0 means the whole axis. It defaults to the array's blocks, if they are regular
    /// and not very large.
    pub chunks: Option<Vec<usize>>,
    /// The version of the format.
    pub version: ZarrVersion,
    /// The compression of the chunks.
    pub compression: ZarrCompression,
    /// True to replace an existing array.
    pub overwrite: bool,
    /// The user's attributes of the array. `_FillValue` names the value of missing elements, and is stored as xarray
    /// expects it. No attribute changes the elements that are written.
    pub attributes: Map<String, Value>,
}

/// Options of [`from_zarr_with`](crate::Array::from_zarr_with).
#[derive(Clone, Debug, Default)]
pub struct ZarrReadOptions {
    pub(crate) mask_and_scale: Option<bool>,
}

impl ZarrReadOptions {
    /// With `true`, elements are decoded as in xarray: those equal to `_FillValue` or `missing_value` become NaN, and
    /// the others `element * scale_factor + add_offset`. With `false` they stay as they are stored. Without this call
    /// an array with such an encoding is refused.
    ///
    /// Scaled elements are `f64`, but floats whose `_FillValue` is NaN keep their type. Integers that are only
    /// masked are `f32` up to 16 bits, and `f64` above.
    #[must_use]
    pub fn mask_and_scale(mut self, decodes: bool) -> ZarrReadOptions {
        self.mask_and_scale = Some(decodes);
        self
    }
}

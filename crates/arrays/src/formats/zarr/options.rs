//! The options of a new Zarr array.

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
    /// The shape of the stored chunks; 0 stands for the whole axis. By default they are the array's blocks, as far as
    /// these are regular and not very large.
    pub chunks: Option<Vec<usize>>,
    /// The version of the format.
    pub version: ZarrVersion,
    /// The compression of the chunks.
    pub compression: ZarrCompression,
    /// True to replace an array that is at this place.
    pub overwrite: bool,
    /// The user's attributes of the array.
    pub attributes: Map<String, Value>,
}

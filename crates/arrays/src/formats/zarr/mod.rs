//! The Zarr format: JSON metadata, and one file per chunk.

pub(crate) mod fill_value;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
pub(crate) mod json;
pub(crate) mod metadata;
pub(crate) mod options;
pub(crate) mod source;
pub(crate) mod store;
pub(crate) mod variable;

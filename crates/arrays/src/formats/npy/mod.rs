//! The `.npy` format: a header, followed by the raw elements.

#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
pub(crate) mod header;
pub(crate) mod runs;
pub(crate) mod source;

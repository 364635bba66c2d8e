//! NumPy's format `.npy`: a header, and the elements behind it.

#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
pub(crate) mod header;
pub(crate) mod runs;
pub(crate) mod source;

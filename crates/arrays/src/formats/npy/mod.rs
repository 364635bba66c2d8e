//! NumPy's format `.npy`: a header, and the elements behind it.

pub(crate) mod header;
pub(crate) mod runs;
pub(crate) mod source;

//! Where the values of options come from, and how they are parsed.

pub(crate) mod dask_settings;
pub(crate) mod environment;
pub(crate) mod file;
pub(crate) mod parse;

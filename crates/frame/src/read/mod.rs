//! Tables over files (`tables`), and the readers of their formats.

pub(crate) mod bad_files;
pub mod csv;
pub(crate) mod decompress;
pub(crate) mod hive;
pub(crate) mod json;
pub(crate) mod named_casts;
pub(crate) mod parquet_adapter;
pub(crate) mod parquet_scan;
pub(crate) mod skipped_rows;
pub(crate) mod tables;
pub(crate) mod utf8;

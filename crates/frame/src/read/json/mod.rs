//! JSON files as tables, with all values as they are in the files, however late they come.
//!
//! [`infer`] infers the columns, each with the type of its widest value (`inferred_type`). [`source`] reads the rows. A value or
//! key that does not fit, because a large file was only sampled or because of a given schema, is an error with file,
//! line and value. Nothing is changed to fit.
//!
//! `serde_json` validates the text and finds the end of each record (`records`). The record is then split without
//! decoding (`value`), and its values go straight into Arrow columns (`columns`). Records that are broken or do not fit
//! can be skipped. The client then logs their number, and the error in the first.

mod arrow_fallback;
mod columns;
mod encoding;
mod error;
mod format;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod infer;
mod inferred_type;
mod layout;
mod mismatch;
mod non_finite;
mod reader;
mod records;
mod repair;
mod sink;
mod source;
#[cfg(test)]
mod tests;
mod value;

pub use error::JsonTableError;
pub(crate) use format::{JsonTables, JsonTablesFactory};
pub use non_finite::json_writer;
pub(crate) use sink::{JsonRowsSink, as_json_sink};
pub(crate) use source::{JsonRows, JsonScanOptions};

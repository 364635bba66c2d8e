//! The JSON reader and writer. The reader is lossless: it never coerces or drops a value to fit the schema.
//!
//! [`infer`] infers the schema, in which each column has the widest type of its values (`inferred_type`). [`source`]
//! reads the rows. A value or key may not match the schema, if a large file was only sampled or the user supplied the
//! schema. That is an error with file, line and value.
//!
//! `serde_json` validates the text and finds the end of each record (`records`). The record is then split without
//! decoding (`value`), and its values go straight into Arrow columns (`columns`). Malformed or mismatched records can
//! be skipped. The client then reports them among the query's notes.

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
mod truncation;
pub(crate) mod value;

pub use error::JsonTableError;
pub(crate) use format::{JsonFileFormat, JsonFileFormatFactory};
pub use non_finite::json_writer;
pub(crate) use reader::path_prefix;
pub(crate) use sink::{JsonRowsSink, as_json_sink};
pub(crate) use source::{JsonFileSource, JsonScanOptions};
pub(crate) use truncation::find_fault;

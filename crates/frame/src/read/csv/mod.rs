//! CSV tables for DataFusion, read in parallel even if quoted fields contain newlines.
//!
//! [`CsvTable`] finds the files, detects their dialect (`starling_files::csv_parse`), and infers their column types
//! (`type_inference`, `value_types`). It warns about probable misreadings (`warnings`), and plans [`CsvScanExec`]s.
//!
//! A first pass (`boundaries`) finds record boundaries in parallel, as for bags, and checks that a file's quotes are
//! consistent. The ranges between them are distributed evenly to partitions (`partitioning`). The second pass
//! (`source`, `reader`) parses the ranges into Arrow columns (`columns`). Its results equal those of DataFusion's own
//! reader with `newlines_in_values`, or are errors with file and line. The exception is an empty line in a
//! single-column file, which is a NULL, as databases write it.

mod boundaries;
pub(crate) mod columns;
mod exec;
mod factory;
mod float_precision;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod named_options;
mod options;
mod partitioning;
mod reader;
mod row_error;
mod sample_cache;
mod schema_merge;
mod source;
mod stray_quotes;
mod strict;
mod table;
mod tasks;
mod type_inference;
mod value_types;
mod warnings;

#[cfg(test)]
mod tests;

pub use exec::CsvScanExec;
pub use factory::CsvTableFactory;
pub(crate) use factory::options as options_of;
pub use options::{CsvReadOptions, OnBadRow};
pub use starling_frame_common::CsvTableError;
pub use table::CsvTable;

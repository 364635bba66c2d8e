//! CSV tables for DataFusion, read in parallel even if quoted fields contain newlines.
//!
//! [`CsvTable`] finds the files, detects their dialect (`starling_files::csv_parse`), and infers their column types
//! (`sampler`, `type_inference`). It warns about probable misreadings (`warnings`), and plans [`CsvScanExec`]s.
//!
//! A first pass (`boundaries`) finds record boundaries in parallel, as for bags, and checks that a file's quotes are
//! consistent. The ranges between them are distributed evenly to partitions (`partitioning`). The second pass
//! (`source`, `reader`) parses the ranges into Arrow columns (`columns`). Its results equal those of DataFusion's own
//! reader with `newlines_in_values`, or are errors with file and line. The exceptions are NULLs: an empty line in a
//! single-column file, as databases write it, and markers such as `NA` among numbers (`null_markers`).

mod bad_files;
mod boundaries;
pub(crate) mod columns;
mod exec;
mod factory;
mod float_precision;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod named_options;
mod near_miss;
mod null_markers;
mod old_nodes;
mod options;
mod partitioning;
mod reader;
mod row_error;
mod sample_cache;
mod sampler;
mod schema_merge;
mod source;
mod stray_quotes;
mod strict;
mod table;
mod tasks;
mod truncation;
mod type_inference;
mod value_types;
mod warnings;

#[cfg(test)]
mod tests;

pub use exec::CsvScanExec;
pub use factory::CsvTableFactory;
pub(crate) use factory::options as options_of;
pub(crate) use null_markers::NULL_MARKERS;
pub use options::{CsvReadOptions, OnBadRow};
pub(crate) use schema_merge::UntypedColumn;
pub use starling_frame_common::CsvTableError;
pub use table::CsvTable;
pub(crate) use truncation::CsvSyntax;

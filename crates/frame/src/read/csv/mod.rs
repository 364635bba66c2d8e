//! CSV tables for DataFusion, read in parallel even if quoted fields contain newlines.
//!
//! [`CsvTable`] finds the files, and looks at their syntax (`starling_files::csv_parse`) and the types of their columns
//! (`type_inference`, `value_types`). It warns of files that are probably meant otherwise (`warnings`), and plans [`CsvScanExec`]s.
//!
//! A first pass (`boundaries`) finds exact ends of records in parallel, as for bags, and checks if the quotes of a file are
//! consistent. The ranges between them are distributed evenly to partitions (`partitioning`). The second pass (`source`,
//! `reader`) parses the ranges, and puts the wanted fields into Arrow columns (`columns`). Its answers equal those of
//! DataFusion's own reader with `newlines_in_values`, or are errors with file and line. But an empty line in a file of
//! one column is a NULL, since databases write it so.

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

//! Parallel CSV reading: splits files at record boundaries, even if quoted fields contain newlines.
//!
//! Pass one, the boundary scan (`scan`), runs a task per block. It counts the block's quotes and records where the
//! first record ends for both possible start states: outside quotes and inside a quoted field. The client resolves the
//! results into exact byte ranges (`split`). Pass two parses each range in its own task, without overlap. An unclosed
//! quote or a wrong field count is an error that names the line. A stray quote makes record boundaries ambiguous, so
//! the file is read as one range, with a warning.
//!
//! The dialect is sniffed from the start of each file (`starling_files::csv_parse`). Files that are not UTF-8, or that
//! use escapes or comments, are not split.

mod columns;
mod files;
mod options;
mod scan;
mod split;
mod tasks;

#[cfg(test)]
mod dialect_tests;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
mod testing;
#[cfg(test)]
mod tests;

pub(crate) use columns::ColumnProjection;
pub(crate) use files::ScanResult;
pub use files::{CsvFiles, Scanned};
pub use options::{CsvFileOptions, CsvOptions, OnBadRow};
#[doc(hidden)]
pub use scan::{BlockScan, BlocksScanner};
#[doc(hidden)]
pub use split::verified_record_ends;
pub use split::{Range, Split};
pub(crate) use tasks::fault;
#[doc(hidden)]
pub use tasks::scan as scan_task;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub use testing::{KnownPosts, known_posts, written};

#[doc(hidden)]
pub use starling_files::csv_parse::BYTE_ORDER_MARK;
pub use starling_files::csv_parse::CsvError;
pub use starling_files::stamp::FileStamp;

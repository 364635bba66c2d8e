//! Cuts CSV files into ranges of whole records, which workers read in parallel, even if quoted fields hold newlines.
//!
//! Pass one (`scan`) has a task for each block. It counts the block's quotes, and notes where the first record ends:
//! once for a block that starts outside quotes, and once for one that starts in a quoted field. The client turns these
//! notes into exact ranges (`split`). Pass two has a task for each range, which reads no byte of its neighbours. A
//! quote that is never closed and a record with another number of fields are errors that name the line. A stray quote
//! hides where records end. So the file is read in one range, with a warning.
//!
//! The beginning of each file shows its dialect (`starling_files::csv_parse`). Files that are not in UTF-8, or have
//! escapes or comments, are one range.

mod columns;
mod files;
mod options;
mod scan;
mod split;
mod tasks;

#[cfg(test)]
mod form_tests;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
mod testing;
#[cfg(test)]
mod tests;

pub(crate) use columns::WantedColumns;
pub(crate) use files::KnownFiles;
pub use files::{CsvFiles, Scanned};
pub use options::{CsvFileOptions, CsvOptions, OnBadRow};
#[doc(hidden)]
pub use scan::{BlockScan, BlocksScanner};
#[doc(hidden)]
pub use split::trusted_ends;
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

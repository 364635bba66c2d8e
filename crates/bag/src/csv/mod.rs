//! Cuts CSV files into ranges of whole records, which workers read in parallel, even if quoted fields hold newlines.
//!
//! Pass one (`scan`) has a task for each block. It counts the block's quotes, and notes where the first record ends:
//! once for a block that starts outside quotes, and once for one that starts in a quoted field. The client turns these
//! notes into exact ranges (`split`). Pass two has a task for each range, which reads no byte of its neighbours. A
//! quote that is never closed and a record with another number of fields are errors that name the line. A stray quote
//! hides where records end. So the file is read in one range, with a warning.
//!
//! The beginning of each file shows its dialect (`crate::files::intake`). Files in UTF-8 with commas that have the
//! columns of all files are read by `records`. Files in other encodings, or with escapes or comments, are one range.

mod columns;
mod files;
mod options;
mod records;
mod scan;
mod split;
mod tasks;

#[cfg(test)]
mod form_tests;
#[cfg(test)]
mod tests;

pub(crate) use columns::WantedColumns;
pub(crate) use files::KnownFiles;
pub use files::{CsvFiles, Scanned};
pub use options::{CsvFileOptions, CsvOptions, OnBadRow};
pub(crate) use records::ColumnMask;
#[cfg(feature = "frame")]
pub(crate) use scan::{BlockScan, BlocksScanner};
#[cfg(feature = "frame")]
pub(crate) use split::trusted_ends;
pub use split::{Range, Split};
#[cfg(feature = "frame")]
pub(crate) use tasks::scan as scan_task;
pub(crate) use tasks::{fault, open_records};
#[cfg(all(test, feature = "frame"))]
pub(crate) use tests::written;
#[cfg(test)]
pub(crate) use tests::{KnownPosts, known_posts};

pub(crate) use crate::files::intake::BYTE_ORDER_MARK;
pub use crate::files::intake::CsvError;
pub use crate::files::stamp::FileStamp;

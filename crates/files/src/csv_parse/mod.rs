//! CSV parsing for bags and SQL tables: dialect sniffing and tokenizing.
//!
//! [`Dialect::sniff`] sniffs the delimiter and any title lines from the start of a file. The user's
//! options override detection. Ambiguous values are left unchanged: `1,200` is a string, unless other values in its
//! column disambiguate the comma.

mod dialect;
mod encoding;
mod error;
mod fields;
mod marks;
mod mask;
mod names;
mod records;
mod rows;
mod values;

pub use dialect::{Dialect, DialectOptions, InspectedFile, SNIFF_BYTES, SniffedColumns};
pub use encoding::{ENCODING_NAMES, Encoding, NOT_UTF8, Transcoder};
pub use error::CsvError;
pub use error::{Malformed, RecordFault};
pub use fields::{FieldSpan, Form, FoundRecord, Splitter, count_fields_trimmed, is_blank};
pub use marks::{BYTE_ORDER_MARK, Punctuation};
pub use mask::{WINDOW, mask};
pub use names::trimmed;
pub use names::{find_column, find_columns, numbered, unique};
pub use records::{NextRecord, RecordBuffer};
pub use rows::{CsvLayout, RowReader};
pub use values::{CommaRole, commas, normalize_spelling, with_point, without_thousands};

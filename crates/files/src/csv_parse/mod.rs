//! CSV parsing for bags and SQL tables: dialect sniffing and tokenizing.
//!
//! [`Dialect::look`] sniffs the encoding, the delimiter and any title lines from the start of a file. The user's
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

pub use dialect::{Beginning, Dialect, Given, InspectedFile, LOOK_BYTES};
pub use encoding::{ENCODING_NAMES, Transcoder};
pub use encoding::{Encoding, NOT_UTF8, could_be_western, western_note};
pub use error::CsvError;
pub use error::{Malformed, RecordFault};
pub use fields::{FieldSpan, Form, FoundRecord, Splitter, fields_but_trailing, is_blank};
pub use marks::{BYTE_ORDER_MARK, Marks};
pub use mask::{WINDOW, mask};
pub use names::trimmed;
pub use names::{find_column, find_columns, numbered, unique};
pub use records::{NextRecord, RecordBuffer};
pub use rows::{CsvLayout, RowReader};
pub use values::{Commas, commas, respelled, with_point, without_thousands};

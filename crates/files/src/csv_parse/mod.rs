//! Reads CSV files for bags and for tables of SQL: detects their dialect, and finds their fields.
//!
//! [`Dialect::look`] inspects the beginning of a file for its encoding, its delimiter, and lines above the header.
//! Options of the user always win. Ambiguous values stay as they are: `1,200` is a string, unless other values of its
//! column show what the comma means.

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

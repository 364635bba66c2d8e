//! Sends a query's notes with its rows. They follow the Arrow stream, whose readers stop at its end:
//!
//! ```text
//!  Arrow stream | the notes in JSON | their length as 4 bytes, little-endian
//! ```
//!
//! Without notes nothing follows. The stream itself ends in four zero bytes, which then read as the length 0.

use bytes::Bytes;
use datafusion::error::{DataFusionError, Result};

use crate::notes::NoteScope;

/// Takes the notes of the current query, as the bytes that follow its stream.
pub(super) fn take_trailer() -> Result<Bytes> {
    let notes = NoteScope::current().finish();
    if notes.warnings.is_empty() {
        return Ok(Bytes::new());
    }
    let mut trailer = serde_json::to_vec(&notes).map_err(|error| DataFusionError::External(Box::new(error)))?;
    trailer.extend((trailer.len() as u32).to_le_bytes());
    Ok(trailer.into())
}

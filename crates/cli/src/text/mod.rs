//! Formats for terminals and shells.

pub(crate) mod shell;
pub(crate) mod table_format;
pub(crate) mod terminal;
pub(crate) mod units;

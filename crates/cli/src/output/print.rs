//! The lines that a command prints.

use std::io::Write;

use super::active_bar::suspend_bar;
use super::log;
use crate::error::CliError;
use crate::text::terminal;

/// Prints a line to standard error. A closed terminal is no reason to stop a node.
pub(crate) fn eprint_line(text: std::fmt::Arguments<'_>) {
    log::print_message(text);
}

/// Prints a line to standard output.
pub(crate) fn print(text: std::fmt::Arguments<'_>) -> Result<(), CliError> {
    print_text(&format!("{text}\n"))
}

/// Prints text, which ends with a line break, to standard output.
pub(crate) fn print_text(text: &str) -> Result<(), CliError> {
    let text = terminal::escape_controls(text);
    suspend_bar(|| std::io::stdout().write_all(text.as_bytes())).map_err(CliError::Print)
}

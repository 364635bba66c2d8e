//! Plain-text tables with aligned columns and sanitized cells.

use clap::ValueEnum;

/// The format in which a command prints its answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ListFormat {
    /// A human-readable table.
    #[default]
    Table,
    /// Machine-readable JSON.
    Json,
}

/// The alignment of a column's cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Align {
    Left,
    Right,
}

/// A table with one line for the column names and one for each row. Each column is as wide as its longest cell.
pub(crate) fn table<const N: usize>(columns: [(&str, Align); N], rows: &[[String; N]]) -> String {
    let rows: Vec<[String; N]> = rows.iter().map(|row| row.each_ref().map(|cell| sanitize(cell))).collect();
    let header = columns.map(|(name, _)| name.to_owned());
    let lines = || std::iter::once(&header).chain(&rows);
    let widths: [usize; N] =
        std::array::from_fn(|column| lines().map(|row| row[column].chars().count()).max().unwrap_or_default());
    let mut text = String::new();
    for row in lines() {
        let mut line = String::new();
        for ((cell, width), (_, align)) in row.iter().zip(widths).zip(columns) {
            line += &match align {
                Align::Left => format!("{cell:<width$}  "),
                Align::Right => format!("{cell:>width$}  "),
            };
        }
        text += line.trim_end();
        text.push('\n');
    }
    text
}

/// Replaces control characters. Names come from other nodes and clients, and could inject terminal escape sequences.
pub(crate) fn sanitize(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_cells_without_trailing_spaces() {
        let rows = [["a", "1000", ""], ["naïve", "7", "x, y"]].map(|row| row.map(str::to_owned));
        let text = table([("NAME", Align::Left), ("N", Align::Right), ("SETS", Align::Left)], &rows);
        assert_eq!(text, "NAME      N  SETS\na      1000\nnaïve     7  x, y\n");
        assert_eq!(table([("NAME", Align::Left)], &[]), "NAME\n");
    }

    #[test]
    fn a_name_cannot_inject_escape_sequences_or_newlines() {
        let text = table([("NAME", Align::Left)], &[["a\u{1b}[2J\nb".to_owned()]]);
        assert_eq!(text, "NAME\na\u{fffd}[2J\u{fffd}b\n");
    }
}

//! SQL diagnostics: an error message, a marker under its location in the statement, and hints.

use std::fmt;

use datafusion::common::{Diagnostic, SchemaError, Span};
use datafusion::error::DataFusionError;
use starling_frame::FrameError;
use starling_runtime::suggest::nearest;

use super::names::{SessionNames, quote_identifier};
use super::statements::StatementText;

/// A statement's error, with its location and hints where known.
#[derive(Debug, thiserror::Error)]
pub(crate) struct SqlDiagnostic {
    message: String,
    location: Option<SourceLocation>,
    hints: Vec<String>,
    source: FrameError,
}

/// A location in a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SourceLocation {
    line: usize,
    column: usize,
    /// The text of the line.
    text: String,
    /// The number of characters before the marker.
    offset: usize,
    /// The length of the marker in characters, at least 1.
    len: usize,
}

impl SqlDiagnostic {
    /// Extracts the message, location and hints from an error of `statement`.
    pub(super) fn of(source: FrameError, statement: &StatementText, names: &SessionNames) -> SqlDiagnostic {
        let FrameError::Query(error) = &source else {
            return SqlDiagnostic { message: source.to_string(), location: None, hints: Vec::new(), source };
        };
        let diagnostic = error.diagnostic().cloned();
        let root = error.find_root();
        let (message, line_column) = match (root, &diagnostic) {
            (DataFusionError::SQL(parser, _), _) => {
                let text = parser.to_string();
                let text = text.strip_prefix("sql parser error: ").unwrap_or(&text);
                let (text, line_column) = without_position(text);
                let line_column = line_column.or_else(|| text.ends_with("found: EOF").then(|| end_position(statement)));
                (text.to_owned(), line_column.map(|(line, column)| (line, column, token_len(statement, line, column))))
            }
            (_, Some(diagnostic)) => (diagnostic.message.clone(), diagnostic.span.map(span_position)),
            // The other lines list all columns. The hint names the nearest one.
            (DataFusionError::SchemaError(error, _), None) => {
                (error.to_string().lines().next().unwrap_or_default().to_owned(), None)
            }
            // The message with its context, such as the file or the task.
            (_, None) => (without_report_request(&error.strip_backtrace()).to_owned(), None),
        };
        let hints = hints(root, diagnostic.as_ref(), &message, names);
        let location = line_column.and_then(|(line, column, len)| SourceLocation::of(statement, line, column, len));
        SqlDiagnostic { message, location, hints, source }
    }
}

impl fmt::Display for SqlDiagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.message)?;
        let mut margin = 0;
        if let Some(SourceLocation { line, column, text, offset, len }) = &self.location {
            let number = line.to_string();
            margin = number.len();
            // Tabs are kept, so that the marker lines up whatever the tab width.
            let pad: String = text.chars().take(*offset).map(|c| if c == '\t' { '\t' } else { ' ' }).collect();
            write!(f, "\n{:margin$}--> line {line}, column {column}", "")?;
            write!(f, "\n{:margin$} |\n{number} | {text}\n{:margin$} | {pad}{}", "", "", "^".repeat(*len))?;
        }
        for hint in &self.hints {
            write!(f, "\n{:margin$} = {hint}", "")?;
        }
        Ok(())
    }
}

impl SourceLocation {
    /// The location at a 1-based line and column. `None` if the statement has no such line.
    fn of(statement: &StatementText, line: usize, column: usize, len: usize) -> Option<SourceLocation> {
        let text = statement.text.lines().nth(line.checked_sub(1)?)?.to_owned();
        let offset = column.checked_sub(1)?.min(text.chars().count());
        let len = len.min(text.chars().count() - offset).max(1);
        let (line, column) = statement.location(line, column);
        Some(SourceLocation { line, column, text, offset, len })
    }
}

fn span_position(span: Span) -> (usize, usize, usize) {
    let (start, end) = (span.start, span.end);
    let len = if start.line == end.line { end.column.saturating_sub(start.column) } else { u64::MAX };
    (start.line as usize, start.column as usize, usize::try_from(len).unwrap_or(usize::MAX))
}

/// Splits the parser's message and the position at its end, ` at Line: 1, Column: 8`.
fn without_position(text: &str) -> (&str, Option<(usize, usize)>) {
    let position = || {
        let (message, position) = text.rsplit_once(" at Line: ")?;
        let (line, column) = position.split_once(", Column: ")?;
        let digits = column.find(|c: char| !c.is_ascii_digit()).unwrap_or(column.len());
        Some((message, (line.parse().ok()?, column[..digits].parse().ok()?)))
    };
    match position() {
        Some((message, line_column)) => (message, Some(line_column)),
        None => (text, None),
    }
}

/// The line and column after the last character.
fn end_position(statement: &StatementText) -> (usize, usize) {
    let last = statement.text.lines().last().unwrap_or_default();
    (statement.text.lines().count().max(1), last.chars().count() + 1)
}

/// Removes the request for a bug report, which DataFusion adds to errors of wrong queries too.
fn without_report_request(text: &str) -> &str {
    // This sentence sums up the failed signatures before it.
    let start = text.find("No function matches the given name").unwrap_or(0);
    let text = &text[start..];
    let end = text.find("\nThis issue was likely caused by a bug in DataFusion").unwrap_or(text.len());
    text[..end].trim_end()
}

/// The length of the word that starts at a line and column.
fn token_len(statement: &StatementText, line: usize, column: usize) -> usize {
    let line = statement.text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    let rest = line.chars().skip(column.saturating_sub(1));
    rest.take_while(|c| c.is_alphanumeric() || *c == '_').count().max(1)
}

/// The hints for an error, the best one first.
fn hints(root: &DataFusionError, diagnostic: Option<&Diagnostic>, message: &str, names: &SessionNames) -> Vec<String> {
    if let DataFusionError::SchemaError(error, _) = root
        && let SchemaError::FieldNotFound { field, valid_fields } = error.as_ref()
    {
        let suggestion = nearest(field.name(), valid_fields.iter().map(|field| field.name()));
        let valid: Vec<String> = valid_fields.iter().map(|field| field.quoted_flat_name()).collect();
        return match suggestion {
            Some(suggestion) if suggestion.to_lowercase() == field.name().to_lowercase() => vec![format!(
                "hint: write {}: names with upper case letters are found only in double quotes",
                quote_identifier(suggestion)
            )],
            Some(suggestion) => vec![format!("hint: did you mean {}?", quote_identifier(suggestion))],
            None if valid.is_empty() => Vec::new(),
            None => vec![format!("note: the columns here are {}", valid.join(", "))],
        };
    }
    let mut hints = Vec::new();
    if let Some(diagnostic) = diagnostic {
        hints.extend(diagnostic.helps.iter().map(|help| format!("hint: {}", help.message)));
        hints.extend(diagnostic.notes.iter().map(|note| format!("note: {}", note.message)));
    }
    if hints.is_empty() {
        hints.extend(missing_table(message).map(|table| table_hint(table, names)));
    }
    hints
}

/// The name of the missing table in a message such as `table 'datafusion.public.name' not found`.
fn missing_table(message: &str) -> Option<&str> {
    let (_, rest) = message.split_once("table '").or_else(|| message.split_once("Table '"))?;
    let (name, rest) = rest.split_once('\'')?;
    rest.starts_with(" not found").then(|| name.rsplit('.').next().unwrap_or(name))
}

fn table_hint(table: &str, names: &SessionNames) -> String {
    let tables = names.tables.keys().map(String::as_str);
    match (nearest(table, tables.clone()), names.tables.is_empty()) {
        (Some(suggestion), _) => format!("hint: did you mean {suggestion}?"),
        (None, true) => "hint: there are no tables: pass --table NAME=PATH, or CREATE EXTERNAL TABLE".to_owned(),
        (None, false) => format!("note: the tables are {}", tables.collect::<Vec<_>>().join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use datafusion::prelude::SessionContext;

    use super::super::statements::split;
    use super::*;

    fn names() -> SessionNames {
        SessionNames {
            tables: BTreeMap::from([("posts".to_owned(), vec!["Id".to_owned(), "score".to_owned()])]),
            functions: vec!["floor".to_owned()],
        }
    }

    /// The error text of the last statement in `text`. There is a table `posts`.
    async fn diagnostic_text(text: &str) -> String {
        let context = SessionContext::new();
        context.state_ref().write().config_mut().options_mut().sql_parser.collect_spans = true;
        context.sql("CREATE TABLE posts AS SELECT 1 AS \"Id\", 2 AS score").await.unwrap();
        let statement = split(text).all().pop().unwrap();
        let error = context.sql(&statement.text).await.unwrap_err();
        SqlDiagnostic::of(error.into(), &statement, &names()).to_string()
    }

    #[tokio::test]
    async fn a_syntax_error_is_marked_in_its_line() {
        assert_eq!(
            diagnostic_text("SELECT 1;\nSELECT score\n  FORM posts WHERE").await,
            "Expected: end of statement, found: posts\n \
             --> line 3, column 8\n  |\n3 |   FORM posts WHERE\n  |        ^^^^^"
        );
        let open = diagnostic_text("SELECT 'abc").await;
        assert!(open.contains("Unterminated string literal\n --> line 1, column 8"), "{open}");
        assert!(open.ends_with("1 | SELECT 'abc\n  |        ^"), "{open}");
    }

    #[tokio::test]
    async fn a_statement_that_ends_too_early_is_marked_at_its_end() {
        let rendered = diagnostic_text("SELECT score\nFROM posts WHERE ;").await;
        assert!(
            rendered.ends_with("--> line 2, column 17\n  |\n2 | FROM posts WHERE\n  |                 ^"),
            "{rendered}"
        );
    }

    #[tokio::test]
    async fn a_signature_mismatch_is_reported_once_without_a_bug_report_request() {
        let rendered = diagnostic_text("SELECT sum('a') FROM posts").await;
        assert!(rendered.starts_with("No function matches the given name and argument types 'sum("), "{rendered}");
        assert!(!rendered.contains("bug"), "{rendered}");
    }

    #[tokio::test]
    async fn an_unknown_column_is_marked_with_a_suggestion() {
        let rendered = diagnostic_text("SELECT scroe FROM posts").await;
        assert!(rendered.contains("line 1, column 8"), "{rendered}");
        assert!(rendered.contains("| SELECT scroe FROM posts\n  |        ^^^^^\n"), "{rendered}");
        assert!(rendered.ends_with("= hint: did you mean score?"), "{rendered}");
        let case = diagnostic_text("SELECT id FROM posts").await;
        assert!(
            case.ends_with("hint: write \"Id\": names with upper case letters are found only in double quotes"),
            "{case}"
        );
        let other = diagnostic_text("SELECT something FROM posts").await;
        assert!(other.ends_with("note: the columns here are posts.\"Id\", posts.score"), "{other}");
    }

    #[tokio::test]
    async fn an_unknown_table_is_marked_with_a_suggestion() {
        let rendered = diagnostic_text("SELECT score\nFROM post").await;
        assert!(rendered.contains("line 2, column 6"), "{rendered}");
        assert!(rendered.contains("2 | FROM post\n  |      ^^^^\n"), "{rendered}");
        assert!(rendered.ends_with("hint: did you mean posts?"), "{rendered}");
        let other = diagnostic_text("SELECT * FROM comments").await;
        assert!(other.ends_with("note: the tables are posts"), "{other}");
    }

    #[tokio::test]
    async fn an_unknown_function_is_marked_with_a_suggestion() {
        let rendered = diagnostic_text("SELECT flor(score) FROM posts").await;
        assert!(rendered.contains("line 1, column 8"), "{rendered}");
        assert!(rendered.contains("floor"), "{rendered}");
    }

    #[tokio::test]
    async fn an_error_without_a_location_has_no_marker() {
        let rendered = diagnostic_text("SELECT CAST('x' AS INT) + 'y' FROM posts WHERE score = ANY(1)").await;
        assert!(!rendered.is_empty() && !rendered.contains("Backtrace"), "{rendered}");
    }

    #[test]
    fn the_marker_is_aligned_after_tabs_and_wide_characters() {
        let statement = StatementText { text: "\tSELECT ü, x".to_owned(), line: 10, column: 4 };
        let location = SourceLocation::of(&statement, 1, 12, 1).unwrap();
        assert_eq!((location.line, location.column, location.offset, location.len), (10, 15, 11, 1));
        let diagnostic_text = SqlDiagnostic {
            message: "no".to_owned(),
            location: Some(location),
            hints: vec!["hint: yes".to_owned()],
            source: FrameError::Query(DataFusionError::Plan(String::new())),
        };
        let expected = "no\n  --> line 10, column 15\n   |\n10 | \tSELECT ü, x\n   | \t          ^\n   = hint: yes";
        assert_eq!(diagnostic_text.to_string(), expected);
        assert_eq!(SourceLocation::of(&statement, 2, 1, 1), None);
    }
}

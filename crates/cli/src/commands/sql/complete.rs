//! Tab completion in the SQL shell, and detection of complete input.

use rustyline::completion::{Completer, Pair};
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Helper, Highlighter, Hinter};

use super::names::{SessionNames, quote_identifier};
use super::shell::COMMANDS;
use super::statements::split;

/// The SQL keywords that are completed.
const KEYWORDS: [&str; 92] = [
    "ALL",
    "ANALYZE",
    "AND",
    "ANTI",
    "AS",
    "ASC",
    "BETWEEN",
    "BY",
    "CASE",
    "CAST",
    "COPY",
    "CREATE",
    "CROSS",
    "CUBE",
    "CURRENT",
    "DATE",
    "DESC",
    "DESCRIBE",
    "DISTINCT",
    "DROP",
    "ELSE",
    "END",
    "EXCEPT",
    "EXISTS",
    "EXPLAIN",
    "EXTERNAL",
    "EXTRACT",
    "FALSE",
    "FILTER",
    "FIRST",
    "FOLLOWING",
    "FORMAT",
    "FROM",
    "FULL",
    "GROUP",
    "GROUPING",
    "HAVING",
    "ILIKE",
    "IN",
    "INNER",
    "INSERT",
    "INTERSECT",
    "INTERVAL",
    "INTO",
    "IS",
    "JOIN",
    "LAST",
    "LATERAL",
    "LEFT",
    "LIKE",
    "LIMIT",
    "LOCATION",
    "NATURAL",
    "NOT",
    "NULL",
    "NULLS",
    "OFFSET",
    "ON",
    "OR",
    "ORDER",
    "OUTER",
    "OVER",
    "PARTITION",
    "PARTITIONED",
    "PRECEDING",
    "QUALIFY",
    "RANGE",
    "RECURSIVE",
    "REPLACE",
    "RIGHT",
    "ROLLUP",
    "ROWS",
    "SELECT",
    "SEMI",
    "SET",
    "SETS",
    "SHOW",
    "STORED",
    "TABLE",
    "TABLES",
    "THEN",
    "TIMESTAMP",
    "TRUE",
    "UNBOUNDED",
    "UNION",
    "UNNEST",
    "USING",
    "VALUES",
    "VIEW",
    "WHEN",
    "WHERE",
    "WITH",
];

/// The keywords after which a table is expected.
const BEFORE_TABLES: [&str; 6] = ["FROM", "JOIN", "INTO", "TABLE", "VIEW", "DESCRIBE"];

/// The helper of the line editor.
#[derive(Helper, Highlighter, Hinter)]
pub(super) struct ShellHelper {
    pub(super) names: SessionNames,
}

impl Completer for ShellHelper {
    type Candidate = Pair;

    fn complete(&self, line: &str, pos: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let (start, words) = candidates(&self.names, &line[..pos]);
        // Names come from files, and the editor prints a completion as it is.
        let words = words.into_iter().filter(|word| !word.contains(char::is_control));
        Ok((start, words.map(|word| Pair { display: word.clone(), replacement: word }).collect()))
    }
}

impl Validator for ShellHelper {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        let is_complete = is_complete(context.input());
        Ok(if is_complete { ValidationResult::Valid(None) } else { ValidationResult::Incomplete })
    }
}

/// True if Enter submits the input: it is a shell command, or ends with a semicolon.
fn is_complete(input: &str) -> bool {
    let input = input.trim();
    input.is_empty() || input.starts_with('\\') || {
        let split = split(input);
        split.rest.is_none() && !split.terminated.is_empty()
    }
}

/// The start of the last word in `prefix`, and the words that may replace it.
fn candidates(names: &SessionNames, prefix: &str) -> (usize, Vec<String>) {
    let is_word_char = |c: char| c.is_alphanumeric() || matches!(c, '_' | '"' | '\\' | '.');
    let start = prefix
        .char_indices()
        .rev()
        .take_while(|(_, c)| is_word_char(*c))
        .last()
        .map_or(prefix.len(), |(index, _)| index);
    let word = &prefix[start..];
    let line = prefix.trim_start();
    if line.starts_with('\\') && start == prefix.len() - line.len() {
        return (
            start,
            COMMANDS.iter().map(|(command, ..)| *command).filter(|c| c.starts_with(word)).map(Into::into).collect(),
        );
    }
    if line.starts_with("\\d ") {
        return (start, names.tables.keys().filter(|table| has_prefix(table, word)).cloned().collect());
    }
    if let Some(dot) = word.rfind('.') {
        let (qualifier, column) = (&word[..dot], &word[dot + 1..]);
        // A qualifier that is not a table may be an alias. All columns are offered then.
        let table_columns = names.tables.get(qualifier).map(|columns| vec![columns]);
        let columns = table_columns.unwrap_or_else(|| names.tables.values().collect());
        let mut matches: Vec<String> = columns.into_iter().flatten().map(|name| quote_identifier(name)).collect();
        matches.retain(|name| has_prefix(name, column));
        return (start + dot + 1, sort_candidates(matches));
    }
    let previous_word = prefix[..start].split_whitespace().next_back().unwrap_or_default().to_uppercase();
    if word.is_empty() || BEFORE_TABLES.contains(&previous_word.as_str()) {
        return (start, names.tables.keys().filter(|table| has_prefix(table, word)).cloned().collect());
    }
    let is_lower = word.chars().any(char::is_lowercase);
    let keywords = KEYWORDS.iter().map(|&keyword| if is_lower { keyword.to_lowercase() } else { keyword.to_owned() });
    let columns = names.tables.values().flatten().map(|name| quote_identifier(name));
    let functions = names.functions.iter().map(|function| format!("{function}("));
    let all = keywords.chain(names.tables.keys().cloned()).chain(columns).chain(functions);
    (start, sort_candidates(all.filter(|name| has_prefix(name, word)).collect()))
}

/// True if `name` begins with `word`. Case does not matter, nor do quotes that were not typed.
fn has_prefix(name: &str, word: &str) -> bool {
    if word.starts_with('"') && !name.starts_with('"') {
        return false;
    }
    let (name, word) = (name.trim_start_matches('"'), word.trim_start_matches('"'));
    name.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
}

fn sort_candidates(mut names: Vec<String>) -> Vec<String> {
    names.sort_unstable();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn names() -> SessionNames {
        let columns = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
        SessionNames {
            tables: BTreeMap::from([
                ("posts".to_owned(), columns(&["Id", "PostTypeId", "score"])),
                ("users".to_owned(), columns(&["id", "name"])),
            ]),
            functions: ["sum", "substr", "power"].map(str::to_owned).to_vec(),
        }
    }

    fn completions(prefix: &str) -> (usize, Vec<String>) {
        candidates(&names(), prefix)
    }

    #[test]
    fn keywords_tables_columns_and_functions_are_completed() {
        assert_eq!(completions("SEL"), (0, vec!["SELECT".to_owned()]));
        assert_eq!(completions("select su").1, ["substr(", "sum("]);
        assert_eq!(
            completions("SELECT S").1,
            ["SELECT", "SEMI", "SET", "SETS", "SHOW", "STORED", "score", "substr(", "sum("]
        );
        assert_eq!(completions("select * from po"), (14, vec!["posts".to_owned()]));
        assert_eq!(completions("SELECT 1\nFROM users JOIN p").1, ["posts"]);
        assert_eq!(completions("SELECT * FROM ").1, ["posts", "users"]);
        assert_eq!(completions("SELECT zz").1, Vec::<String>::new());
    }

    #[test]
    fn columns_that_need_quotes_get_them_whether_or_not_one_was_typed() {
        assert_eq!(completions("SELECT postt"), (7, vec!["\"PostTypeId\"".to_owned()]));
        assert_eq!(completions("SELECT \"Post"), (7, vec!["\"PostTypeId\"".to_owned()]));
    }

    #[test]
    fn a_table_qualifier_completes_its_columns() {
        assert_eq!(completions("SELECT users."), (13, vec!["id".to_owned(), "name".to_owned()]));
        assert_eq!(completions("SELECT users.n").1, ["name"]);
        assert_eq!(completions("SELECT p.sc").1, ["score"], "p may be posts under another name");
    }

    #[test]
    fn commands_of_the_shell_and_their_tables() {
        assert!(completions("\\").1.len() > 4);
        assert_eq!(completions("\\ti"), (0, vec!["\\timing".to_owned()]));
        assert_eq!(completions("\\d us"), (3, vec!["users".to_owned()]));
    }

    #[test]
    fn enter_submits_only_after_a_semicolon() {
        for complete in ["", "  ", "\\d posts", "SELECT 1;", "SELECT 1; -- done", "SELECT ';';", "SELECT 1; SELECT 2;"]
        {
            assert!(is_complete(complete), "{complete:?}");
        }
        for incomplete in ["SELECT 1", "SELECT ';", "SELECT 1; SELECT 2", "SELECT 1 -- ;", "-- only this"] {
            assert!(!is_complete(incomplete), "{incomplete:?}");
        }
    }
}

//! Splits a SQL script into statements.

/// A statement without its semicolon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StatementText {
    pub(super) text: String,
    /// The line of the whole text in which the statement begins, counted from 1.
    pub(super) line: usize,
    /// The character of that line at which the statement begins, counted from 1.
    pub(super) column: usize,
}

impl StatementText {
    /// Converts a line and column of the statement, counted from 1, to those of the whole text.
    pub(super) fn location(&self, line: usize, column: usize) -> (usize, usize) {
        let column = if line == 1 { self.column + column - 1 } else { column };
        (self.line + line - 1, column)
    }
}

/// The statements of a string.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SplitStatements {
    /// The statements that end with a semicolon.
    pub(super) terminated: Vec<StatementText>,
    /// The text after the last semicolon, if it is more than space and comments.
    pub(super) rest: Option<StatementText>,
}

impl SplitStatements {
    /// All statements, including a last one without a semicolon.
    pub(super) fn all(self) -> Vec<StatementText> {
        self.terminated.into_iter().chain(self.rest).collect()
    }
}

/// Splits a script at semicolons outside quotes and comments. Leading whitespace and comments are dropped.
pub(super) fn split(text: &str) -> SplitStatements {
    let mut split = SplitStatements::default();
    let mut scanner = StatementScanner { text, offset: 0, line: 1, column: 1 };
    let mut statement_start: Option<(usize, usize, usize)> = None;
    while let Some(next) = scanner.peek() {
        if next == ';' {
            if let Some((start, line, column)) = statement_start.take() {
                split.terminated.push(StatementText {
                    text: text[start..scanner.offset].trim_end().to_owned(),
                    line,
                    column,
                });
            }
            scanner.advance();
        } else if scanner.skip_comment() {
        } else if next.is_whitespace() {
            scanner.advance();
        } else {
            statement_start.get_or_insert((scanner.offset, scanner.line, scanner.column));
            scanner.skip_token(next);
        }
    }
    split.rest = statement_start.map(|(start, line, column)| StatementText {
        text: text[start..].trim_end().to_owned(),
        line,
        column,
    });
    split
}

struct StatementScanner<'a> {
    text: &'a str,
    offset: usize,
    line: usize,
    column: usize,
}

impl StatementScanner<'_> {
    fn rest(&self) -> &str {
        &self.text[self.offset..]
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn advance(&mut self) {
        let Some(next) = self.peek() else { return };
        self.offset += next.len_utf8();
        (self.line, self.column) = if next == '\n' { (self.line + 1, 1) } else { (self.line, self.column + 1) };
    }

    fn advance_to(&mut self, end: usize) {
        while self.offset < end {
            self.advance();
        }
    }

    /// Advances past the next `end`, or to the end of the text.
    fn skip_past(&mut self, end: &str) {
        let to = self.rest().find(end).map_or(self.text.len(), |found| self.offset + found + end.len());
        self.advance_to(to);
    }

    fn skip_comment(&mut self) -> bool {
        if self.rest().starts_with("--") {
            self.skip_past("\n");
            return true;
        }
        if !self.rest().starts_with("/*") {
            return false;
        }
        let mut depth = 0_usize;
        while self.peek().is_some() {
            if self.rest().starts_with("/*") {
                depth += 1;
                self.advance_to(self.offset + 2);
            } else if self.rest().starts_with("*/") {
                depth -= 1;
                self.advance_to(self.offset + 2);
                if depth == 0 {
                    break;
                }
            } else {
                self.advance();
            }
        }
        true
    }

    /// Advances past a quoted string, or by one character. A doubled quote is scanned as two adjacent strings, which
    /// gives the same end position.
    fn skip_token(&mut self, next: char) {
        match next {
            '\'' | '"' | '`' => {
                self.advance();
                self.skip_past(next.encode_utf8(&mut [0; 4]));
            }
            '$' => match self.dollar_quote() {
                Some(quote) => {
                    self.advance_to(self.offset + quote.len());
                    self.skip_past(&quote);
                }
                None => self.advance(),
            },
            _ => self.advance(),
        }
    }

    /// The `$$` or `$name$` that starts here, if one does.
    fn dollar_quote(&self) -> Option<String> {
        let before = self.text[..self.offset].chars().next_back();
        if before.is_some_and(|before| before.is_alphanumeric() || before == '_') {
            return None;
        }
        let name_end = self.rest()[1..].find('$')?;
        let name = &self.rest()[1..=name_end];
        let is_name =
            name.chars().all(|c| c.is_alphanumeric() || c == '_') && !name.starts_with(|c: char| c.is_numeric());
        is_name.then(|| format!("${name}$"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(text: &str) -> Vec<String> {
        split(text).all().into_iter().map(|statement| statement.text).collect()
    }

    #[test]
    fn semicolons_in_quotes_and_comments_do_not_split() {
        assert_eq!(texts("SELECT 1; SELECT 2"), ["SELECT 1", "SELECT 2"]);
        assert_eq!(texts("SELECT ';' , \"a;b\", `c;d`;x"), ["SELECT ';' , \"a;b\", `c;d`", "x"]);
        assert_eq!(texts("SELECT 'it''s; so'; y"), ["SELECT 'it''s; so'", "y"]);
        assert_eq!(texts("SELECT 1 -- a; b\n + 2; z"), ["SELECT 1 -- a; b\n + 2", "z"]);
        assert_eq!(texts("SELECT /* a; /* b; */ c; */ 1; z"), ["SELECT /* a; /* b; */ c; */ 1", "z"]);
        assert_eq!(texts("SELECT $$a;b$$, $t$;$$;$t$; z"), ["SELECT $$a;b$$, $t$;$$;$t$", "z"]);
        assert_eq!(texts("SELECT $1; SELECT a$b; z"), ["SELECT $1", "SELECT a$b", "z"]);
    }

    #[test]
    fn space_and_comments_alone_are_no_statement() {
        assert!(split("  ;; -- nothing\n /* here */ ;\n").all().is_empty());
        assert_eq!(texts("-- first\nSELECT 1 ;\n-- last"), ["SELECT 1"]);
    }

    #[test]
    fn unterminated_text_is_returned_as_the_rest() {
        let open = split("SELECT 1; SELECT 'a;");
        assert_eq!(open.terminated.len(), 1);
        assert_eq!(open.rest.map(|rest| rest.text).as_deref(), Some("SELECT 'a;"));
        assert_eq!(split("SELECT 1; -- done").rest, None);
        assert_eq!(split("/* open; ").all(), []);
    }

    #[test]
    fn a_statement_records_its_position() {
        let all = split("SELECT 1;\n\n  SELECT ü,\n x").all();
        assert_eq!((all[1].line, all[1].column), (3, 3));
        assert_eq!(all[1].location(1, 8), (3, 10));
        assert_eq!(all[1].location(2, 2), (4, 2));
    }
}

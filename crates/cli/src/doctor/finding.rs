//! The result of one `node doctor` check, and the table of all results.

use super::super::table_format::{Align, table};

/// The maximum number of nodes that a finding names for one value.
const NAMED_MAX: usize = 8;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Severity {
    Good,
    /// It works, but could work better.
    Note,
    Wrong,
}

/// The result of one check. Unless the check passed, the text includes a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    severity: Severity,
    pub(super) about: &'static str,
    pub(super) text: String,
}

impl Finding {
    pub(super) fn good(about: &'static str, text: impl Into<String>) -> Finding {
        Finding { severity: Severity::Good, about, text: text.into() }
    }

    pub(super) fn note(about: &'static str, text: impl Into<String>) -> Finding {
        Finding { severity: Severity::Note, about, text: text.into() }
    }

    pub(super) fn wrong(about: &'static str, text: impl Into<String>) -> Finding {
        Finding { severity: Severity::Wrong, about, text: text.into() }
    }

    pub(super) fn is_good(&self) -> bool {
        self.severity == Severity::Good
    }

    pub(super) fn is_wrong(&self) -> bool {
        self.severity == Severity::Wrong
    }
}

/// Lists the first few names, followed by the count of the rest.
pub(super) fn some_names(names: &[&str]) -> String {
    let more = if names.len() > NAMED_MAX { format!(" and {} more", names.len() - NAMED_MAX) } else { String::new() };
    names[..names.len().min(NAMED_MAX)].join(", ") + &more
}

/// Formats all findings, with a trailing newline.
pub(super) fn text(findings: &[Finding]) -> String {
    let rows: Vec<[String; 3]> = findings
        .iter()
        .map(|finding| {
            let severity = match finding.severity {
                Severity::Good => "ok",
                Severity::Note => "note",
                Severity::Wrong => "WRONG",
            };
            [severity.to_owned(), finding.about.to_owned(), finding.text.clone()]
        })
        .collect();
    table([("RESULT", Align::Left), ("SUBJECT", Align::Left), ("FINDING", Align::Left)], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_checks_are_highlighted() {
        let text = text(&[Finding::good("disk", "1 GiB"), Finding::wrong("clock", "beta is late")]);
        let expected = "RESULT  SUBJECT  FINDING\nok      disk     1 GiB\nWRONG   clock    beta is late\n";
        assert_eq!(text, expected);
    }
}

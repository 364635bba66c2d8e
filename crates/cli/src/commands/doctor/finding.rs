//! The result of one `node doctor` check, and the table of all results.

use crate::text::table_format::{Align, table};

/// The maximum number of nodes that a finding names for one value.
const LISTED_NODES_MAX: usize = 8;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Severity {
    Ok,
    /// It works, but could work better.
    Note,
    Error,
}

/// The result of one check. Unless the check passed, the text includes a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    severity: Severity,
    pub(super) subject: &'static str,
    pub(super) text: String,
}

impl Finding {
    pub(super) fn ok(subject: &'static str, text: impl Into<String>) -> Finding {
        Finding { severity: Severity::Ok, subject, text: text.into() }
    }

    pub(super) fn note(subject: &'static str, text: impl Into<String>) -> Finding {
        Finding { severity: Severity::Note, subject, text: text.into() }
    }

    pub(super) fn error(subject: &'static str, text: impl Into<String>) -> Finding {
        Finding { severity: Severity::Error, subject, text: text.into() }
    }

    pub(super) fn is_ok(&self) -> bool {
        self.severity == Severity::Ok
    }

    pub(super) fn is_error(&self) -> bool {
        self.severity == Severity::Error
    }
}

/// Lists the first few names, followed by the count of the rest.
pub(super) fn abbreviate_names(names: &[&str]) -> String {
    let more = if names.len() > LISTED_NODES_MAX {
        format!(" and {} more", names.len() - LISTED_NODES_MAX)
    } else {
        String::new()
    };
    names[..names.len().min(LISTED_NODES_MAX)].join(", ") + &more
}

/// Formats all findings, with a trailing newline.
pub(super) fn text(findings: &[Finding]) -> String {
    let rows: Vec<[String; 3]> = findings
        .iter()
        .map(|finding| {
            let severity = match finding.severity {
                Severity::Ok => "ok",
                Severity::Note => "note",
                Severity::Error => "WRONG",
            };
            [severity.to_owned(), finding.subject.to_owned(), finding.text.clone()]
        })
        .collect();
    table([("RESULT", Align::Left), ("SUBJECT", Align::Left), ("FINDING", Align::Left)], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_checks_are_highlighted() {
        let text = text(&[Finding::ok("disk", "1 GiB"), Finding::error("clock", "beta is late")]);
        let expected = "RESULT  SUBJECT  FINDING\nok      disk     1 GiB\nWRONG   clock    beta is late\n";
        assert_eq!(text, expected);
    }
}

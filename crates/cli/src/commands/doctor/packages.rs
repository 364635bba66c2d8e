//! Checks the local Python environment: its packages, Starling's patches to them, and the SQL engine for data frames.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use starling_pyhost::Interpreter;
use tokio::process::Command;
use tokio::time::timeout;

use super::finding::Finding;

/// The timeout for the report, which imports Dask, pandas and xarray.
const REPORT_TIMEOUT: Duration = Duration::from_secs(120);
/// Moves the working directory to the end of `sys.path`, as workers do, so that it cannot shadow the standard library.
const PROGRAM: &str = "import sys;sys.path.sort(key=lambda d:not d);import starling._doctor as d;d.print_json()";

/// A finding of `python/starling/_doctor.py`.
#[derive(Debug, Deserialize)]
struct PythonFinding {
    verdict: String,
    subject: String,
    text: String,
}

/// The findings about the interpreter that a worker on this machine would use.
pub(super) async fn findings(python: Option<&Path>) -> Vec<Finding> {
    let Some(python) = python else {
        return vec![Finding::note(
            "python",
            "no interpreter is specified: pass --python PATH to check an interpreter and its packages",
        )];
    };
    // Nothing else runs on this thread meanwhile.
    if let Err(error) = Interpreter::probe(python.to_owned()) {
        return vec![Finding::error("python", format!("a node here would run no Python tasks: {error}"))];
    }
    let mut command = Command::new(python);
    command.args(["-c", PROGRAM]).stdin(Stdio::null()).kill_on_drop(true);
    let cause = match timeout(REPORT_TIMEOUT, command.output()).await {
        Ok(Ok(output)) => match parse_report(&String::from_utf8_lossy(&output.stdout), cfg!(feature = "frame")) {
            Some(findings) => return findings,
            None => String::from_utf8_lossy(&output.stderr).lines().last().unwrap_or("no output").to_owned(),
        },
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer in {} s", REPORT_TIMEOUT.as_secs()),
    };
    let remedy = "install this release of Starling's Python package there";
    vec![Finding::note("python", format!("{} does not describe its packages ({cause}): {remedy}", python.display()))]
}

/// Replaces the findings about patches that are in order by one, since there are over a hundred.
pub(super) fn summarize_patches(findings: &mut Vec<Finding>) {
    let is_good_patch = |finding: &Finding| finding.is_ok() && finding.subject == "patch";
    let Some(first) = findings.iter().position(is_good_patch) else { return };
    let count = findings.extract_if(.., |finding| is_good_patch(finding)).count();
    findings.insert(first, Finding::ok("patch", format!("{count} patches are in order: --verbose lists them")));
}

/// `None` if the output has no report. Imports and exit handlers may print lines of their own.
fn parse_report(output: &str, has_sql: bool) -> Option<Vec<Finding>> {
    let report: Vec<PythonFinding> = output.lines().rev().find_map(|line| serde_json::from_str(line).ok())?;
    Some(report.into_iter().map(|reported| reported.into_finding(has_sql)).collect())
}

impl PythonFinding {
    fn into_finding(self, has_sql: bool) -> Finding {
        let subject = ["patch", "engine"].into_iter().find(|known| *known == self.subject).unwrap_or("python");
        match self.verdict.as_str() {
            "ok" if subject == "engine" && !has_sql => {
                Finding::note(subject, "off for DataFrames, since this binary has no SQL: install the full build")
            }
            "ok" => Finding::ok(subject, self.text),
            "WRONG" => Finding::error(subject, self.text),
            _ => Finding::note(subject, self.text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT: &str = concat!(
        "an import prints this\n",
        r#"[{"verdict": "WRONG", "subject": "patch", "text": "a"}, {"verdict": "ok", "subject": "engine", "text": "on"}]"#,
        "\nan exit handler prints this\n",
    );

    #[test]
    fn the_report_is_found_among_other_output() {
        assert_eq!(parse_report(REPORT, true).unwrap(), [Finding::error("patch", "a"), Finding::ok("engine", "on")]);
        assert_eq!(parse_report("Traceback\n", true), None);
    }

    #[test]
    fn the_engine_is_off_in_a_program_without_sql() {
        assert!(parse_report(REPORT, false).unwrap()[1].text.starts_with("off"));
    }

    #[tokio::test]
    async fn only_a_named_python_that_does_not_start_is_wrong() {
        assert!(!findings(None).await[0].is_error());
        assert!(findings(Some(Path::new("/nowhere/python"))).await[0].is_error());
    }
}

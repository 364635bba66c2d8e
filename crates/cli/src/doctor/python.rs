//! Checks that all workers run the same Python version.

use std::collections::BTreeMap;

use starling_core::wire::WorkerInfo;
use starling_pyhost::python_of;

use super::finding::{Finding, abbreviate_names};

/// Compares the workers' Python versions. `None` if no worker runs Python.
pub(super) fn versions(workers: &[WorkerInfo]) -> Option<Finding> {
    let mut names: BTreeMap<Option<&str>, Vec<&str>> = BTreeMap::new();
    for worker in workers {
        names.entry(python_of(&worker.resources)).or_default().push(&worker.name);
    }
    if let (1, Some(only)) = (names.len(), names.keys().next()) {
        return only.map(|version| Finding::ok("python", format!("all workers run Python {version}")));
    }
    let groups = names.iter().map(|(version, names)| {
        let version = version.map_or_else(|| "no Python".to_owned(), |version| format!("Python {version}"));
        format!("{version} on {}", abbreviate_names(names))
    });
    let advice = "a client's tasks go only to workers of its version, so give all the same --python";
    Some(Finding::note("python", format!("{}: {advice}", groups.collect::<Vec<_>>().join("; "))))
}

#[cfg(test)]
mod tests {
    use starling_pyhost::Interpreter;

    use super::*;

    fn finding_text(versions_of_workers: &[Option<&str>]) -> Option<String> {
        let worker = |(version, number): (&Option<&str>, u32)| {
            let mut worker = WorkerInfo { name: format!("w{number}"), ..WorkerInfo::default() };
            if let Some(version) = version {
                Interpreter::of_version("python3".into(), (*version).to_owned()).add_to(&mut worker.resources);
            }
            worker
        };
        versions(&versions_of_workers.iter().zip(1..).map(worker).collect::<Vec<_>>()).map(|finding| finding.text)
    }

    #[test]
    fn workers_that_differ_are_named() {
        let text = finding_text(&[Some("3.11.2"), None, Some("3.12.0"), Some("3.11.7")]).unwrap();
        assert!(text.starts_with("no Python on w2; Python 3.11 on w1, w4; Python 3.12 on w3: "), "{text}");
    }

    #[test]
    fn a_cluster_without_python_has_no_finding() {
        assert_eq!(finding_text(&[None, None]), None);
    }
}

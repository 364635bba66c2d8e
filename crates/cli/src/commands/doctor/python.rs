//! Checks that all workers run the same Python version.

use std::collections::BTreeMap;

use starling_core::wire::WorkerInfo;
use starling_pyhost::python_of;

use super::finding::{Finding, abbreviate_names};

/// Compares the Python versions of the workers, of which there is at least one.
pub(super) fn versions(workers: &[WorkerInfo]) -> Finding {
    let mut names: BTreeMap<Option<&str>, Vec<&str>> = BTreeMap::new();
    for worker in workers {
        names.entry(python_of(&worker.resources)).or_default().push(&worker.name);
    }
    if let (1, Some(Some(version))) = (names.len(), names.keys().next()) {
        return Finding::ok("python", format!("all workers run Python {version}"));
    }
    let groups = names.iter().map(|(version, names)| {
        let version = version.map_or_else(|| "no Python".to_owned(), |version| format!("Python {version}"));
        format!("{version} on {}", abbreviate_names(names))
    });
    let advice = if names.len() == 1 {
        "to run Python tasks, give the workers --python PATH"
    } else {
        "a client's tasks go only to workers of its version, so give all the same --python"
    };
    Finding::note("python", format!("{}: {advice}", groups.collect::<Vec<_>>().join("; ")))
}

#[cfg(test)]
mod tests {
    use starling_pyhost::Interpreter;

    use super::*;

    fn finding_text(versions_of_workers: &[Option<&str>]) -> String {
        let worker = |(version, number): (&Option<&str>, u32)| {
            let mut worker = WorkerInfo { name: format!("w{number}"), ..WorkerInfo::default() };
            if let Some(version) = version {
                Interpreter::of_version("python3".into(), (*version).to_owned()).add_to(&mut worker.resources);
            }
            worker
        };
        versions(&versions_of_workers.iter().zip(1..).map(worker).collect::<Vec<_>>()).text
    }

    #[test]
    fn workers_that_differ_are_named() {
        let text = finding_text(&[Some("3.11.2"), None, Some("3.12.0"), Some("3.11.7")]);
        assert!(text.starts_with("no Python on w2; Python 3.11 on w1, w4; Python 3.12 on w3: "), "{text}");
    }

    #[test]
    fn workers_are_named_if_none_has_python() {
        assert!(finding_text(&[None, None]).starts_with("no Python on w1, w2: "));
    }
}

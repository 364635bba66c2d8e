//! Compares the Python packages of the workers with those of this machine, and with each other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt, stream};
use starling_actors::Cluster;
use starling_core::wire::WorkerInfo;
use starling_pyhost::packages::{self, Versions};
use starling_pyhost::{Interpreter, python_of};
use tokio::time::{Instant, timeout_at};

use super::finding::{Finding, abbreviate_names};

/// The overall timeout for asking the workers, each of which starts an interpreter.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
const CONCURRENT_REQUESTS_MAX: usize = 32;

/// The packages of one worker.
struct WorkerPackages<'a> {
    name: &'a str,
    versions: Versions,
}

pub(super) async fn findings(cluster: &Cluster, python: Option<&Path>) -> Vec<Finding> {
    let mut workers = cluster.worker_infos();
    workers.retain(|worker| python_of(&worker.resources).is_some());
    if workers.is_empty() {
        return Vec::new();
    }
    // The version of Python plays no part here. Another finding says why an interpreter does not answer.
    let interpreter = python.map(|python| Interpreter::of_version(python.to_owned(), String::new()));
    let local = interpreter.and_then(|interpreter| packages::of_interpreter(&interpreter).ok());
    let deadline = Instant::now() + QUERY_TIMEOUT;
    let ask = async |worker: &WorkerInfo| {
        timeout_at(deadline, packages::of_worker(cluster.mesh(), worker.node)).await.ok()?
    };
    let answers: Vec<_> = stream::iter(&workers).map(ask).buffered(CONCURRENT_REQUESTS_MAX).collect().await;
    let (mut answered, mut silent) = (Vec::new(), Vec::new());
    for (worker, answer) in workers.iter().zip(answers) {
        match answer {
            Some(versions) => answered.push(WorkerPackages { name: &worker.name, versions }),
            None => silent.push(worker.name.as_str()),
        }
    }
    let mut findings = compare(local.as_ref(), &answered);
    if !silent.is_empty() {
        let names = abbreviate_names(&silent);
        let text = format!(
            "the packages of {names} are unknown: upgrade these workers, or compare with a client's get_versions()"
        );
        findings.push(Finding::note("packages", text));
    }
    findings
}

/// Names the workers that differ from this machine, or from most workers in a package that this machine lacks.
fn compare(local: Option<&Versions>, workers: &[WorkerPackages<'_>]) -> Vec<Finding> {
    let all_packages: BTreeSet<&String> = workers.iter().flat_map(|worker| worker.versions.keys()).collect();
    let mut findings = Vec::new();
    for package in all_packages {
        let mut names: BTreeMap<Option<&str>, Vec<&str>> = BTreeMap::new();
        for worker in workers {
            names.entry(version_of(&worker.versions, package)).or_default().push(worker.name);
        }
        let most_common = names.iter().max_by_key(|(_, names)| names.len());
        let (expected, source) = match (local.and_then(|local| version_of(local, package)), most_common) {
            (None, Some((version, names))) => (*version, abbreviate_names(names)),
            (version, _) => (version, "this machine".to_owned()),
        };
        for (version, names) in names.iter().filter(|(version, _)| **version != expected) {
            let [version, expected] = [*version, expected].map(|version| version.unwrap_or("missing"));
            let names = abbreviate_names(names);
            let text =
                format!("{package} is {version} on {names}, and {expected} on {source}: install the same version");
            findings.push(Finding::note("packages", text));
        }
    }
    if findings.is_empty() && !workers.is_empty() {
        findings.push(Finding::ok("packages", "the workers have the same versions"));
    }
    findings
}

fn version_of<'a>(versions: &'a Versions, package: &str) -> Option<&'a str> {
    versions.get(package)?.as_deref()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pandas(version: Option<&str>) -> Versions {
        Versions::from([("pandas".to_owned(), version.map(str::to_owned))])
    }

    fn texts(local: Option<&Versions>, versions: [Option<&str>; 3]) -> Vec<String> {
        let workers = ["a", "b", "c"].into_iter().zip(versions);
        let workers = Vec::from_iter(workers.map(|(name, version)| WorkerPackages { name, versions: pandas(version) }));
        compare(local, &workers).into_iter().map(|finding| finding.text).collect()
    }

    #[test]
    fn workers_that_differ_from_this_machine_are_named() {
        let found = texts(Some(&pandas(Some("3"))), [Some("2"), Some("2"), Some("3")]);
        assert_eq!(found, ["pandas is 2 on a, b, and 3 on this machine: install the same version"]);
    }

    #[test]
    fn without_a_local_package_the_majority_counts() {
        let found = texts(None, [Some("3"), None, Some("3")]);
        assert_eq!(found, ["pandas is missing on b, and 3 on a, c: install the same version"]);
        assert_eq!(texts(Some(&pandas(None)), [Some("3"); 3]), ["the workers have the same versions"]);
    }
}

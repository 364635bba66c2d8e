//! Checks of a machine's resource limits: file descriptors, memory and disk space.

use std::path::PathBuf;

use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};
use starling_runtime::memory::SystemLimits;
use starling_runtime::task::Tasks;

use super::finding::Finding;
use crate::text::units;

/// The file descriptors that a node of a large cluster may need: one per connection, plus those that its tasks open.
const OPEN_FILES_MIN: u64 = 4_096;
/// The memory below which a worker spills nearly everything.
const MEMORY_MIN: u64 = 512 << 20;
/// The free disk space below which spilling and the cluster's log soon fail.
const DISK_MIN: u64 = 1 << 30;

/// A machine's limits and clock, as seen by a process on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Machine {
    /// The release of the program.
    pub(super) version: String,
    /// A fingerprint of the program's task functions.
    pub(super) tasks: u64,
    /// The time, in microseconds since 1970.
    pub(super) unix_us: u64,
    /// The hard limit on open files, to which a node raises its soft limit; `None` for no limit.
    pub(super) open_files: Option<u64>,
    /// The memory that a process may use; `None` if nothing is known.
    pub(super) memory: Option<u64>,
    /// The free bytes for each directory.
    pub(super) disks: Vec<(String, u64)>,
}

impl Machine {
    /// Inspects this machine. For a directory that does not exist yet, its nearest existing ancestor is used.
    pub(super) fn read(directories: &[PathBuf]) -> Machine {
        let free = |directory: &PathBuf| {
            let disk = directory.ancestors().find_map(|path| rustix::fs::statvfs(path).ok())?;
            Some((directory.display().to_string(), disk.f_bavail.saturating_mul(disk.f_frsize)))
        };
        Machine {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            tasks: Tasks::linked().infos().iter().fold(0, |sum: u64, info| sum.rotate_left(1) ^ info.kind.0),
            unix_us: unix_us(),
            open_files: getrlimit(Resource::Nofile).maximum,
            memory: SystemLimits::read().of_each(1).map(|(bytes, _)| bytes),
            disks: directories.iter().filter_map(free).collect(),
        }
    }

    /// Checks the limits of this machine, which is called `name` in the findings.
    pub(super) fn check(&self, name: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        findings.push(match self.open_files {
            Some(files) if files < OPEN_FILES_MIN => Finding::error(
                "open files",
                format!(
                    "a node on {name} may open only {files} files: raise the limit with `ulimit -Hn`, LimitNOFILE of \
                     the service or --ulimit nofile of the container"
                ),
            ),
            Some(files) => Finding::ok("open files", format!("a node on {name} may open {files}")),
            None => Finding::ok("open files", format!("{name} sets no limit")),
        });
        findings.extend(self.memory.map(|memory| {
            let size = units::bytes(memory);
            if memory < MEMORY_MIN {
                let remedy = "raise the limit of the container or the service, or run no worker there";
                Finding::error("memory", format!("a worker on {name} may use only {size}: {remedy}"))
            } else {
                Finding::ok("memory", format!("a worker on {name} may use {size}"))
            }
        }));
        findings.extend(self.disks.iter().map(|(directory, free)| {
            let size = units::bytes(*free);
            if *free < DISK_MIN {
                let remedy = "free some disk space, or pass another --spill-directory or --data-dir";
                Finding::error("disk", format!("{name} has only {size} left for {directory}: {remedy}"))
            } else {
                Finding::ok("disk", format!("{name} has {size} left for {directory}"))
            }
        }));
        findings
    }
}

/// The time in microseconds since 1970.
pub(super) fn unix_us() -> u64 {
    starling_runtime::unix_time::now_us()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A machine that passes every check.
    pub(in super::super) fn healthy() -> Machine {
        Machine {
            version: "1.0.0".to_owned(),
            tasks: 7,
            unix_us: 0,
            open_files: Some(OPEN_FILES_MIN),
            memory: Some(MEMORY_MIN),
            disks: vec![("/tmp".to_owned(), DISK_MIN)],
        }
    }

    fn errors(machine: &Machine) -> Vec<&'static str> {
        machine.check("beta").into_iter().filter(Finding::is_error).map(|finding| finding.subject).collect()
    }

    #[test]
    fn a_machine_with_sufficient_limits_passes() {
        assert_eq!(errors(&healthy()), [""; 0]);
    }

    #[test]
    fn each_limit_that_is_too_low_is_named() {
        let constrained = Machine {
            open_files: Some(1_024),
            memory: Some(1 << 20),
            disks: vec![("/tmp".to_owned(), 0)],
            ..healthy()
        };
        assert_eq!(errors(&constrained), ["open files", "memory", "disk"]);
    }

    #[test]
    fn a_missing_directory_uses_the_free_space_of_its_ancestor() {
        let dir = tempfile::tempdir().unwrap();
        let machine = Machine::read(&[dir.path().join("not/there")]);
        assert_eq!(machine.disks.len(), 1);
    }
}

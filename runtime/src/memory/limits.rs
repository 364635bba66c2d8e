//! Detects the memory limit of this process, beyond which it is OOM-killed or its allocations fail.
//!
//! | source | read from | applies to |
//! |---|---|---|
//! | physical memory | `/proc/meminfo` | all processes together |
//! | cgroups | `memory.max` and `memory.high` (v2), `memory.limit_in_bytes` and `memory.soft_limit_in_bytes` (v1), of the process's cgroup and its ancestors | the cgroup's processes together |
//! | rlimits | `ulimit -v`, `-d` and `-m`, in `/proc/self/limits` | this process |

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use crate::os;
use crate::os::proc::{MountInfo, ProcFs, ProcessCGroup, ProcessStatus, SoftLimits};

/// The cause of a memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitedBy {
    /// The size of the machine's memory.
    Machine,
    /// A cgroup, such as a container's.
    ControlGroup,
    /// The process's own limit, as set by `ulimit`.
    Process,
}

impl fmt::Display for LimitedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LimitedBy::Machine => "the machine's memory",
            LimitedBy::ControlGroup => "the cgroup's memory limit",
            LimitedBy::Process => "the process's own limit (ulimit)",
        })
    }
}

/// A limit in bytes, and its cause.
pub type Limit = (u64, LimitedBy);

/// The memory limits that the system sets for a process. A limit that does not exist or cannot be read is `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SystemLimits {
    /// The minimum of physical memory and the cgroup limits. Other processes may use some of it.
    pub shared: Option<Limit>,
    /// The limit of this process alone, in bytes.
    pub own: Option<u64>,
}

impl SystemLimits {
    /// Reads the limits of this process.
    pub fn read() -> SystemLimits {
        SystemLimits::read_from_root(Path::new("/"))
    }

    /// Reads the limits with `root` in place of the system's root directory.
    fn read_from_root(root: &Path) -> SystemLimits {
        let machine = machine_bytes(root).map(|bytes| (bytes, LimitedBy::Machine));
        let groups = cgroup_limit_bytes(root).map(|bytes| (bytes, LimitedBy::ControlGroup));
        SystemLimits { shared: min_limit(machine, groups), own: rlimit_bytes(root) }
    }

    /// The limit for the only worker in this process, which uses `nthreads` of `cores` CPUs and gets that fraction of
    /// the shared limit. `None` if no limit is known.
    pub fn of_worker(&self, nthreads: u32, cores: usize) -> Option<Limit> {
        let fraction = (f64::from(nthreads) / cores.max(1) as f64).min(1.0);
        let shared = self.shared.map(|(bytes, cause)| ((bytes as f64 * fraction) as u64, cause));
        min_limit(shared, self.own.map(|bytes| (bytes, LimitedBy::Process)))
    }

    /// The limit of each of `workers` workers in this process. `None` if nothing is known.
    pub fn of_each(&self, workers: usize) -> Option<Limit> {
        let all = min_limit(self.shared, self.own.map(|bytes| (bytes, LimitedBy::Process)));
        all.map(|(bytes, cause)| (bytes / workers.max(1) as u64, cause))
    }
}

/// The lesser of two limits, the first if they are equal.
fn min_limit(a: Option<Limit>, b: Option<Limit>) -> Option<Limit> {
    a.into_iter().chain(b).min_by_key(|(bytes, _)| *bytes)
}

pub(super) fn machine_bytes(root: &Path) -> Option<u64> {
    if os::is_portable() {
        return os::usage::machine_bytes();
    }
    ProcFs::with_root(root).machine_bytes()
}

/// The bytes that `ulimit` leaves to this process. Limits of address space and data also count memory that threads and
/// the allocator have reserved and never used; it is subtracted.
pub(super) fn rlimit_bytes(root: &Path) -> Option<u64> {
    let proc = ProcFs::with_root(root);
    rlimit_bytes_from(proc.soft_limits(), &proc.status().unwrap_or_default())
}

fn rlimit_bytes_from(limits: SoftLimits, status: &ProcessStatus) -> Option<u64> {
    let unused = |mapped: Option<u64>| mapped.unwrap_or(0).saturating_sub(status.resident_bytes().unwrap_or(0));
    let address_space = limits.address_space_bytes.map(|bytes| bytes.saturating_sub(unused(status.virtual_bytes())));
    let data = limits.data_bytes.map(|bytes| bytes.saturating_sub(unused(status.data_bytes())));
    [address_space, data, limits.resident_bytes].into_iter().flatten().min()
}

/// The lowest limit among the process's cgroups and their ancestors, in bytes.
fn cgroup_limit_bytes(root: &Path) -> Option<u64> {
    cgroup_limits(root).into_iter().map(|(bytes, _)| bytes).min()
}

/// The innermost cgroup that limits this process, as the device and inode of its directory. `None` if there is none.
#[cfg(target_os = "linux")]
pub(crate) fn limiting_cgroup() -> Option<(u64, u64)> {
    use std::os::linux::fs::MetadataExt;
    let dir = fs::metadata(limiting_cgroup_dir(Path::new("/"))?).ok()?;
    Some((dir.st_dev(), dir.st_ino()))
}

#[cfg(target_os = "linux")]
fn limiting_cgroup_dir(root: &Path) -> Option<PathBuf> {
    // cgroup v1 represents "unlimited" as a huge number.
    let machine = machine_bytes(root).unwrap_or(u64::MAX);
    cgroup_limits(root).into_iter().find(|(bytes, _)| *bytes < machine).map(|(_, dir)| dir)
}

/// The limits in bytes and the directories of the process's cgroups and their ancestors, innermost first within each
/// hierarchy.
fn cgroup_limits(root: &Path) -> Vec<(u64, PathBuf)> {
    let proc = ProcFs::with_root(root);
    let Some(groups) = proc.cgroups() else { return Vec::new() };
    let limits = proc.mounts().into_iter().filter_map(CgroupHierarchy::of_mount).flat_map(|hierarchy| {
        let group = groups.iter().find(|group| hierarchy.contains(group)).map_or("/", |group| &group.pathname);
        hierarchy.dirs(group).into_iter().filter_map(move |dir| {
            // The mount point is also resolved against `root`.
            let dir = root.join(dir.strip_prefix("/").unwrap_or(&dir));
            Some((hierarchy.limit_in(&dir)?, dir))
        })
    });
    limits.collect()
}

/// A mounted cgroup hierarchy with a memory controller.
struct CgroupHierarchy {
    is_version_2: bool,
    /// The cgroup at the mount point. In a container, this is the container's cgroup, under its path on the host.
    root_cgroup: String,
    mount_point: PathBuf,
}

impl CgroupHierarchy {
    fn of_mount(mount: MountInfo) -> Option<CgroupHierarchy> {
        let is_version_2 = match mount.fs_type.as_str() {
            "cgroup2" => true,
            "cgroup" if mount.super_options.contains_key("memory") => false,
            _ => return None,
        };
        Some(CgroupHierarchy { is_version_2, root_cgroup: mount.root, mount_point: mount.mount_point })
    }

    fn contains(&self, group: &ProcessCGroup) -> bool {
        match self.is_version_2 {
            true => group.controllers.is_empty(),
            false => group.controllers.iter().any(|controller| controller == "memory"),
        }
    }

    /// The directories of `group` and of its visible ancestors.
    fn dirs(&self, group: &str) -> Vec<PathBuf> {
        let relative = Path::new(group).strip_prefix(&self.root_cgroup).unwrap_or(Path::new(""));
        // The path of a group outside of the mounted tree begins with `..`. Then only the mounted group is known.
        let is_inside = relative.components().all(|fraction| matches!(fraction, std::path::Component::Normal(_)));
        let relative = if is_inside { relative } else { Path::new("") };
        relative.ancestors().map(|group| self.mount_point.join(group)).collect()
    }

    fn limit_in(&self, dir: &Path) -> Option<u64> {
        let read = |name: &str| fs::read_to_string(dir.join(name)).ok();
        // An unlimited cgroup has the string `max`, which does not parse.
        let number = |name| read(name)?.trim().parse::<u64>().ok();
        if self.is_version_2 {
            return number("memory.max").into_iter().chain(number("memory.high")).min();
        }
        // This value includes the limits of ancestors that are not mounted.
        let inherited = read("memory.stat").and_then(|text| {
            text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")?.trim().parse().ok())
        });
        let limits = [number("memory.limit_in_bytes"), number("memory.soft_limit_in_bytes"), inherited];
        limits.into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// A fake root directory with these files.
    fn fake_root(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [("proc/meminfo", "MemTotal:       16777216 kB\nMemFree: 5 kB\n")].iter().chain(files) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    /// The limits of a fake system.
    fn limits(files: &[(&str, &str)]) -> SystemLimits {
        SystemLimits::read_from_root(fake_root(files).path())
    }

    const MOUNTED_2: (&str, &str) =
        ("proc/self/mountinfo", "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n");

    fn cgroup_limit(bytes: u64) -> Option<Limit> {
        Some((bytes, LimitedBy::ControlGroup))
    }

    #[test]
    fn physical_memory_is_the_default_limit() {
        let machine = SystemLimits { shared: Some((16 * GIB, LimitedBy::Machine)), own: None };
        assert_eq!(limits(&[]), machine);
        let unlimited = ("sys/fs/cgroup/memory.max", "max\n");
        assert_eq!(limits(&[MOUNTED_2, ("proc/self/cgroup", "0::/\n"), unlimited]), machine);
    }

    #[test]
    fn the_lowest_limit_of_nested_cgroups_applies() {
        let found = limits(&[
            MOUNTED_2,
            ("proc/self/cgroup", "0::/batch.slice/job.scope/own\n"),
            ("sys/fs/cgroup/batch.slice/memory.max", "3221225472\n"),
            ("sys/fs/cgroup/batch.slice/job.scope/memory.max", "4294967296\n"),
            ("sys/fs/cgroup/batch.slice/job.scope/own/memory.max", "max\n"),
            ("sys/fs/cgroup/other/memory.max", "1000\n"),
        ]);
        assert_eq!(found.shared, cgroup_limit(3 * GIB));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_innermost_group_with_a_limit_is_found() {
        let root = fake_root(&[
            MOUNTED_2,
            ("proc/self/cgroup", "0::/batch.slice/job.scope/own\n"),
            ("sys/fs/cgroup/batch.slice/memory.max", "3221225472\n"),
            ("sys/fs/cgroup/batch.slice/job.scope/memory.max", "4294967296\n"),
            ("sys/fs/cgroup/batch.slice/job.scope/own/memory.max", "max\n"),
        ]);
        let found = limiting_cgroup_dir(root.path());
        assert_eq!(found, Some(root.path().join("sys/fs/cgroup/batch.slice/job.scope")));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_limit_above_physical_memory_is_ignored() {
        let root = fake_root(&[
            ("proc/self/mountinfo", "36 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n"),
            ("proc/self/cgroup", "4:memory:/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ]);
        assert_eq!(limiting_cgroup_dir(root.path()), None);
    }

    #[test]
    fn a_soft_cgroup_limit_applies() {
        let high = ("sys/fs/cgroup/own/memory.high", "1073741824\n");
        let max = ("sys/fs/cgroup/own/memory.max", "2147483648\n");
        assert_eq!(limits(&[MOUNTED_2, ("proc/self/cgroup", "0::/own\n"), high, max]).shared, cgroup_limit(GIB));
    }

    #[test]
    fn a_container_finds_its_cgroup_by_the_host_path() {
        let mounts = "700 690 0:33 /docker/4e96 /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n\
                      701 690 0:29 /docker/4e96 /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu\n";
        let found = limits(&[
            ("proc/self/mountinfo", mounts),
            ("proc/self/cgroup", "5:memory:/docker/4e96\n2:cpu,cpuacct:/docker/4e96\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "2147483648\n"),
            ("sys/fs/cgroup/memory/memory.soft_limit_in_bytes", "9223372036854771712\n"),
        ]);
        assert_eq!(found.shared, cgroup_limit(2 * GIB));
        // A container with its own cgroup namespace does not see the host's path.
        let inside = [
            MOUNTED_2,
            ("proc/self/cgroup", "0::/../../outside\n"),
            ("sys/fs/cgroup/memory.max", "1073741824\n"),
            ("outside/memory.max", "5\n"),
        ];
        assert_eq!(limits(&inside).shared, cgroup_limit(GIB));
    }

    #[test]
    fn cgroup_v1_includes_unmounted_ancestors() {
        let found = limits(&[
            ("proc/self/mountinfo", "36 32 0:33 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n"),
            ("proc/self/cgroup", "4:memory:/\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/memory.stat", "cache 7\nhierarchical_memory_limit 1073741824\n"),
        ]);
        assert_eq!(found.shared, cgroup_limit(GIB));
    }

    #[test]
    fn reserved_memory_is_subtracted_from_the_address_space_limit() {
        let limits = SoftLimits { address_space_bytes: Some(4 * GIB), ..SoftLimits::default() };
        let status = ProcessStatus("VmSize:\t 1100000 kB\nVmRSS:\t   51424 kB\nVmData:\t  90000 kB\n".to_owned());
        assert_eq!(rlimit_bytes_from(limits, &status), Some(3 * GIB));
        assert_eq!(rlimit_bytes_from(SoftLimits::default(), &status), None);
    }

    #[test]
    fn workers_split_the_shared_limit() {
        let limits = SystemLimits { shared: Some((16 * GIB, LimitedBy::Machine)), own: Some(6 * GIB) };
        // The process's own limit says nothing about other processes.
        assert_eq!(limits.of_worker(1, 4), Some((4 * GIB, LimitedBy::Machine)));
        assert_eq!(limits.of_worker(2, 4), Some((6 * GIB, LimitedBy::Process)));
        assert_eq!(limits.of_worker(9, 0), Some((6 * GIB, LimitedBy::Process)));
        assert_eq!(limits.of_each(3), Some((2 * GIB, LimitedBy::Process)));
        assert_eq!(SystemLimits::default().of_each(0), None);
    }

    #[test]
    fn a_limit_is_detected_on_this_system() {
        let (bytes, _) = SystemLimits::read().of_each(1).unwrap();
        assert!(bytes > 100 << 20, "{bytes}");
    }
}

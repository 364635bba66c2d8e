//! Readers for Linux's `/proc`. In portable mode they return `None` or an empty collection.
//!
//! `procfs-core` parses the files, except those with lines like `RssAnon: 8 kB`, which every memory sample reads. Its
//! parser for them costs as much as the read itself, and fails if any of dozens of unrelated fields is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

pub use procfs_core::ProcessCGroup;
pub use procfs_core::process::MountInfo;
use procfs_core::process::{Limit, LimitValue, Limits, MMPermissions, MMapPath, MemoryMaps, Stat};
use procfs_core::{FromBufRead, FromRead, ProcessCGroups};

use super::is_portable;

/// The program's own file, even if it has been replaced since the start.
pub const OWN_PROGRAM: &str = "/proc/self/exe";
/// The directory with a link to each open file of this process.
pub(super) const SELF_FD_DIR: &str = "/proc/self/fd";

/// The unit of CPU time in `/proc`, in milliseconds.
const TICK_MS: u64 = 10;

/// A `/proc` file system, under a root directory that tests can replace.
#[derive(Clone, Copy, Debug)]
pub struct ProcFs<'a> {
    root: &'a Path,
}

impl<'a> ProcFs<'a> {
    /// The real `/proc`.
    pub fn system() -> ProcFs<'a> {
        ProcFs::with_root(Path::new("/"))
    }

    /// The files with `root` in place of the system's root directory.
    pub(crate) fn with_root(root: &'a Path) -> ProcFs<'a> {
        ProcFs { root }
    }

    fn read(self, file: &str) -> Option<String> {
        read_text(self.root.join("proc").join(file))
    }

    /// The machine's memory in bytes.
    pub fn machine_bytes(self) -> Option<u64> {
        bytes_after(&self.read("meminfo")?, "MemTotal:").filter(|bytes| *bytes > 0)
    }

    /// The memory and the threads of this process.
    pub fn status(self) -> Option<ProcessStatus> {
        self.read("self/status").map(ProcessStatus)
    }

    /// The soft limits of this process. They are read from a file, since a service may not be allowed the system call.
    pub fn soft_limits(self) -> SoftLimits {
        let limits = self.read("self/limits").and_then(|text| Limits::from_buf_read(text.as_bytes()).ok());
        let soft = |limit: Limit| match limit.soft_limit {
            LimitValue::Value(value) => Some(value),
            LimitValue::Unlimited => None,
        };
        limits.map_or_else(SoftLimits::default, |limits| SoftLimits {
            address_space_bytes: soft(limits.max_address_space),
            data_bytes: soft(limits.max_data_size),
            resident_bytes: soft(limits.max_resident_set),
            file_bytes: soft(limits.max_file_size),
            open_files: soft(limits.max_open_files),
        })
    }

    /// The cgroup of this process in each hierarchy. The cgroup v2 entry lists no controllers.
    pub fn cgroups(self) -> Option<Vec<ProcessCGroup>> {
        Some(ProcessCGroups::from_buf_read(self.read("self/cgroup")?.as_bytes()).ok()?.0)
    }

    /// The mounts that this process sees, in the order in which they were made.
    pub fn mounts(self) -> Vec<MountInfo> {
        let text = self.read("self/mountinfo").unwrap_or_default();
        let mounts = text.lines().filter_map(|line| MountInfo::from_line(line).ok());
        // `procfs-core` leaves blanks escaped.
        let unescape = |path: &Path| path.to_string_lossy().replace("\\040", " ").into();
        mounts.map(|mount| MountInfo { mount_point: unescape(&mount.mount_point), ..mount }).collect()
    }

    /// The type of the file system that has this canonical path, such as `tmpfs`.
    pub fn file_system_of(self, path: &Path) -> Option<String> {
        // The longest matching mount point wins, and among equal ones the last.
        let ancestors = self.mounts().into_iter().filter(|mount| path.starts_with(&mount.mount_point));
        ancestors.max_by_key(|mount| mount.mount_point.as_os_str().len()).map(|mount| mount.fs_type)
    }
}

/// The limits that `ulimit` sets. `None` is unlimited or unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftLimits {
    /// `ulimit -v`.
    pub address_space_bytes: Option<u64>,
    /// `ulimit -d`.
    pub data_bytes: Option<u64>,
    /// `ulimit -m`.
    pub resident_bytes: Option<u64>,
    /// `ulimit -f`.
    pub file_bytes: Option<u64>,
    /// `ulimit -n`.
    pub open_files: Option<u64>,
}

/// The text of a process's `status`.
#[derive(Debug, Default)]
pub struct ProcessStatus(pub(crate) String);

impl ProcessStatus {
    pub(crate) fn of(process: u32) -> Option<ProcessStatus> {
        read_text(format!("/proc/{process}/status")).map(ProcessStatus)
    }

    /// The bytes of the address space.
    pub(crate) fn virtual_bytes(&self) -> Option<u64> {
        bytes_after(&self.0, "VmSize:")
    }

    /// The bytes that count toward `ulimit -d`.
    pub(crate) fn data_bytes(&self) -> Option<u64> {
        bytes_after(&self.0, "VmData:")
    }

    /// All resident bytes.
    pub(crate) fn resident_bytes(&self) -> Option<u64> {
        bytes_after(&self.0, "VmRSS:")
    }

    /// The resident bytes that no file backs.
    pub(crate) fn anonymous_bytes(&self) -> Option<u64> {
        bytes_after(&self.0, "RssAnon:")
    }

    /// As [`Self::anonymous_bytes`], or an upper bound where the kernel does not report them, as under gVisor.
    pub(crate) fn anonymous_bytes_max(&self) -> Option<u64> {
        // Anonymous pages are resident, and in private writable mappings. That limit excludes much of the code.
        let bound = || Some(self.resident_bytes()?.min(self.data_bytes().unwrap_or(u64::MAX)));
        self.anonymous_bytes().or_else(bound)
    }

    /// The resident bytes of shared memory.
    pub(crate) fn shared_bytes(&self) -> Option<u64> {
        bytes_after(&self.0, "RssShmem:")
    }

    /// The number of threads.
    pub fn threads(&self) -> Option<u64> {
        value_after(&self.0, "Threads:")?.parse().ok()
    }
}

/// The parent and the CPU time of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessStat {
    pub(crate) parent: u32,
    /// The CPU time of the process, and of its children that have ended.
    pub(crate) cpu_time: Duration,
}

impl ProcessStat {
    pub(crate) fn of(process: u32) -> Option<ProcessStat> {
        ProcessStat::parse(&read_text(format!("/proc/{process}/stat"))?)
    }

    fn parse(text: &str) -> Option<ProcessStat> {
        let stat = Stat::from_read(text.as_bytes()).ok()?;
        let ticks = stat.utime + stat.stime + u64::try_from(stat.cutime + stat.cstime).ok()?;
        let cpu_time = Duration::from_millis(ticks.saturating_mul(TICK_MS));
        Some(ProcessStat { parent: stat.ppid.try_into().ok()?, cpu_time })
    }
}

/// The ids of all processes of the machine.
pub(crate) fn process_ids() -> Option<BTreeSet<u32>> {
    Some(fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

/// The id of this process in `/proc`. In a container, it may differ from the one that the process knows.
pub(crate) fn self_process_id() -> Option<u32> {
    fs::read_link("/proc/self").ok()?.to_str()?.parse().ok()
}

/// The id of the calling thread.
pub(crate) fn current_thread_id() -> Option<i32> {
    // The link is `PID/task/TID`.
    fs::read_link("/proc/thread-self").ok()?.file_name()?.to_str()?.parse().ok()
}

/// True if this thread of this process runs or is ready to.
pub(crate) fn is_thread_running(thread: i32) -> bool {
    let text = read_text(format!("/proc/self/task/{thread}/stat")).unwrap_or_default();
    Stat::from_read(text.as_bytes()).is_ok_and(|stat| stat.state == 'R')
}

/// False if [`children_of`] never finds any: under gVisor, and on a kernel without `CONFIG_PROC_CHILDREN`.
pub(crate) fn lists_children() -> bool {
    static LISTS_CHILDREN: LazyLock<bool> = LazyLock::new(|| Path::new("/proc/thread-self/children").exists());
    *LISTS_CHILDREN
}

/// The children of all threads of a process.
pub(crate) fn children_of(process: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    let lists: Vec<String> = threads.filter_map(|thread| read_text(thread.path().join("children"))).collect();
    lists.iter().flat_map(|list| list.split_whitespace()).filter_map(|child| child.parse().ok()).collect()
}

/// The anonymous bytes of a process, with each page divided among the processes that share it. Linux walks all pages
/// for this.
pub(crate) fn proportional_bytes(process: u32) -> Option<u64> {
    bytes_after(&read_text(format!("/proc/{process}/smaps_rollup"))?, "Pss_Anon:")
}

/// The anonymous bytes that a process shares with others since a fork. Linux walks all pages for this.
pub(crate) fn shared_anonymous_bytes(process: u32) -> Option<u64> {
    let rollup = read_text(format!("/proc/{process}/smaps_rollup"))?;
    shared_anonymous_bytes_in(&rollup, ProcessStatus::of(process)?.shared_bytes()?)
}

/// No line has this figure, since `Shared_Dirty` includes shared memory and files. But the other processes' proportion
/// of a shared page is between a half and all of it, which bounds the error.
fn shared_anonymous_bytes_in(rollup: &str, shared_memory_bytes: u64) -> Option<u64> {
    let others_bytes = bytes_after(rollup, "Anonymous:")?.saturating_sub(bytes_after(rollup, "Pss_Anon:")?);
    let dirty_bytes = bytes_after(rollup, "Shared_Dirty:")?.saturating_sub(shared_memory_bytes);
    Some(dirty_bytes.clamp(others_bytes, 2 * others_bytes))
}

/// The lines that describe each mapping of this process. They are streamed, so that reading does not grow the heap.
pub fn own_smaps() -> Option<impl BufRead> {
    if is_portable() { None } else { File::open("/proc/self/smaps").map(BufReader::new).ok() }
}

/// The files from which this process has mapped code, and the addresses from the first to the last mapping of each.
pub fn mapped_code() -> BTreeMap<PathBuf, Range<u64>> {
    mapped_code_in(&read_text("/proc/self/maps").unwrap_or_default())
}

fn mapped_code_in(maps: &str) -> BTreeMap<PathBuf, Range<u64>> {
    let mut files = BTreeMap::new();
    for mapping in MemoryMaps::from_buf_read(maps.as_bytes()).into_iter().flatten() {
        let (MMapPath::Path(path), (start, end)) = (mapping.pathname, mapping.address) else { continue };
        let (range, has_code) = files.entry(path).or_insert((start..end, false));
        range.end = range.end.max(end);
        *has_code |= mapping.perms.contains(MMPermissions::EXECUTE);
    }
    files.into_iter().filter_map(|(path, (range, has_code))| has_code.then_some((path, range))).collect()
}

/// An id that changes on every boot.
pub fn boot_id() -> Option<String> {
    read_text("/proc/sys/kernel/random/boot_id")
}

/// The metadata of this process's network namespace, whose device and inode identify it.
pub fn network_namespace() -> Option<fs::Metadata> {
    fs::metadata("/proc/self/ns/net").ok()
}

fn read_text(path: impl AsRef<Path>) -> Option<String> {
    if is_portable() {
        return None;
    }
    // The names of programs and files need not be valid UTF-8.
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned())
}

fn value_after<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// The bytes in a line such as `MemTotal:  24576 kB`.
fn bytes_after(text: &str, name: &str) -> Option<u64> {
    value_after(text, name)?.strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::process::{Resource, getrlimit};

    use super::*;

    #[test]
    fn only_pages_of_a_fork_count_as_shared_anonymous_bytes() {
        let shared_kib = |anonymous: u64, proportional: u64, dirty: u64, shared_memory: u64| {
            let rollup = format!("Pss_Anon: {proportional} kB\nShared_Dirty: {dirty} kB\nAnonymous: {anonymous} kB\n");
            shared_anonymous_bytes_in(&rollup, shared_memory * 1024).unwrap() / 1024
        };
        // Four processes share 100 KiB, and this one has 20 of its own.
        assert_eq!(shared_kib(120, 45, 100, 0), 100);
        assert_eq!(shared_kib(120, 45, 600, 500), 100);
        // Shared memory that no other process maps is not in `Shared_Dirty`.
        assert_eq!(shared_kib(120, 45, 100, 500), 75);
        // A process that is no fork writes to a mapped file, as others do.
        assert_eq!(shared_kib(120, 120, 500, 0), 0);
    }

    #[test]
    fn a_status_of_gvisor_gives_a_bound_of_the_anonymous_bytes() {
        let kib_max = |text: &str| ProcessStatus(text.to_owned()).anonymous_bytes_max().map(|bytes| bytes / 1024);
        assert_eq!(kib_max("VmRSS:\t900 kB\nRssAnon:\t100 kB\nVmData:\t500 kB\n"), Some(100));
        assert_eq!(kib_max("VmRSS:\t900 kB\nVmData:\t500 kB\n"), Some(500));
        assert_eq!(kib_max("VmRSS:\t900 kB\nVmData:\t5000 kB\n"), Some(900));
        assert_eq!(kib_max("State:\tZ (zombie)\n"), None);
    }

    #[test]
    fn the_name_of_a_program_may_look_like_other_fields() {
        let text = format!("12 (a) S 9 (b) S 7 12 12 0 -1 0 1 2 3 4 150 50 25 26{}", " 0".repeat(35));
        let expected = ProcessStat { parent: 7, cpu_time: Duration::from_millis(2_510) };
        assert_eq!(ProcessStat::parse(&text), Some(expected));
    }

    #[test]
    fn the_calling_thread_runs_and_a_missing_one_does_not() {
        assert!(is_thread_running(current_thread_id().unwrap()));
        assert!(!is_thread_running(0));
    }

    #[test]
    fn the_limits_are_those_of_the_system_call() {
        let expected = SoftLimits {
            address_space_bytes: getrlimit(Resource::As).current,
            data_bytes: getrlimit(Resource::Data).current,
            resident_bytes: getrlimit(Resource::Rss).current,
            file_bytes: getrlimit(Resource::Fsize).current,
            open_files: Some(getrlimit(Resource::Nofile).current.unwrap()),
        };
        assert_eq!(ProcFs::system().soft_limits(), expected);
    }

    #[test]
    fn the_longest_mount_point_wins() {
        let root = tempfile::tempdir().unwrap();
        let mounts =
            [("/", "ext4"), ("/tmp", "tmpfs"), ("/tmp/big\\040disk", "xfs"), ("/run", "tmpfs"), ("/run", "nfs")];
        let lines = mounts.map(|(path, kind)| format!("30 23 0:26 / {path} rw - {kind} none rw\n"));
        fs::create_dir_all(root.path().join("proc/self")).unwrap();
        fs::write(root.path().join("proc/self/mountinfo"), lines.concat()).unwrap();
        let paths = ["/tmp", "/tmp/big", "/tmpx", "/tmp/big disk/x", "/run/x"];
        let kinds = paths.map(|path| ProcFs::with_root(root.path()).file_system_of(Path::new(path)).unwrap());
        assert_eq!(kinds, ["tmpfs", "tmpfs", "ext4", "xfs", "nfs"]);
    }

    #[test]
    fn the_mappings_of_a_file_are_merged() {
        let maps = "\
1000-2000 r--p 00000000 fd:01 12                         /usr/lib/a library.so
2000-5000 r-xp 00001000 fd:01 12                         /usr/lib/a library.so
7000-8000 r--p 00000000 fd:01 13                         /srv/data
9000-a000 r-xp 00000000 00:00 0                          [vdso]
";
        assert_eq!(mapped_code_in(maps), BTreeMap::from([("/usr/lib/a library.so".into(), 0x1000..0x5000)]));
        assert!(mapped_code().contains_key(&fs::read_link(OWN_PROGRAM).unwrap()));
    }
}

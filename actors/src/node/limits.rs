//! Resource limits of this process: file descriptors, threads and memory.

use std::fs::read_to_string;
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use starling_runtime::os;
use starling_runtime::os::proc::ProcFs;

/// The number of file descriptors reserved for connections and logs when an optional file is opened.
const SPARE_DESCRIPTORS_MIN: u64 = 64;

/// Raises the soft limit of open files to the hard limit. The default of 1,024 exists for programs that use `select`.
pub fn raise_open_files() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
        let max = os::open_files_max(hard);
        if soft < max { setrlimit(Resource::RLIMIT_NOFILE, max, hard).map(|()| Some((soft, max))) } else { Ok(None) }
    });
    match raised {
        Ok(Some((from, to))) => tracing::debug!(from, to, "raised the limit of open files"),
        Ok(None) => {}
        Err(error) => tracing::warn!(%error, "the limit of open files could not be raised"),
    }
}

/// Fails if the process is close to its limit of open files. The error tells an operator how to raise the limit.
pub(crate) fn check_spare_descriptors() -> Result<(), String> {
    // Some systems do not report these values.
    let (Some(open), Ok((limit, _))) = (os::open_files(), getrlimit(Resource::RLIMIT_NOFILE)) else {
        return Ok(());
    };
    if open + SPARE_DESCRIPTORS_MIN <= limit { Ok(()) } else { Err(describe_file_limit(open, limit)) }
}

fn describe_file_limit(open: u64, limit: u64) -> String {
    format!(
        "the limit of open files is reached: {open} of {limit} are open; raise it with `ulimit -Hn`, LimitNOFILE of the service or \
         --ulimit nofile of the container"
    )
}

/// Describes the limit that prevented spawning an event loop thread, and how to raise it.
pub(crate) fn explain(error: &io::Error) -> String {
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EMFILE) => {
            let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
            describe_file_limit(os::open_files().unwrap_or(limit), limit)
        }
        Some(Errno::ENFILE) => "the machine's limit of open files is reached: raise fs.file-max".to_owned(),
        Some(Errno::EAGAIN) => describe_thread_limit(),
        Some(Errno::ENOMEM) => "not enough memory for the stack of another thread".to_owned(),
        _ => format!("a thread could not be started: {error}"),
    }
}

/// Describes the thread limit that was reached. The OS error does not identify it, so this checks each limit.
fn describe_thread_limit() -> String {
    if let Some((threads, limit, file)) = find_exhausted_cgroup() {
        return format!("the limit of threads is reached: {threads} of {limit} run; raise {}", file.display());
    }
    let thread_count = ProcFs::system().status().and_then(|status| status.threads());
    // Only Linux counts threads toward this limit.
    #[cfg(target_os = "linux")]
    if let Ok((limit, _)) = getrlimit(Resource::RLIMIT_NPROC)
        && thread_count.is_some_and(|thread_count| thread_count + 64 >= limit)
    {
        return format!(
            "the limit of threads is reached: the user may have {limit}; raise it with `ulimit -u` or LimitNPROC of the service"
        );
    }
    format!(
        "a thread could not be started: {} run, and the user's or the machine's limit of threads (`ulimit -u`, \
         kernel.threads-max) or of memory is reached",
        thread_count.map_or("many".to_owned(), |thread_count| thread_count.to_string())
    )
}

/// Finds the process's cgroup, or an ancestor, that is at its thread limit. Returns the thread count, the limit, and
/// the file that sets the limit.
fn find_exhausted_cgroup() -> Option<(u64, u64, PathBuf)> {
    ProcFs::system().cgroups()?.iter().find_map(|cgroup| {
        let root = match &cgroup.controllers[..] {
            [] => Path::new("/sys/fs/cgroup"),
            controllers if controllers.iter().any(|controller| controller == "pids") => {
                Path::new("/sys/fs/cgroup/pids")
            }
            _ => return None,
        };
        let cgroup_dir = root.join(cgroup.pathname.trim_start_matches('/'));
        cgroup_dir.ancestors().take_while(|dir| dir.starts_with(root)).find_map(exhausted_cgroup)
    })
}

fn exhausted_cgroup(dir: &Path) -> Option<(u64, u64, PathBuf)> {
    let number = |file: &str| read_to_string(dir.join(file)).ok()?.trim().parse::<u64>().ok();
    // Without a limit the file contains `max`, which does not parse.
    let (threads, limit) = (number("pids.current")?, number("pids.max")?);
    (threads >= limit).then(|| (threads, limit, dir.join("pids.max")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_open_file_limit_is_raised_to_the_maximum() {
        raise_open_files();
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(soft, hard);
        check_spare_descriptors().unwrap();
    }

    #[test]
    fn the_error_names_the_exhausted_limit() {
        let message_for = |errno: Errno| explain(&io::Error::from_raw_os_error(errno as i32));
        assert!(message_for(Errno::EMFILE).starts_with("the limit of open files is reached: "));
        assert!(message_for(Errno::ENFILE).contains("fs.file-max"));
        assert!(message_for(Errno::EAGAIN).contains("threads"));
        assert!(message_for(Errno::ENOMEM).contains("memory"));
    }

    #[test]
    fn an_exhausted_cgroup_is_reported_with_its_file() {
        let temp_dir = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| std::fs::write(temp_dir.path().join(file), text).unwrap();
        write("pids.current", "100\n");
        for (limit, is_full) in [("max\n", false), ("101\n", false), ("100\n", true)] {
            write("pids.max", limit);
            assert_eq!(exhausted_cgroup(temp_dir.path()).is_some(), is_full, "{limit}");
        }
    }
}

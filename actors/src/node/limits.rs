//! The system's limits for this process: open files, threads, memory.

use std::fs::read_to_string;
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use starling_runtime::os;
use starling_runtime::os::proc::ProcFs;

/// The number of files that must stay available after an optional file is opened. Connections and logs need some, too.
const FILES_LEFT_MIN: u64 = 64;

/// Raises the limit of open files as far as the process may. The default of 1,024 is for programs that wait by
/// `select`.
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
pub(crate) fn has_files_left() -> Result<(), String> {
    // Some systems do not have these figures.
    let (Some(open), Ok((limit, _))) = (os::open_files(), getrlimit(Resource::RLIMIT_NOFILE)) else {
        return Ok(());
    };
    if open + FILES_LEFT_MIN <= limit { Ok(()) } else { Err(of_files(open, limit)) }
}

fn of_files(open: u64, limit: u64) -> String {
    format!(
        "the limit of open files is reached: {open} of {limit} are open; raise it with `ulimit -Hn`, LimitNOFILE of the service or \
         --ulimit nofile of the container"
    )
}

/// Describes the limit that prevented a thread with an event loop, and how to raise it.
pub(crate) fn explain(error: &io::Error) -> String {
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EMFILE) => {
            let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
            of_files(os::open_files().unwrap_or(limit), limit)
        }
        Some(Errno::ENFILE) => "the machine's limit of open files is reached: raise fs.file-max".to_owned(),
        Some(Errno::EAGAIN) => of_threads(),
        Some(Errno::ENOMEM) => "there is no memory for another thread: each needs room for its stack".to_owned(),
        _ => format!("a thread could not be started: {error}"),
    }
}

/// Describes the limit of threads that was reached. The system does not say which one it was, so the process looks.
fn of_threads() -> String {
    if let Some((threads, limit, file)) = full_group() {
        return format!("the limit of threads is reached: {threads} of {limit} run; raise {}", file.display());
    }
    let running = ProcFs::system().status().and_then(|status| status.threads());
    // Only Linux counts threads toward this limit.
    #[cfg(target_os = "linux")]
    if let Ok((limit, _)) = getrlimit(Resource::RLIMIT_NPROC)
        && running.is_some_and(|running| running + 64 >= limit)
    {
        return format!(
            "the limit of threads is reached: the user may have {limit}; raise it with `ulimit -u` or LimitNPROC of the service"
        );
    }
    format!(
        "a thread could not be started: {} run, and the user's or the machine's limit of threads (`ulimit -u`, \
         kernel.threads-max) or of memory is reached",
        running.map_or("many".to_owned(), |running| running.to_string())
    )
}

/// The process's control group, or one of its parents, whose number of threads is at the limit: the number, the limit,
/// and the file that sets it.
fn full_group() -> Option<(u64, u64, PathBuf)> {
    ProcFs::system().cgroups()?.iter().find_map(|cgroup| {
        let root = match &cgroup.controllers[..] {
            [] => Path::new("/sys/fs/cgroup"),
            controllers if controllers.iter().any(|controller| controller == "pids") => {
                Path::new("/sys/fs/cgroup/pids")
            }
            _ => return None,
        };
        let own = root.join(cgroup.pathname.trim_start_matches('/'));
        own.ancestors().take_while(|group| group.starts_with(root)).find_map(full)
    })
}

fn full(group: &Path) -> Option<(u64, u64, PathBuf)> {
    let number = |file: &str| read_to_string(group.join(file)).ok()?.trim().parse::<u64>().ok();
    // Without a limit the file says `max`, which is no number.
    let (threads, limit) = (number("pids.current")?, number("pids.max")?);
    (threads >= limit).then(|| (threads, limit, group.join("pids.max")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_open_files_is_as_high_as_it_may_be() {
        raise_open_files();
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        assert_eq!(soft, hard);
        has_files_left().unwrap();
    }

    #[test]
    fn the_limit_that_is_in_the_way_is_named() {
        let said = |errno: Errno| explain(&io::Error::from_raw_os_error(errno as i32));
        assert!(said(Errno::EMFILE).starts_with("the limit of open files is reached: "));
        assert!(said(Errno::ENFILE).contains("fs.file-max"));
        assert!(said(Errno::EAGAIN).contains("threads"));
        assert!(said(Errno::ENOMEM).contains("memory"));
    }

    #[test]
    fn a_full_control_group_is_told_with_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| std::fs::write(folder.path().join(file), text).unwrap();
        write("pids.current", "100\n");
        for (limit, is_full) in [("max\n", false), ("101\n", false), ("100\n", true)] {
            write("pids.max", limit);
            assert_eq!(full(folder.path()).is_some(), is_full, "{limit}");
        }
    }
}

//! What this process does if it is a copy that `node ssh` has uploaded.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tokio::time::sleep;

/// The prefix of a copy's file name.
pub(crate) const PREFIX: &str = "node-";
/// The interval at which a node touches its copy.
const TOUCH_INTERVAL: Duration = Duration::from_secs(3_600);
/// The environment variable that passes the parent command's name to a remote node.
pub(crate) const STARTED_BY_ENV: &str = "STARLING_STARTED_BY";

/// Periodically updates the mtime of this process's executable. Returns immediately unless that is a cached copy.
pub(crate) async fn touch_cached_copy() {
    let Some(executable) = std::env::current_exe().ok().filter(|path| is_copy(path)) else { return };
    loop {
        // If this fails, the copy is eventually deleted and uploaded again.
        let _ = File::open(&executable).and_then(|file| file.set_modified(SystemTime::now()));
        sleep(TOUCH_INTERVAL).await;
    }
}

/// The name of the command that started `program`, if `program` is a copy. Hints use it instead of the copy's name.
pub(crate) fn parent_command_name(program: &Path) -> Option<PathBuf> {
    std::env::var_os(STARTED_BY_ENV).filter(|_| is_copy(program)).map(PathBuf::from)
}

/// True for the path of a copy. The cache directory may be a symlink.
fn is_copy(path: &Path) -> bool {
    let has_prefix = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX));
    has_prefix && path.parent().is_some_and(|dir| dir.ends_with("starling"))
}

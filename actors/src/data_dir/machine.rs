//! Gives each machine a data directory of its own, where several machines see the same folders.
//!
//! A file in the directory names its machine. It appears whole and only once, so that one of two machines gets a
//! directory that both take at the same time. A lock would not do, since a stopped node holds none.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Instant;

use starling_runtime::os;

use super::{DataError, LOCK_RETRY_INTERVAL, LOCK_TIMEOUT, lock};

/// The name of the file with the machine's name.
const FILE: &str = "machine";

/// The host's name. `None` if there is none, or if it was made up for a container, because the next container has
/// another one.
pub(crate) fn name() -> Option<String> {
    // Only on Linux: a Mac changes its name with the network, and its node would lose its directory.
    let name = (!os::is_portable()).then(os::host_name)?;
    (!name.is_empty() && !is_made_up(&name)).then_some(name)
}

/// True for a name that Docker has made up (12 hexadecimal digits), or Kubernetes for a pod of a deployment (two random
/// parts at the end).
fn is_made_up(name: &str) -> bool {
    let is_of = |text: &str, chars: &str| text.chars().all(|char| chars.contains(char));
    // Kubernetes leaves out characters that could form words.
    const PARTS: &str = "bcdfghjklmnpqrstvwxz2456789";
    let mut parts = name.rsplit('-');
    let (pod, deployment) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let is_pods =
        pod.len() == 5 && is_of(pod, PARTS) && (8..=10).contains(&deployment.len()) && is_of(deployment, PARTS);
    name.len() == 12 && is_of(name, "0123456789abcdef") || is_pods && parts.next().is_some()
}

/// Chooses the directory for this machine: see [`DataDir::of_machine`](crate::DataDir::of_machine).
pub(crate) fn place(first: &Path, machine: Option<&str>) -> PathBuf {
    let mut own = first.as_os_str().to_owned();
    own.push(format!("-{}", file_name(machine.unwrap_or("unnamed"))));
    let own = PathBuf::from(own);
    // This machine has used its own directory before, while another one used the first.
    if own.join("quorum").exists() {
        return own;
    }
    if let Some(owner) = owner(first) {
        return if Some(owner.as_str()) == machine { first.to_owned() } else { own };
    }
    match lock_soon(first) {
        Ok(_lock) if takes(first, machine) => first.to_owned(),
        // The directory may be in use by an earlier release, which does not name its machine.
        Ok(_) | Err(DataError::InUse(_)) => own,
        // The node reports this error when it claims the directory.
        Err(_) => first.to_owned(),
    }
}

/// Locks a directory. If it is in use, this waits a moment, because the node that is being replaced may not have ended
/// yet.
fn lock_soon(directory: &Path) -> Result<File, DataError> {
    let began = Instant::now();
    loop {
        match lock(directory) {
            Err(DataError::InUse(_)) if began.elapsed() < LOCK_TIMEOUT => sleep(LOCK_RETRY_INTERVAL),
            outcome => return outcome,
        }
    }
}

/// Returns whether a directory, which the caller has locked, belongs to this machine. A directory without an owner
/// becomes this machine's.
pub(crate) fn takes(directory: &Path, machine: Option<&str>) -> bool {
    let Some(name) = machine else { return owner(directory).is_none() };
    if owner(directory).is_none()
        && let Err(error) = write(directory, name)
    {
        tracing::warn!(directory = %directory.display(), %error, "the machine's name could not be written into the data directory");
        return true;
    }
    owner(directory).is_none_or(|owner| owner == name)
}

/// The machine that owns the directory, if it is known.
fn owner(directory: &Path) -> Option<String> {
    std::fs::read_to_string(directory.join(FILE)).ok().map(|name| name.trim().to_owned())
}

/// Writes the machine's name, unless another machine has written its own.
fn write(directory: &Path, name: &str) -> io::Result<()> {
    let draft = directory.join(format!(".{FILE}-{:016x}", rand::random::<u64>()));
    let written = File::create_new(&draft).and_then(|mut file| {
        writeln!(file, "{name}")?;
        file.sync_all()
    });
    // Linking never replaces a file.
    let linked = written.and_then(|()| std::fs::hard_link(&draft, directory.join(FILE)));
    drop(std::fs::remove_file(&draft));
    linked.or_else(|error| if error.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(error) })
}

/// Turns a machine's name into a part of a file name.
fn file_name(name: &str) -> String {
    name.chars().map(|char| if char.is_alphanumeric() || "-_.".contains(char) { char } else { '_' }).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Starts a node of this machine in that folder, which creates its part of the quorum's log.
    fn start(folder: &Path, machine: &str) -> PathBuf {
        let path = place(&folder.join("node-8786"), Some(machine));
        std::fs::create_dir_all(path.join("quorum")).unwrap();
        path
    }

    #[test]
    fn machines_with_one_home_have_a_directory_each_and_keep_it() {
        let home = tempfile::tempdir().unwrap();
        let names = ["alpha", "beta", "gamma.example.org", "a/b"];
        let first = names.map(|name| start(home.path(), name));
        assert_eq!(first[0], home.path().join("node-8786"));
        assert_eq!(first[1], home.path().join("node-8786-beta"));
        assert_eq!(BTreeSet::from(first.clone()).len(), names.len());
        let again = names.map(|name| start(home.path(), name));
        assert_eq!(again, first);
    }

    #[test]
    fn a_directory_of_an_earlier_release_goes_to_one_machine_and_not_while_it_is_in_use() {
        let home = tempfile::tempdir().unwrap();
        let old = home.path().join("node-8786");
        std::fs::create_dir_all(old.join("quorum")).unwrap();
        let in_use = lock(&old).unwrap();
        assert_eq!(start(home.path(), "beta"), home.path().join("node-8786-beta"));
        drop(in_use);
        let machines = ["alpha", "beta", "gamma", "delta"];
        let folder = home.path();
        let places: Vec<PathBuf> = std::thread::scope(|scope| {
            let starts = machines.map(|name| scope.spawn(move || start(folder, name)));
            starts.into_iter().map(|start| start.join().unwrap()).collect()
        });
        assert_eq!(places.iter().collect::<BTreeSet<_>>().len(), machines.len(), "{places:?}");
        assert_eq!(places[1], home.path().join("node-8786-beta"), "it goes on where it was");
        assert_eq!(machines.map(|name| start(home.path(), name)).to_vec(), places);
    }

    #[test]
    fn a_node_that_takes_the_place_of_one_of_an_earlier_release_goes_on_in_its_directory() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path();
        let old = folder.join("node-8786");
        std::fs::create_dir_all(old.join("quorum")).unwrap();
        let in_use = lock(&old).unwrap();
        std::thread::scope(|scope| {
            let starting = scope.spawn(move || start(folder, "alpha"));
            // The old node ends while the next one starts.
            sleep(2 * LOCK_RETRY_INTERVAL);
            drop(in_use);
            assert_eq!(starting.join().unwrap(), old);
        });
    }

    #[test]
    fn a_machine_without_a_name_of_its_own_takes_what_no_other_has() {
        let home = tempfile::tempdir().unwrap();
        let first = home.path().join("node-1");
        assert_eq!(place(&first, None), first);
        assert_eq!(place(&first, None), first);
        assert_eq!(place(&first, Some("alpha")), first);
        assert_eq!(place(&first, None), home.path().join("node-1-unnamed"));
        for name in ["4f2a9c01be7d", "web-7d9f8b6c5d-x2x4v"] {
            assert!(is_made_up(name), "{name}");
        }
        for name in ["vm", "node-12", "gpu-7", "deadbeef", "login-node-beta", "starling-0", "rack1-a"] {
            assert!(!is_made_up(name), "{name}");
        }
    }

    #[test]
    fn of_folders_that_are_all_alike_each_belongs_to_one_machine() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("1")).unwrap();
        let one = home.path().join("1");
        assert!(takes(&one, Some("alpha")) && takes(&one, Some("alpha")));
        assert!(!takes(&one, Some("beta")) && !takes(&one, None));
    }
}

//! Other users can read nothing that a node stores, even in a data directory that is open to them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use starling::NodeRole;

use crate::common::node;
use crate::program::{Account, Command};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn descendants(directory: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            paths.extend(descendants(&path));
        }
        paths.push(path);
    }
    paths
}

#[tokio::test(flavor = "multi_thread")]
async fn new_files_and_those_of_an_earlier_release_are_private() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path();
    fs::set_permissions(data, Permissions::from_mode(0o755)).unwrap();
    for number in 1..=2 {
        let node = node(NodeRole::Auto, Some(data), None).await;
        let account = node.entity::<Account>("ada").send(Command::Push(number)).await.unwrap();
        assert_eq!(account.entries, Vec::from_iter(1..=number));
        node.shutdown().await;

        assert_eq!(mode(data), 0o755);
        for path in descendants(data) {
            assert_eq!(mode(&path) & 0o077, 0, "{} after start {number}", path.display());
            // Earlier releases left the modes to the umask.
            fs::set_permissions(&path, Permissions::from_mode(if path.is_dir() { 0o755 } else { 0o644 })).unwrap();
        }
    }
}

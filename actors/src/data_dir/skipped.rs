//! Finds stored work that a node would leave behind if it bootstrapped a new cluster in its default directory.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use super::cluster::{ClusterLabel, has_state};
use super::stored::{StoredDirectories, StoredDirectory};
use super::{DataDir, LOCK_FILE, QUORUM_DIRECTORY, machine};

/// A default directory with entities, actors, jobs or data sets, which a node does not resume by itself.
#[doc(hidden)]
#[derive(Debug)]
pub struct SkippedDirectory {
    /// The directory with the stored work.
    pub path: PathBuf,
    /// Why the node does not resume it.
    pub reason: SkipReason,
    /// The directory in which the node would bootstrap the new cluster.
    pub new_path: PathBuf,
}

/// The reason why a node does not resume a [`SkippedDirectory`].
#[doc(hidden)]
#[derive(Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// The directory belongs to another host name, if it names any.
    OtherHost(Option<String>),
    /// Another cluster has replaced the directory's at its address.
    Superseded,
}

impl DataDir {
    /// The directory that a node without join addresses would skip to bootstrap a new cluster, if this is its default.
    /// `label` is that of its scheduler file. The call blocks.
    #[doc(hidden)]
    pub fn find_skipped(&self, label: Option<String>) -> Option<SkippedDirectory> {
        let label = ClusterLabel(label);
        let stored = StoredDirectories::find(self, &label);
        let resumable = if stored.own.is_empty() { &stored.adopted } else { &stored.own };
        if resumable.iter().any(|stored| !stored.is_superseded()) {
            return None;
        }
        let of_other_names = stored.of_other_hosts.iter().filter(|stored| self.is_default_on_any_host(&stored.path));
        let mut skipped: Vec<&StoredDirectory> = resumable.iter().chain(of_other_names).collect();
        skipped.sort_by_cached_key(|stored| {
            Reverse(stored.path.join(LOCK_FILE).metadata().and_then(|metadata| metadata.modified()).ok())
        });
        let skipped = skipped.into_iter().find(|stored| !stored.is_in_use() && may_hold_work(&stored.path))?;

        let host = machine::name();
        let is_free =
            |path: &PathBuf| !has_state(path) && (machine::owner(path).is_none() || machine::owner(path) == host);
        let new_path = self.usable_candidates(Some(&label), None).into_iter().find(is_free)?;
        let reason =
            if skipped.is_superseded() { SkipReason::Superseded } else { SkipReason::OtherHost(skipped.host()) };
        Some(SkippedDirectory { path: skipped.path.clone(), reason, new_path })
    }

    /// True if the same options lead to `path`, under this host name or another one.
    pub(crate) fn is_default_on_any_host(&self, path: &Path) -> bool {
        match self {
            DataDir::At(own) => {
                let path = path.to_string_lossy();
                let suffix = path.strip_prefix(&machine::without_host_suffix(own));
                suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with(['-', '+']))
            }
            DataDir::FirstFree(parent) => path.starts_with(parent),
        }
    }
}

/// Files that cannot be read may hold anything.
fn may_hold_work(directory: &Path) -> bool {
    starling_quorum::has_stored_work(&directory.join(QUORUM_DIRECTORY)).unwrap_or(true)
}

//! Cluster labels, which separate the default data directories of clusters so that a new job inherits no old state.
//!
//! A cluster with a scheduler file appends its label to its directory names. Unlabelled directories belong to the
//! cluster without a scheduler file. An earlier release shared them among all clusters, so the first node that resumes
//! one writes its label into it.

use std::io;
use std::path::{Path, PathBuf};

use starling_runtime::whole_file;

/// The name of the file with the label.
const LABEL_FILE: &str = "cluster";
/// The label of the cluster without a scheduler file.
const UNLABELLED: &str = "default";

/// The cluster for which a default directory is chosen.
#[derive(Clone, Debug)]
pub(crate) struct ClusterLabel(pub(crate) Option<String>);

impl ClusterLabel {
    fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or(UNLABELLED)
    }

    /// The directories that this cluster may use instead of `base_paths`, in order of preference.
    pub(super) fn candidates(&self, base_paths: Vec<PathBuf>) -> Box<dyn Iterator<Item = PathBuf> + '_> {
        if self.0.is_none() {
            let is_free = |path: &Path| stored_label(path).is_none_or(|stored_label| stored_label == UNLABELLED);
            return Box::new(
                base_paths.into_iter().map(move |path| if is_free(&path) { path } else { self.labelled_path(&path) }),
            );
        }
        let stored = base_paths.iter().take_while(|path| path.exists() || self.labelled_path(path).exists());
        let stored = stored.flat_map(|path| [self.labelled_path(path), path.clone()]).filter(|path| has_state(path));
        let (labelled, unlabelled): (Vec<_>, Vec<_>) = stored.partition(|path| stored_label(path).is_some());
        let labelled = labelled.into_iter().filter(|path| stored_label(path).as_deref() == Some(self.as_str()));
        Box::new(labelled.chain(unlabelled).chain(base_paths.into_iter().map(|path| self.labelled_path(&path))))
    }

    /// True unless the directory is reserved for another cluster.
    pub(super) fn may_own(&self, directory: &Path) -> bool {
        stored_label(directory).is_none_or(|label| label == self.as_str())
    }

    /// Writes the label into a locked directory, before the cluster stores anything there.
    pub(super) fn write_label(&self, directory: &Path) -> io::Result<()> {
        if stored_label(directory).is_some() {
            return Ok(());
        }
        whole_file::write_private(&directory.join(LABEL_FILE), format!("{}\n", self.as_str()).as_bytes())
    }

    pub(super) fn labelled_path(&self, base_path: &Path) -> PathBuf {
        let mut path = base_path.as_os_str().to_owned();
        path.push(format!("-{}", self.as_str()));
        path.into()
    }
}

fn stored_label(directory: &Path) -> Option<String> {
    std::fs::read_to_string(directory.join(LABEL_FILE)).ok().map(|label| label.trim().to_owned())
}

pub(crate) fn has_state(directory: &Path) -> bool {
    directory.join(super::QUORUM_DIRECTORY).exists()
}

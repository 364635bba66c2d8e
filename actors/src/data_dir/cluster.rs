//! Cluster labels, which separate the default data directories of clusters so that a new job inherits no old state.
//!
//! A cluster with a scheduler file appends its label to its directory names. Unlabelled directories belong to the
//! cluster without a scheduler file. An earlier release shared them among all clusters, so the first node that resumes
//! one writes its label into it.

use std::io;
use std::path::{Path, PathBuf};

use starling_runtime::whole_file;

/// The name of the file with the label.
const FILE: &str = "cluster";
/// The label of the cluster without a scheduler file.
const UNLABELLED: &str = "default";

/// The cluster for which a default directory is chosen.
#[derive(Clone, Debug)]
pub(crate) struct ClusterLabel(pub(crate) Option<String>);

impl ClusterLabel {
    fn text(&self) -> &str {
        self.0.as_deref().unwrap_or(UNLABELLED)
    }

    /// The directories that this cluster may use instead of the `usual` ones, in order of preference.
    pub(super) fn candidates(&self, usual: Vec<PathBuf>) -> Box<dyn Iterator<Item = PathBuf> + '_> {
        if self.0.is_none() {
            let is_free = |path: &Path| owner(path).is_none_or(|owner| owner == UNLABELLED);
            return Box::new(usual.into_iter().map(move |path| if is_free(&path) { path } else { self.own(&path) }));
        }
        let stored = usual.iter().take_while(|path| path.exists() || self.own(path).exists());
        let stored = stored.flat_map(|path| [self.own(path), path.clone()]).filter(|path| has_state(path));
        let (labelled, earlier): (Vec<_>, Vec<_>) = stored.partition(|path| owner(path).is_some());
        let labelled = labelled.into_iter().filter(|path| owner(path).as_deref() == Some(self.text()));
        Box::new(labelled.chain(earlier).chain(usual.into_iter().map(|path| self.own(&path))))
    }

    /// Writes the label into a locked directory, before the cluster stores anything there.
    pub(super) fn mark(&self, directory: &Path) -> io::Result<()> {
        if owner(directory).is_some() {
            return Ok(());
        }
        whole_file::write_private(&directory.join(FILE), format!("{}\n", self.text()).as_bytes())
    }

    pub(super) fn own(&self, usual: &Path) -> PathBuf {
        let mut own = usual.as_os_str().to_owned();
        own.push(format!("-{}", self.text()));
        own.into()
    }
}

fn owner(directory: &Path) -> Option<String> {
    std::fs::read_to_string(directory.join(FILE)).ok().map(|label| label.trim().to_owned())
}

pub(super) fn has_state(directory: &Path) -> bool {
    directory.join("quorum").exists()
}

//! The allowlist of records whose results may differ on the cluster, each with its reason, from `explained.txt`.
//!
//! A line has a file name and a fragment of a statement in that file. Whitespace need not match. A line that begins
//! with `#` gives the reason for all entries up to the next such line.

use std::path::Path;

const LIST: &str = include_str!("explained.txt");

/// The entries of the list for one file.
#[derive(Clone, Debug, Default)]
pub(super) struct ExplainedRecords {
    fragments: Vec<String>,
}

impl ExplainedRecords {
    pub(super) fn of(file: &Path) -> ExplainedRecords {
        ExplainedRecords::read(LIST, file)
    }

    pub(super) fn read(list: &str, file: &Path) -> ExplainedRecords {
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let lines = list.lines().filter(|line| !line.starts_with('#'));
        let fragments = lines.filter_map(|line| line.split_once(char::is_whitespace)).filter(|(file, _)| *file == name);
        ExplainedRecords { fragments: fragments.map(|(_, fragment)| normalize_whitespace(fragment)).collect() }
    }

    /// The indices of the fragments that this statement contains.
    pub(super) fn matching(&self, sql: &str) -> Vec<usize> {
        let sql = normalize_whitespace(sql);
        let fragments = self.fragments.iter().enumerate();
        fragments.filter(|(_, fragment)| sql.contains(fragment.as_str())).map(|(number, _)| number).collect()
    }

    pub(super) fn fragments(&self) -> &[String] {
        &self.fragments
    }
}

fn normalize_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

//! Helpers for the errors of tables.

use starling_frame_common::TableError;

/// The largest number of files that an error names.
const NAMED_MAX: usize = 5;

/// The error for a file without a known extension.
pub(super) fn unknown_format(path: String) -> TableError {
    const ARCHIVES: [&str; 6] = [".zip", ".tar", ".tar.gz", ".tgz", ".7z", ".rar"];
    let name = path.to_ascii_lowercase();
    match ARCHIVES.iter().any(|end| name.ends_with(end)) {
        true => TableError::Archive { path },
        false => TableError::UnknownFormat { path },
    }
}

/// The first few names, and the number of others.
pub(super) fn some_of(names: &[String]) -> String {
    let (first, others) = names.split_at(names.len().min(NAMED_MAX));
    let first = first.join(", ");
    if others.is_empty() { first } else { format!("{first} and {} more", others.len()) }
}

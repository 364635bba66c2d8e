//! Helpers for the errors of tables.

use datafusion::error::DataFusionError;
use starling_files::FilesError;
use starling_frame_common::TableError;

/// The largest number of files that an error names.
const LISTED_NAMES_MAX: usize = 5;

/// The error for a file without a known extension.
pub(super) fn unknown_format(path: String) -> TableError {
    const ARCHIVES: [&str; 6] = [".zip", ".tar", ".tar.gz", ".tgz", ".7z", ".rar"];
    let name = path.to_ascii_lowercase();
    match ARCHIVES.iter().any(|extension| name.ends_with(extension)) {
        true => TableError::Archive { path },
        false => TableError::UnknownFormat { path },
    }
}

/// The first few names, and the number of others.
pub(super) fn abbreviate_names(names: &[String]) -> String {
    let (first, remaining) = names.split_at(names.len().min(LISTED_NAMES_MAX));
    let first = first.join(", ");
    if remaining.is_empty() { first } else { format!("{first} and {} more", remaining.len()) }
}

/// The error for a directory in which no file has a known extension. ORC files and spreadsheets get their own advice.
pub(super) fn unknown_files_error(location: String, names: &[String]) -> TableError {
    match names
        .iter()
        .find(|name| [".orc", ".xlsx"].iter().any(|extension| name.to_ascii_lowercase().ends_with(extension)))
    {
        Some(name) => TableError::UnknownFormat { path: name.clone() },
        None => TableError::OtherFiles { location, files: abbreviate_names(names) },
    }
}

pub(super) fn into_query_error(error: TableError) -> DataFusionError {
    match error {
        TableError::Read(error) => error,
        other => DataFusionError::External(Box::new(other)),
    }
}

/// True if the error's cause is that no worker has the file.
pub(super) fn is_missing_on_all_nodes(error: &DataFusionError) -> bool {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    causes.any(|cause| matches!(cause.downcast_ref(), Some(FilesError::Nowhere { .. })))
}

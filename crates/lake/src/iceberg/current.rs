//! Finds the current metadata file of a folder, by its version hint.
//!
//! A writer creates a metadata file before it commits that file to its catalog, so the newest one may be of a failed
//! commit. Without a hint, only the catalog knows.

use futures::TryStreamExt;
use object_store::path::Path;

use super::storage::TableStorage;
use crate::LakeError;
use crate::names::{is_hadoop_metadata, metadata_version};

const VERSION_HINT: &str = "version-hint.text";

/// # Errors
/// [`LakeError::Ambiguous`] if the folder has no hint, or if its metadata files contradict the hint.
pub(super) async fn find(storage: &TableStorage) -> Result<Path, LakeError> {
    let folder = storage.log_folder();
    let listing = storage.store().list(Some(&folder)).map_ok(|file| file.location);
    let mut files: Vec<Path> = listing.try_collect().await.map_err(LakeError::read)?;
    files.retain(|file| file.prefix_match(&folder).is_some_and(|parts| parts.count() == 1));
    let Some(hint) = files.iter().find(|file| name_of(file) == VERSION_HINT) else {
        return Err(LakeError::Ambiguous(format!(
            "it has no metadata/{VERSION_HINT}, and the newest metadata file may be of a failed commit"
        )));
    };
    let hint = storage.read_path(hint).await?;

    let Some(version) = files.iter().filter_map(version_of).max() else {
        return Err(LakeError::Ambiguous("metadata/ has no metadata file with a version".to_owned()));
    };
    files.retain(|file| version_of(file) == Some(version));
    let [newest] = &files[..] else {
        return Err(LakeError::Ambiguous(format!("{} metadata files have the version {version}", files.len())));
    };
    check_hint(String::from_utf8_lossy(&hint).trim(), name_of(newest), version)?;
    Ok(newest.clone())
}

/// Fails unless the file with the highest version is committed.
fn check_hint(hint: &str, newest: &str, version: u64) -> Result<(), LakeError> {
    let hinted = metadata_version(hint).or_else(|| metadata_version(&format!("{hint}.metadata.json")));
    let is_committed = if is_hadoop_metadata(newest) {
        // Such a table commits by creating the file, and rewrites the hint afterwards.
        hinted.is_none_or(|hinted| hinted <= version)
    } else {
        hinted == Some(version)
    };
    if is_committed {
        return Ok(());
    }
    Err(LakeError::Ambiguous(format!("{VERSION_HINT} names {hint}, but the highest version is {newest}")))
}

fn version_of(file: &Path) -> Option<u64> {
    metadata_version(name_of(file))
}

fn name_of(file: &Path) -> &str {
    file.filename().unwrap_or_default()
}

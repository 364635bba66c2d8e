//! Chooses a table's metadata file, and a snapshot in it.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::TryStreamExt;
use iceberg::spec::{SchemaRef, SnapshotRef, TableMetadata};
use object_store::path::Path;

use super::storage::TableStorage;
use crate::format::metadata_version;
use crate::{AsOf, LakeError, LakeFormat};

/// The metadata file that is asked for, or else the one with the highest version.
pub(super) async fn find_metadata_file(storage: &TableStorage, as_of: &AsOf) -> Result<Path, LakeError> {
    let folder = storage.root().clone().join(LakeFormat::Iceberg.log_folder());
    if let AsOf::MetadataFile(name) = as_of {
        // Catalogs give the whole URI.
        return Ok(folder.join(name.rsplit('/').next().unwrap_or_default()));
    }
    let mut versions: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    let mut files = storage.store().list(Some(&folder));
    while let Some(file) = files.try_next().await.map_err(LakeError::read)? {
        let name = file.location.filename().unwrap_or_default();
        if let Some(version) = metadata_version(name) {
            versions.entry(version).or_default().push(name.to_owned());
        }
    }
    let newest = versions.values().next_back();
    // A commit that lost a race leaves a second newest file, and a table that was dropped here a second first one.
    if let Some(rivals) = newest.into_iter().chain(versions.get(&0)).find(|names| names.len() > 1) {
        return Err(LakeError::NoSnapshot(format!(
            "{} have the same version, so only the catalog knows the current metadata: name it in the option metadata_file",
            rivals.join(" and ")
        )));
    }
    let newest = newest.and_then(|names| names.first());
    let newest = newest.ok_or_else(|| {
        LakeError::NoSnapshot("no file in metadata/ has a version: name one in the option metadata_file".to_owned())
    })?;
    Ok(folder.join(newest.as_str()))
}

/// The snapshot with its columns. The current one has the current columns, even if they changed after its commit.
pub(super) fn select_snapshot(
    metadata: &TableMetadata,
    as_of: &AsOf,
) -> Result<(Option<SnapshotRef>, SchemaRef), LakeError> {
    let snapshot = match as_of {
        AsOf::Latest | AsOf::MetadataFile(_) => {
            return Ok((metadata.current_snapshot().cloned(), Arc::clone(metadata.current_schema())));
        }
        AsOf::Version(name) => {
            let snapshot = name.parse().ok().and_then(|id| metadata.snapshot_by_id(id));
            snapshot.or_else(|| metadata.snapshot_for_ref(name)).ok_or_else(|| {
                let ids: Vec<i64> = metadata.history().iter().rev().take(5).map(|entry| entry.snapshot_id).collect();
                format!("it has no snapshot id, branch or tag {name}: the newest ids are {ids:?}")
            })
        }
        AsOf::Timestamp(ms) => {
            let entry = metadata.history().iter().rfind(|entry| entry.timestamp_ms <= *ms);
            let snapshot = entry.and_then(|entry| metadata.snapshot_by_id(entry.snapshot_id));
            snapshot.ok_or_else(|| "it has no snapshot as old as the timestamp: choose a later one".to_owned())
        }
    };
    let snapshot = snapshot.map_err(LakeError::NoSnapshot)?;
    Ok((Some(Arc::clone(snapshot)), snapshot.schema(metadata)?))
}

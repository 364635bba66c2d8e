//! Snapshot selection for time travel: by id, branch, tag or timestamp.

use std::sync::Arc;

use iceberg::spec::{MAIN_BRANCH, SchemaRef, SnapshotRef, TableMetadata};

use super::metadata::MetadataFile;
use crate::{AsOf, LakeError};

/// The snapshot and its schema. A branch uses the table's current schema, even if that changed after its last commit.
pub(super) fn select_snapshot(
    file: &MetadataFile,
    metadata: &TableMetadata,
    as_of: &AsOf,
) -> Result<(Option<SnapshotRef>, SchemaRef), LakeError> {
    let head = |snapshot: Option<&SnapshotRef>| Ok((snapshot.cloned(), Arc::clone(metadata.current_schema())));
    let snapshot = match as_of {
        AsOf::Latest => return head(metadata.current_snapshot()),
        AsOf::Version(name) if name == MAIN_BRANCH => return head(metadata.current_snapshot()),
        AsOf::Version(name) => match (snapshot_by_id(metadata, name), metadata.snapshot_for_ref(name)) {
            (None, Some(snapshot)) if file.is_branch(name) => return head(Some(snapshot)),
            (Some(snapshot), _) | (None, Some(snapshot)) => snapshot,
            (None, None) => {
                let ids: Vec<i64> = metadata.history().iter().rev().take(5).map(|entry| entry.snapshot_id).collect();
                let problem = format!("it has no snapshot id, branch or tag {name}: the newest ids are {ids:?}");
                return Err(LakeError::NoSnapshot(problem));
            }
        },
        AsOf::Timestamp(ms) => {
            snapshot_at(metadata, *ms).map_err(|problem| LakeError::NoSnapshot(problem.to_owned()))?
        }
    };
    Ok((Some(Arc::clone(snapshot)), snapshot.schema(metadata)?))
}

fn snapshot_by_id<'a>(metadata: &'a TableMetadata, id: &str) -> Option<&'a SnapshotRef> {
    metadata.snapshot_by_id(id.parse().ok()?)
}

fn snapshot_at(metadata: &TableMetadata, ms: i64) -> Result<&SnapshotRef, &'static str> {
    const EXPIRED: &str = "the snapshot at the timestamp may have expired: choose a later timestamp, or a version";
    let log = metadata.history();
    let index = log.iter().rposition(|entry| entry.timestamp_ms <= ms);
    let index = index.ok_or("it has no snapshot as old as the timestamp: choose a later one")?;
    let snapshot = metadata.snapshot_by_id(log[index].snapshot_id).ok_or(EXPIRED)?;
    // PyIceberg removes expired snapshots from the middle of the log, and clears the references to them.
    let next = log.get(index + 1).and_then(|entry| metadata.snapshot_by_id(entry.snapshot_id));
    let is_in_gap = next.is_some_and(|next| {
        let is_parent_expired = match next.parent_snapshot_id() {
            Some(parent) => metadata.snapshot_by_id(parent).is_none(),
            None => next.sequence_number() != snapshot.sequence_number().saturating_add(1),
        };
        is_parent_expired && next.timestamp_ms() > snapshot.timestamp_ms() && ms > log[index].timestamp_ms
    });
    if is_in_gap { Err(EXPIRED) } else { Ok(snapshot) }
}

//! Detects a Delta Lake table that was migrated to Iceberg in place, which leaves a stale Delta log.

use futures::{TryStreamExt, future};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use serde_json::{Deserializer, Value};

use crate::names::{is_iceberg_data_name, metadata_version};
use crate::{LakeError, LakeFormat, TableFolder};

/// Fails if Iceberg has metadata and data files that are newer than the log. UniForm and XTable write only metadata.
pub(super) async fn check_not_migrated(folder: &TableFolder) -> Result<(), LakeError> {
    let by_version = |file: &ObjectMeta| metadata_version(file.location.filename()?);
    let Some(iceberg) = last_file(folder, LakeFormat::Iceberg.log_folder(), by_version).await? else { return Ok(()) };
    let by_commit = |file: &ObjectMeta| file.location.filename()?.strip_suffix(".json")?.parse::<u64>().ok();
    let Some(delta) = last_file(folder, LakeFormat::Delta.log_folder(), by_commit).await? else { return Ok(()) };
    let by_time = |file: &ObjectMeta| is_iceberg_data_name(file.location.filename()?).then_some(file.last_modified);
    let data = last_file(folder, "data", by_time).await?;
    if data.is_some_and(|data| data.last_modified > delta.last_modified)
        && commit_ms(folder, &iceberg, "/last-updated-ms").await?
            > commit_ms(folder, &delta, "/commitInfo/timestamp").await?
    {
        return Err(LakeError::NoSnapshot(
            "Iceberg has written to the folder after the last commit: use STORED AS ICEBERG, or the option version for \
             the rows of Delta Lake"
                .to_owned(),
        ));
    }
    Ok(())
}

/// The file with the greatest key in a subfolder. Files without a key are ignored.
async fn last_file<K: Ord>(
    folder: &TableFolder,
    subfolder: &str,
    key_of: fn(&ObjectMeta) -> Option<K>,
) -> Result<Option<ObjectMeta>, LakeError> {
    let path = Path::from_url_path(folder.url.path()).map_err(LakeError::read)?.join(subfolder);
    let keep_greater = |last: Option<ObjectMeta>, file: ObjectMeta| {
        future::ok(if key_of(&file) > last.as_ref().and_then(key_of) { Some(file) } else { last })
    };
    folder.store.list(Some(&path)).try_fold(None, keep_greater).await.map_err(LakeError::read)
}

/// The commit time at this JSON pointer. Falls back to the modification time, which copying a file resets.
async fn commit_ms(folder: &TableFolder, file: &ObjectMeta, pointer: &str) -> Result<i64, LakeError> {
    let object = folder.store.get(&file.location).await.map_err(LakeError::read)?;
    let bytes = object.bytes().await.map_err(LakeError::read)?;
    let mut values = Deserializer::from_slice(&bytes).into_iter::<Value>().map_while(Result::ok);
    let recorded_ms = values.find_map(|value| value.pointer(pointer)?.as_i64());
    Ok(recorded_ms.unwrap_or(file.last_modified.timestamp_millis()))
}

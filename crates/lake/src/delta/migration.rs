//! Notices a table that was migrated to Iceberg in its folder. The log of Delta Lake stays there, and becomes stale.

use futures::{TryStreamExt, future};
use object_store::ObjectMeta;
use object_store::path::Path;

use crate::names::{is_iceberg_data_name, metadata_stem};
use crate::{LakeError, LakeFormat, TableFolder};

/// Fails if Iceberg has metadata and data files that are newer than the log. UniForm and XTable write only metadata.
pub(super) async fn check_not_migrated(folder: &TableFolder) -> Result<(), LakeError> {
    let Some(iceberg) =
        last_written(folder, LakeFormat::Iceberg.log_folder(), |name| metadata_stem(name).is_some()).await?
    else {
        return Ok(());
    };
    let delta = last_written(folder, LakeFormat::Delta.log_folder(), |_| true).await?;
    if Some(iceberg) > delta && last_written(folder, "data", is_iceberg_data_name).await? > delta {
        return Err(LakeError::NoSnapshot(
            "Iceberg has written to the folder after the last commit: use STORED AS ICEBERG, or the option version for \
             the rows of Delta Lake"
                .to_owned(),
        ));
    }
    Ok(())
}

/// The latest time of a file with such a name in a subfolder, in milliseconds.
async fn last_written(
    folder: &TableFolder,
    subfolder: &str,
    is_meant: fn(&str) -> bool,
) -> Result<Option<i64>, LakeError> {
    let path = Path::from_url_path(folder.url.path()).map_err(LakeError::read)?.join(subfolder);
    let later = |last: Option<i64>, file: ObjectMeta| {
        let time = file.location.filename().is_some_and(is_meant).then(|| file.last_modified.timestamp_millis());
        future::ok(last.max(time))
    };
    folder.store.list(Some(&path)).try_fold(None, later).await.map_err(LakeError::read)
}

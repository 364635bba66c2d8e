//! Finds the current metadata file of a folder without a catalog.
//!
//! The file with the highest version is used. If the folder has evidence that the catalog points to a different file,
//! that is an error: the other file is never guessed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use iceberg::spec::Manifest;
use iceberg::table::Table;
use object_store::ObjectMeta;
use object_store::path::Path;

use super::READ_CONCURRENCY;
use super::metadata::MetadataFile;
use super::storage::TableStorage;
use crate::LakeError;
use crate::names::{is_hadoop_metadata, is_iceberg_data_name, metadata_stem, metadata_version};

const VERSION_HINT: &str = "version-hint.text";
/// The largest number of metadata files that are compared with the newest one. The most recent are chosen.
const COMPARED_FILES_MAX: usize = 64;
/// The largest number of objects that are listed to find later commits. A page of a listing has 1,000.
const LISTED_OBJECTS_MAX: usize = 20_000;
/// The number of recent snapshots in whose manifests a data file is looked up.
const SEARCHED_SNAPSHOTS_MAX: usize = 20;
/// A metadata file whose modification time is further than this from its commit time is considered a copy.
const COMMIT_SKEW_MS_MAX: u64 = 600_000;

/// The metadata file with the highest version.
pub(super) struct NewestMetadata {
    pub(super) file: MetadataFile,
    /// The latest modification time of a commit file in `metadata/`; `None` if copying has reset the times.
    log_written_ms: Option<i64>,
}

impl NewestMetadata {
    /// # Errors
    /// [`LakeError::Ambiguous`] if the other files in `metadata/` contradict the choice.
    pub(super) async fn find(storage: &TableStorage) -> Result<NewestMetadata, LakeError> {
        let folder = storage.log_folder();
        let mut log: Vec<ObjectMeta> =
            storage.store().list(Some(&folder)).try_collect().await.map_err(LakeError::read)?;
        log.retain(|file| is_child(&file.location, &folder));
        let mut versions: BTreeMap<u64, Vec<&ObjectMeta>> = BTreeMap::new();
        for file in &log {
            if let Some(version) = metadata_version(name_of(file)) {
                versions.entry(version).or_default().push(file);
            }
        }
        let (version, newest) = match versions.last_key_value().map(|(version, files)| (*version, &files[..])) {
            Some((version, [newest])) => (version, *newest),
            Some((_, [first, second, ..])) => {
                let (first, second) = (name_of(first), name_of(second));
                return Err(LakeError::Ambiguous(format!("{first} and {second} have the same version")));
            }
            _ => return Err(LakeError::Ambiguous("metadata/ has no metadata file with a version".to_owned())),
        };
        let file = MetadataFile::read(storage, newest.location.clone()).await?;
        let hint = log.iter().find(|file| name_of(file) == VERSION_HINT);
        if let Some(hint) = hint {
            check_hint(&String::from_utf8_lossy(&storage.read_path(&hint.location).await?), file.name(), version)?;
        }

        // To avoid reading a long history, look for other tables only at the ends of a version sequence and at
        // duplicate versions.
        let logged_names: HashSet<&str> = file.logged_names().chain([file.name()]).collect();
        let is_unique = |version: u64| versions.get(&version).is_some_and(|files| files.len() == 1);
        let is_suspect = |other: &&ObjectMeta| match metadata_version(name_of(other)) {
            _ if logged_names.contains(name_of(other)) => false,
            Some(version) => {
                let is_inside_sequence =
                    [version.wrapping_sub(1), version, version.wrapping_add(1)].into_iter().all(is_unique);
                !is_inside_sequence || other.last_modified > newest.last_modified
            }
            // Hadoop tables stage their commits under such names.
            None => metadata_stem(name_of(other)).is_some() && !(hint.is_some() && is_hadoop_metadata(file.name())),
        };
        let suspects = log.iter().filter(is_suspect).cloned().collect();
        check_conflicts(storage, &file, suspects, |other| match other.is_of_other_table(&file) {
            true => Some(format!("{} and {} belong to different tables", other.name(), file.name())),
            false => later_commit_conflict(&file, other),
        })
        .await?;

        let is_original = written_ms(newest).abs_diff(file.updated_ms()) <= COMMIT_SKEW_MS_MAX;
        let is_commit_file =
            |file: &&ObjectMeta| metadata_stem(name_of(file)).is_some() || name_of(file).ends_with(".avro");
        let log_written_ms = log.iter().filter(is_commit_file).map(written_ms).max().filter(|_| is_original);
        Ok(NewestMetadata { log_written_ms, file })
    }

    /// Fails if the table may have later commits outside `metadata/`.
    ///
    /// The commit that sets `write.metadata.path` already goes to the new folder. So its only trace may be data files
    /// that are newer than the log. A write that has not reached its commit looks the same.
    pub(super) async fn check_not_relocated(&self, storage: &TableStorage, table: &Table) -> Result<(), LakeError> {
        if is_hadoop_metadata(self.file.name()) {
            return Ok(());
        }
        let log = storage.log_folder();
        let mut files = list_bounded(storage, storage.root()).await?;
        if let Some(uri) = self.file.property("write.metadata.path") {
            let ambiguous_error = |_| LakeError::Ambiguous(format!("its write.metadata.path is {uri}"));
            files.extend(list_bounded(storage, &storage.path_of(uri).map_err(ambiguous_error)?).await?);
        }
        let is_stray = |file: &&ObjectMeta| metadata_stem(name_of(file)).is_some() && !is_child(&file.location, &log);
        let strays = files.iter().filter(is_stray).cloned().collect();
        check_conflicts(storage, &self.file, strays, |other| later_commit_conflict(&self.file, other)).await?;

        let Some(log_written_ms) = self.log_written_ms else { return Ok(()) };
        let data = self.data_folder(storage);
        if !data.prefix_matches(storage.root()) {
            files = list_bounded(storage, &data).await?;
        }
        // Allow for stores that round timestamps to milliseconds.
        files.retain(|file| written_ms(file) > log_written_ms.saturating_add(1) && file.location.prefix_matches(&data));
        let newer_names: BTreeSet<&str> = files.iter().map(name_of).filter(|name| is_iceberg_data_name(name)).collect();
        let Some(first) = newer_names.first() else { return Ok(()) };
        // Such a file may still be committed, if the table was copied soon after the commit.
        if has_any_file(storage, table, &newer_names).await? {
            return Ok(());
        }
        Err(LakeError::Ambiguous(format!(
            "the data file {first} is newer than all files in metadata/, so a write has not finished, or the metadata \
             has moved to a write.metadata.path"
        )))
    }

    /// The folder for new data files. A path in the object storage layout is ignored, because tables may share it.
    fn data_folder(&self, storage: &TableStorage) -> Path {
        let is_shared =
            self.file.property("write.object-storage.enabled").is_some_and(|on| on.eq_ignore_ascii_case("true"));
        let data_path =
            self.file.property("write.data.path").filter(|_| !is_shared).and_then(|uri| storage.path_of(uri).ok());
        data_path.unwrap_or_else(|| storage.root().clone().join("data"))
    }
}

/// Fails if the version hint suggests that the newest file is not the current one.
fn check_hint(hint: &str, newest: &str, version: u64) -> Result<(), LakeError> {
    let hint = hint.trim();
    let Some(hinted_version) = metadata_version(hint).or_else(|| metadata_version(&format!("{hint}.metadata.json")))
    else {
        return Ok(());
    };
    // A Hadoop table commits by creating the file. With a catalog, the file after the hinted one may be a failed commit.
    if hinted_version > version || version - hinted_version == 1 && !is_hadoop_metadata(newest) {
        return Err(LakeError::Ambiguous(format!("{VERSION_HINT} names {hint}, but the highest version is {newest}")));
    }
    Ok(())
}

fn later_commit_conflict(newest: &MetadataFile, other: &MetadataFile) -> Option<String> {
    (!other.is_of_other_table(newest) && other.updated_ms() > newest.updated_ms())
        .then(|| format!("/{} was written after {}", other.path, newest.name()))
}

/// Fails with the first conflict that one of these metadata files has with the newest one.
async fn check_conflicts(
    storage: &TableStorage,
    newest: &MetadataFile,
    mut files: Vec<ObjectMeta>,
    conflict: impl Fn(&MetadataFile) -> Option<String>,
) -> Result<(), LakeError> {
    files.retain(|file| file.location != newest.path);
    files.sort_by_key(|file| Reverse(file.last_modified));
    files.truncate(COMPARED_FILES_MAX);
    let mut reads = Vec::with_capacity(files.len());
    for file in files {
        reads.push(MetadataFile::read(storage, file.location).boxed());
    }
    let mut reads = stream::iter(reads).buffered(READ_CONCURRENCY);
    while let Some(other) = reads.next().await {
        match other {
            Ok(other) => conflict(&other).map_or(Ok(()), |reason| Err(LakeError::Ambiguous(reason)))?,
            // A writer has crashed in the middle of the file, or has just deleted an old one.
            Err(LakeError::Damaged(_)) => {}
            Err(LakeError::Read(error))
                if matches!(error.downcast_ref(), Some(object_store::Error::NotFound { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// True if a recent snapshot has a file with one of these names.
async fn has_any_file(storage: &TableStorage, table: &Table, names: &BTreeSet<&str>) -> Result<bool, LakeError> {
    let mut snapshots: Vec<_> = table.metadata().snapshots().collect();
    snapshots.sort_by_key(|snapshot| Reverse(snapshot.timestamp_ms()));
    snapshots.truncate(SEARCHED_SNAPSHOTS_MAX);
    let mut seen = HashSet::new();
    for snapshot in snapshots {
        let manifests = table.manifest_list_reader(snapshot).load().await?;
        let mut reads = Vec::new();
        for manifest in manifests.entries() {
            if seen.insert(manifest.manifest_path.clone()) {
                reads.push(storage.read_file(&manifest.manifest_path).boxed());
            }
        }
        let mut reads = stream::iter(reads).buffer_unordered(READ_CONCURRENCY);
        while let Some(bytes) = reads.try_next().await? {
            let manifest = Manifest::parse_avro(&bytes)?;
            let mut file_names = manifest.entries().iter().filter_map(|entry| entry.file_path().rsplit('/').next());
            if file_names.any(|name| names.contains(name)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Lists a folder recursively. In a remote store, the listing stops after [`LISTED_OBJECTS_MAX`] objects.
async fn list_bounded(storage: &TableStorage, folder: &Path) -> Result<Vec<ObjectMeta>, LakeError> {
    let count = if storage.is_local() { usize::MAX } else { LISTED_OBJECTS_MAX };
    let files = storage.store().list(Some(folder)).take(count).try_collect().await;
    files.map_err(|error| LakeError::Ambiguous(format!("/{folder} cannot be listed ({error})")))
}

fn is_child(file: &Path, folder: &Path) -> bool {
    file.prefix_match(folder).is_some_and(|parts| parts.count() == 1)
}

fn name_of(file: &ObjectMeta) -> &str {
    file.location.filename().unwrap_or_default()
}

fn written_ms(file: &ObjectMeta) -> i64 {
    file.last_modified.timestamp_millis()
}

//! File listing. One set of rules applies to disks and object stores, to all formats, and to every way to create a
//! table.
//!
//! A directory contains the files in and below it. A glob selects the files that it matches, and those below the
//! directories that it matches. Hidden names are skipped at every depth, unless the glob spells out their first
//! character.

use std::collections::{BTreeSet, HashMap};

use datafusion::datasource::file_format::file_compression_type::FileCompressionType;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::error::Result;
use datafusion::prelude::SessionConfig;
use futures::TryStreamExt;
use glob::{MatchOptions, Pattern};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use starling_files::stores::{may_match_below, walk_folders};
use starling_frame_common::SkippedDataFiles;
use starling_lake::LakeFormat;

use super::file_kind::without_compression;
use super::lake::inside_lake_error;
use super::many_files::WorkerFiles;
use super::skipped_files::{OtherExtensions, check_skipped_files};
use super::{FileKind, TableFormat};
use crate::exec::mesh_exec::MeshSession;

/// If a remote listing fills a page of this length, a worker takes it over.
const PAGE_OBJECTS: usize = 1_000;
/// More locations on disks are looked up in batches.
const SINGLE_LOOKUPS_MAX: usize = 16;

/// The files at a location, sorted by path.
#[derive(Default)]
pub(crate) struct FileListing {
    pub(crate) files: Vec<ObjectMeta>,
    /// The names of the files that the name filter rejected.
    pub(crate) skipped: Vec<String>,
    /// True if the location is the only file.
    pub(crate) is_file: bool,
}

impl FileListing {
    pub(super) fn of_file(file: ObjectMeta) -> FileListing {
        FileListing { files: vec![file], skipped: Vec::new(), is_file: true }
    }
}

/// The filter on file names in a table's directories.
#[derive(Clone, Copy, Debug)]
pub(super) enum FileNames {
    All,
    /// Names with the extension of the format and its compression.
    Extension(TableFormat, FileCompressionType, OtherExtensions),
    /// Also the names without an extension that Hive, Trino and Hadoop write: `000000_0`, `part-00000`.
    ExtensionOrPart(TableFormat, FileCompressionType, OtherExtensions),
}

impl FileNames {
    pub(super) fn matches(self, name: &str) -> bool {
        match self {
            FileNames::All => true,
            FileNames::ExtensionOrPart(..) if !name.contains('.') => {
                name.starts_with("part-") || name.starts_with(|first: char| first.is_ascii_digit())
            }
            FileNames::Extension(format, compression, _) | FileNames::ExtensionOrPart(format, compression, _) => {
                FileKind::of(name).is_some_and(|kind| kind.format == format && kind.compression == compression)
            }
        }
    }

    /// Fails if the listing of `location` has skipped a file that seems to belong to the table.
    pub(super) fn check_skipped(self, location: &str, listing: &FileListing) -> Result<(), SkippedDataFiles> {
        let (FileNames::Extension(format, _, OtherExtensions::Refuse)
        | FileNames::ExtensionOrPart(format, _, OtherExtensions::Refuse)) = self
        else {
            return Ok(());
        };
        if listing.skipped.is_empty() {
            return Ok(());
        }
        let mut extensions = BTreeSet::from([format.name()]);
        for name in listing.files.iter().filter_map(|file| file.location.filename()) {
            extensions.extend(without_compression(name).0.rsplit_once('.').map(|(_, extension)| extension));
        }
        check_skipped_files(location, listing.skipped.iter().map(String::as_str), &Vec::from_iter(extensions))
    }
}

/// Lists a location, or only its `subdirectory`. `name_filter` applies unless the location is a single file.
///
/// # Errors
/// The store fails, or Parquet files belong to a table with a log.
pub(crate) async fn list_location(
    config: &SessionConfig,
    store: &dyn ObjectStore,
    url: &ListingTableUrl,
    subdirectory: Option<&Path>,
    name_filter: &(dyn Fn(&str) -> bool + Sync),
) -> Result<FileListing> {
    if !url.is_collection() {
        match store.head(url.prefix()).await {
            Ok(file) => return Ok(FileListing::of_file(file)),
            Err(object_store::Error::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let prefix =
        Path::from_iter(url.prefix().parts().chain(subdirectory.iter().flat_map(|subdirectory| subdirectory.parts())));
    let mut objects = Box::pin(list_objects(config, store, url, &prefix)).await?;
    objects.sort_by(|left, right| left.location.cmp(&right.location));
    let lakes: BTreeSet<_> = objects.iter().filter_map(|file| LakeFormat::of_log_file(&file.location)).collect();
    let mut listing = FileListing::default();
    for file in objects {
        let (path, name) = (relative_path(url, &file), file.location.filename().unwrap_or_default());
        let format = FileKind::of(name).map(|kind| kind.format);
        // Some tools create empty objects as directory markers.
        let is_marker = path.is_empty() || file.size == 0 && format.is_none() && url.scheme() != "file";
        let glob = url.get_glob().as_ref();
        if is_marker
            || is_hidden(path, glob.map_or("", Pattern::as_str))
            || !glob.is_none_or(|glob| matches(glob, path))
        {
            continue;
        }
        if !name_filter(name) {
            listing.skipped.push(name.to_owned());
            continue;
        }
        if format == Some(TableFormat::Parquet)
            && let Some((lake, folder)) = lakes.iter().find(|(_, folder)| file.location.prefix_matches(folder))
        {
            return Err(inside_lake_error(url, *lake, folder));
        }
        listing.files.push(file);
    }
    Ok(listing)
}

/// All objects below a prefix, or in HDFS at least those that matter. The store of `file://` always asks the workers.
async fn list_objects(
    config: &SessionConfig,
    store: &dyn ObjectStore,
    url: &ListingTableUrl,
    prefix: &Path,
) -> Result<Vec<ObjectMeta>> {
    if url.scheme() == "hdfs" {
        return list_needed_folders(store, url, prefix).await;
    }
    let (mut listing, mut objects) = (store.list(Some(prefix)), Vec::<ObjectMeta>::new());
    while let Some(object) = listing.try_next().await? {
        objects.push(object);
        if objects.len() == PAGE_OBJECTS
            && url.scheme() != "file"
            && let Some(workers) = WorkerFiles::of(config, url.object_store())
            && let Some(all) = workers.list(prefix).await
            // The worker's settings may lead to another store.
            && all.contains(&objects[0])
        {
            return Ok(all);
        }
    }
    Ok(objects)
}

/// Lists only the folders that may have files of the location, since the user may not be allowed to list the others.
async fn list_needed_folders(store: &dyn ObjectStore, url: &ListingTableUrl, prefix: &Path) -> Result<Vec<ObjectMeta>> {
    let mut log_folders = Vec::new();
    let should_enter = |folder: &Path| {
        let is_needed = may_have_files(url.get_glob().as_ref(), path_below(url, folder));
        if !is_needed && folder.filename().is_some_and(LakeFormat::is_log_folder) {
            log_folders.push(folder.clone());
        }
        is_needed
    };
    let mut objects: Vec<ObjectMeta> = walk_folders(store, prefix.clone(), should_enter).try_collect().await?;
    // A log shows that the Parquet files beside it belong to a lake table.
    let kind_of = |file: &ObjectMeta| file.location.filename().and_then(FileKind::of);
    if objects.iter().filter_map(kind_of).any(|kind| kind.format == TableFormat::Parquet) {
        for folder in log_folders {
            objects.extend(store.list_with_delimiter(Some(&folder)).await?.objects);
        }
    }
    Ok(objects)
}

/// True if a file below this relative folder may be visible, and match the glob.
fn may_have_files(glob: Option<&Pattern>, folder: &str) -> bool {
    if is_hidden(folder, glob.map_or("", Pattern::as_str)) {
        return false;
    }
    let Some(glob) = glob else { return true };
    let folder = format!("{folder}/");
    let plain = without_partitions(&folder);
    let is_match = |path: &str| !path.is_empty() && matches_prefix(glob, path.trim_end_matches('/'));
    let may_match = |path: &str| is_match(path) || may_match_below(glob, path);
    may_match(&folder) || !names_partition(glob) && may_match(&plain)
}

/// True if a glob has a partition directory, so that it cannot match a path without its partitions.
fn names_partition(glob: &Pattern) -> bool {
    // The last part may be the name of a file, and `=` within brackets need not be in a name.
    let mut directories = glob.as_str().rsplit('/').skip(1);
    directories.any(|part| part.split('[').next().is_some_and(|literal| literal.contains('=')))
}

/// Those of many locations that are files on the workers' disks, such as the matches of a glob. The others have to be
/// listed one by one.
pub(super) async fn look_up_files(
    config: &SessionConfig,
    urls: Vec<&ListingTableUrl>,
) -> Result<HashMap<Path, ObjectMeta>> {
    let mut paths = Vec::new();
    for url in urls {
        if url.scheme() == "file" && !url.is_collection() {
            paths.push(url.prefix().clone());
        }
    }
    match config.get_extension::<MeshSession>() {
        Some(session) if paths.len() > SINGLE_LOOKUPS_MAX => Ok(Box::pin(session.files.find_existing(paths)).await?),
        _ => Ok(HashMap::new()),
    }
}

/// The path of a file below its location; empty if the location is the file.
pub(crate) fn relative_path<'a>(url: &ListingTableUrl, file: &'a ObjectMeta) -> &'a str {
    path_below(url, &file.location)
}

fn path_below<'a>(url: &ListingTableUrl, path: &'a Path) -> &'a str {
    path.as_ref().strip_prefix(url.prefix().as_ref()).unwrap_or_default().trim_start_matches('/')
}

/// True if a relative path has a hidden component, such as `.part.csv` or `_temporary`, that `glob` does not match
/// explicitly. `_year=2024` is a partition directory, and not hidden.
pub(crate) fn is_hidden(path: &str, glob: &str) -> bool {
    let is_hidden_name = |name: &&str| name.starts_with('.') || name.starts_with('_') && !name.contains('=');
    let is_explicit = |name: &str| {
        let mut parts = glob.split('/').filter(is_hidden_name);
        parts.any(|part| Pattern::new(part).is_ok_and(|part| part.matches(name)))
    };
    path.split('/').filter(is_hidden_name).any(|name| !is_explicit(name))
}

/// True if a glob matches a relative path or one of its directories. The glob may leave out partition directories.
fn matches(glob: &Pattern, path: &str) -> bool {
    matches_prefix(glob, path) || matches_prefix(glob, &without_partitions(path))
}

fn matches_prefix(glob: &Pattern, path: &str) -> bool {
    let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
    let mut ends = path.match_indices('/').map(|(end, _)| end).chain([path.len()]);
    ends.any(|end| glob.matches_with(&path[..end], options))
}

fn without_partitions(path: &str) -> String {
    path.split_inclusive('/').filter(|part| !(part.ends_with('/') && part.contains('='))).collect()
}

#[cfg(test)]
mod tests {
    use object_store::memory::InMemory;

    use super::*;
    use crate::read::tables::locations::url_of;

    #[tokio::test]
    async fn a_location_in_a_store_has_the_same_files_however_it_is_spelled() {
        let store = InMemory::new();
        for path in ["a.csv", "2026/b.csv", "_k=1/c.csv", "2026/_temporary/0/d.csv", "2026/.e.csv", "_f.csv"] {
            store.put(&Path::from(format!("events/{path}")), "x".into()).await.unwrap();
        }
        store.put(&Path::from("events/2026"), "".into()).await.unwrap();
        store.put(&Path::from("events-old/g.csv"), "x".into()).await.unwrap();
        let cases = [
            ("events", "bca"),
            ("events/", "bca"),
            ("events/*", "bca"),
            ("events/**/*.csv", "bca"),
            ("events/*.csv", "ca"),
            ("events/20*", "b"),
            ("events/20*/*.csv", "b"),
            ("events/*/_temp*", "d"),
            ("events/2026/_temporary", "d"),
            ("events/_f.csv", "_"),
        ];
        for (location, expected) in cases {
            for store_url in ["s3://b", "hdfs://namenode", "hdfs://"] {
                let url = url_of(&format!("{store_url}/{location}")).unwrap();
                let files = list_location(&SessionConfig::new(), &store, &url, None, &|_| true).await.unwrap().files;
                let initials: String = files.iter().map(|file| &file.location.filename().unwrap()[..1]).collect();
                assert_eq!(initials, expected, "{url}");
            }
        }
    }

    #[test]
    fn a_folder_that_a_glob_cannot_match_is_not_needed() {
        for (glob, folder, expected) in [
            ("*.csv", ".hive-staging", false),
            ("*.csv", "private", false),
            ("*.csv", "year=2026", true),
            ("*.csv", "year=2026/private", false),
            ("*.csv", "parts.csv/deep", true),
            ("20*/*.csv", "2026", true),
            ("20*/*.csv", "1999", false),
            ("20*/*.csv", "kind=a/2026", true),
            ("year=202*/*.csv", "year=1999", false),
            ("year=202*/*.csv", "year=2026", true),
            ("*/year=202*/*.csv", "kind=a", true),
            ("year=*.csv", "kind=a", true),
            ("**/*.csv", "a/b", true),
            ("**/*.csv", "a/_temporary", false),
        ] {
            assert_eq!(may_have_files(Some(&Pattern::new(glob).unwrap()), folder), expected, "{glob} in {folder}");
        }
    }

    #[tokio::test]
    async fn a_glob_in_hdfs_does_not_read_the_files_of_a_lake_table() {
        let store = InMemory::new();
        for path in ["t/a.parquet", "t/_delta_log/0.json"] {
            store.put(&Path::from(path), "x".into()).await.unwrap();
        }
        let url = url_of("hdfs://namenode/t/*.parquet").unwrap();
        let listing = list_location(&SessionConfig::new(), &store, &url, None, &|_| true).await;
        let error = listing.map(drop).unwrap_err().to_string();
        assert!(error.contains("Delta Lake"), "{error}");
    }
}

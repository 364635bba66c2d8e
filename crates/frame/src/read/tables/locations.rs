//! Converts locations to URLs that can be listed: paths, directories, globs and URLs.

use std::path::Component;

use datafusion::datasource::listing::ListingTableUrl;
use object_store::path::Path;
use starling_files::paths::without_references;
use url::Url;

use super::many_files::CLIENT_FILES_MAX;
use super::{FileKind, TableError, TableFormat, is_hidden};

/// The characters that make a path a glob.
pub(super) const GLOB: [char; 3] = ['*', '?', '['];

/// True for a path with wildcards, unless a file has that name.
pub(super) fn is_local_glob(location: &str) -> bool {
    !location.contains("://") && location.contains(GLOB) && std::fs::metadata(location).is_err()
}

/// The URL of a location. A glob is matched whenever the URL is listed.
pub(super) fn url_of(location: &str) -> Result<ListingTableUrl, TableError> {
    if location.contains("://") || location.starts_with("file:") {
        return remote_url(location);
    }
    let Some(wildcard) = location.find(GLOB).filter(|_| is_local_glob(location)) else {
        return local_url(location, location);
    };
    let (directory, glob) = location.split_at(location[..wildcard].rfind('/').map_or(0, |slash| slash + 1));
    with_glob(local_url(if directory.is_empty() { "./" } else { directory }, location)?.as_str(), glob, location)
}

/// The URLs of a location, at least one. A glob is expanded locally, which is faster than a recursive listing.
pub(super) fn urls_of(location: &str) -> Result<Vec<ListingTableUrl>, TableError> {
    if !is_local_glob(location) {
        return Ok(vec![url_of(location)?]);
    }
    if let Some(url) = partition_glob_url(location)? {
        return Ok(vec![url]);
    }
    let problem = |problem: String| TableError::Location { location: location.to_owned(), problem };
    let mut urls = Vec::new();
    for path in glob::glob(location).map_err(|error| problem(error.to_string()))? {
        let path = path.map_err(|error| problem(error.to_string()))?;
        let text = path.to_str().ok_or_else(|| problem(format!("{} is not UTF-8", path.display())))?;
        if !is_hidden(text, location) {
            // The workers find out which of the further matches are directories.
            let is_file = urls.len() >= CLIENT_FILES_MAX
                && !location.ends_with('/')
                && FileKind::of(text).is_some_and(|kind| kind.format == TableFormat::Parquet);
            urls.push(if is_file { path_url(text, location, |_| false)? } else { local_url(text, location)? });
        }
    }
    if urls.is_empty() {
        return Err(TableError::NoMatch { location: location.to_owned() });
    }
    Ok(urls)
}

/// The URL of a file in whose path no character has a special meaning.
pub(super) fn literal_url(location: &str) -> Result<ListingTableUrl, TableError> {
    let Some((scheme, rest)) = location.split_once("://") else { return path_url(location, location, |_| false) };
    let problem =
        || TableError::Location { location: location.to_owned(), problem: "it is not the URL of a file".to_owned() };
    let (authority, path) = rest.split_once('/').ok_or_else(problem)?;
    let mut url = Url::parse(&format!("{scheme}://{authority}/")).map_err(|_| problem())?;
    url.path_segments_mut().map_err(|()| problem())?.clear().extend(path.split('/'));
    Ok(ListingTableUrl::try_new(url, None)?)
}

/// The URL of a local path that is not a glob.
fn local_url(path: &str, location: &str) -> Result<ListingTableUrl, TableError> {
    path_url(path, location, std::path::Path::is_dir)
}

fn path_url(path: &str, location: &str, is_dir: fn(&std::path::Path) -> bool) -> Result<ListingTableUrl, TableError> {
    let problem = |problem: &str| TableError::Location { location: location.to_owned(), problem: problem.to_owned() };
    let mut absolute = std::path::absolute(path).map_err(|error| problem(&error.to_string()))?;
    if absolute.components().any(|part| part == Component::ParentDir) {
        // Object stores reject `..`, and only the file system can resolve it after a symbolic link.
        let last = absolute.ancestors().find(|ancestor| ancestor.ends_with("..")).unwrap_or(&absolute);
        let resolved = last.canonicalize().map_err(|_| TableError::NoFiles { location: location.to_owned() })?;
        absolute = resolved.join(absolute.strip_prefix(last).unwrap_or(&absolute));
    }
    let is_directory = path.ends_with('/') || is_dir(&absolute);
    if is_directory {
        let url = Url::from_directory_path(&absolute).map_err(|()| problem("it is not the path of a directory"))?;
        return Ok(ListingTableUrl::try_new(url, None)?);
    }
    let url = Url::from_file_path(&absolute).map_err(|()| problem("it is not the path of a file"))?;
    Ok(ListingTableUrl::try_new(url, None)?)
}

/// The URL for a glob over partition directories, such as `data/year=*/*.csv`: their parent directory, and a glob for
/// the file names. `None` for other globs.
fn partition_glob_url(location: &str) -> Result<Option<ListingTableUrl>, TableError> {
    let parts: Vec<&str> = location.split('/').collect();
    let first = parts.iter().position(|part| part.contains(GLOB)).unwrap_or(parts.len());
    let (directory, rest) = parts.split_at(first);
    let Some((name, keys)) = rest.split_last().filter(|(_, keys)| keys.iter().any(|key| key.contains('='))) else {
        return Ok(None);
    };
    if let Some(key) = keys.iter().find(|key| key.split_once('=').is_none_or(|(_, value)| value != "*")) {
        let key = key.split('=').next().unwrap_or_default().to_owned();
        return Err(TableError::PartitionGlob { location: location.to_owned(), key });
    }
    let directory = match directory {
        [] => "./".to_owned(),
        directory => directory.join("/") + "/",
    };
    let base = local_url(&directory, location)?;
    with_glob(base.as_str(), name, location).map(Some)
}

/// The URL of a location in a store. Its path may be a glob.
fn remote_url(location: &str) -> Result<ListingTableUrl, TableError> {
    // A question mark is not a glob, since it begins the query of a URL.
    let path = location.match_indices('/').nth(2).map_or(location.len(), |(slash, _)| slash);
    match location[path..].find(['*', '[']).and_then(|wildcard| location[..path + wildcard].rfind('/')) {
        Some(slash) => with_glob(&location[..=slash], &location[slash + 1..], location),
        None => ListingTableUrl::parse(location).map_err(TableError::Read),
    }
}

fn with_glob(directory: &str, name: &str, location: &str) -> Result<ListingTableUrl, TableError> {
    let problem = |problem: String| TableError::Location { location: location.to_owned(), problem };
    let url = Url::parse(directory).map_err(|error| problem(error.to_string()))?;
    let glob = glob::Pattern::new(name.trim_end_matches('/')).map_err(|error| problem(error.to_string()))?;
    Ok(ListingTableUrl::try_new(url, Some(glob))?)
}

/// True if this machine has the file at a URL, or a matching file directly in that directory.
pub(super) fn exists_locally(url: &ListingTableUrl) -> bool {
    let Some(path) = url.get_url().to_file_path().ok().filter(|_| url.scheme() == "file") else { return false };
    let is_match = |path: &std::path::Path| {
        let is_visible = |path: &Path| !is_hidden(path.filename().unwrap_or_default(), "");
        Path::from_absolute_path(path).is_ok_and(|path| is_visible(&path) && url.contains(&path, false))
    };
    path.is_file()
        || std::fs::read_dir(&path).is_ok_and(|entries| {
            entries.flatten().map(|entry| entry.path()).any(|path| path.is_file() && is_match(&path))
        })
}

/// The path or URL of a file, for errors.
pub(super) fn display_location(url: &ListingTableUrl, path: &Path) -> String {
    let store = if url.scheme() == "file" { "/".to_owned() } else { url.object_store().to_string() };
    format!("{}{path}", without_references(&store))
}

/// The URL with a slash at its end.
pub(super) fn as_directory(url: ListingTableUrl) -> datafusion::error::Result<ListingTableUrl> {
    if url.is_collection() {
        return Ok(url);
    }
    let mut directory = url.get_url().clone();
    directory.set_path(&format!("{}/", directory.path()));
    ListingTableUrl::try_new(directory, None)
}

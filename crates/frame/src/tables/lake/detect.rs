//! Keeps the files of a table with a log from being read as plain Parquet, with their deleted and replaced rows.

use std::collections::BTreeSet;

use datafusion::catalog::Session;
use datafusion::common::plan_datafusion_err;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::error::{DataFusionError, Result};
use object_store::ObjectStore;
use object_store::path::Path;
use starling_lake::LakeFormat;

use crate::tables::FileKind;
use crate::tables::locations::{shown, url_of};

/// The format of the table whose folder is the only location. Errors are left to the listing that follows.
pub(in crate::tables) async fn detect(state: &dyn Session, locations: &[String]) -> Option<LakeFormat> {
    let [location] = locations else { return None };
    let url = url_of(location).ok().filter(|url| url.get_glob().is_none())?;
    let is_named_as_file = url.scheme().starts_with("http") || url.prefix().filename().and_then(FileKind::of).is_some();
    if is_named_as_file && !url.is_collection() {
        return None;
    }
    LakeFormat::detect(&*state.runtime_env().object_store(&url).ok()?, url.prefix()).await
}

/// Fails if a location is inside a table: a partition directory, `data/` of Iceberg, or a match of a glob there.
pub(in crate::tables) async fn refuse_enclosing(store: &dyn ObjectStore, urls: &[ListingTableUrl]) -> Result<()> {
    find_enclosing(store, urls).await.map_or(Ok(()), |(format, folder)| Err(part_of_lake(&urls[0], format, &folder)))
}

/// The format of the table that is at this location, or around it.
pub(crate) async fn lake_around(store: &dyn ObjectStore, url: &ListingTableUrl) -> Option<LakeFormat> {
    match LakeFormat::detect(store, url.prefix()).await {
        None => Some(find_enclosing(store, std::slice::from_ref(url)).await?.0),
        found => found,
    }
}

async fn find_enclosing(store: &dyn ObjectStore, urls: &[ListingTableUrl]) -> Option<(LakeFormat, Path)> {
    let mut folders = BTreeSet::new();
    for (index, url) in urls.iter().enumerate() {
        let parts: Vec<_> = url.prefix().parts().collect();
        // Delta Lake may spread files over folders with random names of two characters.
        let is_inner = |part: &str| part.len() == 2 || part.contains('=') || FileKind::of(part).is_some();
        let outer = parts.iter().rposition(|part| !is_inner(part.as_ref())).map_or(0, |last| last + 1);
        // The table's own folder may have such a name. One match of a glob is enough to find it.
        let is_candidate = |end: &usize| *end == outer || index == 0 && *end > outer || parts[*end].as_ref() == "data";
        folders.extend((0..parts.len()).filter(is_candidate).map(|end| Path::from_iter(parts[..end].iter().cloned())));
    }
    for folder in folders {
        if let Some(format) = LakeFormat::detect(store, &folder).await {
            return Some((format, folder));
        }
    }
    None
}

/// The error for files of the table in `folder`, which is in the store of `url`.
pub(in crate::tables) fn part_of_lake(url: &ListingTableUrl, format: LakeFormat, folder: &Path) -> DataFusionError {
    plan_datafusion_err!(
        "the location has files of the {format} table {}/, which may hold deleted and replaced rows: name only that folder, and \
         choose rows with WHERE",
        shown(url, folder).trim_end_matches('/')
    )
}

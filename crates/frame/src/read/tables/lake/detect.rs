//! Detects Delta Lake and Iceberg tables. Reading their files as plain Parquet would return deleted and replaced rows.

use std::collections::BTreeSet;

use datafusion::catalog::Session;
use datafusion::common::plan_datafusion_err;
use datafusion::datasource::listing::ListingTableUrl;
use datafusion::datasource::physical_plan::parquet::metadata::DFParquetMetadata;
use datafusion::error::{DataFusionError, Result};
use futures::StreamExt;
use object_store::ObjectStore;
use object_store::path::Path;
use starling_lake::{LakeFormat, is_iceberg_data_name};

use crate::read::tables::locations::{display_location, url_of};
use crate::read::tables::options::FormatOptions;
use crate::read::tables::{FileKind, is_hidden};

/// The number of objects searched for an Iceberg data file: one page of a listing.
const SEARCHED_OBJECTS_MAX: usize = 1_000;
/// The number of locations searched for an Iceberg data file.
const SEARCHED_LOCATIONS_MAX: usize = 4;

/// The format of the table whose folder is the only location. Errors are left to the listing that follows.
pub(in crate::read::tables) async fn detect(
    state: &dyn Session,
    locations: &[String],
    settings: &FormatOptions,
) -> Option<LakeFormat> {
    let [location] = locations else { return None };
    // The folder may be empty, or not exist.
    if settings.contains_key("format.metadata_file") {
        return Some(LakeFormat::Iceberg);
    }
    let url = url_of(location).ok().filter(|url| url.get_glob().is_none())?;
    let is_named_as_file = url.scheme().starts_with("http") || url.prefix().filename().and_then(FileKind::of).is_some();
    if is_named_as_file && !url.is_collection() {
        return None;
    }
    let store = state.runtime_env().object_store(&url).ok()?;
    detect_in(&*store, url.prefix()).await
}

/// The format of the table in this folder. Iceberg's metadata may be anywhere, so its data files count too.
async fn detect_in(store: &dyn ObjectStore, folder: &Path) -> Option<LakeFormat> {
    let data = folder.clone().join("data");
    let (by_log, by_data) = futures::join!(LakeFormat::detect(store, folder), find_iceberg_file(store, &data));
    // A file further down may be in the `data/` of another table.
    let is_in_this_table =
        |file: &Path| file.prefix_match(&data).is_some_and(|mut parts| parts.all(|part| part.as_ref() != "data"));
    by_log.or(by_data.filter(is_in_this_table).map(|_| LakeFormat::Iceberg))
}

/// A file below this folder that has the name and the field ids of an Iceberg data file. Only one footer is read.
async fn find_iceberg_file(store: &dyn ObjectStore, folder: &Path) -> Option<Path> {
    let mut files = store.list(Some(folder)).take(SEARCHED_OBJECTS_MAX);
    while let Some(Ok(file)) = files.next().await {
        let is_visible = !is_hidden(file.location.as_ref().strip_prefix(folder.as_ref())?, "");
        if is_visible && file.location.filename().is_some_and(is_iceberg_data_name) {
            let footer = Box::pin(DFParquetMetadata::new(store, &file).fetch_metadata()).await.ok()?;
            let columns = footer.file_metadata().schema().get_fields();
            return columns.iter().all(|column| column.get_basic_info().has_id()).then_some(file.location);
        }
    }
    None
}

/// Fails if a location is inside a table: a partition directory, `data/` of Iceberg, or a match of a glob there.
pub(in crate::read::tables) async fn reject_if_inside_lake(
    store: &dyn ObjectStore,
    urls: &[ListingTableUrl],
) -> Result<()> {
    if let Some((format, folder)) = find_enclosing(store, urls).await {
        return Err(inside_lake_error(&urls[0], format, &folder));
    }
    // The matches of a glob are exempt, so that files which were copied out of a table can be read.
    let is_folder = |url: &&ListingTableUrl| {
        url.get_glob().is_none() && (url.is_collection() || url.prefix().filename().and_then(FileKind::of).is_none())
    };
    let folders: Vec<&ListingTableUrl> = urls.iter().filter(is_folder).take(SEARCHED_LOCATIONS_MAX).collect();
    for url in folders {
        if let Some(file) = find_iceberg_file(store, url.prefix()).await {
            return Err(plan_datafusion_err!(
                "{} is a data file of an Iceberg table, which may hold deleted and replaced rows: name the table's \
                 folder, with the option metadata_file if the metadata is elsewhere; the glob {}/**/*.parquet reads \
                 all rows of the files",
                display_location(url, &file),
                display_location(url, url.prefix())
            ));
        }
    }
    Ok(())
}

/// The format of the table that is at this location or contains it.
pub(crate) async fn enclosing_lake_format(store: &dyn ObjectStore, url: &ListingTableUrl) -> Option<LakeFormat> {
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
pub(in crate::read::tables) fn inside_lake_error(
    url: &ListingTableUrl,
    format: LakeFormat,
    folder: &Path,
) -> DataFusionError {
    plan_datafusion_err!(
        "the location has files of the {format} table {}/, which may hold deleted and replaced rows: name only that folder, and \
         choose rows with WHERE",
        display_location(url, folder).trim_end_matches('/')
    )
}

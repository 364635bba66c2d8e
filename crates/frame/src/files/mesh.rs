//! An `ObjectStore` that presents the workers' disks to the client as `file://`.
//!
//! Workers read the files of a query, so each listing and lookup under `file://` goes to all workers. DataFusion thus
//! plans with the files that will be read, even if the client does not have them. The client reads a file itself if it
//! has a copy with the same size and time. Otherwise it reads ranges from a worker.
//!
//! Listings and lookups are never served from a cache, so each scan sees a table's current files. Their results are
//! kept for the plan's reads and placement.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use chrono::DateTime;
use datafusion::execution::object_store::ObjectStoreRegistry;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    Attributes, CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
};
use parking_lot::{Mutex, MutexGuard};
use starling_client::{Cluster, WeakCluster};
use starling_core::ids::NodeId;

use super::local::LocalStore;
use super::registry::{RegisteredStores, StoreRegistry, environment};
use super::versions::{file_version, new_version};
use starling_files::stamp::{modified, same_time};
use starling_files::{self, FilesError, Listing, MeshFile, READ_BYTES_MAX};

/// The store's name in errors.
const STORE: &str = "files of the cluster";
/// The capacity of the file cache. A full cache is cleared, and files are looked up again when needed.
const CACHED_FILES_MAX: usize = 1 << 20;
/// Of more Parquet files, the client does not look up its own copies, and so caches nothing. It keeps the statistics of
/// a table up to this size.
const VERSIONED_FILES_MAX: usize = 4096;
/// The same for the files of a single query.
const VERSIONED_SHARED_FILES_MAX: usize = 256;
/// The largest number of cached paths that do not exist.
const ABSENT_PATHS_MAX: usize = 1 << 12;
/// The size of the first chunk of a streamed file. It is small, since a reader may need only the beginning.
const FIRST_CHUNK_BYTES: u64 = 256 << 10;
/// The number of chunks that are requested concurrently.
const CHUNK_CONCURRENCY: usize = 2;

/// The files on the workers' disks. Clones share their state.
#[derive(Clone)]
pub struct MeshFiles {
    shared: Arc<MeshFilesState>,
}

struct MeshFilesState {
    cluster: WeakCluster,
    /// The client's own disk.
    local: LocalStore,
    paths: LocalFileSystem,
    require_everywhere: AtomicBool,
    cache: Mutex<FileCache>,
    registered: RegisteredStores,
}

/// The files that the last listings and look-ups found.
#[derive(Default)]
struct FileCache {
    files: BTreeMap<String, Arc<CachedFile>>,
    /// Paths that were looked up as files, but did not exist.
    absent: BTreeSet<String>,
    /// Warnings that were logged, so that none is repeated.
    warned: HashSet<String>,
}

struct CachedFile {
    file: MeshFile,
    /// True if every worker had the file.
    is_everywhere: bool,
}

impl fmt::Debug for MeshFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MeshFiles({} known)", self.lock().files.len())
    }
}

impl fmt::Display for MeshFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(STORE)
    }
}

impl MeshFiles {
    /// The files on the workers of a cluster. This does not keep the client alive.
    pub fn new(cluster: &Cluster) -> MeshFiles {
        let shared = MeshFilesState {
            cluster: cluster.downgrade(),
            local: LocalStore::new(),
            paths: LocalFileSystem::new(),
            require_everywhere: AtomicBool::new(false),
            cache: Mutex::default(),
            registered: RegisteredStores::default(),
        };
        MeshFiles { shared: Arc::new(shared) }
    }

    /// The stores for the client's session: those of [`registry`](super::registry()), but with the workers' disks under
    /// `file://`.
    pub fn registry(&self) -> Arc<dyn ObjectStoreRegistry> {
        Arc::new(StoreRegistry::new(Arc::new(self.clone()), environment()).reporting_to(self.shared.registered.clone()))
    }

    /// True if the program has given the session its own store for this URL, which workers do not have.
    pub(crate) fn is_registered(&self, url: &url::Url) -> bool {
        url.scheme() != "file" && self.shared.registered.contains(url)
    }

    /// Sets whether a file that some workers lack is an error. By default it causes a warning, and tasks run only on
    /// nodes that have the file.
    pub fn require_everywhere(&self, required: bool) {
        self.shared.require_everywhere.store(required, Ordering::Relaxed);
    }

    /// The nodes that had the file at this absolute path when it was last looked up. `None` if all of them had it, or
    /// if it was never looked up.
    pub fn placement(&self, path: &str) -> Option<Vec<NodeId>> {
        let cached = Arc::clone(self.lock().files.get(path)?);
        (!cached.is_everywhere).then(|| cached.file.nodes().collect())
    }

    /// Looks up a path, directory or pattern on all workers, and caches the files.
    ///
    /// # Errors
    /// [`FilesError::Nowhere`] if no worker has the path, and it is not a directory of the client;
    /// [`FilesError::Differs`] if copies differ; [`FilesError::NotEverywhere`] if a worker lacks a file that is
    /// [required everywhere](MeshFiles::require_everywhere); errors of the workers.
    pub async fn look_up(&self, path: &str) -> std::result::Result<Listing, FilesError> {
        let cluster = self.cluster()?;
        let listing = starling_files::list(&cluster, path).await?;
        // A write needs its directory only on the client.
        let is_new_directory = listing.is_nothing() && std::path::Path::new(path).is_dir();
        if !is_new_directory {
            listing.check(self.shared.require_everywhere.load(Ordering::Relaxed))?;
        }
        self.cache_listing(&listing);
        Ok(listing)
    }

    pub(super) fn cache_listing(&self, listing: &Listing) {
        let mut cache = self.lock();
        if cache.files.len() + listing.files.len() > CACHED_FILES_MAX {
            *cache = FileCache::default();
        }
        if listing.is_directory {
            // Evict deleted files, such as the `_last_checkpoint` of a recreated table.
            let prefix = format!("{}/", listing.path.trim_end_matches('/'));
            let stale_paths = cache.files.range(prefix.clone()..).map(|(path, _)| path);
            let stale_paths: Vec<String> = stale_paths.take_while(|path| path.starts_with(&prefix)).cloned().collect();
            for path in stale_paths {
                cache.files.remove(&path);
            }
        }
        let mut lacking: BTreeMap<Vec<NodeId>, Vec<&str>> = BTreeMap::new();
        for file in &listing.files {
            let missing_on: Vec<NodeId> = listing.lacking(file).collect();
            let is_everywhere = missing_on.is_empty();
            cache.files.insert(file.path.clone(), Arc::new(CachedFile { file: file.clone(), is_everywhere }));
            if !is_everywhere {
                lacking.entry(missing_on).or_default().push(&file.path);
            }
        }
        for (nodes, paths) in lacking {
            let nodes = listing.name_of(nodes);
            if cache.warned.insert(format!("{} {nodes}", listing.path)) {
                let (path, files) = (paths[0], paths.len());
                crate::notes::warn(format!(
                    "some nodes lack files, which only the others read: {path} is missing on {nodes} (files in all: {files})"
                ));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, FileCache> {
        self.shared.cache.lock()
    }

    fn cluster(&self) -> std::result::Result<Cluster, FilesError> {
        self.shared.cluster.upgrade().ok_or(FilesError::Closed)
    }

    /// The path on a disk of an object in this store.
    fn path_of(&self, location: &Path) -> Result<String> {
        let path = self.shared.paths.path_to_filesystem(location)?;
        path.into_os_string().into_string().map_err(|path| {
            let path = std::path::PathBuf::from(path).display().to_string();
            to_store_error(FilesError::NotUtf8 { path })
        })
    }

    /// Looks up the file at a location. A directory is not an object.
    async fn find(&self, location: &Path) -> Result<Arc<CachedFile>> {
        let path = self.path_of(location)?;
        let absent = |text: String| Error::NotFound { path: path.clone(), source: text.into() };
        let listing = self.look_up(&path).await.map_err(|error| match error {
            // The caller next lists the path as a directory, and then gets this error.
            FilesError::Nowhere { .. } => {
                let mut cache = self.lock();
                if cache.absent.len() >= ABSENT_PATHS_MAX {
                    cache.absent.clear();
                }
                cache.absent.insert(path.clone());
                absent(error.to_string())
            }
            error => to_store_error(error),
        })?;
        if listing.is_directory {
            return Err(absent(format!("{path} is a directory")));
        }
        self.lock().files.get(&path).cloned().ok_or_else(|| absent(format!("{path} has disappeared")))
    }

    /// Looks up the file at each location on all workers.
    pub(crate) async fn find_each(&self, locations: Vec<Path>) -> Result<Vec<(ObjectMeta, MeshFile)>> {
        self.find_all(locations, false).await
    }

    /// Like [`find_each`](MeshFiles::find_each), but for many files on a shared file system, one worker looks up each.
    pub(crate) async fn find_shared(&self, locations: Vec<Path>) -> Result<Vec<(ObjectMeta, MeshFile)>> {
        self.find_all(locations, true).await
    }

    /// Looks up locations on all workers, and returns those that are files.
    pub(crate) async fn find_existing(&self, locations: Vec<Path>) -> Result<HashMap<Path, ObjectMeta>> {
        let paths = locations.iter().map(|location| self.path_of(location)).collect::<Result<Vec<_>>>()?;
        let cluster = self.cluster().map_err(to_store_error)?;
        let listing = starling_files::list_files(&cluster, &paths).await.map_err(to_store_error)?;
        listing.check(self.shared.require_everywhere.load(Ordering::Relaxed)).map_err(to_store_error)?;
        self.cache_listing(&listing);
        let is_among_many = paths.len() > VERSIONED_FILES_MAX;
        let found = locations.into_iter().zip(paths).filter_map(|(location, path)| {
            let index = listing.files.binary_search_by(|file| file.path.cmp(&path)).ok()?;
            Some((location.clone(), meta_of(location, &listing.files[index], is_among_many)))
        });
        Ok(found.collect())
    }

    async fn find_all(&self, locations: Vec<Path>, may_sample: bool) -> Result<Vec<(ObjectMeta, MeshFile)>> {
        let paths = locations.iter().map(|location| self.path_of(location)).collect::<Result<Vec<_>>>()?;
        let cluster = self.cluster().map_err(to_store_error)?;
        let listing = match may_sample {
            true => starling_files::list_shared_files(&cluster, &paths),
            false => starling_files::list_files(&cluster, &paths),
        };
        let listing = listing.await.map_err(to_store_error)?;
        let is_among_many = paths.len() > if may_sample { VERSIONED_SHARED_FILES_MAX } else { VERSIONED_FILES_MAX };
        let found = locations.into_iter().zip(paths).map(|(location, path)| {
            let index = listing.files.binary_search_by(|file| file.path.cmp(&path));
            let queried_nodes = || listing.name_of(listing.asked.keys().copied());
            let file = &listing.files
                [index.map_err(|_| to_store_error(FilesError::Nowhere { path, asked: queried_nodes() }))?];
            Ok((meta_of(location, file, is_among_many), file.clone()))
        });
        let found = found.collect::<Result<Vec<_>>>()?;
        listing.check(self.shared.require_everywhere.load(Ordering::Relaxed)).map_err(to_store_error)?;
        self.cache_listing(&listing);
        Ok(found)
    }

    /// The file at a location, as it was last looked up.
    async fn cached_file(&self, location: &Path) -> Result<Arc<CachedFile>> {
        let path = self.path_of(location)?;
        let cached = self.lock().files.get(&path).cloned();
        match cached {
            Some(cached) => Ok(cached),
            None => self.find(location).await,
        }
    }

    async fn read(&self, file: &MeshFile, range: Range<u64>) -> Result<Bytes> {
        let cluster = self.cluster().map_err(to_store_error)?;
        let expected_bytes = range.end.min(file.size()).saturating_sub(range.start);
        let bytes = starling_files::read(&cluster, file, range).await.map_err(to_store_error)?;
        if bytes.len() as u64 == expected_bytes {
            return Ok(bytes);
        }
        let text = format!("{}: a worker sent {} bytes instead of {expected_bytes}", file.path, bytes.len());
        Err(Error::Generic { store: STORE, source: text.into() })
    }

    /// Streams a range in chunks of increasing size.
    fn stream(&self, cached: Arc<CachedFile>, range: Range<u64>) -> BoxStream<'static, Result<Bytes>> {
        let mut offset = range.start;
        let mut nbytes = FIRST_CHUNK_BYTES;
        let ranges = std::iter::from_fn(move || {
            let chunk = offset..(offset + nbytes).min(range.end);
            offset = chunk.end;
            nbytes = (2 * nbytes).min(READ_BYTES_MAX);
            (!chunk.is_empty()).then_some(chunk)
        });
        let files = self.clone();
        stream::iter(ranges)
            .map(move |range| {
                let (files, cached) = (files.clone(), Arc::clone(&cached));
                async move { files.read(&cached.file, range).await }
            })
            .buffered(CHUNK_CONCURRENCY)
            .boxed()
    }
}

fn to_store_error(error: FilesError) -> Error {
    Error::Generic { store: STORE, source: Box::new(error) }
}

/// The same file on the client's disk, if that has it.
fn local_copy(file: &MeshFile) -> Option<std::fs::Metadata> {
    std::fs::metadata(&file.path).ok().filter(|metadata| {
        let time = modified(metadata);
        metadata.len() == file.size() && file.copies.iter().any(|copy| same_time(copy.modified, time))
    })
}

/// The metadata for DataFusion: the file's size, and the time of its newest copy with its version.
fn meta_of(location: Path, file: &MeshFile, is_among_many: bool) -> ObjectMeta {
    let newest = DateTime::from_timestamp_nanos(i64::try_from(file.modified()).unwrap_or(i64::MAX));
    let last_modified = match is_among_many && matches!(location.extension(), Some("parquet" | "parq" | "pq")) {
        true => new_version(newest),
        false => file_version(newest, local_copy(file).as_ref()),
    };
    ObjectMeta { location, last_modified, size: file.size(), e_tag: None, version: None }
}

#[async_trait]
impl ObjectStore for MeshFiles {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.shared.local.put_opts(location, payload, options).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        self.shared.local.put_multipart_opts(location, options).await
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let cached = if options.head { self.find(location).await? } else { self.cached_file(location).await? };
        let meta = meta_of(location.clone(), &cached.file, false);
        options.check_preconditions(&meta)?;
        let result =
            |payload, meta: ObjectMeta, range| GetResult { payload, meta, range, attributes: Attributes::default() };
        if options.head {
            let range = 0..meta.size;
            return Ok(result(GetResultPayload::Stream(stream::empty().boxed()), meta, range));
        }
        if local_copy(&cached.file).is_some() {
            let options = GetOptions { range: options.range, ..GetOptions::default() };
            let local = self.shared.local.get_opts(location, options).await?;
            return Ok(result(local.payload, meta, local.range));
        }
        let range = match &options.range {
            None => 0..meta.size,
            Some(range) => {
                let invalid = |source| Error::Generic { store: STORE, source: Box::new(source) };
                range.as_range(meta.size).map_err(invalid)?
            }
        };
        let payload = GetResultPayload::Stream(self.stream(cached, range.clone()));
        Ok(result(payload, meta, range))
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        let cached = self.cached_file(location).await?;
        if local_copy(&cached.file).is_some() {
            return self.shared.local.get_ranges(location, ranges).await;
        }
        futures::future::try_join_all(ranges.iter().map(|range| self.read(&cached.file, range.clone()))).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.shared.local.delete_stream(locations)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let prefix = prefix.cloned().unwrap_or_default();
        let files = self.clone();
        let listed = async move {
            let path = if prefix.as_ref().is_empty() { "/".to_owned() } else { files.path_of(&prefix)? };
            let listing = match files.look_up(&path).await {
                Ok(listing) => listing,
                Err(error @ FilesError::Nowhere { .. }) => {
                    // A prefix that no worker has is empty, as in any store. But if the path was just looked up as a
                    // file, and has an extension, a file is missing.
                    let was_file = files.lock().absent.remove(&path) && prefix.extension().is_some();
                    return if was_file { Err(to_store_error(error)) } else { Ok(stream::iter(Vec::new())) };
                }
                Err(error) => return Err(to_store_error(error)),
            };
            // The path of a file is not a prefix.
            let found = if listing.is_directory { listing.files } else { Vec::new() };
            let is_among_many = found.len() > VERSIONED_FILES_MAX;
            let metas =
                found.into_iter().map(|file| Ok(meta_of(Path::from_absolute_path(&file.path)?, &file, is_among_many)));
            Ok::<_, Error>(stream::iter(metas.collect::<Vec<_>>()))
        };
        listed.into_stream().try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let objects: Vec<ObjectMeta> = self.list(prefix).try_collect().await?;
        let prefix = prefix.cloned().unwrap_or_default();
        let mut result = ListResult { common_prefixes: Vec::new(), objects: Vec::new() };
        for object in objects {
            let Some(mut parts) = object.location.prefix_match(&prefix) else { continue };
            let Some(child) = parts.next() else { continue };
            if parts.next().is_none() {
                drop(parts);
                result.objects.push(object);
            } else {
                let directory = prefix.clone().join(child);
                // Paths are sorted, so objects of the same directory follow each other.
                if result.common_prefixes.last() != Some(&directory) {
                    result.common_prefixes.push(directory);
                }
            }
        }
        Ok(result)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.shared.local.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.shared.local.rename_opts(from, to, options).await
    }
}

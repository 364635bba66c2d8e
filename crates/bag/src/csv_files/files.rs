//! Client-side planning of a CSV read: lists the files, and finds their columns and record-aligned byte ranges.

use std::sync::Arc;

use futures::future::{BoxFuture, try_join_all};
use futures::lock::Mutex;
use starling_client::Cluster;

use super::options::{CsvFileOptions, CsvOptions, OnBadRow};
use super::split::{Split, ranges, split, verified_record_ends};
use super::tasks;
use crate::BagError;
use starling_files::csv_parse::{
    CsvError, CsvLayout, Dialect, DialectOptions, Punctuation, SNIFF_BYTES, SniffedColumns, find_column, numbered,
    unique,
};
use starling_files::paths::absolute;
use starling_files::stamp::FileStamp;

/// Small blocks are batched into one scan task up to this many bytes.
const SCAN_BYTES: u64 = 4 << 20;

/// The smallest size of a block in bytes.
const BLOCK_BYTES_MIN: u64 = 1 << 10;

/// CSV files that form one table, for bags of their records. Files are matched by column names, and each file may have
/// its own dialect. The workers scan the files when the first bag is computed or [`scan`](CsvFiles::scan) is called.
/// Clones share the result.
#[derive(Clone)]
pub struct CsvFiles {
    cluster: Cluster,
    shared: Arc<CsvFilesState>,
}

struct CsvFilesState {
    pattern: String,
    options: CsvFileOptions,
    dialect_options: Arc<DialectOptions>,
    cached_scan: Mutex<Option<ScanResult>>,
}

/// The result of the boundary scan: the columns, and the byte ranges of each file.
#[derive(Debug)]
pub struct Scanned {
    /// The names of the columns of all files together.
    pub columns: Vec<String>,
    /// The files, with the ranges of each.
    pub files: Vec<(FileStamp, Split)>,
}

/// The result of the boundary scan, with the layouts of the files.
#[derive(Clone)]
pub(crate) struct ScanResult {
    pub(crate) scanned: Arc<Scanned>,
    /// The layout of each file; `None` for files in UTF-8 with commas that have the columns of all files.
    pub(crate) layouts: Arc<[Option<Arc<CsvLayout>>]>,
}

impl Scanned {
    /// The size of all files in bytes.
    pub fn nbytes(&self) -> u64 {
        self.files.iter().map(|(file, _)| file.len).sum()
    }
}

impl CsvFiles {
    /// The files at `pattern`: a path, or a pattern with `*`, `?`, `[..]` or `**`. A relative one starts from the
    /// client's working directory. This reads nothing yet.
    pub fn new(cluster: &Cluster, pattern: &str, options: CsvOptions) -> CsvFiles {
        CsvFiles::with_options(cluster, pattern, options.into())
    }

    /// As [`new`](CsvFiles::new), with all options. The files must not be compressed.
    pub fn with_options(cluster: &Cluster, pattern: &str, options: CsvFileOptions) -> CsvFiles {
        let options = CsvFileOptions { block_bytes: options.block_bytes.max(BLOCK_BYTES_MIN), ..options };
        let (pattern, dialect_options) = (absolute(pattern), Arc::new(options.dialect_options()));
        let shared = CsvFilesState { pattern, options, dialect_options, cached_scan: Mutex::new(None) };
        CsvFiles { cluster: cluster.clone(), shared: Arc::new(shared) }
    }

    /// Finds the files, their columns and their ranges. The result is cached.
    pub async fn scan(&self) -> Result<Arc<Scanned>, BagError> {
        Ok(self.scan_with_layouts().await?.scanned)
    }

    /// As [`scan`](CsvFiles::scan), with the layouts of the files.
    #[inline(never)]
    pub(crate) fn scan_with_layouts(&self) -> BoxFuture<'_, Result<ScanResult, BagError>> {
        Box::pin(self.scan_cached())
    }

    async fn scan_cached(&self) -> Result<ScanResult, BagError> {
        let mut cached_scan = self.shared.cached_scan.lock().await;
        if let Some(cached_scan) = &*cached_scan {
            return Ok(cached_scan.clone());
        }
        let found = self.run_scan().await?;
        *cached_scan = Some(found.clone());
        Ok(found)
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The absolute path or pattern.
    pub fn pattern(&self) -> &str {
        &self.shared.pattern
    }

    pub(crate) fn missing_columns(&self) -> bool {
        self.shared.options.missing_columns
    }

    /// The user's options for the dialect of the files.
    pub(crate) fn dialect_options(&self) -> &Arc<DialectOptions> {
        &self.shared.dialect_options
    }

    pub(crate) fn skips_bad_rows(&self) -> bool {
        self.shared.options.on_bad_row == OnBadRow::Skip
    }

    async fn run_scan(&self) -> Result<ScanResult, BagError> {
        let mut files = self.cluster.submit(tasks::find::task(self.shared.pattern.clone())).result().await?;
        if let Some(empty) = files.first().filter(|_| files.iter().all(|file| file.len == 0)) {
            return Err(CsvError::Empty { path: empty.path.clone() }.into());
        }
        // Empty files and files of empty lines have no rows.
        files.retain(|file| file.len > 0);
        let mut files = try_join_all(files.into_iter().map(|file| self.scan_file(file))).await?;
        let first = files.first().map(|file| file.stamp.path.clone());
        files.retain(|file| !file.columns.is_empty());
        if let Some(path) = first.filter(|_| files.is_empty()) {
            return Err(CsvError::Empty { path }.into());
        }
        if files.iter().any(|file| file.columns != files[0].columns) {
            files.iter_mut().for_each(ScannedFile::drop_unnamed);
        }
        let columns = self.union_columns(&files)?;
        let (files, layouts): (Vec<_>, Vec<_>) = files.into_iter().map(|file| file.map_columns(&columns)).unzip();
        Ok(ScanResult { scanned: Arc::new(Scanned { columns, files }), layouts: layouts.into() })
    }

    /// The union of all files' columns by name, in order of first appearance.
    fn union_columns(&self, files: &[ScannedFile]) -> Result<Vec<String>, CsvError> {
        let Some(first) = files.first() else { return Ok(Vec::new()) };
        let mut columns = first.columns.clone();
        for file in files {
            let has_column = |column: &String| find_column(&file.columns, column).is_some();
            if !self.missing_columns() && !first.columns.iter().all(has_column) {
                let (path, first) = (file.stamp.path.clone(), first.stamp.path.clone());
                return Err(CsvError::HeaderDiffers { path, first });
            }
            let is_added = |column: &&String| find_column(&columns, column).is_none();
            let added: Vec<String> = file.columns.iter().filter(is_added).cloned().collect();
            columns.extend(added);
        }
        Ok(columns)
    }

    async fn scan_file(&self, file: FileStamp) -> Result<ScannedFile, BagError> {
        let (dialect, sniffed_columns) = if *self.shared.dialect_options == DialectOptions::default() {
            self.cluster.submit(tasks::look::task(file.clone())).result().await?
        } else {
            let (dialect, sniffed_columns) = self.sniff_with_options(&file).await?;
            (dialect, Some(sniffed_columns))
        };
        let block_bytes = self.shared.options.block_bytes.min(file.len);
        match sniffed_columns {
            Some(sniffed_columns) if block_bytes == file.len || !dialect.is_cuttable() => {
                Ok(self.describe_with_dialect(file, dialect, sniffed_columns, &[]))
            }
            sniffed_columns => match self.record_ends(&file, dialect.marks, block_bytes).await? {
                Ok(ends) => match sniffed_columns {
                    Some(sniffed_columns) => Ok(self.describe_with_dialect(file, dialect, sniffed_columns, &ends)),
                    None => self.describe_default(file, dialect, ends).await,
                },
                Err(warning) => {
                    if block_bytes < file.len {
                        tracing::warn!("{warning}");
                    }
                    let (dialect, sniffed_columns) = self.sniff_with_options(&file).await?;
                    Ok(self.describe_with_dialect(file, dialect, sniffed_columns, &[]))
                }
            },
        }
    }

    async fn sniff_with_options(&self, file: &FileStamp) -> Result<(Dialect, SniffedColumns), BagError> {
        let dialect_options = DialectOptions::clone(&self.shared.dialect_options);
        Ok(self.cluster.submit(tasks::look_as::task(file.clone(), dialect_options)).result().await?)
    }

    /// Scans for the end of the first record in each block. The inner error explains why the file cannot be split.
    async fn record_ends(
        &self,
        file: &FileStamp,
        marks: Punctuation,
        block_bytes: u64,
    ) -> Result<Result<Vec<u64>, String>, BagError> {
        let blocks_per_task = (SCAN_BYTES / block_bytes).max(1);
        let scans = (0..file.len.div_ceil(block_bytes))
            .step_by(blocks_per_task as usize)
            .map(|first| {
                self.cluster.submit(tasks::scan::task(file.clone(), marks, block_bytes, first, blocks_per_task))
            })
            .collect::<Vec<_>>();
        let scans = self.cluster.gather(&scans).await?.concat();
        Ok(verified_record_ends(&file.path, marks, block_bytes, &scans))
    }

    /// Describes a file in UTF-8 with commas.
    async fn describe_default(
        &self,
        file: FileStamp,
        dialect: Dialect,
        ends: Vec<u64>,
    ) -> Result<ScannedFile, BagError> {
        let split = split(file.len, ends);
        let columns = self.cluster.submit(tasks::header::task(file.clone(), split.header_end)).result().await?;
        Ok(ScannedFile { stamp: file, split, columns, unnamed: 0, dialect, commas: Vec::new(), is_plain: true })
    }

    /// Describes a file in any other dialect, split at the record boundaries `ends`.
    fn describe_with_dialect(
        &self,
        file: FileStamp,
        dialect: Dialect,
        sniffed_columns: SniffedColumns,
        ends: &[u64],
    ) -> ScannedFile {
        let dialect_options = &self.shared.dialect_options;
        // The header lies in the first [`SNIFF_BYTES`] of the file, so later record ends are those of rows.
        let ends = ends.iter().copied().filter(|end| *end >= SNIFF_BYTES);
        let offsets: Vec<u64> = [0].into_iter().chain(ends).chain([file.len]).collect();
        let SniffedColumns { mut names, unnamed, commas, .. } = sniffed_columns;
        names.resize(names.len() + unnamed as usize, String::new());
        ScannedFile {
            stamp: file,
            split: Split { header_end: 0, ranges: ranges(&offsets) },
            columns: if dialect_options.has_header { unique(names) } else { numbered(names.len()) },
            unnamed,
            dialect,
            commas,
            is_plain: false,
        }
    }
}

/// The result of the boundary scan for one file.
struct ScannedFile {
    stamp: FileStamp,
    split: Split,
    columns: Vec<String>,
    /// The number of columns at the end that have neither a name nor a value in the first records.
    unnamed: u32,
    dialect: Dialect,
    /// The indices of the columns that use a decimal comma.
    commas: Vec<u32>,
    /// True if the file is in UTF-8 with commas, and begins with its header.
    is_plain: bool,
}

impl ScannedFile {
    /// Drops columns that come only from trailing delimiters, since other files need not have them.
    fn drop_unnamed(&mut self) {
        self.columns.truncate(self.columns.len() - self.unnamed as usize);
        self.unnamed = 0;
    }

    /// Maps the file's columns to `columns`, the union over all files.
    fn map_columns(self, columns: &[String]) -> ((FileStamp, Split), Option<Arc<CsvLayout>>) {
        if self.is_plain && self.columns == columns {
            return ((self.stamp, self.split), None);
        }
        let file_index = |column: &String| find_column(&self.columns, column).map(|file_index| file_index as u32);
        let layout = CsvLayout {
            columns: self.columns.len() as u32,
            unnamed: self.unnamed,
            places: columns.iter().map(file_index).collect(),
            dialect: self.dialect,
            commas: self.commas,
        };
        ((self.stamp, self.split), Some(Arc::new(layout)))
    }
}

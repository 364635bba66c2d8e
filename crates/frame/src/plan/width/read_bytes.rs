//! Estimates the bytes that a scan reads from its files. A wrong estimate affects speed, never the result.

use std::ops::Range;
use std::sync::Arc;

use datafusion::common::Statistics;
use datafusion::common::pruning::PrunableStatistics;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::FileScanConfig;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_optimizer::pruning::build_pruning_predicate;
use datafusion::physical_plan::metrics::Count;

/// The size of all files of a scan, which bounds what it reads.
pub(super) fn file_bytes(scan: &FileScanConfig) -> u64 {
    files_of(scan).map(PartitionedFile::effective_size).sum()
}

/// What one partition of a scan reads.
#[derive(Clone, Debug, Default)]
pub(super) struct PartitionRead {
    pub(super) nbytes: u64,
    /// The positions of its files, from the first to the last one that may match the scan's filter.
    pub(super) files: Range<usize>,
}

/// What each partition reads.
pub(super) fn partition_reads(scan: &FileScanConfig) -> Vec<PartitionRead> {
    let columns = read_columns(scan);
    let mut may_match = files_that_may_match(scan).unwrap_or_default().into_iter();
    let mut partitions = Vec::with_capacity(scan.file_groups.len());
    for group in &scan.file_groups {
        let mut read = PartitionRead::default();
        for (position, file) in group.iter().enumerate() {
            if may_match.next().unwrap_or(true) {
                read.nbytes += (file.effective_size() as f64 * read_fraction(file, &columns)) as u64;
                let start = if read.files.is_empty() { position } else { read.files.start };
                read.files = start..position + 1;
            }
        }
        partitions.push(read);
    }
    partitions
}

/// For each column of the files, true if the scan reads it.
fn read_columns(scan: &FileScanConfig) -> Vec<bool> {
    let (source, fields) = (&scan.file_source, scan.file_schema().fields());
    // Other formats are parsed whole.
    let Some(projection) = source.projection().filter(|_| source.file_type() == "parquet") else {
        return vec![true; fields.len()];
    };
    let projected = projection.column_indices();
    let filtered = source.filter().map(|filter| collect_columns(&filter)).unwrap_or_default();
    let is_filtered = |name: &String| filtered.iter().any(|column| column.name() == name);
    fields.iter().enumerate().map(|(index, field)| projected.contains(&index) || is_filtered(field.name())).collect()
}

/// The share of these columns in a file: by their decoded sizes if its statistics have them, or else by their number.
fn read_fraction(file: &PartitionedFile, is_read: &[bool]) -> f64 {
    let size_of = |index: usize| file.statistics.as_ref()?.column_statistics.get(index)?.byte_size.get_value().copied();
    let sizes: Option<Vec<usize>> = (0..is_read.len()).map(size_of).collect();
    let sizes = sizes.unwrap_or_else(|| vec![1; is_read.len()]);
    let read: usize = sizes.iter().zip(is_read).filter(|(_, is_read)| **is_read).map(|(size, _)| size).sum();
    read as f64 / sizes.iter().sum::<usize>().max(1) as f64
}

/// For each file in order, false if its statistics exclude the scan's filter. `None` if they cannot tell.
fn files_that_may_match(scan: &FileScanConfig) -> Option<Vec<bool>> {
    let schema = scan.file_schema();
    let predicate = build_pruning_predicate(scan.file_source.filter()?, schema, &Count::new())?;
    let unknown = Arc::new(Statistics::new_unknown(schema));
    let statistics = files_of(scan).map(|file| Arc::clone(file.statistics.as_ref().unwrap_or(&unknown)));
    predicate.prune(&PrunableStatistics::new(statistics.collect(), Arc::clone(schema))).ok()
}

fn files_of(scan: &FileScanConfig) -> impl Iterator<Item = &PartitionedFile> {
    scan.file_groups.iter().flat_map(|group| group.iter())
}

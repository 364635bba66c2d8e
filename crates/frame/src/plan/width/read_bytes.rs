//! Estimates the bytes that a scan reads from its files. A wrong estimate affects speed, never the result.

use std::sync::Arc;

use datafusion::common::Statistics;
use datafusion::common::pruning::PrunableStatistics;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::FileScanConfig;
use datafusion::physical_optimizer::pruning::build_pruning_predicate;
use datafusion::physical_plan::metrics::Count;

/// The size of all files of a scan, which bounds what it reads.
pub(super) fn file_bytes(scan: &FileScanConfig) -> u64 {
    files_of(scan).map(PartitionedFile::effective_size).sum()
}

/// The bytes that each partition reads, if the scan outputs this number of columns.
pub(super) fn partition_bytes(scan: &FileScanConfig, output_columns: usize) -> Vec<u64> {
    let columns = scan.file_schema().fields().len().max(1);
    // Other formats are parsed whole.
    let is_columnar = scan.file_source.file_type() == "parquet";
    let read_columns = if is_columnar { output_columns.clamp(1, columns) } else { columns };
    let mut may_match = files_that_may_match(scan).unwrap_or_default().into_iter();
    let mut partitions = Vec::with_capacity(scan.file_groups.len());
    for group in &scan.file_groups {
        let mut nbytes = 0;
        for file in group.iter() {
            if may_match.next().unwrap_or(true) {
                nbytes += file.effective_size();
            }
        }
        partitions.push(nbytes / columns as u64 * read_columns as u64);
    }
    partitions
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

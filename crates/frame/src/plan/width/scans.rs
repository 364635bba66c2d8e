//! Divides the partitions of large scans, in a finished plan.
//!
//! DataFusion has one number of partitions for scans and shuffles. Operators rely only on whether a scan has one
//! partition or several, and on the order within each. So a scan of several may get more: each is cut into consecutive
//! pieces, which keeps the order of its rows.

use std::ops::Range;
use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::TreeNode;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, FileScanConfigBuilder};
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::Result;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec, PartitionMode};
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, replace_children_if_necessary};

use super::is_automatic;
use super::read_bytes::{file_bytes, partition_reads};
use crate::codec::file_scan::file_scan_config;
use crate::plan::cardinality::PlanEstimate;
use crate::plan::low_memory::PARTITIONS_MAX;
use crate::read::csv::CsvScanExec;
use crate::recursion;
use crate::write::WriteFilesExec;

/// The bytes of files that a task reads.
pub(crate) const TASK_BYTES: u64 = 16 << 20;

/// Each task builds the hash table of a broadcast join again. It reads this many bytes for each row of that table, so
/// that building stays at about a twentieth of its time.
const BYTES_PER_BROADCAST_ROW: f64 = 128.0;

type Plan = Arc<dyn ExecutionPlan>;

/// How the scans of a stage are divided.
#[derive(Clone, Copy, Debug)]
enum Division {
    /// They keep their partitions.
    None,
    /// By size. Each task repeats the work on this many broadcast rows.
    BySize { broadcast_rows: f64 },
}

const NEW_STAGE: Division = Division::BySize { broadcast_rows: 0.0 };

/// Gives each large scan a partition for every [`TASK_BYTES`] that it reads, up to [`PARTITIONS_MAX`].
pub(crate) fn widen_scans(plan: &Plan, options: &ConfigOptions) -> Result<Plan> {
    let is_allowed = is_automatic(options) && options.optimizer.repartition_file_scans;
    if !is_allowed || !plan.exists(|node| Ok(is_large_scan(node)))? {
        return Ok(Arc::clone(plan));
    }
    widen(plan, NEW_STAGE, options)
}

/// True if the plan is a scan of several partitions, whose files have more than [`TASK_BYTES`] for each.
fn is_large_scan(plan: &Plan) -> bool {
    let partitions = plan.output_partitioning().partition_count();
    let nbytes = match plan.downcast_ref::<CsvScanExec>() {
        Some(scan) => (0..partitions).map(|partition| scan.nbytes(partition)).sum(),
        None => file_scan_config(plan).map_or(0, file_bytes),
    };
    partitions > 1 && nbytes / partitions as u64 > TASK_BYTES
}

fn widen(plan: &Plan, above: Division, options: &ConfigOptions) -> Result<Plan> {
    let division = division_below(plan, above, options);
    if let Division::BySize { broadcast_rows } = division
        && is_large_scan(plan)
    {
        let task_bytes = TASK_BYTES.max((broadcast_rows * BYTES_PER_BROADCAST_ROW) as u64);
        return divide_scan(plan, task_bytes);
    }
    let mut children = Vec::new();
    for child in plan.children() {
        children.push(recursion::grow_stack(|| widen(child, division, options))?);
    }
    if children.is_empty() {
        return Ok(Arc::clone(plan));
    }
    replace_children_if_necessary(Arc::clone(plan), children)
}

fn division_below(plan: &Plan, above: Division, options: &ConfigOptions) -> Division {
    // Each partition is a file. And a task with a limit stops early or skips files, which each further task would read.
    if plan.is::<WriteFilesExec>() || plan.fetch().is_some() {
        return Division::None;
    }
    if plan.is::<RepartitionExec>() || plan.is::<CoalescePartitionsExec>() || plan.is::<SortPreservingMergeExec>() {
        return NEW_STAGE;
    }
    let (Division::BySize { broadcast_rows }, Some(build_side)) = (above, broadcast_side(plan)) else { return above };
    let rows_max = options.optimizer.hash_join_single_partition_threshold_rows as f64;
    let rows = PlanEstimate::of(build_side).map_or(rows_max, |estimate| estimate.rows);
    Division::BySize { broadcast_rows: broadcast_rows + rows }
}

/// The input of a join that each of its tasks reads whole.
fn broadcast_side(plan: &Plan) -> Option<&Plan> {
    let is_broadcast = match plan.downcast_ref::<HashJoinExec>() {
        Some(join) => *join.partition_mode() == PartitionMode::CollectLeft,
        None => plan.is::<NestedLoopJoinExec>() || plan.is::<CrossJoinExec>(),
    };
    plan.children().into_iter().next().filter(|_| is_broadcast)
}

fn divide_scan(plan: &Plan, task_bytes: u64) -> Result<Plan> {
    if let Some(scan) = plan.downcast_ref::<CsvScanExec>() {
        let partitions = 0..plan.output_partitioning().partition_count();
        let sizes: Vec<u64> = partitions.map(|partition| scan.nbytes(partition)).collect();
        return Ok(Arc::new(scan.divide_partitions(&piece_counts(&sizes, task_bytes))?));
    }
    // A declared partitioning ties rows to partitions.
    let Some(scan) = file_scan_config(plan).filter(|scan| scan.output_partitioning.is_none()) else {
        return Ok(Arc::clone(plan));
    };
    let reads = partition_reads(scan);
    let sizes: Vec<u64> = reads.iter().map(|read| read.nbytes).collect();
    let counts = piece_counts(&sizes, task_bytes);
    if counts.iter().all(|count| *count == 1) {
        return Ok(Arc::clone(plan));
    }
    let mut template = scan.clone();
    template.file_groups.clear();
    let mut groups = Vec::new();
    for ((group, read), count) in scan.file_groups.iter().zip(reads).zip(counts) {
        groups.extend(divide_group(&template, group, read.files, count)?);
    }
    Ok(DataSourceExec::from_data_source(FileScanConfigBuilder::from(template).with_file_groups(groups).build()))
}

/// The number of pieces, at least one, into which each partition of these sizes is cut.
pub(super) fn piece_counts(sizes: &[u64], task_bytes: u64) -> Vec<usize> {
    let total: u64 = sizes.iter().sum();
    let tasks = total.div_ceil(task_bytes).min(PARTITIONS_MAX as u64);
    let tasks_for = |nbytes: u64| (u128::from(nbytes) * u128::from(tasks) / u128::from(total.max(1))) as usize;
    let mut counts = Vec::with_capacity(sizes.len());
    let mut bytes_before = 0;
    for size in sizes {
        counts.push((tasks_for(bytes_before + size) - tasks_for(bytes_before)).max(1));
        bytes_before += size;
    }
    counts
}

/// Cuts a partition within the files that may match. Those before and after them cost nothing, and join the outer pieces.
fn divide_group(
    template: &FileScanConfig,
    group: &FileGroup,
    matching: Range<usize>,
    count: usize,
) -> Result<Vec<FileGroup>> {
    if count == 1 {
        return Ok(vec![group.clone()]);
    }
    let files = group.files();
    let mut pieces = divide_files(template, &files[matching.clone()], count)?;
    if let Some(first) = pieces.first_mut() {
        first.splice(..0, files[..matching.start].iter().cloned());
    }
    match pieces.last_mut() {
        Some(last) => last.extend_from_slice(&files[matching.end..]),
        None => return Ok(vec![group.clone()]),
    }
    Ok(pieces.into_iter().map(FileGroup::new).collect())
}

/// Cuts files into ranges of bytes if their format allows that, and otherwise between files.
fn divide_files(
    template: &FileScanConfig,
    files: &[PartitionedFile],
    count: usize,
) -> Result<Vec<Vec<PartitionedFile>>> {
    let mut scan = template.clone();
    scan.file_groups = vec![FileGroup::new(files.to_vec())];
    Ok(match scan.file_source.repartitioned(count, 0, None, &scan)? {
        Some(divided) => divided.file_groups.into_iter().map(FileGroup::into_inner).collect(),
        None => split_evenly(files.to_vec(), count, PartitionedFile::effective_size),
    })
}

/// Cuts items into at most `count` consecutive pieces of similar size. Only the one piece of no items is empty.
pub(crate) fn split_evenly<T>(items: Vec<T>, count: usize, nbytes: impl Fn(&T) -> u64) -> Vec<Vec<T>> {
    let count = count.max(1);
    let total: u128 = items.iter().map(|item| u128::from(nbytes(item))).sum();
    let mut pieces: Vec<Vec<T>> = (0..count).map(|_| Vec::new()).collect();
    let mut bytes_before = 0;
    for item in items {
        let size = u128::from(nbytes(&item));
        let middle = bytes_before + size / 2;
        bytes_before += size;
        let number = (middle * count as u128).checked_div(total).unwrap_or(0) as usize;
        pieces[number.min(count - 1)].push(item);
    }
    pieces.retain(|piece| !piece.is_empty());
    if pieces.is_empty() {
        pieces.push(Vec::new());
    }
    pieces
}

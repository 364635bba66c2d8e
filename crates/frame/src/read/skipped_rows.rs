//! Reporting of skipped bad rows, from the scan tasks to the client's log.
//!
//! Scans report them as metrics. A metric is only a name and a number, so a per-file metric encodes the path and the
//! first error in its name.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use datafusion::physical_plan::metrics::{Count, ExecutionPlanMetricsSet, MetricBuilder};
use starling_client::CurrentNode;

use crate::exec::metrics::StageMetrics;

/// The metric of a scan that counts its skipped rows.
const SKIPPED_ROWS_METRIC: &str = "bad_rows_skipped";

/// The name prefix of per-file metrics.
const FILE_METRIC_PREFIX: &str = "bad_rows_skipped\0";

/// The largest number of files that a partition of a scan reports, and that the client logs.
const FILES_MAX: usize = 8;

/// The largest length of an error text in a metric's name.
const CAUSE_BYTES_MAX: usize = 500;

/// Counts the rows that a partition of a scan skips.
#[derive(Clone, Debug)]
pub(crate) struct SkipCounter {
    metrics: ExecutionPlanMetricsSet,
    partition: usize,
    rows: Count,
    /// The number of file parts that were reported.
    parts: Arc<AtomicUsize>,
}

impl SkipCounter {
    pub(crate) fn new(metrics: &ExecutionPlanMetricsSet, partition: usize) -> SkipCounter {
        let rows = MetricBuilder::new(metrics).counter(SKIPPED_ROWS_METRIC, partition);
        SkipCounter { metrics: metrics.clone(), partition, rows, parts: Arc::default() }
    }

    /// Adds the skipped rows of the part of a file that begins at byte `start`. `first_error` is the error in the first
    /// of them.
    pub(crate) fn add(&self, path: &str, start: u64, rows: usize, first_error: &str) {
        self.rows.add(rows);
        let first_error = first_error.get(..first_error.floor_char_boundary(CAUSE_BYTES_MAX)).unwrap_or_default();
        if self.parts.fetch_add(1, Ordering::Relaxed) < FILES_MAX {
            // Names sort by the start, so the client sees the first part of a file first.
            let name = format!("{FILE_METRIC_PREFIX}{path}\0{start:020}\0{first_error}");
            MetricBuilder::new(&self.metrics).counter(name, self.partition).add(rows);
        }
        if CurrentNode::get().is_some() {
            // The client logs it too, perhaps in the same process. The target distinguishes the two lines.
            tracing::warn!(target: "starling_worker", "{}", message_of(path, rows as u64, first_error));
        } else {
            tracing::warn!("{}", message_of(path, rows as u64, first_error));
        }
    }
}

fn message_of(path: &str, rows: u64, first_error: &str) -> String {
    format!("records left out of {path}: {rows}; the first is in {first_error}")
}

/// True for the metric of a single file, which `EXPLAIN ANALYZE` does not show.
pub(crate) fn is_file_metric(name: &str) -> bool {
    name.starts_with(FILE_METRIC_PREFIX)
}

/// The path in the name of a file's metric, and the error in the first skipped row.
fn parse_file_metric(name: &str) -> Option<(&str, &str)> {
    let (path, rest) = name.strip_prefix(FILE_METRIC_PREFIX)?.split_once('\0')?;
    let (_, first_error) = rest.split_once('\0')?;
    Some((path, first_error))
}

/// The rows that the scans of a query have skipped.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SkippedRows {
    rows: u64,
    /// The number of these rows that are reported for single files.
    attributed_rows: u64,
    /// For each file the number of its skipped rows, and the error in the first.
    files: BTreeMap<String, (u64, String)>,
}

impl SkippedRows {
    /// Adds the metrics of a stage.
    pub(crate) fn add(&mut self, stage: &StageMetrics) {
        self.rows += stage.total(SKIPPED_ROWS_METRIC);
        let mut scans: BTreeMap<(u32, &str), (u64, &str)> = BTreeMap::new();
        for (operator, name, rows) in stage.entries() {
            let Some((path, first_error)) = parse_file_metric(name) else { continue };
            self.attributed_rows += rows;
            scans.entry((operator, path)).or_insert((0, first_error)).0 += rows;
        }
        for ((_, path), (rows, first_error)) in scans {
            // Several scans of one file skip the same rows.
            let entry = self.files.entry(path.to_owned()).or_default();
            if rows > entry.0 {
                *entry = (rows, first_error.to_owned());
            }
        }
    }

    /// True if no row was skipped.
    pub(crate) fn is_empty(&self) -> bool {
        self.rows == 0
    }

    /// Logs a warning for each file.
    pub(crate) fn log(&self) {
        for (path, (rows, first_error)) in self.files.iter().take(FILES_MAX) {
            tracing::warn!("{}", message_of(path, *rows, first_error));
        }
        let unlogged_rows: u64 = self.files.values().skip(FILES_MAX).map(|(rows, _)| rows).sum();
        let other_rows = self.rows.saturating_sub(self.attributed_rows) + unlogged_rows;
        if other_rows > 0 {
            tracing::warn!(rows = other_rows, "bad rows were left out");
        }
    }
}

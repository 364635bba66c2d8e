//! Reporting of skipped bad rows, from the scan tasks to the client's notes.
//!
//! Scans report them as metrics, which are a part of a task's output. So only the attempt whose rows are used counts. A
//! metric is only a name and a number, so the rest is encoded in its name:
//!
//! ```text
//!  PREFIX path \0 start.index.newlines \0 place: reason     1, for a row of the sample
//!  PREFIX path \0 start.rest \0                             the part's other skipped rows
//!  PREFIX start-end path                                    the newlines in a part
//! ```
//!
//! `start` is the offset of a part of the file. A part does not know the lines before it, so the client adds them up.
//! These metrics are gauges, which merge by their maximum, since each task of a join may read the same small input.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::metrics::{Count, ExecutionPlanMetricsSet, MetricBuilder};
use starling_client::CurrentNode;

use crate::exec::metrics::StageMetrics;
use crate::notes::{SkippedRow, WARNED_FILES_MAX};

/// The metric of a scan that counts its skipped rows.
const SKIPPED_ROWS_METRIC: &str = "bad_rows_skipped";

/// The name prefix of per-file metrics.
const FILE_METRIC_PREFIX: &str = "bad_rows_skipped\0";

/// The metric that counts the rows for which there are per-file metrics. A worker of protocol 15 has other rows.
const ATTRIBUTED_ROWS_METRIC: &str = "bad_rows_skipped\0attributed";

/// The largest number of rows that a partition of a scan describes, and that a query lists.
const SAMPLE_ROWS_MAX: usize = 100;

/// The largest length of a reason in a metric's name.
const REASON_BYTES_MAX: usize = 300;

/// The rows that a reader has skipped in one part of a file.
#[derive(Debug, Default)]
pub(crate) struct PartSkips {
    count: usize,
    /// For the first rows: the number of the part's newlines before the row, and the reason.
    sample: Vec<(u64, String)>,
}

impl PartSkips {
    /// Counts a row. `describe` gives its entry in the sample, and is called only while that has room.
    pub(crate) fn add(&mut self, describe: impl FnOnce() -> (u64, String)) {
        self.count += 1;
        if self.sample.len() < SAMPLE_ROWS_MAX {
            let (newlines, mut reason) = describe();
            reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
            self.sample.push((newlines, reason));
        }
    }
}

/// Reports the rows that a partition of a scan skips.
#[derive(Clone, Debug)]
pub(crate) struct SkipCounter {
    metrics: ExecutionPlanMetricsSet,
    partition: usize,
    rows: Count,
    /// The number of rows that the parts so far have offered for the sample.
    sampled: Arc<AtomicUsize>,
}

impl SkipCounter {
    pub(crate) fn new(metrics: &ExecutionPlanMetricsSet, partition: usize) -> SkipCounter {
        let rows = MetricBuilder::new(metrics).counter(SKIPPED_ROWS_METRIC, partition);
        SkipCounter { metrics: metrics.clone(), partition, rows, sampled: Arc::default() }
    }

    /// Adds the skipped rows of the part of a file that begins at byte `start`.
    pub(crate) fn add(&self, path: &str, start: u64, skips: &PartSkips) {
        let Some(first) = skips.sample.first() else { return };
        self.rows.add(skips.count);
        MetricBuilder::new(&self.metrics).counter(ATTRIBUTED_ROWS_METRIC, self.partition).add(skips.count);
        let describe = |(newlines, reason): &(u64, String)| match start {
            0 => format!("line {}: {reason}", newlines + 1),
            _ => format!("a line after byte {start}: {reason}"),
        };
        let room = SAMPLE_ROWS_MAX.saturating_sub(self.sampled.fetch_add(skips.sample.len(), Ordering::Relaxed));
        let sample = &skips.sample[..room.min(skips.sample.len())];
        for (index, row) in sample.iter().enumerate() {
            self.set(format!("{path}\0{start:020}.{index:03}.{}\0{}", row.0, describe(row)), 1);
        }
        if skips.count > sample.len() {
            self.set(format!("{path}\0{start:020}.rest\0"), skips.count - sample.len());
        }
        let message = format!("records left out of {path}: {}; the first is in {}", skips.count, describe(first));
        if CurrentNode::get().is_some() {
            // The client logs it too, perhaps in the same process. The target distinguishes the two lines.
            tracing::warn!(target: "starling_worker", "{message}");
        } else {
            tracing::warn!("{message}");
        }
    }

    /// Reports the number of newlines in a part that another part follows, whose line numbers depend on it.
    pub(crate) fn add_newlines(&self, path: &str, part: Range<u64>, newlines: u64) {
        if !part.is_empty() {
            self.set(format!("{}-{} {path}", part.start, part.end), newlines as usize);
        }
    }

    fn set(&self, name: String, value: usize) {
        MetricBuilder::new(&self.metrics).gauge(format!("{FILE_METRIC_PREFIX}{name}"), self.partition).set(value);
    }
}

/// True for the metric of a single file, which `EXPLAIN ANALYZE` does not show.
pub(crate) fn is_file_metric(name: &str) -> bool {
    name.starts_with(FILE_METRIC_PREFIX)
}

/// The meaning of a per-file metric.
enum FileMetric<'a> {
    Row { start: u64, newlines: u64, reason: &'a str },
    OtherRows,
    Newlines(Range<u64>),
}

impl FileMetric<'_> {
    /// The path and the meaning in a metric's name.
    fn parse(name: &str) -> Option<(&str, FileMetric<'_>)> {
        let name = name.strip_prefix(FILE_METRIC_PREFIX)?;
        let Some((path, rest)) = name.split_once('\0') else {
            let (part, path) = name.split_once(' ')?;
            let (start, end) = part.split_once('-')?;
            return Some((path, FileMetric::Newlines(start.parse().ok()?..end.parse().ok()?)));
        };
        let (position, description) = rest.split_once('\0')?;
        let (start, row) = position.split_once('.')?;
        let Some((_, newlines)) = row.split_once('.') else { return Some((path, FileMetric::OtherRows)) };
        let (_, reason) = description.split_once(": ")?;
        Some((path, FileMetric::Row { start: start.parse().ok()?, newlines: newlines.parse().ok()?, reason }))
    }
}

/// What one scan has reported of one file.
#[derive(Default)]
struct ScannedFile<'a> {
    count: u64,
    /// The start of the row's part, the part's newlines before the row, and the reason.
    sample: Vec<(u64, u64, &'a str)>,
    /// The end and the newlines of each part, by its start.
    parts: BTreeMap<u64, (u64, u64)>,
}

impl ScannedFile<'_> {
    fn into_rows(mut self, path: &str) -> FileRows {
        // The newlines before each part, as far as the parts have no gap.
        let mut newlines_before = BTreeMap::from([(0_u64, 0_u64)]);
        for (start, (end, newlines)) in &self.parts {
            if let Some(before) = newlines_before.get(start).copied() {
                newlines_before.insert(*end, before.saturating_add(*newlines));
            }
        }
        self.sample.sort_unstable();
        let mut sample = Vec::new();
        for (start, newlines, reason) in self.sample.into_iter().take(SAMPLE_ROWS_MAX) {
            let line = newlines_before.get(&start).map(|before| before.saturating_add(newlines).saturating_add(1));
            sample.push(SkippedRow { file: path.to_owned(), line, reason: reason.to_owned() });
        }
        FileRows { count: self.count, sample }
    }
}

/// The skipped rows of one file.
#[derive(Debug, Default)]
struct FileRows {
    count: u64,
    sample: Vec<SkippedRow>,
}

impl FileRows {
    /// Adds the rows of another scan of the file. Scans meet the same malformed rows, but a value of the wrong type is
    /// bad only for those that read its column. Rows can be told apart only by the lines in the samples.
    fn unite(&mut self, mut other: FileRows) {
        if other.count > self.count {
            std::mem::swap(self, &mut other);
        }
        let known: Option<BTreeSet<u64>> = self.sample.iter().map(|row| row.line).collect();
        let Some(known) = known else { return };
        self.sample.extend(other.sample.into_iter().filter(|row| row.line.is_some_and(|line| !known.contains(&line))));
        self.count = self.count.max(self.sample.len() as u64);
        self.sample.sort_by_key(|row| row.line);
        self.sample.truncate(SAMPLE_ROWS_MAX);
    }
}

/// The rows that the scans of a query have skipped.
#[derive(Debug, Default)]
pub(crate) struct SkippedRows {
    files: BTreeMap<String, FileRows>,
    /// The number of rows whose files are unknown.
    unattributed: u64,
}

impl SkippedRows {
    /// The rows that a plan has skipped while it ran in this process.
    pub(crate) fn of_client_plan(plan: &Arc<dyn ExecutionPlan>) -> SkippedRows {
        let mut rows = SkippedRows::default();
        rows.add(&StageMetrics::of(plan, &[0], &[]));
        for child in plan.children() {
            rows.merge(SkippedRows::of_client_plan(child));
        }
        rows
    }

    /// Adds the metrics of a stage.
    pub(crate) fn add(&mut self, stage: &StageMetrics) {
        self.unattributed += stage.total(SKIPPED_ROWS_METRIC).saturating_sub(stage.total(ATTRIBUTED_ROWS_METRIC));
        let mut scans: BTreeMap<(u32, &str), ScannedFile<'_>> = BTreeMap::new();
        for (operator, name, value) in stage.entries() {
            let Some((path, metric)) = FileMetric::parse(name) else { continue };
            let file = scans.entry((operator, path)).or_default();
            match metric {
                FileMetric::Row { start, newlines, reason } => {
                    file.count += value;
                    file.sample.push((start, newlines, reason));
                }
                FileMetric::OtherRows => file.count += value,
                FileMetric::Newlines(part) => {
                    file.parts.insert(part.start, (part.end, value));
                }
            }
        }
        for ((_, path), file) in scans {
            self.add_file(path.to_owned(), file.into_rows(path));
        }
    }

    /// Adds the rows of another plan, or of another run of the same plan.
    pub(crate) fn merge(&mut self, other: SkippedRows) {
        self.unattributed = self.unattributed.max(other.unattributed);
        for (path, rows) in other.files {
            self.add_file(path, rows);
        }
    }

    fn add_file(&mut self, path: String, rows: FileRows) {
        if rows.count > 0 {
            self.files.entry(path).or_default().unite(rows);
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.unattributed + self.files.values().map(|rows| rows.count).sum::<u64>()
    }

    pub(crate) fn into_sample(self) -> Vec<SkippedRow> {
        self.files.into_values().flat_map(|rows| rows.sample).take(SAMPLE_ROWS_MAX).collect()
    }

    /// A warning for each of the first files, and one for all other rows.
    pub(crate) fn messages(&self) -> Vec<String> {
        let (mut messages, mut other_rows) = (Vec::new(), self.count());
        for (path, FileRows { count, sample }) in self.files.iter().take(WARNED_FILES_MAX) {
            let first = match sample.first() {
                Some(SkippedRow { line: Some(line), reason, .. }) => format!("; the first is in line {line}: {reason}"),
                Some(SkippedRow { reason, .. }) => format!("; the first: {reason}"),
                None => String::new(),
            };
            messages.push(format!("records left out of {path}: {count}{first}"));
            other_rows -= count;
        }
        if other_rows > 0 {
            messages.push(format!("records left out of other files: {other_rows}"));
        }
        messages
    }
}

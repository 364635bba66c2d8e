//! Metrics of a stage's operators, which its tasks report for `EXPLAIN ANALYZE`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::metrics::{Count, Gauge, Metric, MetricValue, MetricsSet, Time};
use serde::{Deserialize, Serialize};

use crate::read::skipped_rows::is_file_metric;
use starling_frame_common::batches::Batches;

/// The size of part `p` of the outputs is a metric of the operator with this index plus `p`, which no plan has.
const FIRST_PART_INDEX: u32 = 1 << 31;
const PART_NBYTES_METRIC: &str = "part_nbytes";

/// The metrics of one task, or the sum of several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StageMetrics {
    /// The key is the operator's index in the pre-order of the stage's plan, and the metric's name.
    operators: BTreeMap<(u32, String), (MetricKind, u64)>,
    /// The number of tasks that reported.
    pub(crate) tasks: u64,
    /// The number of rows and bytes in their outputs.
    pub(crate) rows: u64,
    pub(crate) nbytes: u64,
}

/// The kind of a metric, which determines how it is aggregated and displayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum MetricKind {
    OutputRows,
    ElapsedCompute,
    SpillCount,
    SpilledBytes,
    SpilledRows,
    Count,
    /// Gauges are aggregated by their maximum.
    Gauge,
    Nanoseconds,
}

impl StageMetrics {
    /// The metrics of a plan that has run. `origins` are the indices of its nodes in the stage's plan.
    pub(crate) fn of(plan: &Arc<dyn ExecutionPlan>, origins: &[u32], outputs: &[Batches]) -> StageMetrics {
        let mut metrics = StageMetrics {
            operators: BTreeMap::new(),
            tasks: 1,
            rows: outputs.iter().map(Batches::rows).sum(),
            nbytes: outputs.iter().map(Batches::size).sum(),
        };
        metrics.add_node(plan, &mut origins.iter());
        for (part, batches) in (0..).zip(outputs) {
            metrics.add(FIRST_PART_INDEX + part, PART_NBYTES_METRIC.to_owned(), MetricKind::Count, batches.size());
        }
        metrics
    }

    fn add_node(&mut self, plan: &Arc<dyn ExecutionPlan>, origins: &mut std::slice::Iter<'_, u32>) {
        let Some(&index) = origins.next() else { return };
        for metric in plan.metrics().iter().flat_map(MetricsSet::iter) {
            if let Some((name, kind, value)) = flatten_metric(metric.value()) {
                self.add(index, name, kind, value);
            }
        }
        for child in plan.children() {
            self.add_node(child, origins);
        }
    }

    fn add(&mut self, index: u32, name: String, kind: MetricKind, value: u64) {
        let sum = &mut self.operators.entry((index, name)).or_insert((kind, 0)).1;
        *sum = if kind == MetricKind::Gauge { value.max(*sum) } else { value.saturating_add(*sum) };
    }

    /// Adds the metrics of another task.
    pub(crate) fn merge(&mut self, other: StageMetrics) {
        for ((index, name), (kind, value)) in other.operators {
            self.add(index, name, kind, value);
        }
        self.tasks += other.tasks;
        self.rows += other.rows;
        self.nbytes += other.nbytes;
    }

    /// The size in bytes of one part of the outputs.
    pub(crate) fn part_nbytes(&self, part: usize) -> u64 {
        let key = (FIRST_PART_INDEX + part as u32, PART_NBYTES_METRIC.to_owned());
        self.operators.get(&key).map_or(0, |(_, nbytes)| *nbytes)
    }

    /// The sum of a metric over all operators.
    pub(crate) fn total(&self, name: &str) -> u64 {
        self.operators.iter().filter(|((_, metric_name), _)| metric_name == name).map(|(_, (_, value))| value).sum()
    }

    /// All metrics: the operator's index, the name and the value.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (u32, &str, u64)> {
        self.operators.iter().map(|((index, name), (_, value))| (*index, name.as_str(), *value))
    }

    /// The metrics of the operator with this index.
    pub(crate) fn operator(&self, index: u32) -> MetricsSet {
        let mut set = MetricsSet::new();
        let entries = self.operators.range((index, String::new())..(index + 1, String::new()));
        for ((_, name), (kind, value)) in entries.filter(|((_, name), _)| !is_file_metric(name)) {
            set.push(Arc::new(Metric::new(value_of(name, *kind, *value), None)));
        }
        set
    }
}

/// Converts a metric to a number that can be aggregated; `None` for timestamps and non-numeric metrics.
fn flatten_metric(value: &MetricValue) -> Option<(String, MetricKind, u64)> {
    let kind = match value {
        MetricValue::OutputRows(_) => MetricKind::OutputRows,
        MetricValue::ElapsedCompute(_) => MetricKind::ElapsedCompute,
        MetricValue::SpillCount(_) => MetricKind::SpillCount,
        MetricValue::SpilledBytes(_) => MetricKind::SpilledBytes,
        MetricValue::SpilledRows(_) => MetricKind::SpilledRows,
        MetricValue::Count { .. } => MetricKind::Count,
        MetricValue::Gauge { .. } | MetricValue::CurrentMemoryUsage(_) => MetricKind::Gauge,
        MetricValue::Time { .. } => MetricKind::Nanoseconds,
        _ => return None,
    };
    Some((value.name().to_owned(), kind, value.as_usize() as u64))
}

fn value_of(name: &str, kind: MetricKind, value: u64) -> MetricValue {
    let count = || {
        let count = Count::new();
        count.add(value as usize);
        count
    };
    let time = || {
        let time = Time::new();
        time.add_duration(Duration::from_nanos(value));
        time
    };
    let name = || Cow::Owned(name.to_owned());
    match kind {
        MetricKind::OutputRows => MetricValue::OutputRows(count()),
        MetricKind::ElapsedCompute => MetricValue::ElapsedCompute(time()),
        MetricKind::SpillCount => MetricValue::SpillCount(count()),
        MetricKind::SpilledBytes => MetricValue::SpilledBytes(count()),
        MetricKind::SpilledRows => MetricValue::SpilledRows(count()),
        MetricKind::Count => MetricValue::Count { name: name(), count: count() },
        MetricKind::Nanoseconds => MetricValue::Time { name: name(), time: time() },
        MetricKind::Gauge => {
            let gauge = Gauge::new();
            gauge.set(value as usize);
            MetricValue::Gauge { name: name(), gauge }
        }
    }
}

//! Aggregates the data of a performance report: totals by function and by worker, and metrics over time.

use std::collections::BTreeMap;

use starling_core::task_stream::{TaskOutcome, TaskRecord, TaskStream};

use crate::api::{Bar, Bars, ClusterView, EventView, FunctionView, Overview, Recorded, Sample, WorkerView};
use crate::events::task_failure;
use crate::lanes::recorded_bars;
use crate::vitals::RecordedVitals;

/// The number of samples in the time series.
const SAMPLES: u64 = 300;

/// Builds the report data for a task stream that ended at this time, in milliseconds since 1970.
pub fn build(stream: &TaskStream, vitals_history: &RecordedVitals, ended_ms: u64) -> Recorded {
    let mut functions: BTreeMap<&str, FunctionView> = BTreeMap::new();
    let mut by_worker: BTreeMap<u32, FunctionView> = BTreeMap::new();
    for (worker, info) in &stream.workers {
        by_worker.insert(worker.0, FunctionView { name: info.name.clone(), ..FunctionView::default() });
    }
    for record in &stream.records {
        let name = stream.name(record);
        let new = || FunctionView { name: name.to_owned(), ..FunctionView::default() };
        functions.entry(name).or_insert_with(new).add(record);
        by_worker.entry(record.worker.0).or_default().add(record);
    }
    let numbers: BTreeMap<&str, u32> = functions.keys().copied().zip(0..).collect();
    let number = |record: &TaskRecord| numbers.get(stream.name(record)).copied().unwrap_or_default();
    let rows = recorded_bars(stream, number);

    let wall_us = stream.ended_us.saturating_sub(stream.began_us);
    let from_ms = ended_ms.saturating_sub(wall_us / 1_000);
    let workers = stream.workers.iter().map(|(worker, info)| {
        let view = WorkerView { name: info.name.clone(), threads: info.nthreads, ..vitals_history.view(*worker) };
        (worker.0, view)
    });
    let mut history = history(&rows, from_ms, wall_us, stream.workers.values().map(|worker| worker.nthreads).sum());
    vitals_history.add_memory_to(&mut history);
    let mut events: Vec<EventView> = failures(stream, from_ms).chain(vitals_history.events().iter().cloned()).collect();
    events.sort_by_key(|event| event.at_ms);
    let overview = Overview {
        at_ms: ended_ms,
        cluster: ClusterView { version: env!("CARGO_PKG_VERSION").to_owned(), ..ClusterView::default() },
        workers: workers.collect(),
        functions: (0..).zip(functions.into_values()).collect(),
        history,
        events,
        transfers: vitals_history.transfers(wall_us / 1_000),
        bars: Bars { from_ms, rows, forgotten: stream.forgotten },
        ..Overview::default()
    };
    let moves = stream.workers.keys().map(|worker| (worker.0, vitals_history.moves(*worker))).collect();
    Recorded { overview, by_worker, moves, exchanges: Vec::new(), is_partial: stream.is_partial }
}

/// The failures that have a message, latest first. Only the most recent failures have one.
fn failures(stream: &TaskStream, from_ms: u64) -> impl Iterator<Item = EventView> {
    let failed = stream.records.iter().rev().filter(|record| record.outcome == TaskOutcome::Failed);
    stream.failures.iter().rev().zip(failed).map(move |(failure, record)| {
        let at_ms = from_ms + record.ended.0.saturating_sub(stream.began_us) / 1_000;
        task_failure(at_ms, failure.message.clone(), None)
    })
}

/// The busy threads and finished tasks in each time bucket.
fn history(bars: &[Bar], from_ms: u64, wall_us: u64, threads: u32) -> Vec<Sample> {
    let bucket_us = wall_us.div_ceil(SAMPLES).max(1);
    let mut buckets = vec![(0_u64, 0_u64); wall_us.div_ceil(bucket_us) as usize];
    for bar in bars {
        let begin = bar.2.max(0) as u64;
        let end = bar.2.saturating_add_unsigned(bar.3).max(0) as u64;
        let last = (end / bucket_us) as usize;
        for (index, (busy_us, _)) in buckets.iter_mut().enumerate().take(last + 1).skip((begin / bucket_us) as usize) {
            let bucket_start_us = index as u64 * bucket_us;
            *busy_us += end.min(bucket_start_us + bucket_us) - begin.max(bucket_start_us);
        }
        // A task that finished exactly at the end of the recording belongs to the last bucket.
        let last = last.min(buckets.len().saturating_sub(1));
        if let Some((_, ended)) = buckets.get_mut(last) {
            *ended += 1;
        }
    }
    let sample = |(number, (busy_us, ended)): (u64, (u64, u64))| Sample {
        at_ms: from_ms + number * bucket_us / 1_000,
        rate: (ended as f64 * 1e6 / bucket_us as f64) as f32,
        busy: busy_us as f32 / bucket_us as f32,
        threads,
        ..Sample::default()
    };
    (1..).zip(buckets).map(sample).collect()
}

#[cfg(test)]
mod tests;

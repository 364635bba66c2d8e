//! Lane assignment for a report's task stream. Each worker has one lane per thread.
//!
//! The scheduler does not know a task's thread, and may receive several completions at once. So tasks are placed from
//! last to first, each on the lane that stays free the latest. A bar ends when the scheduler received the completion,
//! or when the next task on its lane started, whichever is earlier. Durations are as measured.

use std::collections::BTreeMap;

use starling_core::ids::WorkerId;
use starling_core::task_stream::{TaskOutcome, TaskRecord, TaskStream};

use crate::api::Bar;

/// The maximum number of lanes of a worker.
const LANES_MAX: usize = 256;

/// One bar per task, ordered by end time, with start times relative to the start of the recording. `function` returns
/// the index of a task's function.
pub(crate) fn recorded_bars(stream: &TaskStream, function: impl Fn(&TaskRecord) -> u32) -> Vec<Bar> {
    // The time until which each lane is free.
    let mut free_until: BTreeMap<WorkerId, Vec<u64>> = BTreeMap::new();
    for (worker, info) in &stream.workers {
        free_until.insert(*worker, vec![u64::MAX; (info.nthreads as usize).clamp(1, LANES_MAX)]);
    }
    let mut bars = Vec::with_capacity(stream.records.len());
    for record in stream.records.iter().rev() {
        let lanes = free_until.get_mut(&record.worker).into_iter().flatten().enumerate();
        let Some((lane, until)) = lanes.max_by_key(|(lane, until)| (**until, usize::MAX - lane)) else { continue };
        let begin = record.ended.0.min(*until).saturating_sub(record.run_us);
        *until = begin;
        // Negative for a task that began before the recording.
        let offset_us = begin as i64 - stream.began_us as i64;
        let failed = u32::from(record.outcome != TaskOutcome::Finished);
        bars.push(Bar(
            record.worker.0,
            lane as u32,
            offset_us,
            record.run_us,
            function(record),
            1,
            record.run_us,
            failed,
        ));
    }
    bars.sort_by_key(|bar| bar.2.saturating_add_unsigned(bar.3));
    bars
}

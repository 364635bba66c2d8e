//! Scheduler memory per task, measured before and after a client submits and holds many tasks.

use anyhow::Context;

use super::{BENCH, graphs, warm_cluster};
use crate::measure::{BenchPlan, Repeat, median};
use crate::report::{ResultLine, STARLING};
use crate::usage::{peak_bytes, resident_bytes};

/// The number of tasks at the first measurement.
const SMALL_COUNT: u64 = 100_000;
/// The number of tasks at the last measurement, unless `--quick` is given.
const LARGE_COUNT: u64 = 1_000_000;

/// Measures each run on a new cluster, since an allocator does not return memory.
pub(super) async fn measure(plan: &BenchPlan) -> anyhow::Result<ResultLine> {
    let mut repeat = Repeat::start(plan.runs.min(3), plan.budget());
    let (mut at_small_count, mut peak) = (Vec::new(), Vec::new());
    while repeat.should_continue() {
        let growth = tokio::time::timeout(plan.timeout(), measure_growth(plan))
            .await
            .context("the tasks did not finish in time")??;
        at_small_count.push(growth.at_small_count);
        peak.push(growth.peak);
        repeat.add(growth.at_final_count);
    }
    let line = ResultLine::new(BENCH, "scheduler-bytes", STARLING, "B/task", &repeat.finish())
        .with_figure("at_100k", median(&at_small_count).unwrap_or(0.0))
        .with_figure("peak", median(&peak).unwrap_or(0.0));
    let tasks = if plan.quick { SMALL_COUNT } else { LARGE_COUNT };
    Ok(line.note(format!("growth of the scheduler's resident memory at {tasks} finished tasks whose results are kept")))
}

/// Bytes per task.
struct TaskMemory {
    at_small_count: f64,
    /// The memory at the last measurement. With `--quick` it is the same as `at_small_count`.
    at_final_count: f64,
    peak: f64,
}

async fn measure_growth(plan: &BenchPlan) -> anyhow::Result<TaskMemory> {
    let warm = warm_cluster(plan).await?;
    let pid = warm.nodes.scheduler_pid();
    let resident = || resident_bytes(pid).context("the scheduler is gone");
    let before = resident()?;
    let per_task = |now: u64, tasks: u64| now.saturating_sub(before) as f64 / tasks as f64;

    let _futures = graphs::submit_and_wait(&warm.cluster, SMALL_COUNT).await?;
    let at_small_count = per_task(resident()?, SMALL_COUNT);
    let (mut at_final_count, mut tasks, mut more_futures) = (at_small_count, SMALL_COUNT, Vec::new());
    if !plan.quick {
        more_futures = graphs::submit_and_wait(&warm.cluster, LARGE_COUNT - SMALL_COUNT).await?;
        tasks = LARGE_COUNT;
        at_final_count = per_task(resident()?, LARGE_COUNT);
    }
    let peak = per_task(peak_bytes(pid).context("the scheduler is gone")?, tasks);
    // The futures keep the tasks alive until the peak is read.
    drop(more_futures);
    Ok(TaskMemory { at_small_count, at_final_count, peak })
}

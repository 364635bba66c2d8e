//! Scheduler memory per task, measured before and after a client submits and holds many tasks.

use anyhow::Context;

use super::{BENCH, graphs, warm_cluster};
use crate::measure::{BenchPlan, Repeat, median};
use crate::report::{ResultLine, STARLING};
use crate::usage::{peak_bytes, resident_bytes};

/// The number of tasks at the first measurement.
const FEW: u64 = 100_000;
/// The number of tasks at the last measurement, unless `--quick` is given.
const MANY: u64 = 1_000_000;

/// Measures each run on a new cluster, since an allocator does not return memory.
pub(super) async fn measure(plan: &BenchPlan) -> anyhow::Result<ResultLine> {
    let mut repeat = Repeat::start(plan.runs.min(3), plan.budget());
    let (mut few, mut peak) = (Vec::new(), Vec::new());
    while repeat.wants_more() {
        let seen = tokio::time::timeout(plan.timeout(), measure_growth(plan))
            .await
            .context("the tasks did not end in time")??;
        few.push(seen.few);
        peak.push(seen.peak);
        repeat.add(seen.last);
    }
    let line = ResultLine::new(BENCH, "scheduler-bytes", STARLING, "B/task", &repeat.finish())
        .with_figure("at_100k", median(&few).unwrap_or(0.0))
        .with_figure("peak", median(&peak).unwrap_or(0.0));
    let tasks = if plan.quick { FEW } else { MANY };
    Ok(line.note(format!("growth of the scheduler's resident memory at {tasks} finished tasks whose results are kept")))
}

/// Bytes per task.
struct TaskMemory {
    few: f64,
    /// The memory at the last measurement. With `--quick` it is the same as `few`.
    last: f64,
    peak: f64,
}

async fn measure_growth(plan: &BenchPlan) -> anyhow::Result<TaskMemory> {
    let connected = warm_cluster(plan).await?;
    let pid = connected.nodes.scheduler_pid();
    let resident = || resident_bytes(pid).context("the scheduler is gone");
    let before = resident()?;
    let per_task = |now: u64, tasks: u64| now.saturating_sub(before) as f64 / tasks as f64;

    let _held = graphs::hold(&connected.cluster, FEW).await?;
    let few = per_task(resident()?, FEW);
    let (mut last, mut tasks, mut more) = (few, FEW, Vec::new());
    if !plan.quick {
        more = graphs::hold(&connected.cluster, MANY - FEW).await?;
        tasks = MANY;
        last = per_task(resident()?, MANY);
    }
    let peak = per_task(peak_bytes(pid).context("the scheduler is gone")?, tasks);
    // The futures keep the tasks alive until the peak is read.
    drop(more);
    Ok(TaskMemory { few, last, peak })
}

//! `bench taskbench`: METG(50%) of the dependence patterns of Task Bench.
//!
//! Slaughter et al., "Task Bench: A Parameterized Benchmark for Evaluating Parallel Runtime Performance", SC'20. The
//! paper has as many columns as cores. Here there are more columns, so that a worker that waits for another has
//! something to do.

use std::time::Instant;

use anyhow::{Context, ensure};

use crate::measure::{BenchPlan, Repeat, median};
use crate::peers::{self, PeerCase, PeerSystem};
use crate::report::{BenchReport, ResultLine, SIZE, STARLING, eprint_line};
use crate::tasks::{WarmCluster, warm_cluster};

mod graph;
mod kernel;
mod metg;
mod pattern;

use graph::{KernelWork, PreparedGraph};
use kernel::Kernel;
use metg::{Point, Sweep};
use pattern::{Grid, Pattern};

/// The subcommand's name in the output.
const BENCH: &str = "taskbench";
const UNIT: &str = "us";
/// The number of columns.
const WIDTH: u32 = 32;
/// The number of rows.
const STEPS: u32 = 200;
const STEPS_QUICK: u32 = 40;
/// The time for which each thread measures its rate, in milliseconds.
const CALIBRATION_MS: u64 = 200;

/// The graph size given on the command line, if any.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct GridSize {
    pub(crate) width: Option<u32>,
    pub(crate) steps: Option<u32>,
}

/// Measures the selected cases.
pub(crate) fn run(
    plan: &BenchPlan,
    size: GridSize,
    peers: &[PeerSystem],
    report: &mut BenchReport,
) -> anyhow::Result<()> {
    let width = size.width.unwrap_or_else(|| WIDTH.max(4 * plan.parallelism()));
    let steps = size.steps.unwrap_or(if plan.quick { STEPS_QUICK } else { STEPS });
    let threads = plan.parallelism();
    ensure!(width >= threads, "--width {width} leaves some of {threads} threads without work: give at least {threads}");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let mut running: Option<RunningCluster> = None;
    for pattern in Pattern::ALL {
        for kernel in Kernel::ALL {
            let case = case(pattern, kernel);
            if !plan.is_selected(&case) {
                continue;
            }
            if plan.is_out_of_time() {
                report.push(ResultLine::failed(
                    BENCH,
                    case,
                    STARLING,
                    UNIT,
                    "not started: the time limit of --quick is reached",
                ));
                continue;
            }
            eprint_line(format_args!("{BENCH}: {case}"));
            let grid = Grid { pattern, width, steps };
            match runtime.block_on(measure(plan, grid, kernel, &mut running)) {
                Ok(line) => report.push(line),
                Err(error) => {
                    // A failed graph may still run. The next case gets a new cluster.
                    running = None;
                    report.push(ResultLine::failed(BENCH, case, STARLING, UNIT, format!("{error:#}")));
                }
            }
        }
    }
    for &peer in peers {
        if peer == PeerSystem::Dask {
            peers::measure(peer, BENCH, dask_cases(plan, width), false, plan, report);
        } else {
            eprint_line(format_args!("{BENCH}: {peer} runs no graphs of Task Bench here"));
        }
    }
    Ok(())
}

/// The cases for Dask: two patterns with few rows, since a task costs Dask about as much as a hundred tasks cost
/// Starling.
fn dask_cases(plan: &BenchPlan, width: u32) -> Vec<PeerCase> {
    let steps = if plan.quick { 4 } else { 16 };
    let patterns = [Pattern::Trivial, Pattern::Stencil].into_iter();
    let peer_cases = patterns.map(|pattern| {
        let graph = PreparedGraph::new(Grid { pattern, width, steps });
        let mut peer_case = PeerCase::new(case(pattern, Kernel::Compute), UNIT, "metg", graph.tasks(), |s| s * 1e6);
        peer_case.request.insert("rows".to_owned(), graph.to_json());
        peer_case.request.insert("threads".to_owned(), plan.parallelism().into());
        peer_case.check = Box::new(move |outputs| graph.is_answer(outputs));
        peer_case.reports_size = true;
        peer_case
    });
    peer_cases.collect()
}

fn case(pattern: Pattern, kernel: Kernel) -> String {
    format!("{}-{}", pattern.name(), kernel.name())
}

/// A cluster for all cases, and the speed of its threads.
struct RunningCluster {
    warm: WarmCluster,
    /// Units per microsecond and thread, by kernel.
    rates: [Option<f64>; Kernel::ALL.len()],
}

impl RunningCluster {
    async fn start(plan: &BenchPlan) -> anyhow::Result<RunningCluster> {
        Ok(RunningCluster { warm: warm_cluster(plan).await?, rates: [None; Kernel::ALL.len()] })
    }

    /// The rate of the threads. It is measured at the first call.
    async fn rate(&mut self, plan: &BenchPlan, kernel: Kernel) -> anyhow::Result<f64> {
        if let Some(rate) = self.rates[kernel as usize] {
            return Ok(rate);
        }
        let threads = plan.parallelism();
        let measured = graph::rate_of_threads(&self.warm.cluster, kernel, threads, CALIBRATION_MS);
        let rate = tokio::time::timeout(plan.timeout(), measured).await;
        let rate = rate.context("the threads' rates were not measured in time")??;
        let (field, peak) = kernel.peak(rate);
        eprint_line(format_args!("{BENCH}: {} kernel: {field} {peak:.2} on each of {threads} threads", kernel.name()));
        Ok(*self.rates[kernel as usize].insert(rate))
    }
}

/// Measures one case. Starts the cluster if there is none.
async fn measure(
    plan: &BenchPlan,
    grid: Grid,
    kernel: Kernel,
    running: &mut Option<RunningCluster>,
) -> anyhow::Result<ResultLine> {
    let running = match running {
        Some(running) => running,
        None => running.insert(RunningCluster::start(plan).await?),
    };
    let rate = running.rate(plan, kernel).await?;
    let graph = PreparedGraph::new(grid);
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    let mut efficiencies = Vec::new();
    while repeat.should_continue() {
        let sweep = sweep(plan, &running.warm, &graph, kernel, rate).await?;
        let metg = sweep.metg().context("no kernel was large enough for an efficiency of 50%")?;
        efficiencies.extend(sweep.largest_efficiency());
        repeat.add(metg);
    }
    let (field, peak) = kernel.peak(rate);
    Ok(ResultLine::new(BENCH, case(grid.pattern, kernel), STARLING, UNIT, &repeat.finish())
        .with(SIZE, graph.tasks())
        .with("width", grid.width)
        .with("steps", grid.steps)
        .with_figure("largest_efficiency", median(&efficiencies).unwrap_or(0.0))
        .with_figure(field, peak)
        .note("METG(50%): wall time x threads / tasks, of which half is kernel; a run is a sweep of kernels"))
}

/// Runs the graph with smaller and smaller kernels.
async fn sweep(
    plan: &BenchPlan,
    warm: &WarmCluster,
    graph: &PreparedGraph,
    kernel: Kernel,
    rate: f64,
) -> anyhow::Result<Sweep> {
    let mut sweep = Sweep::new(1.0 / rate);
    while let Some(kernel_us) = sweep.next() {
        let units = ((kernel_us * rate) as u64).max(1);
        let started = Instant::now();
        let run = graph.run(&warm.cluster, KernelWork { kernel, units });
        let result = tokio::time::timeout(plan.timeout(), run).await;
        let result = result.with_context(|| format!("no answer within {} s", plan.timeout().as_secs()));
        result.and_then(|result| result).with_context(|| format!("at {units} units{}", warm.nodes.last_output()))?;
        let wall_s = started.elapsed().as_secs_f64();
        // The kernel's time, rounded to whole units.
        let done_us = units as f64 / rate;
        sweep.add(kernel_us, Point::new(done_us, graph.tasks(), plan.parallelism(), wall_s));
    }
    Ok(sweep)
}

//! The `sim` command: runs a simulation over a range of seeds and prints a JSON summary.

use std::num::NonZeroU32;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use serde_json::json;
use sim::bench::MergeBench;
use sim::cluster::SimReport;
use sim::scale::{CountingAllocator, Workload};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Simulates clusters deterministically: runs the real state machines in one thread, injects faults, then heals them.
#[derive(Debug, Parser)]
struct Args {
    /// The number of seeds to run [default: 100, or 1 with --seed].
    #[arg(long)]
    seeds: Option<u64>,
    /// The first seed, such as one that has failed before.
    #[arg(long)]
    seed: Option<u64>,
    /// Write a line about every event to standard error.
    #[arg(long)]
    trace: bool,
    #[command(subcommand)]
    command: Option<SimCommand>,
}

#[derive(Debug, Subcommand)]
enum SimCommand {
    /// Simulate elections of real quorums under faults, then healed. Needs a build with `--features election`.
    Election {
        /// The number of seeds to run [default: 100, or 1 with --seed].
        #[arg(long)]
        seeds: Option<u64>,
        /// The first seed, such as one that has failed before.
        #[arg(long)]
        seed: Option<u64>,
        /// Write a line about every fault to standard error.
        #[arg(long)]
        trace: bool,
    },
    /// Simulate entities on real quorums under faults, then healed. Needs a build with `--features election`.
    Entities {
        /// The number of seeds to run [default: 100, or 1 with --seed].
        #[arg(long)]
        seeds: Option<u64>,
        /// The first seed, such as one that has failed before.
        #[arg(long)]
        seed: Option<u64>,
        /// Write a line about every fault to standard error.
        #[arg(long)]
        trace: bool,
        /// Let former owners of a shard write, to see the checks fail.
        #[arg(long)]
        no_fencing: bool,
    },
    /// Simulate the membership of meshes under faults, then healed.
    Mesh {
        /// Measure meshes of these sizes instead, such as 10,100,1000. The memory grows with the square of the size.
        #[arg(long, value_delimiter = ',', conflicts_with = "seeds")]
        #[arg(value_parser = clap::value_parser!(u32).range(4..=10_000))]
        nodes: Vec<u32>,
        /// The number of seeds to run [default: 100, or 1 with --seed].
        #[arg(long)]
        seeds: Option<u64>,
        /// The first seed, such as one that has failed before.
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Simulate exchanges whose sources give other rows each time, under faults.
    Changing {
        /// The number of seeds to run [default: 100, or 1 with --seed].
        #[arg(long)]
        seeds: Option<u64>,
        /// The first seed, such as one that has failed before.
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Simulate clusters that grow and shrink with bursty and steady loads.
    Elastic {
        /// The number of seeds to run [default: 100, or 1 with --seed].
        #[arg(long)]
        seeds: Option<u64>,
        /// The first seed, such as one that has failed before.
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Simulate clients that compete for the threads of a cluster.
    Shares {
        /// The number of seeds to run [default: 100, or 1 with --seed].
        #[arg(long)]
        seeds: Option<u64>,
        /// The first seed, such as one that has failed before.
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Measure the scheduler's memory, messages and time with large jobs, on modelled workers of 4 threads.
    Scale {
        /// The numbers of workers.
        #[arg(long, value_delimiter = ',', default_value = "1000", value_parser = clap::value_parser!(u32).range(2..))]
        workers: Vec<u32>,
        /// Run shuffles with these numbers of sources, and as many targets.
        #[arg(long, value_delimiter = ',', required_unless_present = "tasks")]
        shuffle: Vec<NonZeroU32>,
        /// Run graphs with these numbers of tasks.
        #[arg(long, value_delimiter = ',')]
        tasks: Vec<NonZeroU32>,
        /// Lose a worker halfway through the joins of each shuffle.
        #[arg(long, requires = "shuffle")]
        lose_worker: bool,
    },
    /// Benchmark the scheduler state machine, without a network.
    Bench {
        /// The numbers of tasks of the merge graphs.
        #[arg(long, value_delimiter = ',', default_value = "10000,100000,1000000")]
        tasks: Vec<u32>,
        /// The numbers of workers.
        #[arg(long, value_delimiter = ',', default_value = "2,1000")]
        workers: Vec<u32>,
        /// The number of runs of each case.
        #[arg(long, default_value_t = 5)]
        runs: usize,
        /// Record a task stream during the run.
        #[arg(long)]
        recorded: bool,
    },
}

fn main() -> ExitCode {
    let args = Args::parse();
    match args.command {
        None => simulate(args.seed, args.seeds, args.trace),
        Some(SimCommand::Election { seeds, seed, trace }) => simulate_elections(seed, seeds, trace),
        Some(SimCommand::Entities { seeds, seed, trace, no_fencing }) => {
            simulate_entities(seed, seeds, trace, no_fencing)
        }
        Some(SimCommand::Mesh { nodes, seeds, seed }) if nodes.is_empty() => {
            SeedRuns::run(seed, seeds, "sim mesh", sim::mesh::run_seed).report("mesh", "ms to heal", "")
        }
        Some(SimCommand::Mesh { nodes, seed, .. }) => measure_meshes(seed.unwrap_or(0), nodes),
        Some(SimCommand::Changing { seeds, seed }) => {
            let run_one = |seed| sim::changing::run_seed(seed).map(|report| report.warnings);
            SeedRuns::run(seed, seeds, "sim changing", run_one).report("changing", "warnings/seed", "")
        }
        Some(SimCommand::Elastic { seeds, seed }) => {
            let run_one = |seed| sim::elastic::run_seed(seed).map(|flaps| flaps as u64);
            SeedRuns::run(seed, seeds, "sim elastic", run_one).report("elastic", "swings/seed", "")
        }
        Some(SimCommand::Shares { seeds, seed }) => {
            SeedRuns::run(seed, seeds, "sim shares", sim::shares::run_seed).report("shares", "% off", "")
        }
        Some(SimCommand::Scale { workers, shuffle, tasks, lose_worker }) => {
            let workloads = shuffle.into_iter().map(Workload::Shuffle).chain(tasks.into_iter().map(Workload::Graph));
            measure_scale(workloads, &workers, lose_worker)
        }
        Some(SimCommand::Bench { tasks, workers, runs, recorded }) => {
            for (tasks, workers) in tasks.iter().flat_map(|tasks| workers.iter().map(move |workers| (*tasks, *workers)))
            {
                measure(tasks, workers, runs.max(1), recorded);
            }
            ExitCode::SUCCESS
        }
    }
}

#[allow(clippy::print_stdout, reason = "the line on standard output is what the program is for")]
fn print_json(line: &serde_json::Value) {
    println!("{line}");
}

fn measure(tasks: u32, workers: u32, runs: usize, is_recorded: bool) {
    let merge = MergeBench { tasks, workers, threads: 1, is_recorded };
    let (mut costs, mut problem) = (Vec::new(), String::new());
    for _ in 0..runs {
        match merge.run() {
            Ok(cost) => costs.push(cost),
            Err(error) => problem = format!(", wrong: {error}"),
        }
    }
    let mut times: Vec<f64> = costs.iter().map(|cost| cost.us_per_task).collect();
    times.sort_by(f64::total_cmp);
    let nth = |rank: usize| times.get(rank.min(times.len().saturating_sub(1))).copied().unwrap_or(0.0);
    // Only the first run shows the memory: later ones reuse it.
    let bytes = costs.first().map_or(0.0, |cost| cost.bytes_per_task);
    let recorded = if is_recorded { "-recorded" } else { "" };
    print_json(&json!({
        "bench": "tasks", "case": format!("core-{tasks}-on-{workers}{recorded}"), "system": "starling", "runs": runs, "unit": "us/task",
        "median": nth(times.len() / 2), "min": nth(0), "max": nth(usize::MAX),
        "cpu_s": cpu_seconds(), "peak_rss_mb": peak_rss_mb(), "ok": problem.is_empty(),
        "note": format!("{bytes:.0} bytes a task in the first run{problem}"),
    }));
}

fn measure_scale(workloads: impl Iterator<Item = Workload>, workers: &[u32], loses_worker: bool) -> ExitCode {
    for (workload, workers) in workloads.flat_map(|workload| workers.iter().map(move |workers| (workload, *workers))) {
        let case = match workload {
            Workload::Shuffle(count) => format!("shuffle-{count}-on-{workers}"),
            Workload::Graph(count) => format!("graph-{count}-on-{workers}"),
        };
        let cpu_before = cpu_seconds();
        match sim::scale::measure(workload, workers, loses_worker) {
            Ok(figures) => print_json(&json!({
                "bench": "sim", "case": case, "figures": figures,
                "cpu_s": ((cpu_seconds() - cpu_before) * 100.0).round() / 100.0, "peak_rss_mb": peak_rss_mb(),
            })),
            Err(error) => {
                eprintln!("{case}: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn measure_meshes(seed: u64, mut sizes: Vec<u32>) -> ExitCode {
    // The peak of the memory is that of the largest mesh so far.
    sizes.sort_unstable();
    for nodes in sizes {
        match sim::mesh::measure(seed, nodes) {
            Ok(figures) => print_json(&json!({
                "bench": "sim", "case": "mesh", "figures": figures, "cpu_s": cpu_seconds(), "peak_rss_mb": peak_rss_mb(),
            })),
            Err(error) => {
                eprintln!("{nodes} nodes: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn simulate(first: Option<u64>, count: Option<u64>, is_traced: bool) -> ExitCode {
    let mut total = SimReport::default();
    let run_one = |seed| {
        let report = if is_traced { sim::trace_seed(seed, |line| eprintln!("{line}")) } else { sim::run_seed(seed) }?;
        total.add(&report);
        Ok(report.events)
    };
    let seeds = SeedRuns::run(first, count, "sim", run_one);
    let note = format!("{} tasks, {} faults, {:?}", total.tasks, total.faults, total.counts);
    seeds.report("cluster", "events/seed", &note)
}

#[cfg(feature = "election")]
fn simulate_elections(first: Option<u64>, count: Option<u64>, is_traced: bool) -> ExitCode {
    let mut total = sim::election::ElectionReport::default();
    let run_one = |seed| {
        let report = sim::election::run_seed(seed, is_traced.then_some(|line: &str| eprintln!("{line}")))?;
        total.add(&report);
        Ok(report.terms)
    };
    let seeds = SeedRuns::run(first, count, "sim election", run_one);
    let note = format!("{} entries, {} checks, {:?}", total.committed, total.checks, total.faults);
    seeds.report("election", "terms/seed", &note)
}

#[cfg(feature = "election")]
fn simulate_entities(first: Option<u64>, count: Option<u64>, is_traced: bool, no_fencing: bool) -> ExitCode {
    let mut total = sim::entities::EntityReport::new();
    let run_one = |seed| {
        let report = sim::entities::run_seed(seed, !no_fencing, is_traced.then_some(|line: &str| eprintln!("{line}")))?;
        report.iter().for_each(|(name, count)| *total.entry(name).or_default() += count);
        Ok(report.get("append").copied().unwrap_or(0))
    };
    let command = format!("sim {}", entities_command(no_fencing));
    let seeds = SeedRuns::run(first, count, &command, run_one);
    seeds.report("entities", "changes/seed", &format!("{total:?}"))
}

fn entities_command(no_fencing: bool) -> &'static str {
    if no_fencing { "entities --no-fencing" } else { "entities" }
}

#[cfg(not(feature = "election"))]
fn simulate_elections(first: Option<u64>, count: Option<u64>, is_traced: bool) -> ExitCode {
    report_missing_feature("election", first, count, is_traced)
}

#[cfg(not(feature = "election"))]
fn simulate_entities(first: Option<u64>, count: Option<u64>, is_traced: bool, no_fencing: bool) -> ExitCode {
    report_missing_feature(entities_command(no_fencing), first, count, is_traced)
}

/// Fails, and prints the command that runs the same simulation.
#[cfg(not(feature = "election"))]
fn report_missing_feature(command: &str, first: Option<u64>, count: Option<u64>, is_traced: bool) -> ExitCode {
    let seeds = count.map(|count| format!(" --seeds {count}")).unwrap_or_default();
    let seed = first.map(|first| format!(" --seed {first}")).unwrap_or_default();
    let trace = if is_traced { " --trace" } else { "" };
    eprintln!("error: this program was built without the feature `election`");
    eprintln!("run: ./build --bin sim && target/debug/sim {command}{seeds}{seed}{trace}");
    ExitCode::FAILURE
}

/// The results of several seeds.
struct SeedRuns {
    count: u64,
    /// One metric per successful seed, sorted.
    metrics: Vec<u64>,
    failed: Vec<u64>,
}

impl SeedRuns {
    fn run(
        first: Option<u64>,
        count: Option<u64>,
        replay_command: &str,
        mut run_one: impl FnMut(u64) -> Result<u64, String>,
    ) -> SeedRuns {
        let count = count.unwrap_or(if first.is_some() { 1 } else { 100 });
        let first = first.unwrap_or(0);
        let (mut metrics, mut failed) = (Vec::new(), Vec::new());
        for seed in first..first.saturating_add(count) {
            match run_one(seed) {
                Ok(metric) => metrics.push(metric),
                Err(error) => {
                    eprintln!("seed {seed}: {error}");
                    eprintln!("replay: {replay_command} --seed {seed}");
                    failed.push(seed);
                }
            }
        }
        metrics.sort_unstable();
        SeedRuns { count, metrics, failed }
    }

    fn report(self, case: &str, unit: &str, note: &str) -> ExitCode {
        let SeedRuns { count, metrics, failed } = self;
        let nth = |rank: usize| metrics.get(rank.min(metrics.len().saturating_sub(1))).copied().unwrap_or(0);
        print_json(&json!({
            "bench": "sim", "case": case, "system": "starling", "runs": count, "unit": unit,
            "median": nth(metrics.len() / 2), "min": nth(0), "max": nth(usize::MAX),
            "cpu_s": cpu_seconds(), "peak_rss_mb": peak_rss_mb(), "ok": failed.is_empty(),
            "note": format!("{note}, failed seeds: {failed:?}"),
        }));
        if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// The CPU time of this process so far, in seconds; 0 if unavailable.
fn cpu_seconds() -> f64 {
    // User and system time are fields 14 and 15, in hundredths of a second. The second field may contain blanks.
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    fields.split_whitespace().skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum::<f64>() / 100.0
}

/// The peak memory of this process, in MiB; 0 if unavailable.
fn peak_rss_mb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) / 1024
}

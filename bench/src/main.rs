//! `bench`: end-to-end benchmarks of Starling and of comparable systems ("peers"). `bench/README.md` describes the
//! cases and the output.
//!
//! Each finished measurement is one JSON object on standard output; everything else goes to standard error. The
//! clusters are real: a scheduler and workers, each a process of its own on loopback. This file only reads the command
//! line.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

mod actors;
#[cfg(feature = "arrays")]
mod array;
mod bag;
#[cfg(feature = "queries")]
mod csv;
mod entities;
mod failover;
#[cfg(feature = "queries")]
mod h2o;
mod measure;
mod peers;
mod processes;
mod python;
#[cfg(feature = "queries")]
mod queries;
mod raw_tcp;
mod report;
#[cfg(feature = "queries")]
mod scans;
#[cfg(feature = "queries")]
mod slt;
mod tasks;
#[cfg(feature = "queries")]
mod tpch;
mod transfer;
mod usage;
mod wire;

use measure::BenchPlan;
use peers::PeerSystem;
use report::BenchReport;

/// The allocator of the `node` binary. A fresh buffer from the system would cost more than most kernels.
#[global_allocator]
static ALLOCATOR: starling::MiMalloc = starling::MiMalloc;

/// Measure Starling, and other systems beside it.
#[derive(Debug, Parser)]
#[command(name = "bench", version, max_term_width = 100)]
struct BenchOptions {
    #[command(subcommand)]
    command: BenchCommand,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Measure task graphs of no-ops, the round trip of a single task, and the scheduler alone.
    Tasks(CommonOptions),
    /// Measure how long a job stalls when its scheduler, a worker or both are killed, or its scheduler is suspended.
    Failover(CommonOptions),
    /// Measure the transfer of a large value from one worker to another.
    Transfer(CommonOptions),
    /// Measure the mesh alone: messages and blocks between two processes.
    Wire(CommonOptions),
    /// Measure patterns of messages between actors, a topic and durable changes, and print them as Markdown tables.
    ///
    /// The cases idle-memory, new-leader and stored run only if --only selects them.
    Actors {
        /// Also measure these systems, in the same run.
        #[arg(long, value_name = "NAME", value_delimiter = ',')]
        peer: Vec<actors::System>,

        #[command(flatten)]
        options: PlanOptions,
    },
    /// Measure entities: calls without stored state, scans, their memory, and the pause after a node is killed.
    Entities(PlanOptions),
    /// Measure computations over large arrays, against single-process baselines.
    #[cfg(feature = "arrays")]
    Array(CommonOptions),
    /// Measure Python programs: small tasks, arrays between tasks, and Dask's own collections.
    Python(CommonOptions),
    /// Measure shuffles, large graphs and shared inputs on workers that are separate hosts, with the bytes they send.
    #[command(mut_arg("workers", |workers| workers.default_value("4")))]
    Hosts(CommonOptions),
    /// Measure bags over a gigabyte of text (word count, JSON accounts), against a single-machine baseline.
    Bag(CommonOptions),
    /// Measure queries over a large CSV file of posts.
    #[cfg(feature = "queries")]
    Csv(CommonOptions),
    /// Measure the 22 queries of TPC-H. Every answer is compared with plain DataFusion's.
    #[cfg(feature = "queries")]
    Tpch {
        /// The scale factor; 1 is about a gigabyte of text. The default is 1, or 0.1 with --quick or --check.
        #[arg(long, value_name = "X", value_parser = parse_scale_factor, allow_negative_numbers = true)]
        sf: Option<f64>,

        #[command(flatten)]
        check: CheckOptions,

        #[command(flatten)]
        common: CommonOptions,
    },
    /// Measure the ten group-by and five join questions of h2o.ai. Every answer is compared with plain DataFusion's.
    #[cfg(feature = "queries")]
    H2o {
        /// The number of rows of the large tables. The default is 10,000,000, a tenth of that with --quick, and a
        /// hundredth with --check.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1_000..=1_000_000_000))]
        rows: Option<u64>,

        #[command(flatten)]
        check: CheckOptions,

        #[command(flatten)]
        common: CommonOptions,
    },
    /// Measure ten queries on a wide table of page views. Every answer is compared with plain DataFusion's.
    #[cfg(feature = "queries")]
    Scans {
        /// The number of rows. The default is 5,000,000, a tenth of that with --quick, and 100,000 with --check.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(10_000..=1_000_000_000))]
        rows: Option<u64>,

        #[command(flatten)]
        check: CheckOptions,

        #[command(flatten)]
        common: CommonOptions,
    },
    /// Run files of sqllogictest on an embedded cluster. Each record that plain DataFusion passes has to pass there
    /// too.
    #[cfg(feature = "queries")]
    Slt {
        /// The files, or directories of them. Paths inside the files are relative to the working directory.
        #[arg(value_name = "PATH", required = true)]
        paths: Vec<PathBuf>,

        /// The system that runs the files. `datafusion` shows which records this runner supports.
        #[arg(long, value_name = "NAME", value_enum, default_value_t = slt::SltSystem::Starling)]
        system: slt::SltSystem,

        /// The number of workers of the embedded cluster.
        #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=64))]
        workers: u32,

        /// Print a summary table on standard error at the end.
        #[arg(long)]
        table: bool,
    },
    /// Answer queries with plain DataFusion. This program starts it itself, as a peer.
    #[cfg(feature = "queries")]
    #[command(hide = true)]
    DatafusionAlone {
        /// The number of threads.
        threads: usize,
    },
    /// Run one pattern of `actors` on one system. This program starts it itself.
    #[command(hide = true)]
    ActorDriver {
        /// The system.
        system: actors::System,
        /// What the driver does, as JSON.
        assignment: String,
    },
    /// Run a voter for `entities`. This program starts it itself.
    #[command(hide = true)]
    EntityHost {
        /// Its data directory.
        data_dir: PathBuf,
        /// The number of voters for which it waits.
        voters: usize,
        /// The node that it joins.
        join: Option<String>,
    },
    /// Host a node of the mesh for `wire`. This program starts it itself.
    #[command(hide = true)]
    WireHost {
        /// The size of the block that it serves.
        nbytes: usize,
    },
    /// Serve the raw TCP measurements. This program starts it itself.
    #[command(hide = true)]
    RawTcp,
}

/// The options of the measurements that share their peers.
#[derive(Debug, Args)]
struct CommonOptions {
    /// Also measure these systems, in the same run: dask, numpy, ray, hyperqueue, polars, duckdb, datafusion,
    /// ballista.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    peer: Vec<PeerSystem>,

    #[command(flatten)]
    options: PlanOptions,
}

/// The options of every measurement.
#[derive(Debug, Args)]
struct PlanOptions {
    /// The number of runs of each case. Long cases stop earlier, which their note reports.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    runs: u32,

    /// Do less work, so that a subcommand ends within 60 seconds.
    #[arg(long)]
    quick: bool,

    /// Print a summary table on standard error at the end.
    #[arg(long)]
    table: bool,

    /// The number of worker processes.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=256))]
    workers: u32,

    /// The number of threads of each worker.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    threads: u32,

    /// The memory limit of each worker of Starling and Dask, in MiB. By default each worker detects its limit.
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(64..=1 << 30))]
    worker_memory: Option<u64>,

    /// Measure only the cases whose name contains one of these strings.
    #[arg(long, value_name = "TEXT", value_delimiter = ',')]
    only: Vec<String>,
}

/// The options of the subcommands that can check answers instead of measuring.
#[cfg(feature = "queries")]
#[derive(Debug, Args)]
struct CheckOptions {
    /// Measure nothing, and check the answers to each query from clusters of 1, 2, 3 and 5 workers, undisturbed and
    /// with a worker killed.
    #[arg(long, conflicts_with_all = ["peer", "quick"])]
    check: bool,

    /// The numbers of workers of the clusters that are checked.
    #[arg(long, value_name = "N", value_delimiter = ',', requires = "check", default_values_t = [1, 2, 3, 5],
        value_parser = clap::value_parser!(u32).range(1..=256))]
    sizes: Vec<u32>,
}

#[cfg(feature = "queries")]
impl CheckOptions {
    /// The sizes of the clusters, if `--check` was given.
    fn sizes(&self) -> Option<&[u32]> {
        self.check.then_some(self.sizes.as_slice())
    }
}

impl CommonOptions {
    /// Installs the peers and returns the plan. Its clock starts after the installation.
    fn plan(&self, bench: &str) -> BenchPlan {
        peers::install(bench, &self.peer);
        self.options.plan()
    }
}

impl PlanOptions {
    /// Returns the plan, and starts its clock.
    fn plan(&self) -> BenchPlan {
        BenchPlan {
            runs: self.runs,
            quick: self.quick,
            workers: self.workers,
            threads: self.threads,
            worker_memory: self.worker_memory.map(|mib| mib << 20),
            only: self.only.clone(),
            started: std::time::Instant::now(),
        }
    }
}

/// Parses a scale factor. Below 0.001 some tables would have no rows.
#[cfg(feature = "queries")]
fn parse_scale_factor(text: &str) -> Result<f64, String> {
    let factor = text.parse::<f64>().map_err(|error| error.to_string())?;
    if (0.001..=1000.0).contains(&factor) { Ok(factor) } else { Err("it must be from 0.001 to 1000".to_owned()) }
}

fn main() -> ExitCode {
    let mut args = std::env::args_os();
    let program = args.next();
    // The nodes of a cluster run this program again, so that they have the benchmark's tasks.
    if args.next().is_some_and(|first| first == "node") {
        processes::exit_with_parent();
        return starling::cli::run(program.into_iter().chain(args));
    }
    let options = BenchOptions::parse();
    match run(options.command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            report::eprint_line(format_args!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Returns true if every answer of Starling was correct. A peer's failure is reported but does not fail the run.
fn run(command: BenchCommand) -> anyhow::Result<bool> {
    let mut report = BenchReport::new();
    let report_to = &mut report;
    let (common, outcome) = match &command {
        BenchCommand::RawTcp => return raw_tcp::serve().map(|()| true),
        BenchCommand::ActorDriver { system, assignment } => actors::drivers::run(*system, assignment),
        BenchCommand::EntityHost { data_dir, voters, join } => {
            return entities::host(data_dir, *voters, join.as_deref()).map(|()| true);
        }
        BenchCommand::WireHost { nbytes } => return wire::host(*nbytes).map(|()| true),
        BenchCommand::Wire(common) => (common, wire::run(&common.plan("wire"), report_to)),
        BenchCommand::Actors { peer, options } => {
            actors::build_peers(peer)?;
            let outcome = actors::run(&options.plan(), peer, report_to);
            // Its Markdown tables have the ratios.
            return finish(&report, options.table, outcome);
        }
        BenchCommand::Entities(options) => {
            let outcome = entities::run(&options.plan(), report_to);
            report.ratios();
            return finish(&report, options.table, outcome);
        }
        BenchCommand::Tasks(common) => (common, tasks::run(&common.plan("tasks"), &common.peer, report_to)),
        #[cfg(feature = "arrays")]
        BenchCommand::Array(common) => (common, array::run(&common.plan("array"), &common.peer, report_to)),
        BenchCommand::Python(common) => (common, python::run(&common.plan("python"), &common.peer, report_to)),
        BenchCommand::Hosts(common) => {
            (common, python::separate_hosts::run(&common.plan("hosts"), &common.peer, report_to))
        }
        BenchCommand::Bag(common) => (common, bag::run(&common.plan("bag"), &common.peer, report_to)),
        BenchCommand::Failover(common) => (common, failover::run(&common.plan("failover"), report_to)),
        BenchCommand::Transfer(common) => (common, transfer::run(&common.plan("transfer"), &common.peer, report_to)),
        #[cfg(feature = "queries")]
        BenchCommand::Slt { paths, system, workers, table } => {
            let outcome = slt::run(paths, *system, *workers, report_to);
            return finish(&report, *table, outcome);
        }
        #[cfg(feature = "queries")]
        BenchCommand::DatafusionAlone { threads } => return queries::alone::serve(*threads).map(|()| true),
        #[cfg(feature = "queries")]
        BenchCommand::Tpch { sf, check, common } => {
            (common, tpch::run(&common.plan("tpch"), *sf, check.sizes(), &common.peer, report_to))
        }
        #[cfg(feature = "queries")]
        BenchCommand::H2o { rows, check, common } => {
            (common, h2o::run(&common.plan("h2o"), *rows, check.sizes(), &common.peer, report_to))
        }
        #[cfg(feature = "queries")]
        BenchCommand::Scans { rows, check, common } => {
            (common, scans::run(&common.plan("scans"), *rows, check.sizes(), &common.peer, report_to))
        }
        #[cfg(feature = "queries")]
        BenchCommand::Csv(common) => (common, csv::run(&common.plan("csv"), &common.peer, report_to)),
    };
    report.ratios();
    finish(&report, common.options.table, outcome)
}

/// Prints the table if it is wanted, also after a failure. Returns true if every answer of Starling was correct.
fn finish(report: &BenchReport, wants_table: bool, outcome: anyhow::Result<()>) -> anyhow::Result<bool> {
    if wants_table {
        report.table();
    }
    outcome?;
    Ok(report.starling_is_correct())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_clap_definition_is_valid() {
        BenchOptions::command().debug_assert();
    }

    #[test]
    #[cfg(feature = "queries")]
    fn check_defaults_to_four_cluster_sizes() {
        let sizes = |args: &[&str]| match BenchOptions::try_parse_from(args).unwrap().command {
            BenchCommand::Tpch { check, .. } => check.sizes().map(<[u32]>::to_vec),
            _ => None,
        };
        assert_eq!(sizes(&["bench", "tpch"]), None);
        assert_eq!(sizes(&["bench", "tpch", "--check"]), Some(vec![1, 2, 3, 5]));
        assert_eq!(sizes(&["bench", "tpch", "--check", "--sizes", "4,1"]), Some(vec![4, 1]));
        assert!(BenchOptions::try_parse_from(["bench", "tpch", "--sizes", "4"]).is_err());
        assert!(BenchOptions::try_parse_from(["bench", "tpch", "--check", "--quick"]).is_err());
    }

    #[test]
    #[cfg(feature = "queries")]
    fn a_scale_factor_has_bounds() {
        assert_eq!(parse_scale_factor("0.01"), Ok(0.01));
        for text in ["0", "1e6", "-1", "inf", "NaN", "1,5", ""] {
            assert!(parse_scale_factor(text).is_err(), "{text}");
        }
    }
}

//! `bench hosts`: large jobs on workers in separate network namespaces, which `compare_hosts.py` measures.

use anyhow::ensure;

use super::script;
use crate::measure::BenchPlan;
use crate::peers::{self, PeerSystem};
use crate::report::{BenchReport, STARLING};

/// The subcommand's name in the output.
const BENCH: &str = "hosts";

/// Measures the selected jobs, once each.
pub(crate) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    ensure!(plan.threads == 1, "each host has one thread: give --workers instead of --threads");
    // Starling's side computes Dask's collections, too.
    peers::install(BENCH, &[PeerSystem::Dask]);
    let dask = if peers.contains(&PeerSystem::Dask) { ",dask" } else { "" };
    let options = [format!("--systems={STARLING}{dask}"), format!("--size={}", if plan.quick { 0.02 } else { 1.0 })];
    script::run(BENCH, "src/python/compare_hosts.py", &options, plan, report)
}

//! Typical Dask user workloads: those of `compare.py`, and the jobs on an object store.

use super::{BENCH, script};
use crate::measure::BenchPlan;
use crate::peers::PeerSystem;
use crate::report::{BenchReport, STARLING};

/// Measures the selected workloads.
pub(super) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    let mut systems = vec![STARLING];
    if peers.contains(&PeerSystem::Dask) {
        systems.extend([PeerSystem::Dask.name(), "threads"]);
    }
    let systems = systems.join(",");

    let options = [
        format!("--systems={systems},starling-off"),
        format!("--runs={}", plan.runs),
        format!("--threads={}", plan.threads),
    ];
    let compared = script::run(BENCH, "src/python/compare.py", &options, plan, report);
    let on_store = script::run(BENCH, "stores/run.py", &[format!("--systems={systems}")], plan, report);
    compared.and(on_store)
}

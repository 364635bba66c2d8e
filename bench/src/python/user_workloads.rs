//! Typical Dask user workloads, which `compare.py` measures on all systems.

use super::{BENCH, script};
use crate::measure::BenchPlan;
use crate::peers::PeerSystem;
use crate::report::{BenchReport, STARLING};

/// Measures the selected workloads.
pub(super) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    let mut systems = vec![STARLING, "starling-off"];
    if peers.contains(&PeerSystem::Dask) {
        systems.extend([PeerSystem::Dask.name(), "threads"]);
    }
    let options = [
        format!("--systems={}", systems.join(",")),
        format!("--runs={}", plan.runs),
        format!("--threads={}", plan.threads),
    ];
    script::run(BENCH, "compare.py", &options, plan, report)
}

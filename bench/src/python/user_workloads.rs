//! Typical Dask user workloads. `compare.py` measures them on all systems, and this module reports its results.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::Deserialize;

use super::{BENCH, companion, interpreter};
use crate::measure::{BenchPlan, Measurements};
use crate::peers::PeerSystem;
use crate::report::{BenchReport, ResultLine, STARLING};
use crate::usage::ResourceUsage;

/// The script's metrics that become extra fields of a result line.
const EXTRA_FIELDS: [&str; 6] = ["kernel_s", "nodes_s", "client_s", "others_s", "base_mb", "written_mb"];

/// Measures the selected workloads. Fails if answers differ, or if Starling gave none.
pub(super) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    let mut systems = vec![STARLING, "starling-off"];
    let supported = [PeerSystem::Dask, PeerSystem::Frisky];
    systems.extend(supported.into_iter().filter(|peer| peers.contains(peer)).map(PeerSystem::name));
    let directory = tempfile::tempdir()?;
    // `OwnedProcess` would hide its standard error. If this process dies, the script exits at its next write.
    let mut script = Command::new(interpreter(directory.path())?)
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/src/python/compare.py"))
        .arg(format!("--systems={}", systems.join(",")))
        .arg(format!("--only={}", plan.only.join(",")))
        .arg(format!("--runs={}", plan.runs))
        .arg(format!("--workers={}", plan.workers))
        .arg(format!("--threads={}", plan.threads))
        .args(plan.worker_memory.map(|nbytes| format!("--memory-limit={nbytes}")))
        .env("STARLING_PROGRAM", companion()?)
        .stdout(Stdio::piped())
        .spawn()
        .context("compare.py cannot be started")?;
    let stdout = script.stdout.take().context("the output of compare.py is not connected")?;
    let reported = BufReader::new(stdout).lines().try_for_each(|line| -> anyhow::Result<()> {
        let result: ScriptResult = serde_json::from_str(&line?).context("a line of compare.py cannot be parsed")?;
        report.push(result.into_line());
        Ok(())
    });
    let status = script.wait()?;
    reported?;
    ensure!(status.success(), "compare.py failed ({status}): its output above says why");
    Ok(())
}

/// A `Result` of `harness/results.py`.
#[derive(Deserialize)]
struct ScriptResult {
    case: String,
    system: String,
    seconds: Vec<f64>,
    usage: BTreeMap<String, f64>,
    wrong: bool,
    note: String,
}

impl ScriptResult {
    fn into_line(self) -> ResultLine {
        let ScriptResult { case, system, seconds, usage, wrong, note } = self;
        let figure = |name: &str| usage.get(name).copied().unwrap_or(0.0);
        let used =
            ResourceUsage { cpu_s: figure("cpu_s") * seconds.len() as f64, peak_rss_mb: figure("peak_mb") as u64 };
        let line = ResultLine::new(BENCH, case, system, "s", &Measurements { values: seconds, used });
        let fields = EXTRA_FIELDS.into_iter().filter(|name| usage.contains_key(*name));
        fields.fold(line.wrong(wrong).note(note), |line, name| line.with_figure(name, figure(name)))
    }
}

//! Runs a Python script that measures whole programs on several systems, and reports its results.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::Deserialize;

use super::{companion, interpreter};
use crate::measure::{BenchPlan, Measurements};
use crate::report::{BenchReport, ResultLine};
use crate::usage::ResourceUsage;

/// The script's metrics that become extra fields of a result line.
const EXTRA_FIELDS: [&str; 8] =
    ["kernel_s", "nodes_s", "client_s", "others_s", "base_mb", "client_mb", "sent_mb", "written_mb"];

/// Runs the script at the path `name` within the crate. Fails if answers differ, or if Starling gave none.
pub(super) fn run(
    bench: &'static str,
    name: &str,
    options: &[String],
    plan: &BenchPlan,
    report: &mut BenchReport,
) -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    // `OwnedProcess` would hide its standard error. If this process dies, the script exits at its next write.
    let mut script = Command::new(interpreter(directory.path())?)
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(name))
        .args(options)
        .arg(format!("--only={}", plan.only.join(",")))
        .arg(format!("--workers={}", plan.workers))
        .args(plan.worker_memory.map(|nbytes| format!("--memory-limit={nbytes}")))
        .env("STARLING_PROGRAM", companion()?)
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("{name} cannot be started"))?;
    let stdout = script.stdout.take().with_context(|| format!("the output of {name} is not connected"))?;
    let reported = BufReader::new(stdout).lines().try_for_each(|line| -> anyhow::Result<()> {
        let result: ScriptResult =
            serde_json::from_str(&line?).with_context(|| format!("a line of {name} cannot be parsed"))?;
        report.push(result.into_line(bench));
        Ok(())
    });
    let status = script.wait()?;
    reported?;
    ensure!(status.success(), "{name} failed ({status}): its output above says why");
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
    fn into_line(self, bench: &'static str) -> ResultLine {
        let ScriptResult { case, system, seconds, usage, wrong, note } = self;
        let figure = |name: &str| usage.get(name).copied().unwrap_or(0.0);
        let used =
            ResourceUsage { cpu_s: figure("cpu_s") * seconds.len() as f64, peak_rss_mb: figure("peak_mb") as u64 };
        let line = ResultLine::new(bench, case, system, "s", &Measurements { values: seconds, used });
        let fields = EXTRA_FIELDS.into_iter().filter(|name| usage.contains_key(*name));
        fields.fold(line.wrong(wrong).note(note), |line, name| line.with_figure(name, figure(name)))
    }
}

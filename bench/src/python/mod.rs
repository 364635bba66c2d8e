//! `bench python`: Python functions and Dask's collections on a cluster.
//!
//! One script, `python/driver.py`, runs the same cases on Starling and on Dask's distributed. Both run the scheduler
//! and the workers in separate processes. Each case gets a new cluster, so that earlier cases do not affect its memory,
//! and one warm-up run. With `--quick` all cases share a cluster, and only the first is warmed up.
//!
//! The larger workloads of [`user_workloads`] follow these cases.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::measure::{BenchPlan, Measurements};
use crate::peers::{self, PeerCase, PeerSystem};
use crate::processes::{OwnedProcess, current_program, directory_with_secret, node};
use crate::report::{BenchReport, ResultLine, STARLING, eprint_line};
use crate::usage::Meter;

mod script;
pub(crate) mod separate_hosts;
mod user_workloads;

/// The subcommand's name in the output.
const BENCH: &str = "python";
/// The timeout for a process to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The grace period for the driver to stop its companion process.
const GRACE: Duration = Duration::from_secs(5);

/// A case of the driver.
#[derive(Clone, Copy, Debug)]
struct PythonCase {
    name: &'static str,
    unit: &'static str,
    /// The function in `driver.py`.
    function: &'static str,
    /// The number of tasks, bytes, rows or elements.
    n: u64,
    n_quick: u64,
    /// Converts the seconds of a run with this `n`.
    figure: fn(f64, u64) -> f64,
}

/// A computation of Dask's collections with `n` rows or elements, in 20 partitions.
const fn collection(name: &'static str, function: &'static str, n: u64) -> PythonCase {
    PythonCase { name, unit: "s", function, n, n_quick: n / 100, figure: |seconds, _| seconds }
}

/// An array of 100 MB that one task produces and another consumes.
const fn block(name: &'static str, function: &'static str) -> PythonCase {
    const NBYTES: u64 = 100_000_000;
    PythonCase { name, unit: "ms", function, n: NBYTES, n_quick: NBYTES, figure: |seconds, _| seconds * 1e3 }
}

const CASES: [PythonCase; 11] = [
    PythonCase {
        name: "tasks-10k",
        unit: "us/task",
        function: "tasks",
        n: 10_000,
        n_quick: 500,
        figure: |seconds, n| seconds * 1e6 / n as f64,
    },
    PythonCase {
        name: "roundtrip-p50",
        unit: "us",
        function: "trip",
        n: 500,
        n_quick: 50,
        figure: |seconds, _| seconds * 1e6,
    },
    // The time from starting a local cluster to its first result.
    PythonCase { name: "start", unit: "ms", function: "start", n: 1, n_quick: 1, figure: |seconds, _| seconds * 1e3 },
    block("block-100m", "block"),
    block("block-100m-moved", "moved_block"),
    PythonCase {
        name: "array-10k",
        unit: "us/block",
        function: "blocks",
        n: 10_000,
        n_quick: 500,
        figure: |seconds, n| seconds * 1e6 / n as f64,
    },
    // 320 MB in two columns, and arrays of 800 MB: several times the memory of the interpreters.
    collection("merge", "merge", 20_000_000),
    collection("groupby", "groupby", 20_000_000),
    collection("set-index", "set_index", 20_000_000),
    collection("array-mean", "mean", 100_000_000),
    collection("rechunk", "rechunk", 100_000_000),
];

impl PythonCase {
    fn size(self, plan: &BenchPlan) -> u64 {
        if plan.quick { self.n_quick } else { self.n }
    }

    fn note(self, plan: &BenchPlan) -> String {
        let size = self.size(plan);
        if size == self.n { String::new() } else { format!("n is {size} instead of {}", self.n) }
    }

    fn for_peer(self, plan: &BenchPlan) -> PeerCase {
        let n = self.size(plan);
        let case = PeerCase::new(self.name, self.unit, self.function, n, move |seconds| (self.figure)(seconds, n));
        PeerCase { note: self.note(plan), ..case }
    }
}

/// Measures the selected cases.
pub(crate) fn run(plan: &BenchPlan, peers: &[PeerSystem], report: &mut BenchReport) -> anyhow::Result<()> {
    // Starling's side computes Dask's collections, too.
    peers::install(BENCH, &[PeerSystem::Dask]);
    let selected: Vec<PythonCase> = CASES.into_iter().filter(|case| plan.is_selected(case.name)).collect();
    let groups = || selected.chunks(if plan.quick { CASES.len() } else { 1 });
    for group in groups() {
        let mut driver = None;
        for &case in group {
            eprint_line(format_args!("{BENCH}: {}", case.name));
            let line = measure(&mut driver, plan, case);
            report.push(line.unwrap_or_else(|error| {
                // It may still be busy with this case.
                driver = None;
                ResultLine::failed(BENCH, case.name, STARLING, case.unit, format!("{error:#}"))
            }));
        }
    }
    for &peer in peers {
        if peer != PeerSystem::Dask {
            eprint_line(format_args!("{BENCH}: {peer} is not measured"));
            continue;
        }
        for group in groups() {
            peers::measure(peer, BENCH, group.iter().map(|case| case.for_peer(plan)).collect(), true, plan, report);
        }
    }
    if plan.quick {
        eprint_line(format_args!(
            "{BENCH}: --quick leaves out the workloads of compare.py and the jobs on an object store"
        ));
        return Ok(());
    }
    user_workloads::run(plan, peers, report)
}

fn measure(driver: &mut Option<PythonDriver>, plan: &BenchPlan, case: PythonCase) -> anyhow::Result<ResultLine> {
    let driver = match driver {
        Some(driver) => driver,
        None => {
            let started = driver.insert(PythonDriver::start(plan)?);
            // The first run starts the workers' interpreters and loads the case's modules.
            started.request_runs(plan, case, 1)?;
            started
        }
    };
    let meter = Meter::start();
    let answer = driver.request_runs(plan, case, plan.runs)?;
    let used = meter.stop();
    let seconds = answer["seconds"].as_array().context("the driver's answer has no timings")?;
    let values = seconds.iter().filter_map(Value::as_f64).map(|seconds| (case.figure)(seconds, case.size(plan)));
    let wrong = answer["ok"] != true;
    Ok(ResultLine::new(BENCH, case.name, STARLING, case.unit, &Measurements { values: values.collect(), used })
        .wrong(wrong)
        .note(if wrong { "the answer is wrong" } else { "" })
        .note(case.note(plan)))
}

/// A cluster that hosts Python, and the script that uses it.
struct PythonDriver {
    // Fields are dropped in this order: the driver disconnects first, then the workers exit, then the scheduler.
    driver: OwnedProcess,
    answers: Receiver<String>,
    _workers: Vec<OwnedProcess>,
    _scheduler: OwnedProcess,
    _directory: TempDir,
}

impl PythonDriver {
    fn start(plan: &BenchPlan) -> anyhow::Result<PythonDriver> {
        let (directory, _) = directory_with_secret()?;
        let script = directory.path().join("driver.py");
        fs::write(&script, include_str!("driver.py"))?;
        fs::write(directory.path().join("protocol.py"), include_str!("../../peers/protocol.py"))?;
        let python = interpreter(directory.path())?;
        let interpreter = python.to_str().context("the temporary directory's name is not in UTF-8")?;

        let scheduler = node(&directory, "scheduler", &["--role", "scheduler", "--no-data-dir"])?;
        let address = scheduler.wait_for_match(START_TIMEOUT)?;
        let threads = plan.threads.to_string();
        let options = ["--role", "worker", "--join", &address, "--threads", &threads, "--python", interpreter];
        let workers = (0..plan.workers).map(|number| node(&directory, &format!("worker-{number}"), &options));
        let workers: Vec<OwnedProcess> = workers.collect::<Result<_, _>>()?;

        let mut command = Command::new(&python);
        command.arg(script).arg(&address).arg(plan.workers.to_string()).arg(directory.path().join("secret"));
        command.env("STARLING_PROGRAM", companion()?).current_dir(directory.path()).stdout(Stdio::piped());
        let mut driver = OwnedProcess::spawn("starling's driver", command, |_| None)?.with_grace(GRACE);
        let stdout = driver.take_stdout().context("the driver's output is not connected")?;
        let (send, answers) = sync_channel(4);
        std::thread::spawn(move || {
            BufReader::new(stdout).lines().map_while(Result::ok).try_for_each(|line| send.send(line))
        });
        let mut driver =
            PythonDriver { driver, answers, _workers: workers, _scheduler: scheduler, _directory: directory };
        driver.read_answer(START_TIMEOUT)?;
        Ok(driver)
    }

    fn request_runs(&mut self, plan: &BenchPlan, case: PythonCase, runs: u32) -> anyhow::Result<Value> {
        let budget = plan.budget().as_secs_f64();
        let request = json!({"case": case.function, "n": case.size(plan), "runs": runs, "budget_s": budget});
        self.driver.write(&format!("{request}\n"))?;
        self.read_answer(plan.timeout() + plan.budget())
    }

    fn read_answer(&mut self, timeout: Duration) -> anyhow::Result<Value> {
        let answer = self.answers.recv_timeout(timeout);
        let answer =
            answer.with_context(|| format!("no answer within {} s{}", timeout.as_secs(), self.driver.last_output()))?;
        let answer: Value = serde_json::from_str(&answer).context("the driver's answer cannot be parsed")?;
        if let Some(error) = answer["error"].as_str() {
            bail!("{error}");
        }
        Ok(answer)
    }
}

/// Writes a script that runs the peers' Python with the package of this repository, and returns its path.
fn interpreter(directory: &Path) -> anyhow::Result<PathBuf> {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
    let python = repository.join(".bench/venv/bin/python");
    ensure!(python.exists(), "{} is missing: the peers' packages could not be installed", python.display());
    let script = directory.join("python");
    let path = format!("{}:{}", repository.join("python").display(), directory.display());
    fs::write(&script, format!("#!/bin/sh\nPYTHONPATH='{path}' exec '{}' \"$@\"\n", python.display()))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o700))?;
    Ok(script)
}

/// The companion binary that connects the driver to the cluster. `bench` cannot serve, since it exits when its
/// standard input closes.
fn companion() -> anyhow::Result<PathBuf> {
    let program = current_program()?.with_file_name("node");
    ensure!(program.exists(), "{} is missing: build it with `./build --optimized`", program.display());
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_case_has_its_function() {
        let driver = include_str!("driver.py");
        assert!(CASES.iter().all(|case| driver.contains(&format!("\ndef {}(", case.function))));
    }
}

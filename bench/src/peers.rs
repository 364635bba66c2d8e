//! Peers, the systems that Starling is compared with: their Python environment, their processes, and the drivers that
//! run their cases.
//!
//! The program creates its own virtual environment under `.bench/` in the repository, with pinned versions. A driver
//! is a script in `bench/peers/`, and `protocol.py` there describes its protocol. Drivers' answers are checked, and a
//! wrong one is marked in the result line. A failing peer never aborts the run.

use std::fmt;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::ValueEnum;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tempfile::TempDir;

#[cfg(feature = "queries")]
use datafusion::DATAFUSION_VERSION;

use crate::measure::{BenchPlan, Measurements, median};
use crate::processes::OwnedProcess;
use crate::report::{BenchReport, ResultLine, SIZE, eprint_line};
use crate::usage::{Meter, resident_bytes};

/// A system that Starling is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PeerSystem {
    Dask,
    Numpy,
    Ray,
    Hyperqueue,
    Polars,
    Duckdb,
    Datafusion,
    Ballista,
}

impl PeerSystem {
    /// The system's name in the output.
    pub(crate) fn name(self) -> &'static str {
        match self {
            PeerSystem::Dask => "dask",
            PeerSystem::Numpy => "numpy",
            PeerSystem::Ray => "ray",
            PeerSystem::Hyperqueue => "hyperqueue",
            PeerSystem::Polars => "polars",
            PeerSystem::Duckdb => "duckdb",
            PeerSystem::Datafusion => "datafusion",
            PeerSystem::Ballista => "ballista",
        }
    }

    /// The packages that the system needs, with pinned versions. The first is the system itself.
    fn packages(self) -> &'static [&'static str] {
        match self {
            PeerSystem::Dask => &[
                "dask==2026.11.0",
                "distributed==2026.11.0",
                "pandas==3.1.2",
                "pyarrow==27.0.0",
                "numpy==2.4.6",
                "zarr==3.1.6",
                // For the workloads of `bench python`.
                "bottleneck==1.6.1",
                "deflate==0.9.0",
                "flox==0.11.2",
                "h5netcdf==1.9.0",
                "h5py==3.16.0",
                "netcdf4==1.7.6",
                "numba==0.68.1",
                "numbagg==0.10.0",
                "obstore==0.12.1",
                "psutil==7.2.2",
                "rasterio==1.4.4",
                "rioxarray==0.19.0",
                "s3fs==2026.9.0",
                "scipy==1.17.1",
                "tpchgen-cli==4.0.0",
                "xarray==2026.9.0",
            ],
            PeerSystem::Numpy => &["numpy==2.4.6", "zarr==3.1.6"],
            PeerSystem::Ray => &["ray==2.60.0"],
            PeerSystem::Hyperqueue => &["hyperqueue==0.27.0", "cloudpickle==3.1.2", "tqdm==4.70.1"],
            PeerSystem::Polars => &["polars==2.1.0"],
            PeerSystem::Duckdb => &["duckdb==2.0.0", "pyarrow==27.0.0"],
            PeerSystem::Datafusion => &["datafusion==55.0.0", "pyarrow==27.0.0"],
            PeerSystem::Ballista => &["ballista==54.1.0", "pyarrow==27.0.0"],
        }
    }

    /// The system's version, for the notes.
    fn version(self, bench: &str) -> String {
        if self.is_built_in(bench) {
            return format!("DataFusion {DATAFUSION_VERSION} in one process of this program");
        }
        self.packages()[0].to_owned()
    }

    /// True if this program itself is the driver, and not a script.
    fn is_built_in(self, bench: &str) -> bool {
        self == PeerSystem::Datafusion && matches!(bench, "tpch" | "h2o" | "scans")
    }

    /// True if the driver connects to a cluster that this program starts.
    fn is_cluster(self) -> bool {
        self == PeerSystem::Dask
    }
}

impl fmt::Display for PeerSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The scripts. They are written to a temporary directory before they run.
const SCRIPTS: &[(&str, &str)] = &[
    ("protocol.py", include_str!("../peers/protocol.py")),
    ("python_dask.py", include_str!("python/driver.py")),
    ("run_module.py", include_str!("../peers/run_module.py")),
    ("array_dask.py", include_str!("../peers/array_dask.py")),
    ("array_numpy.py", include_str!("../peers/array_numpy.py")),
    ("bag_dask.py", include_str!("../peers/bag_dask.py")),
    ("csv_answers.py", include_str!("../peers/csv_answers.py")),
    ("csv_dask.py", include_str!("../peers/csv_dask.py")),
    ("csv_datafusion.py", include_str!("../peers/csv_datafusion.py")),
    ("csv_duckdb.py", include_str!("../peers/csv_duckdb.py")),
    ("csv_polars.py", include_str!("../peers/csv_polars.py")),
    ("h2o_dask.py", include_str!("../peers/h2o_dask.py")),
    ("h2o_duckdb.py", include_str!("../peers/sql_duckdb.py")),
    ("h2o_polars.py", include_str!("../peers/sql_polars.py")),
    ("scans_duckdb.py", include_str!("../peers/sql_duckdb.py")),
    ("scans_polars.py", include_str!("../peers/sql_polars.py")),
    ("sql.py", include_str!("../peers/sql.py")),
    ("tpch_dask.py", include_str!("../peers/tpch_dask.py")),
    ("tpch_duckdb.py", include_str!("../peers/sql_duckdb.py")),
    ("tpch_polars.py", include_str!("../peers/sql_polars.py")),
    ("tasks_dask.py", include_str!("../peers/tasks_dask.py")),
    ("tasks_hyperqueue.py", include_str!("../peers/tasks_hyperqueue.py")),
    ("tasks_ray.py", include_str!("../peers/tasks_ray.py")),
    ("transfer_dask.py", include_str!("../peers/transfer_dask.py")),
];

/// The hidden subcommand that answers queries with plain DataFusion.
pub(crate) const DATAFUSION_ALONE: &str = "datafusion-alone";
/// Without the feature `queries` DataFusion is not measured.
#[cfg(not(feature = "queries"))]
const DATAFUSION_VERSION: &str = "none";

/// The timeout for a driver to load its library and start its processes.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that a driver has to stop its processes.
const GRACE: Duration = Duration::from_secs(5);

/// A case for a peer.
pub(crate) struct PeerCase {
    /// The case's name in the output.
    pub(crate) name: String,
    pub(crate) unit: &'static str,
    /// The case's name in the driver.
    pub(crate) driver_case: String,
    /// The size of the case.
    pub(crate) n: u64,
    /// Further fields of the request.
    pub(crate) request: Map<String, Value>,
    /// Converts the seconds of a run to a value in `unit`.
    pub(crate) figure: Box<dyn Fn(f64) -> f64>,
    /// Returns true if the driver's `answer` is right.
    pub(crate) check: Box<dyn Fn(&Value) -> bool>,
    /// The duration of a run with zero system overhead, in seconds.
    pub(crate) ideal_s: Option<f64>,
    /// True if the value is the scheduler's memory growth per task.
    pub(crate) scheduler_memory: bool,
    /// True if systems run the case at different sizes. The result line then includes the size.
    pub(crate) reports_size: bool,
    /// A note for the line.
    pub(crate) note: String,
}

impl PeerCase {
    /// A case of size `n`. `figure` converts a run's seconds.
    pub(crate) fn new(
        name: impl Into<String>,
        unit: &'static str,
        driver_case: impl Into<String>,
        n: u64,
        figure: impl Fn(f64) -> f64 + 'static,
    ) -> PeerCase {
        PeerCase {
            name: name.into(),
            unit,
            driver_case: driver_case.into(),
            n,
            request: Map::new(),
            figure: Box::new(figure),
            check: Box::new(|_| true),
            ideal_s: None,
            scheduler_memory: false,
            reports_size: false,
            note: String::new(),
        }
    }
}

/// A driver's answer to a request.
#[derive(Debug, Default, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields)]
struct DriverAnswer {
    seconds: Vec<f64>,
    ok: bool,
    note: String,
    answer: Value,
    extra: Map<String, Value>,
    error: Option<String>,
    ready: bool,
}

impl DriverAnswer {
    fn parse(line: &str) -> anyhow::Result<DriverAnswer> {
        let answer: DriverAnswer = serde_json::from_str(line).context("the driver's answer cannot be parsed")?;
        if let Some(error) = &answer.error {
            bail!("{error}");
        }
        if !answer.ready && (answer.seconds.is_empty() || answer.seconds.iter().any(|s| !s.is_finite() || *s < 0.0)) {
            bail!("the driver's answer has no timings");
        }
        Ok(answer)
    }
}

/// Installs the packages of these peers, so that no measurement includes that time. A peer that cannot be installed
/// fails when it is started, with the reason in each of its lines.
pub(crate) fn install(bench: &str, peers: &[PeerSystem]) {
    for &peer in peers.iter().filter(|peer| !peer.is_built_in(bench)) {
        if let Err(error) = Venv::in_repository().ensure_installed(peer) {
            eprint_line(format_args!("{peer} cannot be installed: {error:#}"));
        }
    }
}

/// Measures a peer in these cases with the script `bench/peers/{bench}_{peer}.py`. With `warm_up` the first case runs
/// once before it counts, for drivers that do not warm up themselves.
pub(crate) fn measure(
    peer: PeerSystem,
    bench: &'static str,
    cases: Vec<PeerCase>,
    warm_up: bool,
    plan: &BenchPlan,
    report: &mut BenchReport,
) {
    let mut session: Option<PeerSession> = None;
    let mut start_error: Option<String> = None;
    for case in cases {
        if !plan.is_selected(&case.name) {
            continue;
        }
        let failed = |reason: &str| ResultLine::failed(bench, case.name.clone(), peer.name(), case.unit, reason);
        if plan.is_out_of_time() {
            report.push(failed("not started: the time limit of --quick is reached"));
            continue;
        }
        if session.is_none() && start_error.is_none() {
            eprint_line(format_args!("{bench}: starting {peer}"));
            match PeerSession::start(peer, bench, plan) {
                Ok(mut started) => {
                    if warm_up {
                        // The warm-up run triggers the driver's lazy imports. A failure is reported by the next run.
                        let _ = started.request_runs(&case, plan, 1);
                    }
                    session = (!started.is_unresponsive).then_some(started);
                }
                Err(error) => start_error = Some(format!("{error:#}")),
            }
        }
        let Some(active) = &mut session else {
            report
                .push(failed(start_error.as_deref().unwrap_or("the driver ended or did not answer in its first run")));
            continue;
        };
        eprint_line(format_args!("{bench}: {} on {peer}", case.name));
        match active.request_runs(&case, plan, plan.runs) {
            Ok((answer, measured)) => report.push(line(peer, bench, &case, answer, &measured)),
            Err(error) => {
                report.push(failed(&format!("{error:#}")));
                // A driver that did not answer may still be busy. The next case gets a new one.
                if active.is_unresponsive {
                    session = None;
                }
            }
        }
    }
}

fn line(
    peer: PeerSystem,
    bench: &'static str,
    case: &PeerCase,
    answer: DriverAnswer,
    measured: &Measurements,
) -> ResultLine {
    let wrong = !answer.ok || !(case.check)(&answer.answer);
    let mut line = ResultLine::new(bench, case.name.clone(), peer.name(), case.unit, measured)
        .wrong(wrong)
        .note(if wrong { "the answer is wrong" } else { "" })
        .note(&case.note)
        .note(&answer.note)
        .note(peer.version(bench));
    if case.reports_size {
        line = line.with(SIZE, case.n);
    }
    if let (Some(ideal), Some(median)) = (case.ideal_s, median(&answer.seconds)) {
        line = line.with_figure("efficiency", ideal / median);
    }
    if let Some(p99) = answer.extra.get("p99_us").and_then(Value::as_f64) {
        line = line.with_figure("p99", p99);
    }
    line
}

/// A running peer and its driver.
struct PeerSession {
    // Fields are dropped in this order: the driver disconnects first, then the workers exit, then the scheduler.
    driver: OwnedProcess,
    answers: Receiver<String>,
    _workers: Vec<OwnedProcess>,
    scheduler: Option<OwnedProcess>,
    _directory: TempDir,
    /// True once the driver has exited or timed out.
    is_unresponsive: bool,
}

impl PeerSession {
    fn start(peer: PeerSystem, bench: &str, plan: &BenchPlan) -> anyhow::Result<PeerSession> {
        let is_built_in = peer.is_built_in(bench);
        let python = if is_built_in { PathBuf::new() } else { Venv::in_repository().ensure_installed(peer)? };
        let directory = tempfile::Builder::new().prefix("starling-bench-").tempdir()?;
        let scripts = directory.path().join("peers");
        fs::create_dir(&scripts)?;
        for (name, text) in SCRIPTS {
            fs::write(scripts.join(name), text)?;
        }
        let run = |script: &str| {
            let mut command = Command::new(&python);
            command.arg(scripts.join(script)).current_dir(directory.path());
            // Workers import the functions that a driver sends by the name of its module.
            command.env("PYTHONPATH", &scripts).env("PYTHONUNBUFFERED", "1");
            command
        };
        let mut workers = Vec::new();
        let mut scheduler = None;
        let mut address = "-".to_owned();
        if peer.is_cluster() {
            let mut command = run("run_module.py");
            command.args(["distributed.cli.dask_scheduler", "--host", "127.0.0.1", "--port", "0"]);
            command.args(["--dashboard-address", "127.0.0.1:0"]).stdout(Stdio::null());
            let process = OwnedProcess::spawn("dask scheduler", command, dask_address)?;
            address = process.wait_for_match(START_TIMEOUT)?;
            scheduler = Some(process);
            for number in 0..plan.workers {
                let mut command = run("run_module.py");
                command.args(["distributed.cli.dask_worker", &address, "--no-nanny", "--host", "127.0.0.1"]);
                command.args(["--nthreads", &plan.threads.to_string(), "--dashboard-address", "127.0.0.1:0"]);
                command.args(["--name", &format!("worker-{number}")]).stdout(Stdio::null());
                if let Some(limit) = plan.worker_memory {
                    command.args(["--memory-limit", &limit.to_string()]);
                }
                workers.push(OwnedProcess::spawn(format!("dask worker-{number}"), command, |_| None)?);
            }
        }
        // The driver of a cluster gets the number of workers to wait for. Other drivers get the number of threads to
        // use.
        let size = if peer.is_cluster() { plan.workers } else { plan.parallelism() };
        let mut command = if is_built_in {
            let mut command = Command::new(crate::processes::current_program()?);
            command.arg(DATAFUSION_ALONE);
            command
        } else {
            let mut command = run(&format!("{bench}_{peer}.py"));
            command.arg(address);
            command
        };
        command.arg(size.to_string()).stdout(Stdio::piped());
        let mut driver = OwnedProcess::spawn(format!("{peer} driver"), command, |_| None)?.with_grace(GRACE);
        let answers = read_lines(&mut driver)?;
        let mut session = PeerSession {
            driver,
            answers,
            _workers: workers,
            scheduler,
            _directory: directory,
            is_unresponsive: false,
        };
        let ready = session.read_answer(START_TIMEOUT)?;
        if !ready.ready {
            bail!("the driver's first message is not the ready message");
        }
        Ok(session)
    }

    fn read_answer(&mut self, timeout: Duration) -> anyhow::Result<DriverAnswer> {
        match self.answers.recv_timeout(timeout) {
            Ok(line) => DriverAnswer::parse(&line),
            Err(RecvTimeoutError::Timeout) => {
                self.is_unresponsive = true;
                bail!("no answer within {} s", timeout.as_secs())
            }
            Err(RecvTimeoutError::Disconnected) => {
                self.is_unresponsive = true;
                bail!("the driver has exited{}", self.driver.last_output())
            }
        }
    }

    fn request_runs(
        &mut self,
        case: &PeerCase,
        plan: &BenchPlan,
        runs: u32,
    ) -> anyhow::Result<(DriverAnswer, Measurements)> {
        let mut request = case.request.clone();
        request.insert("case".into(), json!(case.driver_case));
        request.insert("n".into(), json!(case.n));
        request.insert("runs".into(), json!(runs));
        request.insert("budget_s".into(), json!(plan.peer_budget().as_secs_f64()));
        let scheduler = self.scheduler.as_ref().map(OwnedProcess::pid);
        let before = scheduler.and_then(resident_bytes);
        let meter = Meter::start();
        self.driver.write(&format!("{}\n", Value::Object(request)))?;
        let answer = self.read_answer(plan.timeout() + plan.peer_budget())?;
        let used = meter.stop();
        let values = if case.scheduler_memory {
            let after = scheduler.and_then(resident_bytes);
            let grown = before.zip(after).map(|(before, after)| after.saturating_sub(before));
            vec![grown.context("the peer has no separate scheduler process")? as f64 / case.n as f64]
        } else {
            answer.seconds.iter().map(|seconds| (case.figure)(*seconds)).collect()
        };
        Ok((answer, Measurements { values, used }))
    }
}

/// Finds the address in the first output of Dask's scheduler.
fn dask_address(line: &str) -> Option<String> {
    let (_, address) = line.split_once("Scheduler at:")?;
    Some(address.trim().to_owned()).filter(|address| address.starts_with("tcp://"))
}

/// Reads the driver's lines in a thread, so that they can be waited for with a timeout.
pub(crate) fn read_lines(driver: &mut OwnedProcess) -> anyhow::Result<Receiver<String>> {
    let stdout = driver.take_stdout().context("the driver's output is not connected")?;
    let (send, receive) = sync_channel(4);
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            if send.send(line).is_err() {
                return;
            }
        }
    });
    Ok(receive)
}

/// The Python environment of the peers.
struct Venv {
    directory: PathBuf,
}

impl Venv {
    fn in_repository() -> Venv {
        Venv { directory: Path::new(env!("CARGO_MANIFEST_DIR")).join("../.bench/venv") }
    }

    /// Installs the peer if it is missing, and returns the path of the environment's Python.
    fn ensure_installed(&self, peer: PeerSystem) -> anyhow::Result<PathBuf> {
        if peer == PeerSystem::Ballista {
            bail!("not measured: {} is published as source only, and is not built here", peer.packages()[0]);
        }
        let python = self.directory.join("bin/python");
        if !python.exists() {
            fs::create_dir_all(&self.directory)?;
            let mut command = Command::new("python3");
            run_quietly(command.args(["-m", "venv"]).arg(&self.directory))?;
        }
        let requirements = peer.packages().join("\n");
        let marker = self.directory.join(format!("installed-{peer}"));
        if fs::read_to_string(&marker).is_ok_and(|installed| installed == requirements) {
            return Ok(python);
        }
        eprint_line(format_args!("installing {} into {}", peer.packages().join(" "), self.directory.display()));
        let mut command = Command::new(&python);
        command.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--only-binary", ":all:"]);
        run_quietly(command.args(peer.packages()))?;
        fs::write(&marker, requirements)?;
        Ok(python)
    }
}

/// Runs a command to completion. An error includes the last line of its output.
pub(crate) fn run_quietly(command: &mut Command) -> anyhow::Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("{name} cannot be run"))?;
    if !output.status.success() {
        let logged = String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout);
        let last = logged.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no output");
        bail!("{name} failed: {last}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_holds_the_times_of_its_runs() {
        let answer =
            DriverAnswer::parse(r#"{"seconds": [0.5, 0.25], "ok": true, "note": "x", "answer": {"records": 7}}"#);
        let answer = answer.unwrap();
        assert_eq!(answer.seconds, [0.5, 0.25]);
        assert!(answer.ok);
        assert_eq!(answer.answer["records"], 7);
    }

    #[test]
    fn driver_errors_and_malformed_answers_are_errors() {
        let error = DriverAnswer::parse(r#"{"error": "ParserError: EOF inside string"}"#).unwrap_err();
        assert_eq!(error.to_string(), "ParserError: EOF inside string");
        for line in ["", "Traceback", "[]", "{}", r#"{"seconds": []}"#, r#"{"seconds": [-1.0]}"#, r#"{"second": 1}"#] {
            assert!(DriverAnswer::parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn the_address_is_parsed_from_dask_output() {
        let line = "2026-11-22 16:07:29 - distributed.scheduler - INFO -   Scheduler at:     tcp://127.0.0.1:43157";
        assert_eq!(dask_address(line).as_deref(), Some("tcp://127.0.0.1:43157"));
        assert_eq!(dask_address("Scheduler at: nowhere"), None);
    }

    #[test]
    fn every_version_is_pinned() {
        for peer in PeerSystem::value_variants() {
            assert!(peer.packages().iter().all(|package| package.contains("==")), "{peer}");
        }
    }
}

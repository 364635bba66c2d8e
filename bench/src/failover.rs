//! `bench failover`: how long a job stalls when a node is lost, and how much work is repeated.
//!
//! Three nodes can be elected scheduler, and workers run tasks of 20 ms. Each task appends a byte to its own file when
//! it runs. In the middle of the job a node is killed with SIGKILL, or suspended with SIGSTOP. `resumed` is the time
//! from the fault to the end of the longest gap between two results at the client. Every result is checked, and the
//! files show how many tasks ran more than once.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use starling::inspect::Term;
use starling::{Cluster, ClusterSecret, ConnectOptions, NodeStatus};
use tempfile::TempDir;

use crate::measure::{BenchPlan, Measurements};
use crate::processes::{OwnedProcess, directory_with_secret, node};
use crate::report::{BenchReport, ResultLine, STARLING, eprint_line};

/// The subcommand's name in the output.
const BENCH: &str = "failover";
const UNIT: &str = "s";
/// The number of nodes that can be elected scheduler.
const SCHEDULERS: usize = 3;
/// The number of tasks of the job.
const TASKS: u64 = 600;
const TASKS_QUICK: u64 = 300;
/// The duration of each task.
const TASK: Duration = Duration::from_millis(20);
/// The number of results after which a node is lost.
const RESULTS_BEFORE_FAULT: usize = 100;
/// The timeout of every step.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FailoverCase {
    Scheduler,
    Worker,
    Both,
    Pause,
}

impl FailoverCase {
    const ALL: [FailoverCase; 4] =
        [FailoverCase::Scheduler, FailoverCase::Worker, FailoverCase::Both, FailoverCase::Pause];

    fn name(self) -> &'static str {
        match self {
            FailoverCase::Scheduler => "scheduler",
            FailoverCase::Worker => "worker",
            FailoverCase::Both => "both",
            FailoverCase::Pause => "pause",
        }
    }

    fn loses_scheduler(self) -> bool {
        self != FailoverCase::Worker
    }
}

/// Runs for `millis` ms, appends a byte to the file of its number, and returns a value that can be checked.
#[starling::task]
fn leave_mark(folder: PathBuf, number: u64, millis: u64) -> anyhow::Result<u64> {
    std::thread::sleep(Duration::from_millis(millis));
    let mut file = std::fs::OpenOptions::new().create(true).append(true).open(folder.join(number.to_string()))?;
    file.write_all(b"x")?;
    Ok(expected(number))
}

fn expected(number: u64) -> u64 {
    number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 7
}

/// The measurements of one run.
#[derive(Clone, Copy, Debug, Default)]
struct FailoverRun {
    resumed: Duration,
    /// The time until a new leader was elected.
    elected: Option<Duration>,
    lost: u64,
    wrong: u64,
    rerun: u64,
}

pub(crate) fn run(plan: &BenchPlan, report: &mut BenchReport) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    for case in FailoverCase::ALL {
        if !plan.is_selected(case.name()) || plan.is_out_of_time() {
            continue;
        }
        let mut runs = Vec::new();
        for run in 0..plan.runs {
            if plan.is_out_of_time() {
                break;
            }
            match runtime.block_on(measure_once(plan, case)) {
                Ok(measurement) => {
                    eprint_line(format_args!("{} {run}: {measurement:?}", case.name()));
                    runs.push(measurement);
                }
                Err(error) => {
                    report.push(ResultLine::failed(BENCH, case.name(), STARLING, UNIT, error));
                    runs.clear();
                    break;
                }
            }
        }
        if !runs.is_empty() {
            report.push(line(case, &runs));
        }
    }
    Ok(())
}

fn line(case: FailoverCase, runs: &[FailoverRun]) -> ResultLine {
    let values = runs.iter().map(|run| run.resumed.as_secs_f64()).collect();
    let sum = |field: fn(&FailoverRun) -> u64| runs.iter().map(field).sum::<u64>();
    let (lost, wrong) = (sum(|run| run.lost), sum(|run| run.wrong));
    let measured = Measurements { values, ..Measurements::default() };
    let mut line = ResultLine::new(BENCH, case.name(), STARLING, UNIT, &measured)
        .without_usage()
        .with("lost", lost)
        .with("wrong", wrong)
        .with_figure("rerun", sum(|run| run.rerun) as f64 / runs.len() as f64)
        .wrong(lost + wrong > 0);
    let elected: Vec<f64> = runs.iter().filter_map(|run| run.elected).map(|time| time.as_secs_f64()).collect();
    if let Some(median) = crate::measure::median(&elected) {
        line = line.with_figure("elected_median_s", median);
        line = line.with_figure("elected_max_s", elected.iter().copied().fold(0.0, f64::max));
    }
    line
}

/// The cluster of one run.
struct FailoverCluster {
    directory: TempDir,
    secret: ClusterSecret,
    schedulers: Vec<OwnedProcess>,
    workers: Vec<OwnedProcess>,
    addresses: Vec<String>,
}

impl FailoverCluster {
    fn start(plan: &BenchPlan) -> anyhow::Result<FailoverCluster> {
        let (directory, secret) = directory_with_secret()?;
        let mut nodes =
            FailoverCluster { directory, secret, schedulers: Vec::new(), workers: Vec::new(), addresses: Vec::new() };
        for number in 0..SCHEDULERS {
            let name = format!("scheduler-{number}");
            let data = nodes.directory.path().join(&name).display().to_string();
            let mut args = vec!["--role", "scheduler", "--data-dir", &data];
            let join: Vec<String> = nodes.addresses.first().cloned().into_iter().collect();
            args.extend(join.iter().flat_map(|address| ["--join", address.as_str()]));
            let process = node(&nodes.directory, &name, &args)?;
            nodes.addresses.push(process.wait_for_match(STEP_TIMEOUT)?);
            nodes.schedulers.push(process);
        }
        for number in 0..plan.workers {
            let first = nodes.addresses.first().context("there is no scheduler")?;
            let threads = plan.threads.to_string();
            let args = ["--role", "worker", "--join", first, "--threads", &threads];
            nodes.workers.push(node(&nodes.directory, &format!("worker-{number}"), &args)?);
        }
        Ok(nodes)
    }

    fn options(&self) -> ConnectOptions {
        ConnectOptions { secret: Some(self.secret.clone()), name: Some("bench".into()), ..ConnectOptions::default() }
    }

    async fn status(&self, index: usize) -> anyhow::Result<NodeStatus> {
        let address = self.addresses.get(index).context("there is no such node")?;
        Ok(Cluster::status_of(address, self.options()).await?)
    }

    /// Waits until the cluster has all its voters. Returns the number of the leader.
    async fn leader(&self) -> anyhow::Result<usize> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let status = self.status(0).await?;
            let voters = status.quorum.as_ref().map_or(0, |quorum| quorum.voters.len());
            let name = status.members.iter().find(|member| Some(member.node) == status.leader);
            let number = name.and_then(|member| member.name.strip_prefix("scheduler-")?.parse().ok());
            if let Some(number) = number.filter(|_| voters == SCHEDULERS) {
                return Ok(number);
            }
            ensure!(Instant::now() < deadline, "the cluster did not form: {status:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

async fn measure_once(plan: &BenchPlan, case: FailoverCase) -> anyhow::Result<FailoverRun> {
    let mut nodes = FailoverCluster::start(plan)?;
    let leader = nodes.leader().await?;
    let follower = nodes.addresses[(leader + 1) % SCHEDULERS].clone();
    let cluster = Cluster::connect_with(&follower, nodes.options()).await?;
    tokio::time::timeout(STEP_TIMEOUT, cluster.wait_for_workers(nodes.workers.len()))
        .await
        .context("no workers joined")??;
    let term = Cluster::status_of(&follower, nodes.options()).await?.term;
    let marks = nodes.directory.path().join("marks");
    std::fs::create_dir(&marks)?;
    let tasks = if plan.quick { TASKS_QUICK } else { TASKS };
    let millis = TASK.as_millis() as u64;
    let futures = cluster.map((0..tasks).map(|number| leave_mark::task(marks.clone(), number, millis)));
    let mut results: FuturesUnordered<_> =
        futures.iter().zip(0..).map(|(future, number)| async move { (number, future.result().await) }).collect();

    let mut run = FailoverRun::default();
    let mut election_timer = None;
    let mut fault_at: Option<Instant> = None;
    let mut last = Instant::now();
    let mut longest_gap = Duration::ZERO;
    for count in 1..=tasks as usize {
        let next = tokio::time::timeout(STEP_TIMEOUT, results.next()).await;
        let (number, result) = next.ok().flatten().ok_or_else(|| anyhow!("only {} results arrived", count - 1))?;
        match result {
            Ok(value) if value == expected(number) => {}
            Ok(_) => run.wrong += 1,
            Err(error) => {
                eprint_line(format_args!("result {number} is lost: {error}"));
                run.lost += 1;
            }
        }
        let now = Instant::now();
        if let Some(fault_at) = fault_at
            && now.duration_since(last) > longest_gap
        {
            longest_gap = now.duration_since(last);
            run.resumed = now.duration_since(fault_at);
        }
        last = now;
        if count == RESULTS_BEFORE_FAULT {
            nodes.inject_fault(case, leader)?;
            last = Instant::now();
            fault_at = Some(last);
            if case.loses_scheduler() {
                election_timer = Some(tokio::spawn(time_to_next_term(follower.clone(), nodes.options(), term, last)));
            }
        }
    }
    if let Some(election_timer) = election_timer {
        run.elected = election_timer.await?;
    }
    if case == FailoverCase::Pause {
        signal(&nodes.schedulers[leader], "-CONT")?;
    }
    run.rerun = count_runs(&marks)?.checked_sub(tasks).context("some tasks left no mark")?;
    cluster.shutdown().await;
    Ok(run)
}

impl FailoverCluster {
    /// Kills or stops the nodes that the case is about.
    fn inject_fault(&mut self, case: FailoverCase, leader: usize) -> anyhow::Result<()> {
        let worker = self.workers.first_mut().context("there is no worker")?;
        match case {
            FailoverCase::Scheduler => self.schedulers[leader].kill(),
            FailoverCase::Worker => worker.kill(),
            FailoverCase::Both => worker.kill().and_then(|()| self.schedulers[leader].kill()),
            FailoverCase::Pause => signal(&self.schedulers[leader], "-STOP"),
        }
    }
}

fn signal(process: &OwnedProcess, signal: &str) -> anyhow::Result<()> {
    let status = Command::new("kill").args([signal, &process.pid().to_string()]).status()?;
    ensure!(status.success(), "kill {signal} has failed");
    Ok(())
}

/// The time from `since` until a node knows a later term and its leader.
async fn time_to_next_term(
    address: String,
    options: ConnectOptions,
    term: Option<Term>,
    since: Instant,
) -> Option<Duration> {
    while since.elapsed() < STEP_TIMEOUT {
        match Cluster::status_of(&address, options.clone()).await {
            Ok(status) if status.term > term && status.leader.is_some() => return Some(since.elapsed()),
            _ => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
    None
}

/// The number of times that tasks ran, which is the number of bytes in all files.
fn count_runs(dir: &Path) -> anyhow::Result<u64> {
    let mut runs = 0;
    for entry in std::fs::read_dir(dir)? {
        runs += entry?.metadata()?.len();
    }
    Ok(runs)
}

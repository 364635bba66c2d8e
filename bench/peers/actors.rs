//! Shared harness for benchmarking other actor libraries: the protocol with `bench` (see protocol.py), the child
//! process that hosts the remote actor, and the measurement of each case.
//!
//! As in Starling's benchmark, remote messages are handled by one thread per process, pinned to its own core. Local
//! messages use two unpinned threads. An "ask" is a request with a reply, and a "tell" is a one-way message.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::Deserialize;
use serde_json::json;
use tokio::task::JoinSet;

/// The number of actors in a crowd.
pub const CROWD_ACTORS: u64 = 10_000;
const CROWD_CALLERS: u64 = 1_000;
/// A prime, so that consecutive messages go to actors far apart, and all actors get as many.
const CROWD_STRIDE: u64 = 7_919;

/// The number of messages that an actor has counted, and the sum of their first bytes.
pub type Counted = (u64, u64);

/// The first byte of the message with this number. The first half of the message repeats it.
pub fn first_byte(number: u64) -> u8 {
    number as u8
}

/// A connection to the actor of the other process.
pub trait Remote: Sized {
    type Member: Member;

    /// The crowd of the other process.
    async fn crowd(&self) -> anyhow::Result<Vec<Self::Member>>;
    async fn connect(address: &str) -> anyhow::Result<Self>;
    /// Sends the message with this number as an echo request. Returns true if the reply equals the request.
    async fn ask(&self, number: u64) -> anyhow::Result<bool>;
    /// Sends `tells` one-way messages. Returns the actor's totals once it has handled all of them.
    async fn tell(&self, tells: u64) -> anyhow::Result<Counted>;
}

/// An actor of a crowd.
pub trait Member: Send + Sync + 'static {
    /// As [`Remote::ask`].
    fn ask(&self, number: u64) -> impl Future<Output = anyhow::Result<bool>> + Send;
}

/// An actor of a crowd in this process.
pub trait LocalMember: Member + Sized {
    async fn start(name: String) -> anyhow::Result<Self>;
    fn tell(&self, number: u64) -> impl Future<Output = anyhow::Result<()>> + Send;
    /// Returns the totals once the actor has handled all earlier messages, and resets them.
    fn take_totals(&self) -> impl Future<Output = anyhow::Result<Counted>> + Send;
}

/// A request from `bench`.
#[derive(Deserialize)]
struct Request {
    case: String,
    n: u64,
    runs: u32,
    budget_s: f64,
}

/// Runs the benchmark. `host` runs in the child process: it starts the actor, reports its address, and never returns.
/// `local` sends one-way messages within the process, and returns the elapsed time and the actor's totals.
pub fn main<R: Remote, L: LocalMember>(
    host: impl AsyncFnOnce(fn(&str)) -> anyhow::Result<()>,
    local: impl AsyncFn(u64) -> anyhow::Result<(Duration, Counted)>,
    note: &str,
) -> anyhow::Result<()> {
    let allowed_cores = sched_getaffinity(None)?;
    let cores: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| allowed_cores.is_set(*core)).collect();
    let driver_core = *cores.first().context("no core may be used")?;
    if std::env::args().nth(1).as_deref() == Some("host") {
        pin(*cores.get(1).unwrap_or(&driver_core))?;
        exit_with_parent();
        return single_thread_runtime()?.block_on(host(print_line));
    }
    let (_host, address) = start_host()?;
    pin(driver_core)?;
    let runtime = single_thread_runtime()?;
    let remote = match runtime.block_on(R::connect(&address)) {
        Ok(remote) => remote,
        Err(error) => {
            print_line(&json!({"error": format!("{error:#}")}).to_string());
            return Ok(());
        }
    };
    print_line(&json!({"ready": true}).to_string());
    for line in std::io::stdin().lock().lines() {
        let request: Request = serde_json::from_str(&line?)?;
        let answer = match request.case.as_str() {
            "ask" => runtime.block_on(measure_asks(&remote, &request)),
            "tell-remote" => runtime.block_on(measure_tells(&request, async |tells| {
                let started = Instant::now();
                let counted = remote.tell(tells).await?;
                Ok((started.elapsed(), counted))
            })),
            "crowd-ask-remote" => runtime.block_on(async { measure_crowd_asks(remote.crowd().await?, &request).await }),
            "tell-local" | "crowd-ask-local" | "crowd-tell-local" => {
                sched_setaffinity(None, &allowed_cores)?;
                let local_runtime =
                    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
                let answer = local_runtime.block_on(async {
                    match request.case.as_str() {
                        "tell-local" => measure_tells(&request, &local).await,
                        "crowd-ask-local" => measure_crowd_asks(start_crowd::<L>(&request.case).await?, &request).await,
                        _ => measure_crowd_tells(start_crowd::<L>(&request.case).await?, &request).await,
                    }
                });
                pin(driver_core)?;
                answer
            }
            other => bail!("there is no case {other}"),
        };
        print_line(
            &match answer {
                Ok(seconds) => json!({"seconds": seconds, "ok": true, "note": note}),
                Err(error) => json!({"error": format!("{error:#}")}),
            }
            .to_string(),
        );
    }
    Ok(())
}

/// Returns the median round-trip time of each run.
async fn measure_asks<R: Remote>(remote: &R, request: &Request) -> anyhow::Result<Vec<f64>> {
    let mut runs = Vec::new();
    let first_run_started = Instant::now();
    while should_repeat(request, &runs, first_run_started) {
        let mut latencies = Vec::new();
        // The first tenth is a warm-up, which opens connections.
        let warmup = request.n / 10;
        for number in 0..warmup + request.n {
            let started = Instant::now();
            let is_echo = remote.ask(number).await?;
            if number >= warmup {
                latencies.push(started.elapsed().as_secs_f64());
            }
            ensure!(is_echo, "the answer differs from the message");
        }
        latencies.sort_by(f64::total_cmp);
        runs.push(*latencies.get(latencies.len() / 2).context("the run had no requests")?);
    }
    Ok(runs)
}

/// Returns the total time of each run of one-way messages.
async fn measure_tells(
    request: &Request,
    tell: impl AsyncFn(u64) -> anyhow::Result<(Duration, Counted)>,
) -> anyhow::Result<Vec<f64>> {
    let mut runs = Vec::new();
    let expected: Counted = (request.n, (0..request.n).map(|number| u64::from(first_byte(number))).sum());
    let first_run_started = Instant::now();
    while should_repeat(request, &runs, first_run_started) {
        let (elapsed, counted) = tell(request.n).await?;
        ensure!(counted == expected, "the count is {counted:?} instead of {expected:?}");
        runs.push(elapsed.as_secs_f64());
    }
    Ok(runs)
}

pub async fn start_crowd<L: LocalMember>(prefix: &str) -> anyhow::Result<Vec<L>> {
    let mut crowd = Vec::new();
    for number in 0..CROWD_ACTORS {
        crowd.push(L::start(format!("{prefix}-{number}")).await?);
    }
    Ok(crowd)
}

fn receiver<M>(crowd: &[M], number: u64) -> &M {
    &crowd[(number * CROWD_STRIDE % CROWD_ACTORS) as usize]
}

/// Runs the callers, each with the numbers below `count` that fall to it, and returns their results.
async fn run_callers<T: Send + 'static, F: Future<Output = anyhow::Result<T>> + Send + 'static>(
    count: u64,
    caller: impl Fn(std::iter::StepBy<std::ops::Range<u64>>) -> F,
) -> anyhow::Result<Vec<T>> {
    let numbers_from = |first| (first..count).step_by(CROWD_CALLERS as usize);
    let callers: JoinSet<_> = (0..CROWD_CALLERS).map(|first| caller(numbers_from(first))).collect();
    callers.join_all().await.into_iter().collect()
}

/// Returns the total time of each run of asks to a crowd.
async fn measure_crowd_asks<M: Member>(crowd: Vec<M>, request: &Request) -> anyhow::Result<Vec<f64>> {
    let crowd: Arc<[M]> = crowd.into();
    let ask = |numbers: std::iter::StepBy<std::ops::Range<u64>>| {
        let crowd = crowd.clone();
        async move {
            for number in numbers {
                ensure!(receiver(&crowd, number).ask(number).await?, "the answer differs from the message");
            }
            Ok(())
        }
    };
    // A warm-up, which reaches each actor once.
    run_callers(CROWD_ACTORS, ask).await?;
    let (mut runs, first_run_started) = (Vec::new(), Instant::now());
    while should_repeat(request, &runs, first_run_started) {
        let started = Instant::now();
        run_callers(request.n, ask).await?;
        runs.push(started.elapsed().as_secs_f64());
    }
    Ok(runs)
}

/// Returns the total time of each run of tells to a crowd, until all are handled.
async fn measure_crowd_tells<L: LocalMember>(crowd: Vec<L>, request: &Request) -> anyhow::Result<Vec<f64>> {
    let crowd: Arc<[L]> = crowd.into();
    let tell = |numbers: std::iter::StepBy<std::ops::Range<u64>>| {
        let crowd = crowd.clone();
        async move {
            for number in numbers {
                receiver(&crowd, number).tell(number).await?;
            }
            Ok(())
        }
    };
    let count = |numbers: std::iter::StepBy<std::ops::Range<u64>>| {
        let crowd = crowd.clone();
        async move {
            let mut counted = 0;
            for number in numbers {
                counted += crowd[number as usize].take_totals().await?.0;
            }
            Ok(counted)
        }
    };
    let (mut runs, first_run_started) = (Vec::new(), Instant::now());
    while should_repeat(request, &runs, first_run_started) {
        let started = Instant::now();
        run_callers(request.n, tell).await?;
        let counted: u64 = run_callers(CROWD_ACTORS, count).await?.into_iter().sum();
        ensure!(counted == request.n, "the count is {counted} instead of {}", request.n);
        runs.push(started.elapsed().as_secs_f64());
    }
    Ok(runs)
}

fn should_repeat(request: &Request, runs: &[f64], first_run_started: Instant) -> bool {
    let done = runs.len() as u32;
    let spent = first_run_started.elapsed().as_secs_f64();
    done == 0 || done < request.runs && spent + spent / f64::from(done) <= request.budget_s
}

fn single_thread_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

fn pin(core: usize) -> anyhow::Result<()> {
    let mut set = CpuSet::new();
    set.set(core);
    Ok(sched_setaffinity(None, &set)?)
}

/// Prints a line to standard output.
fn print_line(line: &str) {
    let mut stdout = std::io::stdout().lock();
    // A write fails if the parent has exited. Standard input is then closed too, so this process exits.
    let _ = writeln!(stdout, "{line}").and_then(|()| stdout.flush());
}

fn exit_with_parent() {
    std::thread::spawn(|| {
        let _ = std::io::stdin().lock().read_to_end(&mut Vec::new());
        std::process::exit(0);
    });
}

/// Spawns the host process, which exits when its standard input closes. Returns it with its address.
fn start_host() -> anyhow::Result<(Child, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    let mut host = command.arg("host").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut address = String::new();
    BufReader::new(host.stdout.take().context("the host has no standard output")?).read_line(&mut address)?;
    ensure!(!address.trim().is_empty(), "the host did not start");
    Ok((host, address.trim().to_owned()))
}

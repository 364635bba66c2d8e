//! The overhead of an open dashboard: alternating runs on one cluster, with and without a reader of the live stream.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use starling_observe::Token;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::graphs::GraphShape;
use super::{BENCH, WarmCluster, warm};
use crate::measure::{BenchPlan, Repeat, median};
use crate::processes::NodeProcesses;
use crate::report::{ResultLine, SIZE, STARLING};
use crate::usage::cpu_seconds;

pub(super) const CASE: &str = "dashboard-open";
pub(super) const UNIT: &str = "ratio";

/// The number of tasks in a graph.
const TASKS: u32 = 100_000;
/// The minimum duration of a run. The dashboard polls twice a second, and requests some metrics once a second.
const RUN_TIME_MIN: Duration = Duration::from_secs(2);
/// The time in which the dashboard notices that its reader is gone, and ends the recording.
const CLOSE_DELAY: Duration = Duration::from_millis(1_200);

/// The cost of a task in one run, in microseconds.
#[derive(Clone, Copy)]
struct TaskCost {
    wall_us: f64,
    /// The CPU time of the scheduler's process, which serves the dashboard.
    scheduler_us: f64,
}

/// Measures pairs of runs. A pair's value is the ratio of the time with the page open to the time with it closed.
pub(super) async fn measure(plan: &BenchPlan) -> anyhow::Result<ResultLine> {
    let addr = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
    let warm_cluster = warm(NodeProcesses::start_with(plan, &["--dashboard-address", &addr.to_string()])?).await?;
    let (n, time_min) = if plan.quick { (TASKS / 10, RUN_TIME_MIN / 4) } else { (TASKS, RUN_TIME_MIN) };
    let runs = PairedRuns { warm_cluster, addr, n, time_min };
    // A pair has two runs and a pause.
    let mut repeat = Repeat::start(plan.runs, if plan.quick { plan.budget() } else { 3 * plan.budget() });
    let mut pairs = Vec::new();
    while repeat.should_continue() {
        let pair = timeout(plan.timeout(), runs.pair(pairs.len().is_multiple_of(2)));
        let (open, closed) = pair.await.context("the tasks did not finish in time")??;
        repeat.add(open.wall_us / closed.wall_us);
        pairs.push((open, closed));
    }
    let median_of =
        |figure: fn(&(TaskCost, TaskCost)) -> f64| median(&pairs.iter().map(figure).collect::<Vec<_>>()).unwrap_or(0.0);
    Ok(ResultLine::new(BENCH, CASE, STARLING, UNIT, &repeat.finish())
        .with(SIZE, n)
        .with_figure("open_us", median_of(|(open, _)| open.wall_us))
        .with_figure("closed_us", median_of(|(_, closed)| closed.wall_us))
        .with_figure("scheduler_cpu_open_us", median_of(|(open, _)| open.scheduler_us))
        .with_figure("scheduler_cpu_closed_us", median_of(|(_, closed)| closed.scheduler_us))
        .note("wall time of merge graphs while the live stream is read, over that while it is not; us are for a task"))
}

struct PairedRuns {
    warm_cluster: WarmCluster,
    /// The address of the dashboard.
    addr: SocketAddr,
    n: u32,
    time_min: Duration,
}

impl PairedRuns {
    /// The costs with the page open and closed. The order alternates, so that drift favours neither.
    async fn pair(&self, is_open_first: bool) -> anyhow::Result<(TaskCost, TaskCost)> {
        if is_open_first {
            return Ok((self.run_open().await?, self.run().await?));
        }
        let closed = self.run().await?;
        Ok((self.run_open().await?, closed))
    }

    async fn run_open(&self) -> anyhow::Result<TaskCost> {
        let mut stream = open_live_stream(self.addr, &Token::of(self.warm_cluster.nodes.secret())).await?;
        let mut discard = tokio::io::sink();
        let cost = tokio::select! {
            cost = self.run() => cost?,
            _ = tokio::io::copy_buf(&mut stream, &mut discard) => anyhow::bail!("the live stream has ended"),
        };
        drop(stream);
        sleep(CLOSE_DELAY).await;
        Ok(cost)
    }

    /// Runs graphs for at least [`RUN_TIME_MIN`].
    async fn run(&self) -> anyhow::Result<TaskCost> {
        // The first graph after a pause touches new memory, and the pauses before the two runs of a pair differ.
        GraphShape::Merge.run(&self.warm_cluster.cluster, self.n).await?;
        let cpu_s = || cpu_seconds(self.warm_cluster.nodes.scheduler_pid()).context("the scheduler is gone");
        let (started, cpu_before_s) = (Instant::now(), cpu_s()?);
        let mut graphs = 0.0;
        while started.elapsed() < self.time_min {
            GraphShape::Merge.run(&self.warm_cluster.cluster, self.n).await?;
            graphs += 1.0;
        }
        let factor = GraphShape::Merge.factor(self.n) / graphs;
        Ok(TaskCost {
            wall_us: started.elapsed().as_secs_f64() * factor,
            scheduler_us: (cpu_s()? - cpu_before_s) * factor,
        })
    }
}

/// Opens the live stream, and reads it up to the first change. From then on the scheduler records tasks.
async fn open_live_stream(addr: SocketAddr, token: &Token) -> anyhow::Result<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect(addr).await.context("the dashboard does not listen")?;
    let request = format!("GET /api/v1/stream HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    while line.trim_end() != "event: update" {
        line.clear();
        ensure!(stream.read_line(&mut line).await? > 0, "the live stream did not begin");
    }
    Ok(stream)
}

//! `node top`, a live cluster monitor for the terminal. Without a terminal it prints plain lines. It shows the same
//! metrics as the dashboard.

use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use starling_actors::{Cluster, ConnectOptions, NodeStatus};
use starling_core::query::NbytesOf;
use starling_observe::Viewer;
use starling_observe::api::Overview;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::cluster::connect::resolve_connection;
use crate::cluster::connection::ConnectionOptions;
use crate::cluster::local_node::or_local;
use crate::cluster::scheduler_file;
use crate::cluster::status::{StatusView, query_first_node};
use crate::config::parse::parse_addrs;
use crate::error::CliError;
use crate::output::print::print;
use crate::process::runtime::block_on;
use crate::text::units;

mod draw;
mod pages;
mod screen;
mod timeline;
mod view;

/// The poll interval.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Slowly changing data is refreshed once in this many polls.
const SLOW_POLL_EVERY: u64 = 5;
/// The timeout for a node's status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The options of `node top`.
#[derive(Debug, Args)]
pub(crate) struct TopOptions {
    /// Print N plain lines, one each second, and exit. Without a terminal, lines are printed until Ctrl-C.
    #[arg(long, value_name = "N")]
    lines: Option<u64>,

    #[command(flatten)]
    connection: ConnectionOptions,
}

/// A snapshot of the metrics.
#[derive(Clone, Debug, Default)]
pub(crate) struct MetricsSnapshot {
    overview: Overview,
    /// The outputs by function, the largest first.
    outputs: Vec<NbytesOf>,
}

/// Runs `node top`.
pub(crate) fn top(options: &TopOptions) -> Result<(), CliError> {
    block_on(async {
        let connection = or_local(&options.connection).await?;
        let (addrs, connect_options) = resolve_connection(&connection, scheduler_file::WAIT_TIMEOUT).await?;
        let cluster = Cluster::connect_any(&parse_addrs(&addrs)?, connect_options.clone()).await?;
        let result = watch_cluster(cluster.clone(), addrs, &connect_options, options.lines).await;
        cluster.shutdown().await;
        result
    })
}

async fn watch_cluster(
    cluster: Cluster,
    addrs: Vec<String>,
    connect_options: &ConnectOptions,
    lines: Option<u64>,
) -> Result<(), CliError> {
    let status = query_first_node(&addrs, connect_options).await?;
    let losses = Box::new(|status: &NodeStatus| StatusView::of(status).cannot_survive);
    let viewer = Viewer::start(cluster.clone(), status, losses).await;
    let first = MetricsSnapshot { overview: viewer.overview().await, outputs: viewer.outputs().await };
    let (sender, snapshot) = watch::channel(Arc::new(first));
    let display = async {
        if lines.is_none() && std::io::stdout().is_terminal() {
            screen::show(snapshot).await
        } else {
            print_lines(snapshot, lines).await
        }
    };
    tokio::select! {
        refusal = cluster.mesh().dismissed() => Err(CliError::AccessRevoked(refusal)),
        () = poll_loop(&viewer, addrs, &cluster, sender) => Ok(()),
        result = display => result,
    }
}

/// Polls the cluster until the future is dropped.
async fn poll_loop(
    viewer: &Viewer,
    addrs: Vec<String>,
    cluster: &Cluster,
    sender: watch::Sender<Arc<MetricsSnapshot>>,
) {
    let mut outputs = sender.borrow().outputs.clone();
    for tick in 1..=u64::MAX {
        sleep(POLL_INTERVAL).await;
        if tick.is_multiple_of(SLOW_POLL_EVERY) {
            outputs = viewer.outputs().await;
            // The secret may have been rotated since the start.
            let secret = cluster.mesh().secret();
            let connect_options = ConnectOptions { insecure: secret.is_none(), secret, ..ConnectOptions::default() };
            // If no node answers, keep the last status. The metrics report the problem.
            if let Ok(Ok(status)) = timeout(STATUS_TIMEOUT, query_first_node(&addrs, &connect_options)).await {
                viewer.set_status(status);
            }
        }
        let overview = viewer.overview().await;
        sender.send_replace(Arc::new(MetricsSnapshot { overview, outputs: outputs.clone() }));
    }
}

/// Prints one line per poll, `count` times or indefinitely.
async fn print_lines(mut snapshot: watch::Receiver<Arc<MetricsSnapshot>>, count: Option<u64>) -> Result<(), CliError> {
    let mut printed = 0;
    while count.is_none_or(|count| printed < count) {
        let current = Arc::clone(&snapshot.borrow_and_update());
        print(format_args!("{}", line(&current.overview)))?;
        printed += 1;
        if count == Some(printed) || snapshot.changed().await.is_err() {
            break;
        }
    }
    Ok(())
}

/// The main metrics in a line.
fn line(overview: &Overview) -> String {
    let workers = || overview.workers.values();
    let busy: f32 = workers().map(|worker| worker.busy * worker.threads as f32).sum();
    let threads: u32 = workers().map(|worker| worker.threads).sum();
    let rate = overview.history.last().map_or(0.0, |sample| sample.rate);
    let counts = || overview.jobs.values().map(|job| job.counts);
    let remaining: u64 = counts().map(|counts| counts.states.unfinished()).sum();
    let failed: u64 = counts().map(|counts| counts.outcomes.failed).sum();
    let memory = units::bytes(workers().map(|worker| worker.memory).sum());
    let on_disk = units::bytes(workers().map(|worker| worker.on_disk).sum());
    let leader = overview.cluster.leader.as_deref().map_or("no leader".to_owned(), |leader| format!("{leader} leads"));
    format!(
        "{leader}, workers {}, busy {busy:.0}/{threads}, {rate:.0} tasks/s, {remaining} left, {failed} failed, {memory} in \
         memory, {on_disk} on disk",
        overview.workers.len()
    )
}

#[cfg(test)]
mod tests {
    use starling_observe::api::{ClusterView, Counts, JobView, Outcomes, Sample, TaskCounts, WorkerView};

    use super::*;

    /// A cluster with the workers alpha and beta, and job 7, which has failed tasks.
    pub(crate) fn snapshot() -> MetricsSnapshot {
        let worker = |name: &str, busy, memory| WorkerView {
            name: name.to_owned(),
            threads: 4,
            busy,
            memory,
            memory_limit: 4 << 30,
            ..WorkerView::default()
        };
        let states = Counts { waiting: 30, processing: 5, memory: 50, erred: 15, ..Counts::default() };
        let outcomes = Outcomes { succeeded: 50, failed: 5, cancelled: 7, never_ran: 3, unknown: 0 };
        let counts = TaskCounts { states, outcomes };
        let functions = [("my::count".to_owned(), counts)].into();
        let job = JobView { name: "nightly".to_owned(), counts, functions, ..JobView::default() };
        let overview = Overview {
            cluster: ClusterView { leader: Some("alpha".to_owned()), ..ClusterView::default() },
            workers: [(1, worker("alpha", 1.0, 1 << 30)), (2, worker("beta", 0.25, 3 << 30))].into(),
            jobs: [(7, job)].into(),
            history: vec![Sample { rate: 120.0, ..Sample::default() }],
            ..Overview::default()
        };
        let outputs = vec![NbytesOf { name: "my::count".to_owned(), outputs: 60, nbytes: 4 << 30 }];
        MetricsSnapshot { overview, outputs }
    }

    #[test]
    fn a_line_has_the_main_metrics() {
        let expected =
            "alpha leads, workers 2, busy 5/8, 120 tasks/s, 35 left, 5 failed, 4.0 GiB in memory, 0 B on disk";
        assert_eq!(line(&snapshot().overview), expected);
    }
}

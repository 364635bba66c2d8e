//! Starts workers in processes of their own. Each runs this program again, and becomes a worker when it reaches the
//! same call.
//!
//! A worker reads from its standard input which cluster to join. The input is closed when the cluster or its process
//! ends, and then the worker ends, too.

use std::io::{BufRead, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use starling_client::{LocalOptions, ProcessesError};
use starling_runtime::executor::current_task;
use starling_runtime::mesh::{Multiaddr, parse_addr};
use starling_runtime::secret::{ClusterSecret, SecretSource};
use starling_runtime::store::MemoryConfig;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::LOOPBACK;
use crate::node::Node;
use crate::node_config::{NodeConfig, NodeRole};
use starling_client::Cluster;
use starling_client::ClusterError;

/// The environment variable that tells a process to become a worker.
const WORKER_ENV: &str = "STARLING_LOCAL_WORKER";
/// The longest time in which the processes have to reach the call and join.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest time in which the processes have to end by themselves.
const END_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between polls of the processes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn start(workers: usize) -> Result<Cluster, ProcessesError> {
    if std::env::var_os(WORKER_ENV).is_some() {
        if current_task().is_some() {
            return Err(ProcessesError::InWorker);
        }
        let ended = work().await;
        if let Err(problem) = &ended {
            // An error means that nobody could read the message.
            let _ = writeln!(std::io::stderr(), "error: this process could not become a worker: {problem}");
        }
        std::process::exit(i32::from(ended.is_err()));
    }
    let secret = ClusterSecret::generate();
    let options = LocalOptions { workers: 0, ..LocalOptions::new(workers) };
    // The client keeps the processes, so that they end with it in any case.
    let processes: Arc<WorkerProcesses> = Arc::default();
    let cluster = super::start(options, secret.clone(), Arc::clone(&processes)).await?;
    let join = cluster.nodes().iter().flat_map(Node::listen_addrs).next().ok_or(ClusterError::NoAddress)?;
    for number in 0..workers {
        let child = start_process(&secret, &join, workers, number)?;
        processes.lock().push(child);
    }
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let there = timeout(POLL_INTERVAL, cluster.wait_for_workers(workers)).await;
        if let Ok(there) = there {
            there.map_err(ClusterError::from)?;
            return Ok(cluster);
        }
        let ended = processes.lock().iter_mut().find_map(|child| child.try_wait().ok().flatten());
        if let Some(status) = ended {
            return Err(ProcessesError::Ended(status));
        }
        if Instant::now() >= deadline {
            return Err(ProcessesError::Late { there: cluster.workers(), wanted: workers });
        }
    }
}

fn start_process(
    secret: &ClusterSecret,
    join: &Multiaddr,
    workers: usize,
    number: usize,
) -> Result<Child, std::io::Error> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1)).env(WORKER_ENV, "1").stdin(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(input) = &mut child.stdin {
        writeln!(input, "{}\n{join}\n{workers}\n{number}", secret.to_text())?;
    }
    Ok(child)
}

/// The order that a worker's process reads from its standard input.
struct WorkerOrder {
    secret: ClusterSecret,
    join: Multiaddr,
    /// The number of workers that share the machine.
    workers: usize,
    /// The worker's number, from 0.
    number: usize,
}

impl WorkerOrder {
    fn read(input: &mut impl BufRead) -> Option<WorkerOrder> {
        let mut lines = input.lines().map_while(Result::ok);
        let secret = ClusterSecret::from_text(&lines.next()?, SecretSource::Configuration).ok()?;
        let join = parse_addr(&lines.next()?).ok()?;
        let (workers, number) = (lines.next()?.parse().ok()?, lines.next()?.parse().ok()?);
        Some(WorkerOrder { secret, join, workers, number })
    }
}

/// Runs a worker until the standard input is closed.
async fn work() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let (sender, order) = oneshot::channel();
    let (here, gone) = oneshot::channel::<()>();
    let listening = std::thread::Builder::new().name("starling-order".to_owned()).spawn(move || {
        let mut input = std::io::stdin().lock();
        let _ = sender.send(WorkerOrder::read(&mut input));
        // This returns when the input is closed, or with an error, which means the same.
        let _ = std::io::copy(&mut input, &mut std::io::sink());
        drop(here);
    });
    listening?;
    let order = order.await.ok().flatten().ok_or("its standard input does not name a cluster")?;
    let LocalOptions { nthreads, memory, .. } = LocalOptions::new(order.workers);
    let config = NodeConfig {
        name: format!("worker-{}", order.number),
        listen: vec![parse_addr(LOOPBACK)?],
        join: vec![order.join],
        secret: Some(order.secret),
        nthreads,
        memory: MemoryConfig { counts_process: true, ..memory },
        ..NodeConfig::new(NodeRole::Worker)
    };
    let node = Node::start(config).await?;
    tokio::select! {
        _ = node.stopped() => {}
        _ = gone => {}
    }
    node.shutdown().await;
    Ok(())
}

/// The processes of a cluster's workers.
#[derive(Default)]
pub(super) struct WorkerProcesses(Mutex<Vec<Child>>);

impl WorkerProcesses {
    /// Ends the processes, and waits until they have ended.
    pub(super) async fn leave(&self) {
        let children = std::mem::take(&mut *self.lock());
        if !children.is_empty() {
            // This fails only if the runtime ends first. The processes end nevertheless.
            let _ = tokio::task::spawn_blocking(move || end(children)).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Child>> {
        self.0.lock()
    }
}

impl Drop for WorkerProcesses {
    fn drop(&mut self) {
        let children = std::mem::take(&mut *self.lock());
        if !children.is_empty() {
            // Dropping a cluster must not wait. If there is no thread, the processes end as well, but stay in the
            // system's process table.
            let _ = std::thread::Builder::new().name("starling-processes".to_owned()).spawn(move || end(children));
        }
    }
}

/// Ends these processes, and waits until they have ended.
fn end(mut children: Vec<Child>) {
    for child in &mut children {
        drop(child.stdin.take());
    }
    let deadline = Instant::now() + END_TIMEOUT;
    for mut child in children {
        while Instant::now() < deadline && matches!(child.try_wait(), Ok(None)) {
            std::thread::sleep(Duration::from_millis(10));
        }
        // An error means that the process has ended already.
        let _ = child.kill();
        let _ = child.wait();
    }
}

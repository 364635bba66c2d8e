//! `bench wire`: the mesh transport between two processes. Measures round-trip latency, one-way throughput, bulk
//! transfers over the network and through shared memory, and latency during bulk transfers.

use std::convert::Infallible;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use starling::ClusterSecret;
use starling::inspect::{JobId, NodeId, TaskId};
use starling_runtime::mesh::{BlockStore, Link, MemberInfo, Mesh, MeshConfig, MeshEvent, MeshLimits, Role, parse_addr};
use starling_runtime::secret::SECRET_ENV;
use starling_runtime::value::{Buffer, Encoded};
use tokio::sync::mpsc;

use crate::measure::{BenchPlan, Measurements, Repeat, median, percentile};
use crate::processes::{OwnedProcess, current_program, exit_with_parent};
use crate::raw_tcp::{self, Cores, RAW_TCP, RawTcp, listening_on};
use crate::report::{BenchReport, ResultLine, STARLING, eprint_line};

/// The subcommand's name in the output.
const BENCH: &str = "wire";
/// The size of a block.
const NBYTES: usize = 256 << 20;
const NBYTES_QUICK: usize = 64 << 20;
/// The size of a message.
const FRAME_BYTES: usize = 64;
/// The numbers of messages of a run.
const ASKS: u32 = 10_000;
const TELLS: u64 = 1_000_000;
/// The divisor of these counts in a `--quick` run.
const QUICK_DIVISOR: u32 = 10;
/// The stride at which a received block is read: one byte per page.
const PAGE_BYTES: usize = 4096;
/// The timeout for the other process to start and to answer.
const HOST_TIMEOUT: Duration = Duration::from_secs(20);

/// The handshake of a link whose frames are echoed.
const ASK: &[u8] = b"ask";
/// The handshake of a link whose frames are counted. An empty frame requests the count.
const TELL: &[u8] = b"tell";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WireCase {
    /// A round trip.
    Ask,
    /// Messages one way.
    Tell,
    /// A block between two hosts.
    Bulk,
    /// A block between two processes of one host.
    SameHost,
    /// The 99th percentile of round trips, while blocks are fetched continuously.
    BusyAsk,
}

impl WireCase {
    const ALL: [WireCase; 5] = [WireCase::Ask, WireCase::Tell, WireCase::Bulk, WireCase::SameHost, WireCase::BusyAsk];

    fn name(self) -> &'static str {
        match self {
            WireCase::Ask => "ask-p50",
            WireCase::Tell => "tell",
            WireCase::Bulk => "bulk",
            WireCase::SameHost => "samehost",
            WireCase::BusyAsk => "busy-ask-p99",
        }
    }

    fn unit(self) -> &'static str {
        match self {
            WireCase::Ask | WireCase::BusyAsk => "us",
            WireCase::Tell => "thousand/s",
            WireCase::Bulk | WireCase::SameHost => "GB/s",
        }
    }

    fn note(self) -> &'static str {
        match self {
            WireCase::Ask => "a run is the median of its messages; encrypted",
            WireCase::Tell => "until all are counted; encrypted",
            WireCase::Bulk => "encrypted, as between two hosts",
            WireCase::SameHost => "written before into shared memory; each page is read",
            WireCase::BusyAsk => "while encrypted blocks are fetched without a pause",
        }
    }
}

/// A store that serves the same block for every task.
struct OneBlock(Encoded);

impl BlockStore for OneBlock {
    fn get(&self, _: TaskId) -> Option<Encoded> {
        Some(self.0.clone())
    }

    fn put(&self, _: TaskId, _: Encoded) -> Result<(), String> {
        Err("this node does not accept blocks".to_owned())
    }
}

/// The byte at this offset of the block.
fn byte_at(offset: usize) -> u8 {
    (offset / PAGE_BYTES % 251) as u8
}

fn block(nbytes: usize) -> anyhow::Result<Encoded> {
    let buffer = Buffer::written(|out| {
        (0..nbytes).step_by(PAGE_BYTES).try_for_each(|offset| out.write_all(&[byte_at(offset); PAGE_BYTES]))
    });
    Ok(Encoded { head: Bytes::new(), buffers: vec![buffer?.0] })
}

async fn start(
    secret: ClusterSecret,
    limits: MeshLimits,
    block: Encoded,
) -> anyhow::Result<(Mesh, mpsc::Receiver<MeshEvent>)> {
    let config = MeshConfig {
        keypair: None,
        listen: vec![parse_addr("127.0.0.1:0")?],
        secret: Some(secret),
        member: MemberInfo { name: BENCH.to_owned(), role: Role::Worker, room: 0, keeps: false },
        limits,
    };
    Ok(Mesh::start(config, Arc::new(OneBlock(block))).await?)
}

fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()
}

/// Runs the other process, which has a block of `nbytes` bytes. It prints its address to standard error.
pub(crate) fn host(nbytes: usize) -> anyhow::Result<()> {
    exit_with_parent();
    let (secret, _) = ClusterSecret::find(None, None)?;
    runtime()?.block_on(async {
        let (mesh, mut events) = start(secret, MeshLimits::default(), block(nbytes)?).await?;
        let addrs = mesh.listen_addrs();
        let addr = addrs.first().context("the node does not listen")?;
        eprint_line(format_args!("listening on {addr}"));
        while let Some(event) = events.recv().await {
            if let MeshEvent::Link { link, hello } = event {
                tokio::spawn(serve_link(link, hello));
            }
        }
        Ok(())
    })
}

/// Echoes frames, or counts them.
async fn serve_link(mut link: Link, hello: Bytes) {
    let mut count = 0_u64;
    while let Some(frame) = link.rx.recv().await {
        let reply = match &hello[..] {
            ASK => frame,
            _ if frame.is_empty() => Bytes::copy_from_slice(&count.to_le_bytes()),
            _ => {
                count += 1;
                continue;
            }
        };
        if link.tx.send(reply).await.is_err() {
            return;
        }
    }
}

/// A node in this process that has joined the other one.
struct WireClient {
    mesh: Mesh,
    server: NodeId,
    _events: mpsc::Receiver<MeshEvent>,
}

impl WireClient {
    async fn join(secret: &ClusterSecret, address: &str, limits: MeshLimits) -> anyhow::Result<WireClient> {
        let (mesh, events) = start(secret.clone(), limits, Encoded::default()).await?;
        let server = mesh.join(&parse_addr(address)?).await?;
        Ok(WireClient { mesh, server, _events: events })
    }

    /// The round-trip time of each of `count` messages, in seconds.
    async fn asks(&self, count: u32) -> anyhow::Result<Vec<f64>> {
        let mut link = self.mesh.open_link(self.server, Bytes::from_static(ASK)).await?;
        let mut seconds = Vec::with_capacity(count as usize);
        for number in 0..count {
            let ask = Bytes::from(vec![number as u8; FRAME_BYTES]);
            let started = Instant::now();
            link.tx.send(ask.clone()).await?;
            let reply = link.rx.recv().await.context("the link closed")?;
            seconds.push(started.elapsed().as_secs_f64());
            ensure!(reply == ask, "an answer differs from its message");
        }
        Ok(seconds)
    }

    /// The seconds until `count` messages are counted.
    async fn tells(&self, count: u64) -> anyhow::Result<f64> {
        let mut link = self.mesh.open_link(self.server, Bytes::from_static(TELL)).await?;
        let tell = Bytes::from(vec![7; FRAME_BYTES]);
        let started = Instant::now();
        for _ in 0..count {
            link.tx.send(tell.clone()).await?;
        }
        link.tx.send(Bytes::new()).await?;
        let counted = link.rx.recv().await.context("the link closed")?;
        let seconds = started.elapsed().as_secs_f64();
        ensure!(counted[..] == count.to_le_bytes(), "not every message was counted");
        Ok(seconds)
    }

    /// The seconds until a block of `nbytes` bytes is here and each of its pages was read.
    async fn fetch(&self, nbytes: usize) -> anyhow::Result<f64> {
        let mut fetched = None;
        let started = Instant::now();
        let tasks = [TaskId::new(JobId(1), 1)];
        self.mesh.fetch(self.server, &tasks, &mut |_, block| fetched = block).await?;
        let buffer = fetched.and_then(|mut block| block.buffers.pop()).context("there is no block")?;
        let is_correct = (0..buffer.len()).step_by(PAGE_BYTES).all(|offset| buffer[offset] == byte_at(offset));
        let seconds = started.elapsed().as_secs_f64();
        ensure!(is_correct && buffer.len() == nbytes, "the block that arrived is not the one that was sent");
        Ok(seconds)
    }

    /// Fetches blocks until one fails.
    async fn fetch_forever(&self, nbytes: usize) -> anyhow::Result<Infallible> {
        loop {
            self.fetch(nbytes).await?;
        }
    }

    /// The 99th percentile of round-trip times in seconds, while blocks are fetched.
    async fn busy_ask(&self, count: u32, nbytes: usize) -> anyhow::Result<f64> {
        let seconds = tokio::select! {
            round_trips = self.asks(count) => round_trips?,
            failed = self.fetch_forever(nbytes) => match failed? {},
        };
        percentile(&seconds, 0.99).context("no request was sent")
    }
}

/// Starts the other process, and returns it with its address.
fn start_host(secret: &ClusterSecret, nbytes: usize) -> anyhow::Result<(OwnedProcess, String)> {
    let mut command = Command::new(current_program()?);
    command.args(["wire-host", &nbytes.to_string()]).env(SECRET_ENV, secret.to_text()).stdout(Stdio::null());
    let process = OwnedProcess::spawn("wire-host", command, listening_on)?;
    let address = process.wait_for_match(HOST_TIMEOUT)?;
    Ok((process, address))
}

/// Measures the selected cases.
pub(crate) fn run(plan: &BenchPlan, report: &mut BenchReport) -> anyhow::Result<()> {
    let nbytes = if plan.quick { NBYTES_QUICK } else { NBYTES };
    let secret = ClusterSecret::generate();
    let (_host, address) = start_host(&secret, nbytes)?;
    let runtime = runtime()?;
    for case in WireCase::ALL.into_iter().filter(|case| plan.is_selected(case.name())) {
        eprint_line(format_args!("{BENCH}: {}", case.name()));
        let measured = runtime.block_on(measure(plan, case, nbytes, &secret, &address));
        report.push(line(case, STARLING, case.note(), measured));
        let raw = match case {
            WireCase::Ask => Some((raw_asks(plan), "64 bytes on one socket, one core for each process")),
            WireCase::Bulk => Some((raw_blocks(plan, nbytes), "1 MiB writes and reads on one socket, in the clear")),
            _ => None,
        };
        if let Some((measured, note)) = raw {
            report.push(line(case, RAW_TCP, note, measured));
        }
    }
    Ok(())
}

fn line(case: WireCase, system: &str, note: &str, measured: anyhow::Result<Measurements>) -> ResultLine {
    match measured {
        Ok(measured) => ResultLine::new(BENCH, case.name(), system, case.unit(), &measured).note(note),
        Err(error) => ResultLine::failed(BENCH, case.name(), system, case.unit(), format!("{error:#}")),
    }
}

async fn measure(
    plan: &BenchPlan,
    case: WireCase,
    nbytes: usize,
    secret: &ClusterSecret,
    address: &str,
) -> anyhow::Result<Measurements> {
    let default = MeshLimits::default();
    // Without shared memory, blocks are transferred as between hosts.
    let shared_bytes_min = if case == WireCase::SameHost { default.shared_bytes_min } else { u64::MAX };
    let client = WireClient::join(secret, address, MeshLimits { shared_bytes_min, ..default }).await?;
    let divisor = if plan.quick { QUICK_DIVISOR } else { 1 };
    let (asks, tells) = (ASKS / divisor, TELLS / u64::from(divisor));
    let run_once = async || {
        anyhow::Ok(match case {
            WireCase::Ask => median(&client.asks(asks).await?).context("no request was sent")? * 1e6,
            WireCase::Tell => tells as f64 / client.tells(tells).await? / 1e3,
            WireCase::Bulk | WireCase::SameHost => nbytes as f64 / client.fetch(nbytes).await? / 1e9,
            WireCase::BusyAsk => client.busy_ask(asks / 10, nbytes).await? * 1e6,
        })
    };
    // A warm-up run opens the connections.
    tokio::time::timeout(plan.timeout(), run_once()).await.context("the first run did not finish in time")??;
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    while repeat.should_continue() {
        repeat.add(tokio::time::timeout(plan.timeout(), run_once()).await.context("a run did not finish in time")??);
    }
    Ok(repeat.finish())
}

fn raw_asks(plan: &BenchPlan) -> anyhow::Result<Measurements> {
    let raw = RawTcp::start()?;
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    while repeat.should_continue() {
        repeat.add(raw.ping_pong(Cores::Two, ASKS / QUICK_DIVISOR)?.context("two cores are needed")? * 1e6);
    }
    Ok(repeat.finish())
}

fn raw_blocks(plan: &BenchPlan, nbytes: usize) -> anyhow::Result<Measurements> {
    let raw = RawTcp::start()?;
    let (mut stream, mut buffer) = (raw.stream()?, vec![0; nbytes]);
    raw_tcp::receive(&mut stream, &mut buffer)?;
    let mut repeat = Repeat::start(plan.runs, plan.budget());
    while repeat.should_continue() {
        repeat.add(nbytes as f64 / raw_tcp::receive(&mut stream, &mut buffer)? / 1e9);
    }
    Ok(repeat.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn every_case_is_answered_by_another_node() {
        const LENGTH: usize = 1 << 20;
        let secret = ClusterSecret::generate();
        let (server, mut events) = start(secret.clone(), MeshLimits::default(), block(LENGTH).unwrap()).await.unwrap();
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                if let MeshEvent::Link { link, hello } = event {
                    tokio::spawn(serve_link(link, hello));
                }
            }
        });
        let client =
            WireClient::join(&secret, &server.listen_addrs()[0].to_string(), MeshLimits::default()).await.unwrap();
        assert_eq!(client.asks(5).await.unwrap().len(), 5);
        client.tells(5).await.unwrap();
        client.fetch(LENGTH).await.unwrap();
        client.busy_ask(5, LENGTH).await.unwrap();
    }
}

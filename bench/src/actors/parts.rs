//! The benchmark actor, its host process, and the timing loops.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use actix::{Actor, Arbiter, Handler, Message};
use anyhow::{Context, anyhow, ensure};
use serde::{Deserialize, Serialize};
use starling::mesh::parse_addr;
use starling::{ClusterSecret, Node, NodeConfig, NodeRole, RemoteAddr, RemoteMessage};

use crate::measure::{Measurements, Repeat, median};
use crate::raw_tcp::pin;

use super::ActorCase;

/// The capacity of the actor's mailbox. With actix's default of 16, an actor that only counts would be slower than its
/// sender.
const MAILBOX: usize = 4096;
const NAME: &str = "counter";

/// An actor that echoes or counts messages.
pub(super) struct EchoCounter {
    count: u64,
    sum: u64,
}

impl EchoCounter {
    pub(super) fn new() -> EchoCounter {
        EchoCounter { count: 0, sum: 0 }
    }
}

impl Actor for EchoCounter {
    type Context = actix::Context<EchoCounter>;

    fn started(&mut self, context: &mut actix::Context<EchoCounter>) {
        context.set_mailbox_capacity(MAILBOX);
    }
}

/// 64 bytes, which the actor returns.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Ping")]
#[remote(EchoCounter)]
pub(super) struct Ping([u8; 32], [u8; 32]);

impl Ping {
    pub(super) fn new(number: u64) -> Ping {
        Ping([number as u8; 32], [7; 32])
    }
}

/// 64 bytes, which the actor counts.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "()")]
#[remote(EchoCounter)]
pub(super) struct CountedBlock([u8; 32], [u8; 32]);

impl CountedBlock {
    pub(super) fn new(number: u64) -> CountedBlock {
        CountedBlock([number as u8; 32], [7; 32])
    }
}

/// Requests the number of counted messages and the sum of their first bytes, and resets both.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "(u64, u64)")]
#[remote(EchoCounter)]
pub(super) struct HowMany;

impl actix::dev::MessageResponse<EchoCounter, Ping> for Ping {
    fn handle(self, _: &mut actix::Context<EchoCounter>, tx: Option<actix::dev::OneshotSender<Ping>>) {
        if let Some(tx) = tx {
            // The sender may be gone.
            let _ = tx.send(self);
        }
    }
}

impl Handler<Ping> for EchoCounter {
    type Result = Ping;

    fn handle(&mut self, ping: Ping, _: &mut Self::Context) -> Ping {
        ping
    }
}

impl Handler<CountedBlock> for EchoCounter {
    type Result = ();

    fn handle(&mut self, CountedBlock(bytes, _): CountedBlock, _: &mut Self::Context) {
        self.count += 1;
        self.sum += u64::from(bytes[0]);
    }
}

impl Handler<HowMany> for EchoCounter {
    type Result = actix::MessageResult<HowMany>;

    fn handle(&mut self, _: HowMany, _: &mut Self::Context) -> Self::Result {
        actix::MessageResult((std::mem::take(&mut self.count), std::mem::take(&mut self.sum)))
    }
}

/// Starts a node on the current runtime.
pub(super) async fn start_node(role: NodeRole, join: Option<&str>, secret: ClusterSecret) -> anyhow::Result<Node> {
    let config = NodeConfig {
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0")?],
        join: join.map(parse_addr).transpose()?.into_iter().collect(),
        secret: Some(secret),
        ..NodeConfig::new(role)
    };
    Ok(Node::start(config).await?)
}

/// Runs the host process: a single-threaded node with the actor, until the parent process exits. `ready` receives the
/// node's address.
pub(super) fn host(secret: ClusterSecret, ready: impl FnOnce(String)) -> anyhow::Result<()> {
    actix::System::new().block_on(async {
        let node = start_node(NodeRole::Service, None, secret).await?;
        node.register(NAME, EchoCounter::new().start()).await?;
        let addr = node.listen_addrs().first().context("the node has no listen address")?.to_string();
        ready(addr);
        node.stopped().await;
        Ok(())
    })
}

/// The number of messages and runs, and their time limits.
#[derive(Clone, Copy)]
pub(super) struct ActorLoad {
    pub(super) asks: u32,
    pub(super) tells: u64,
    pub(super) runs: u32,
    /// The time for all runs of a case.
    pub(super) budget: Duration,
    /// The timeout of one run.
    pub(super) timeout: Duration,
}

/// Measures these cases from a node on this thread against the host at `addr`: an ask in seconds, tells in messages per
/// second. The actor of [`ActorCase::TellLocal`] runs on another thread, which is pinned to `core`.
pub(super) fn measure(
    addr: &str,
    secret: ClusterSecret,
    cases: &[ActorCase],
    load: ActorLoad,
    core: Option<usize>,
) -> anyhow::Result<Vec<(ActorCase, anyhow::Result<Measurements>)>> {
    actix::System::new().block_on(async {
        let node = start_node(NodeRole::Service, Some(addr), secret).await?;
        let mut results = Vec::new();
        for &case in cases {
            let counter = match case {
                ActorCase::TellLocal => start_local_actor(&node, core).await,
                ActorCase::Ask | ActorCase::TellRemote => Ok(node.lookup::<EchoCounter>(NAME).await?),
            };
            let measured = match counter {
                Ok(counter) => repeat_case(case, &counter, load).await,
                Err(error) => Err(error),
            };
            results.push((case, measured));
        }
        node.shutdown().await;
        Ok(results)
    })
}

/// Starts the actor on another thread of this process.
async fn start_local_actor(node: &Node, core: Option<usize>) -> anyhow::Result<RemoteAddr<EchoCounter>> {
    let arbiter = Arbiter::new();
    if let Some(core) = core {
        let (pinned, done) = tokio::sync::oneshot::channel();
        // The thread was started by a pinned thread, and inherits its core until it is pinned itself.
        arbiter.spawn_fn(move || drop(pinned.send(pin(core))));
        done.await.context("the actor's thread has ended")??;
    }
    let counter = EchoCounter::start_in_arbiter(&arbiter.handle(), |_| EchoCounter::new());
    Ok(node.register("here", counter).await?)
}

async fn repeat_case(
    case: ActorCase,
    counter: &RemoteAddr<EchoCounter>,
    load: ActorLoad,
) -> anyhow::Result<Measurements> {
    let mut repeat = Repeat::start(load.runs, load.budget);
    while repeat.should_continue() {
        let run = async {
            match case {
                ActorCase::Ask => median_ask(counter, load.asks).await,
                ActorCase::TellRemote | ActorCase::TellLocal => tell_rate(counter, load.tells).await,
            }
        };
        let value = tokio::time::timeout(load.timeout, run).await;
        repeat.add(value.with_context(|| format!("a run did not finish within {} s", load.timeout.as_secs()))??);
    }
    Ok(repeat.finish())
}

async fn median_ask(counter: &RemoteAddr<EchoCounter>, asks: u32) -> anyhow::Result<f64> {
    let mut seconds = Vec::with_capacity(asks as usize);
    // The first tenth is a warm-up: it opens the link and fills the caches.
    for number in 0..asks + asks / 10 {
        let ping = Ping::new(number.into());
        let started = Instant::now();
        let pong = counter.send(ping).await?;
        if number >= asks / 10 {
            seconds.push(started.elapsed().as_secs_f64());
        }
        ensure!(pong == ping, "the answer differs from the message");
    }
    median(&seconds).context("no request was sent")
}

async fn tell_rate(counter: &RemoteAddr<EchoCounter>, tells: u64) -> anyhow::Result<f64> {
    counter.send(HowMany).await?;
    let started = Instant::now();
    for number in 0..tells {
        counter.tell(CountedBlock::new(number)).await?;
    }
    counter.flush().await?;
    let seconds = started.elapsed().as_secs_f64();
    let expected = (tells, (0..tells).map(|number| u64::from(number as u8)).sum());
    let counted = counter.send(HowMany).deadline(Duration::from_secs(60)).await?;
    ensure!(counted == expected, "the count is {counted:?} instead of {expected:?}");
    Ok(tells as f64 / seconds)
}

/// Runs `work` on a thread of its own, which is pinned to `core`, and returns the result.
pub(super) fn on_thread<T: Send + 'static>(
    core: Option<usize>,
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let (done, result) = mpsc::sync_channel(1);
    let thread = std::thread::spawn(move || {
        let pinned = core.map_or(Ok(()), pin);
        // The receiver below waits for this.
        let _ = done.send(pinned.map_err(anyhow::Error::from).and_then(|()| work()));
    });
    let result = result.recv().map_err(|_| anyhow!("the measuring thread panicked"));
    // The channel has reported a panic already.
    let _ = thread.join();
    result?
}

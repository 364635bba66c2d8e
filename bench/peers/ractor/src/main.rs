//! The actor benchmark on ractor and ractor_cluster: two nodes over an unencrypted TCP connection.

#[path = "../../actors.rs"]
mod actors;

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use actors::{CROWD_ACTORS, Counted, LocalMember, Member, Remote, first_byte, start_crowd};
use anyhow::Context;
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, call_t, pg};
use ractor_cluster::{
    BytesConvertable, NetworkStream, NodeServer, NodeServerMessage, RactorClusterMessage, client_connect,
};
use tokio::net::TcpListener;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const GROUP: &str = "counters";
const CROWD_GROUP: &str = "crowd";
/// The number of messages sent before yielding to other tasks. ractor's mailboxes are unbounded.
const YIELD_INTERVAL: u64 = 256;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const CALL_TIMEOUT_MS: u64 = 60_000;
const NOTE: &str = "not encrypted, mailboxes without bound";

#[derive(Clone, Copy, PartialEq)]
struct Block([u8; 64]);

impl Block {
    fn new(number: u64) -> Block {
        let mut block = [7; 64];
        block[..32].fill(first_byte(number));
        Block(block)
    }
}

impl BytesConvertable for Block {
    fn into_bytes(self) -> Vec<u8> {
        self.0.to_vec()
    }

    fn from_bytes(bytes: Vec<u8>) -> Block {
        // A message of the wrong size becomes a block of zeros, which fails the check of the sum.
        Block(bytes.try_into().unwrap_or([0; 64]))
    }
}

#[derive(RactorClusterMessage)]
enum Message {
    #[rpc]
    Ping(Block, RpcReplyPort<Block>),
    Increment(Block),
    #[rpc]
    TakeTotals(RpcReplyPort<Vec<u64>>),
    /// Starts a crowd, whose actors join [`CROWD_GROUP`].
    StartCrowd,
}

struct Counter;

impl Actor for Counter {
    type Msg = Message;
    type State = Counted;
    type Arguments = ();

    async fn pre_start(&self, _: ActorRef<Message>, (): ()) -> Result<Counted, ActorProcessingErr> {
        Ok((0, 0))
    }

    async fn handle(
        &self,
        _: ActorRef<Message>,
        message: Message,
        (count, sum): &mut Counted,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Ping(block, reply) => reply.send(block)?,
            Message::Increment(Block(bytes)) => {
                *count += 1;
                *sum += u64::from(bytes[0]);
            }
            Message::TakeTotals(reply) => reply.send(vec![std::mem::take(count), std::mem::take(sum)])?,
            Message::StartCrowd => drop(tokio::spawn(host_crowd())),
        }
        Ok(())
    }
}

/// The future is boxed, since its type would otherwise depend on that of the handler that starts it.
fn host_crowd() -> std::pin::Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>> {
    Box::pin(async {
        let crowd = start_crowd::<ActorRef<Message>>("room").await?;
        pg::join(CROWD_GROUP.into(), crowd.iter().map(|member| member.get_cell()).collect());
        Ok(())
    })
}

impl Member for ActorRef<Message> {
    async fn ask(&self, number: u64) -> anyhow::Result<bool> {
        let block = Block::new(number);
        Ok(call_t!(self, Message::Ping, CALL_TIMEOUT_MS, block)? == block)
    }
}

impl LocalMember for ActorRef<Message> {
    async fn start(name: String) -> anyhow::Result<ActorRef<Message>> {
        Ok(Actor::spawn(Some(name), Counter, ()).await?.0)
    }

    async fn tell(&self, number: u64) -> anyhow::Result<()> {
        self.cast(Message::Increment(Block::new(number)))?;
        // A cast never yields by itself.
        tokio::task::coop::consume_budget().await;
        Ok(())
    }

    async fn take_totals(&self) -> anyhow::Result<Counted> {
        let counted = call_t!(self, Message::TakeTotals, CALL_TIMEOUT_MS)?;
        Ok((*counted.first().context("nothing was counted")?, *counted.get(1).context("no sum was counted")?))
    }
}

async fn node(name: &str) -> anyhow::Result<ActorRef<NodeServerMessage>> {
    let server = NodeServer::new(0, "bench".into(), name.into(), "localhost".into(), None, None)
        .with_listen_addr(IpAddr::V4(Ipv4Addr::LOCALHOST));
    Ok(Actor::spawn(None, server, ()).await?.0)
}

async fn host(report_address: fn(&str)) -> anyhow::Result<()> {
    let node = node("host").await?;
    let (counter, _) = Actor::spawn(None, Counter, ()).await?;
    pg::join(GROUP.into(), vec![counter.get_cell()]);
    // The node does not report the port on which it listens, so connections are accepted here and handed to it.
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    report_address(&listener.local_addr()?.to_string());
    loop {
        let (stream, peer_addr) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let local_addr = stream.local_addr()?;
        let stream = Box::new(NetworkStream::Raw { peer_addr, local_addr, stream });
        node.cast(NodeServerMessage::ConnectionOpened { stream, is_server: true })?;
    }
}

struct RemoteCounter {
    counter: ActorRef<Message>,
    _node: ActorRef<NodeServerMessage>,
}

impl Remote for RemoteCounter {
    type Member = ActorRef<Message>;

    async fn crowd(&self) -> anyhow::Result<Vec<ActorRef<Message>>> {
        self.counter.cast(Message::StartCrowd)?;
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        loop {
            let members = pg::get_members(&CROWD_GROUP.into());
            if members.len() as u64 == CROWD_ACTORS {
                return Ok(members.into_iter().map(ActorRef::from).collect());
            }
            anyhow::ensure!(Instant::now() < deadline, "{} actors of the other node's crowd appeared", members.len());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn connect(address: &str) -> anyhow::Result<RemoteCounter> {
        let node = node("driver").await?;
        client_connect(&node, address).await?;
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        loop {
            if let Some(counter) = pg::get_members(&GROUP.into()).into_iter().next() {
                return Ok(RemoteCounter { counter: counter.into(), _node: node });
            }
            anyhow::ensure!(Instant::now() < deadline, "the other node's actor did not appear");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn ask(&self, number: u64) -> anyhow::Result<bool> {
        self.counter.ask(number).await
    }

    async fn tell(&self, tells: u64) -> anyhow::Result<Counted> {
        tell(&self.counter, tells).await
    }
}

async fn tell(counter: &ActorRef<Message>, tells: u64) -> anyhow::Result<Counted> {
    for number in 0..tells {
        counter.cast(Message::Increment(Block::new(number)))?;
        if number % YIELD_INTERVAL == YIELD_INTERVAL - 1 {
            tokio::task::yield_now().await;
        }
    }
    counter.take_totals().await
}

async fn local(tells: u64) -> anyhow::Result<(Duration, Counted)> {
    let (counter, _) = Actor::spawn(None, Counter, ()).await?;
    let started = Instant::now();
    let counted = tell(&counter, tells).await?;
    let took = started.elapsed();
    counter.stop(None);
    Ok((took, counted))
}

fn main() -> anyhow::Result<()> {
    actors::main::<RemoteCounter, ActorRef<Message>>(host, local, NOTE)
}

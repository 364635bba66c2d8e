//! The driver of `bench actors` for ractor_cluster: two nodes over an unencrypted TCP connection.
//!
//! ractor's names are local, but its groups are copied to all nodes. Each actor is therefore the only member of a group.

#[expect(dead_code, reason = "each driver runs only some of the patterns")]
#[path = "../../../src/actors/patterns/mod.rs"]
mod patterns;

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, anyhow, bail};
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, pg};
use ractor_cluster::{NetworkStream, NodeServer, NodeServerMessage, RactorClusterMessage, client_connect};
use tokio::net::TcpListener;

use patterns::remote::{self, Address, Connection, Sink};
use patterns::{Assignment, actor_name, or_exit, serve_as_host};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    patterns::run_driver(&std::env::args().nth(1).unwrap_or_default(), async |assignment| match assignment {
        Assignment::Host { actors } => host(actors).await,
        Assignment::Remote { load, host } => remote::serve(connect(&host).await?, load).await,
        _ => bail!("this program has no driver for {assignment:?}"),
    })
}

#[derive(RactorClusterMessage)]
enum RemoteMessage {
    #[rpc]
    Ask(Vec<u8>, RpcReplyPort<u64>),
    Tell(Vec<u8>),
}

struct SinkActor;

impl Actor for SinkActor {
    type Msg = RemoteMessage;
    type State = Sink;
    type Arguments = Sink;

    async fn pre_start(&self, _: ActorRef<RemoteMessage>, sink: Sink) -> Result<Sink, ActorProcessingErr> {
        Ok(sink)
    }

    async fn handle(
        &self,
        _: ActorRef<RemoteMessage>,
        message: RemoteMessage,
        sink: &mut Sink,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            RemoteMessage::Ask(payload, reply) => reply.send(sink.answer(&payload))?,
            RemoteMessage::Tell(payload) => sink.receive(&payload),
        }
        Ok(())
    }
}

impl Address for ActorRef<RemoteMessage> {
    async fn ask(&self, payload: Vec<u8>) -> anyhow::Result<u64> {
        let outcome = self.call(|reply| RemoteMessage::Ask(payload, reply), None).await?;
        outcome.success_or_else(|| anyhow!("the actor has not answered"))
    }

    async fn tell(&self, payload: Vec<u8>) -> anyhow::Result<()> {
        Ok(self.cast(RemoteMessage::Tell(payload))?)
    }
}

struct CallingNode {
    _node: ActorRef<NodeServerMessage>,
}

impl Connection for CallingNode {
    type Address = ActorRef<RemoteMessage>;

    async fn find(&self, name: &str) -> anyhow::Result<Self::Address> {
        Ok(pg::get_members(&name.to_owned()).pop().context("the actor's group is empty")?.into())
    }
}

async fn connect(host: &str) -> anyhow::Result<CallingNode> {
    let node = start_node("caller").await?;
    client_connect(&node, host).await?;
    Ok(CallingNode { _node: node })
}

async fn host(actors: usize) -> anyhow::Result<()> {
    let node = start_node("host").await?;
    for number in 0..actors {
        let (actor, _) = Actor::spawn(None, SinkActor, Sink::new(number)).await?;
        pg::join(actor_name(number), vec![actor.get_cell()]);
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move { or_exit(accept_connections(listener, node).await) });
    serve_as_host(address.to_string())
}

async fn start_node(name: &str) -> anyhow::Result<ActorRef<NodeServerMessage>> {
    let server = NodeServer::new(0, "bench".into(), name.into(), "localhost".into(), None, None)
        .with_listen_addr(IpAddr::V4(Ipv4Addr::LOCALHOST));
    Ok(Actor::spawn(None, server, ()).await?.0)
}

/// The node does not report the port on which it listens, so connections are accepted here and handed to it.
async fn accept_connections(listener: TcpListener, node: ActorRef<NodeServerMessage>) -> anyhow::Result<()> {
    loop {
        let (stream, peer_addr) = listener.accept().await?;
        stream.set_nodelay(true)?;
        let local_addr = stream.local_addr()?;
        let stream = Box::new(NetworkStream::Raw { peer_addr, local_addr, stream });
        node.cast(NodeServerMessage::ConnectionOpened { stream, is_server: true })?;
    }
}

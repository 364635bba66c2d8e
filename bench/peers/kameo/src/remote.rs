//! The driver of `bench actors` for kameo between two processes: two libp2p swarms over TCP, Noise and yamux, with one
//! request per message.

#[expect(dead_code, reason = "each driver runs only some of the patterns")]
#[path = "../../../src/actors/patterns/mod.rs"]
mod patterns;

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use kameo::prelude::*;
use libp2p::futures::StreamExt;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::SwarmEvent;
use libp2p::{Multiaddr, Swarm, SwarmBuilder, noise, tcp, yamux};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use patterns::remote::{Address, Connection, Sink};
use patterns::{Assignment, MAILBOX_CAPACITY, actor_name, retry, serve_as_host};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const DIRECTORY_NAME: &str = "directory";
/// Bounds the remote messages in flight. kameo drops messages beyond 100.
static IN_FLIGHT: Semaphore = Semaphore::const_new(64);

fn main() {
    patterns::run_driver(&std::env::args().nth(1).unwrap_or_default(), async |assignment| match assignment {
        Assignment::Host { actors } => host(actors).await,
        Assignment::Remote { load, host } => patterns::remote::serve(connect(&host).await?, load).await,
        _ => bail!("this program has no driver for {assignment:?}"),
    })
}

#[derive(Actor, RemoteActor)]
struct SinkActor(Sink);

#[derive(Serialize, Deserialize)]
struct AskPayload(Vec<u8>);

#[remote_message]
impl Message<AskPayload> for SinkActor {
    type Reply = u64;

    async fn handle(&mut self, AskPayload(payload): AskPayload, _: &mut Context<Self, u64>) -> u64 {
        self.0.answer(&payload)
    }
}

#[derive(Serialize, Deserialize)]
struct TellPayload(Vec<u8>);

#[remote_message]
impl Message<TellPayload> for SinkActor {
    type Reply = ();

    async fn handle(&mut self, TellPayload(payload): TellPayload, _: &mut Context<Self, ()>) {
        self.0.receive(&payload);
    }
}

impl Address for RemoteActorRef<SinkActor> {
    async fn ask(&self, payload: Vec<u8>) -> anyhow::Result<u64> {
        let _permit = IN_FLIGHT.acquire().await?;
        Ok(RemoteActorRef::ask(self, &AskPayload(payload)).send().await?)
    }

    async fn tell(&self, payload: Vec<u8>) -> anyhow::Result<()> {
        let _permit = IN_FLIGHT.acquire().await?;
        Ok(RemoteActorRef::tell(self, &TellPayload(payload)).send_ack().await?)
    }
}

/// Has the host's actors by their numbers, since kameo's registry holds only about a thousand names.
#[derive(Actor, RemoteActor)]
struct Directory(Vec<ActorRef<SinkActor>>);

#[derive(Serialize, Deserialize)]
struct ListActors;

#[remote_message]
impl Message<ListActors> for Directory {
    type Reply = Vec<RemoteActorRef<SinkActor>>;

    async fn handle(&mut self, _: ListActors, _: &mut Context<Self, Self::Reply>) -> Self::Reply {
        let mut addresses = Vec::new();
        for actor in &self.0 {
            addresses.push(actor.into_remote_ref().await);
        }
        addresses
    }
}

/// The host's actors by their names.
struct HostedActors(HashMap<String, RemoteActorRef<SinkActor>>);

impl Connection for HostedActors {
    type Address = RemoteActorRef<SinkActor>;

    async fn find(&self, name: &str) -> anyhow::Result<Self::Address> {
        self.0.get(name).cloned().context("the host has no such actor")
    }
}

fn new_swarm() -> anyhow::Result<Swarm<remote::Behaviour>> {
    let swarm = SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(tcp::Config::default().nodelay(true), noise::Config::new, yamux::Config::default)?
        .with_behaviour(|key| remote::Behaviour::new(key.public().to_peer_id(), remote::messaging::Config::default()))?
        .with_swarm_config(|config| config.with_idle_connection_timeout(Duration::from_secs(3600)))
        .build();
    swarm.behaviour().try_init_global().map_err(|error| anyhow!("{error}"))?;
    Ok(swarm)
}

async fn host(actors: usize) -> anyhow::Result<()> {
    let mut swarm = new_swarm()?;
    swarm.listen_on("/ip4/127.0.0.1/tcp/0".parse()?)?;
    let address = loop {
        if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await {
            break address.with(Protocol::P2p(*swarm.local_peer_id()));
        }
    };
    tokio::spawn(swarm.for_each(async |_| {}));
    let start =
        |number| SinkActor::spawn_with_mailbox(SinkActor(Sink::new(number)), mailbox::bounded(MAILBOX_CAPACITY));
    let directory = Directory::spawn(Directory((0..actors).map(start).collect()));
    directory.register(DIRECTORY_NAME).await?;
    serve_as_host(address.to_string())
}

async fn connect(host: &str) -> anyhow::Result<HostedActors> {
    let mut swarm = new_swarm()?;
    let address: Multiaddr = host.parse()?;
    let Some(Protocol::P2p(peer)) = address.iter().last() else { bail!("the host's address names no peer") };
    // Without this address the registry does not query the peer.
    swarm.add_peer_address(peer, address.clone());
    swarm.dial(address)?;
    tokio::spawn(swarm.for_each(async |_| {}));
    let lookup = async || RemoteActorRef::<Directory>::lookup(DIRECTORY_NAME).await?.context("the host is not known");
    let actors = retry(lookup).await?.ask(&ListActors).send().await?;
    Ok(HostedActors((0..).map(actor_name).zip(actors).collect()))
}

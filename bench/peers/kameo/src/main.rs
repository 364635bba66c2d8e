//! The actor benchmark on kameo: two libp2p swarms over TCP, Noise and yamux, with one request per message.

#[path = "../../actors.rs"]
mod actors;

use std::time::{Duration, Instant};

use actors::{Counted, LocalMember, Member, Remote, first_byte, start_crowd};
use anyhow::{anyhow, bail, ensure};
use kameo::prelude::*;
use libp2p::futures::StreamExt;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::SwarmEvent;
use libp2p::{Multiaddr, Swarm, SwarmBuilder, noise, tcp, yamux};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const NAME: &str = "counter";
/// The maximum number of unacknowledged tells. kameo drops messages beyond 100.
const IN_FLIGHT: u64 = 64;
/// The capacity of the actor's mailbox, the same as in the measurement of Starling.
const MAILBOX_CAPACITY: usize = 4096;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const NOTE: &str = "a remote tell is one with a receipt; 64 remote messages at once";

#[derive(Actor, RemoteActor, Default)]
struct Counter {
    count: u64,
    sum: u64,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Ping([u8; 32], [u8; 32]);

#[derive(Serialize, Deserialize)]
struct Increment([u8; 32], [u8; 32]);

#[derive(Serialize, Deserialize)]
struct TakeTotals;

#[remote_message]
impl Message<Ping> for Counter {
    type Reply = Result<Ping, String>;

    async fn handle(&mut self, ping: Ping, _: &mut Context<Self, Self::Reply>) -> Self::Reply {
        Ok(ping)
    }
}

#[remote_message]
impl Message<Increment> for Counter {
    type Reply = ();

    async fn handle(&mut self, Increment(bytes, _): Increment, _: &mut Context<Self, Self::Reply>) {
        self.count += 1;
        self.sum += u64::from(bytes[0]);
    }
}

#[remote_message]
impl Message<TakeTotals> for Counter {
    type Reply = Result<Counted, String>;

    async fn handle(&mut self, _: TakeTotals, _: &mut Context<Self, Self::Reply>) -> Self::Reply {
        Ok((std::mem::take(&mut self.count), std::mem::take(&mut self.sum)))
    }
}

/// Starts a crowd, and returns its addresses. kameo's registry holds about a thousand names.
#[derive(Serialize, Deserialize)]
struct StartCrowd;

#[remote_message]
impl Message<StartCrowd> for Counter {
    type Reply = Result<Vec<RemoteActorRef<Counter>>, String>;

    async fn handle(&mut self, _: StartCrowd, _: &mut Context<Self, Self::Reply>) -> Self::Reply {
        let mut addresses = Vec::new();
        for member in start_crowd::<ActorRef<Counter>>("room").await.map_err(|error| error.to_string())? {
            addresses.push(member.into_remote_ref().await);
            // The actor lives as long as the process.
            std::mem::forget(member);
        }
        Ok(addresses)
    }
}

impl Member for RemoteActorRef<Counter> {
    async fn ask(&self, number: u64) -> anyhow::Result<bool> {
        static ASKS: Semaphore = Semaphore::const_new(IN_FLIGHT as usize);
        let _permit = ASKS.acquire().await?;
        let ping = Ping([first_byte(number); 32], [7; 32]);
        Ok(RemoteActorRef::ask(self, &ping).send().await? == ping)
    }
}

impl Member for ActorRef<Counter> {
    async fn ask(&self, number: u64) -> anyhow::Result<bool> {
        let ping = Ping([first_byte(number); 32], [7; 32]);
        Ok(ActorRef::ask(self, ping).send().await.map_err(|error| anyhow!("{error}"))? == ping)
    }
}

impl LocalMember for ActorRef<Counter> {
    async fn start(_: String) -> anyhow::Result<ActorRef<Counter>> {
        Ok(Counter::spawn_with_mailbox(Counter::default(), mailbox::bounded(MAILBOX_CAPACITY)))
    }

    async fn tell(&self, number: u64) -> anyhow::Result<()> {
        Ok(ActorRef::tell(self, increment(number)).send().await?)
    }

    async fn take_totals(&self) -> anyhow::Result<Counted> {
        ActorRef::ask(self, TakeTotals).send().await.map_err(|error| anyhow!("{error}"))
    }
}

fn increment(number: u64) -> Increment {
    Increment([first_byte(number); 32], [7; 32])
}

fn swarm() -> anyhow::Result<Swarm<remote::Behaviour>> {
    let swarm = SwarmBuilder::with_new_identity()
        .with_tokio()
        .with_tcp(tcp::Config::default().nodelay(true), noise::Config::new, yamux::Config::default)?
        .with_behaviour(|key| remote::Behaviour::new(key.public().to_peer_id(), remote::messaging::Config::default()))?
        .with_swarm_config(|config| config.with_idle_connection_timeout(Duration::from_secs(3600)))
        .build();
    swarm.behaviour().try_init_global().map_err(|error| anyhow!("{error}"))?;
    Ok(swarm)
}

async fn host(report_address: fn(&str)) -> anyhow::Result<()> {
    let mut swarm = swarm()?;
    swarm.listen_on("/ip4/127.0.0.1/tcp/0".parse()?)?;
    let (address_sender, address) = tokio::sync::oneshot::channel();
    let mut address_sender = Some(address_sender);
    let peer = *swarm.local_peer_id();
    let swarm_task = tokio::spawn(async move {
        loop {
            if let SwarmEvent::NewListenAddr { address, .. } = swarm.select_next_some().await
                && let Some(address_sender) = address_sender.take()
            {
                let _ = address_sender.send(address);
            }
        }
    });
    let address = address.await?;
    let counter = Counter::spawn_with_mailbox(Counter::default(), mailbox::bounded(MAILBOX_CAPACITY));
    counter.register(NAME).await?;
    report_address(&format!("{address}/p2p/{peer}"));
    swarm_task.await?
}

struct RemoteCounter(RemoteActorRef<Counter>);

impl Remote for RemoteCounter {
    type Member = RemoteActorRef<Counter>;

    async fn crowd(&self) -> anyhow::Result<Vec<RemoteActorRef<Counter>>> {
        Ok(self.0.ask(&StartCrowd).send().await?)
    }

    async fn connect(address: &str) -> anyhow::Result<RemoteCounter> {
        let mut swarm = swarm()?;
        let address: Multiaddr = address.parse()?;
        let Some(Protocol::P2p(peer)) = address.iter().last() else { bail!("the host's address names no peer") };
        // Without this address the registry does not query the peer.
        swarm.add_peer_address(peer, address.clone());
        swarm.dial(address)?;
        tokio::spawn(async move {
            loop {
                swarm.select_next_some().await;
            }
        });
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        loop {
            // An error may only mean that there is no connection yet.
            let found = RemoteActorRef::lookup(NAME).await;
            if let Ok(Some(counter)) = found {
                return Ok(RemoteCounter(counter));
            }
            ensure!(Instant::now() < deadline, "the other node's actor did not appear: {:?}", found.err());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn ask(&self, number: u64) -> anyhow::Result<bool> {
        let ping = Ping([first_byte(number); 32], [7; 32]);
        Ok(self.0.ask(&ping).send().await? == ping)
    }

    async fn tell(&self, tells: u64) -> anyhow::Result<Counted> {
        let mut lanes = JoinSet::new();
        for lane in 0..IN_FLIGHT {
            let counter = self.0.clone();
            lanes.spawn(async move {
                for number in (lane..tells).step_by(IN_FLIGHT as usize) {
                    counter.tell(&increment(number)).send_ack().await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(lane) = lanes.join_next().await {
            lane??;
        }
        Ok(self.0.ask(&TakeTotals).send().await?)
    }
}

async fn local(tells: u64) -> anyhow::Result<(Duration, Counted)> {
    let counter = Counter::spawn_with_mailbox(Counter::default(), mailbox::bounded(MAILBOX_CAPACITY));
    let started = Instant::now();
    for number in 0..tells {
        counter.tell(increment(number)).send().await?;
    }
    let counted = counter.ask(TakeTotals).send().await.map_err(|error| anyhow!("{error}"))?;
    Ok((started.elapsed(), counted))
}

fn main() -> anyhow::Result<()> {
    actors::main::<RemoteCounter, ActorRef<Counter>>(host, local, NOTE)
}

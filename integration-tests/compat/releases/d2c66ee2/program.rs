//! A user's program with values in the self-describing encoding and an actor that has failed permanently, written
//! against the release d2c66ee2.
//!
//! `released-values --role auto --data-dir D` is a node with these types. `released-values write ADDRESS` stores state
//! in a cluster of three such nodes. `released-values check ADDRESS` finds it again, in the same cluster or in one that
//! was started on copies of their directories.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde::{Deserialize, Serialize};
use starling::mesh::parse_addr;
use starling::{
    ActorEnv, BoxError, Cluster, ClusterSecret, Future, Node, NodeConfig, NodeRole, RemoteActor, RemoteError,
    RemoteMessage, Restart, Snapshot,
};

const SNAPSHOT_INTERVAL: Duration = Duration::from_millis(200);

/// Postcard cannot read this type, so its values are always encoded by name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "status")]
enum Invoice {
    Open { cents: u64 },
    Paid { reference: String },
}

fn paid() -> Invoice {
    Invoice::Paid { reference: "Zoë/東京".to_owned() }
}

#[starling::task]
fn add_fee(invoice: Invoice) -> Invoice {
    match invoice {
        Invoice::Open { cents } => Invoice::Open { cents: cents + 250 },
        paid => paid,
    }
}

/// The state of both actors.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Takings {
    total: u64,
    payments: u32,
}

#[derive(Serialize, Deserialize, actix::Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Till)]
enum Command {
    Pay(u64),
    Total,
    Panic,
}

impl Takings {
    fn handle(&mut self, command: Command) -> u64 {
        match command {
            Command::Pay(cents) => *self = Takings { total: self.total + cents, payments: self.payments + 1 },
            Command::Total => {}
            Command::Panic => panic!("the drawer is stuck"),
        }
        self.total
    }
}

/// An actor whose snapshots are encoded by position, with their layout.
struct Till(Takings);

impl actix::Actor for Till {
    type Context = actix::Context<Till>;
}

#[starling::actor(snapshot)]
impl RemoteActor for Till {
    type Args = ();

    fn create((): (), _: &ActorEnv) -> Result<Till, BoxError> {
        Ok(Till(Takings::default()))
    }
}

impl Snapshot for Till {
    type State = Takings;
    const EVERY: Duration = SNAPSHOT_INTERVAL;

    fn snapshot(&self) -> Takings {
        self.0.clone()
    }

    fn restore((): (), takings: Takings, _: &ActorEnv) -> Result<Till, BoxError> {
        Ok(Till(takings))
    }
}

impl actix::Handler<Command> for Till {
    type Result = u64;

    fn handle(&mut self, command: Command, _: &mut actix::Context<Till>) -> u64 {
        self.0.handle(command)
    }
}

/// An actor whose arguments and snapshots are encoded by name.
struct Shop(Takings);

impl actix::Actor for Shop {
    type Context = actix::Context<Shop>;
}

#[starling::actor(snapshot, threads = Shared)]
impl RemoteActor for Shop {
    type Args = Invoice;

    fn create(_: Invoice, _: &ActorEnv) -> Result<Shop, BoxError> {
        Ok(Shop(Takings::default()))
    }
}

impl Snapshot for Shop {
    type State = Takings;
    const EVERY: Duration = SNAPSHOT_INTERVAL;
    const IS_BY_NAME: bool = true;

    fn snapshot(&self) -> Takings {
        self.0.clone()
    }

    fn restore(deposit: Invoice, takings: Takings, _: &ActorEnv) -> Result<Shop, BoxError> {
        if deposit == paid() { Ok(Shop(takings)) } else { Err(format!("the argument is {deposit:?}").into()) }
    }
}

starling::accept!(Shop: Command);

impl actix::Handler<Command> for Shop {
    type Result = u64;

    fn handle(&mut self, command: Command, _: &mut actix::Context<Shop>) -> u64 {
        self.0.handle(command)
    }
}

/// Repeats `attempt` until it succeeds. Actors are unavailable until all voters have reported their snapshots.
async fn eventually<T>(attempt: impl AsyncFn() -> Result<T>) -> T {
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => eprintln!("{error}"),
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn ensure_till_has_failed(node: &Node) -> Result<()> {
    match async { node.lookup::<Till>("till").await?.send(Command::Total).await }.await {
        Err(error @ RemoteError::GivenUp { .. }) if error.to_string().contains("panicked") => Ok(()),
        Err(error) => bail!("the till has another error: {error}"),
        Ok(_) => bail!("the till has not failed"),
    }
}

async fn write(node: &Node, cluster: &Cluster) -> Result<()> {
    let shop = cluster.spawn::<Shop>("shop", paid()).await?;
    ensure!(shop.send(Command::Pay(42)).await? == 42);
    let no_failure = Restart::OnFailure { max: 0, within: Duration::from_secs(60) };
    let till = cluster.spawn::<Till>("till", ()).restart(no_failure).await?;
    ensure!(till.send(Command::Pay(70)).await? == 70);

    cluster.variable::<Invoice>("last-invoice").set(&paid()).await?;
    cluster.variable::<Takings>("yesterday").set(&Takings { total: 900, payments: 3 }).await?;
    cluster.publish("invoices", &[cluster.submit(add_fee::task(Invoice::Open { cents: 1000 }))]).await?;

    // No documented call says that a snapshot is stored.
    tokio::time::sleep(25 * SNAPSHOT_INTERVAL).await;
    ensure!(till.send(Command::Panic).await.is_err());
    eventually(async || ensure_till_has_failed(node).await).await;
    println!("written");
    Ok(())
}

async fn check(node: &Node, cluster: &Cluster) -> Result<()> {
    ensure!(cluster.variable::<Invoice>("last-invoice").get().await? == paid());
    ensure!(cluster.variable::<Takings>("yesterday").get().await?.total == 900);
    let invoices: Vec<Future<Invoice>> = cluster.data_set("invoices").await?;
    ensure!(invoices.len() == 1 && invoices[0].result().await? == Invoice::Open { cents: 1250 });

    let total = eventually(async || Ok(cluster.actor::<Shop>("shop").await?.send(Command::Total).await?)).await;
    ensure!(total == 42);

    eventually(async || ensure_till_has_failed(node).await).await;
    eventually(async || Ok(cluster.restore_actor("till").await?)).await;
    let total = eventually(async || Ok(cluster.actor::<Till>("till").await?.send(Command::Total).await?)).await;
    ensure!(total == 70);
    println!("all is there");
    Ok(())
}

#[tokio::main]
async fn run(step: &str, address: &str) -> Result<()> {
    let node = Node::start(NodeConfig {
        name: step.to_owned(),
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0")?],
        join: vec![parse_addr(address)?],
        secret: Some(ClusterSecret::find(None, None)?.0),
        ..NodeConfig::new(NodeRole::Service)
    })
    .await?;
    let cluster = node.cluster().await?;
    let work = async { if step == "write" { write(&node, &cluster).await } else { check(&node, &cluster).await } };
    tokio::time::timeout(Duration::from_secs(120), work).await??;
    node.shutdown().await;
    Ok(())
}

fn main() -> Result<ExitCode> {
    match &std::env::args().collect::<Vec<_>>()[1..] {
        [step, address] if step == "write" || step == "check" => run(step, address).map(|()| ExitCode::SUCCESS),
        _ => Ok(starling::main()),
    }
}

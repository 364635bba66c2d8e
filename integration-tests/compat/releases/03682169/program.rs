//! A user's program with entities and an actor with snapshots, written against the release 03682169. It must compile
//! and run, unchanged, with every later one.
//!
//! `released-entities --role auto --data-dir D` is a node with these types. `released-entities write ADDRESS` stores
//! state in a cluster of three such nodes. `released-entities check ADDRESS` finds it again, in the same cluster or in
//! one that was started on copies of their directories.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use starling::entities::{Context, Durable, Entity, Handler};
use starling::mesh::parse_addr;
use starling::remote::RemoteMessage;
use starling::{ActorEnv, BoxError, ClusterSecret, Node, NodeConfig, NodeRole, Placement, RemoteActor, Snapshot};

const ACCOUNTS: u64 = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Account {
    deposits: Vec<u64>,
    note: String,
    reminders_fired: u64,
}

impl Entity for Account {
    const NAME: &str = "account";
}

impl Durable for Account {
    const VERSION: u32 = 2;

    async fn remind(&mut self, name: &str, _: &mut Context<Account>) {
        self.note = name.to_owned();
        self.reminders_fired += 1;
    }
}

#[derive(Serialize, Deserialize)]
enum Request {
    Read,
    Deposit(u64),
    Note(String),
    Remind,
    Delete,
}

impl Handler<Request> for Account {
    type Reply = Account;

    async fn handle(&mut self, request: Request, context: &mut Context<Account>) -> Account {
        match request {
            Request::Read => {}
            Request::Deposit(cents) => self.deposits.push(cents),
            Request::Note(note) => self.note = note,
            Request::Remind => context.remind_every("interest", Duration::from_secs(1)).unwrap(),
            Request::Delete => context.delete(),
        }
        self.clone()
    }
}

starling::entity!(durable Account: Request);

struct Counter(u64);

impl actix::Actor for Counter {
    type Context = actix::Context<Counter>;
}

#[starling::actor(snapshot)]
impl RemoteActor for Counter {
    type Args = u64;

    fn create(from: u64, _: &ActorEnv) -> Result<Counter, BoxError> {
        Ok(Counter(from))
    }
}

impl Snapshot for Counter {
    type State = u64;
    const EVERY: Duration = Duration::from_millis(200);

    fn snapshot(&self) -> u64 {
        self.0
    }

    fn restore(_: u64, total: u64, _: &ActorEnv) -> Result<Counter, BoxError> {
        Ok(Counter(total))
    }
}

#[derive(Serialize, Deserialize, actix::Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Counter)]
struct Add(u64);

impl actix::Handler<Add> for Counter {
    type Result = u64;

    fn handle(&mut self, Add(n): Add, _: &mut actix::Context<Counter>) -> u64 {
        self.0 += n;
        self.0
    }
}

async fn ask(node: &Node, key: impl ToString, request: Request) -> Result<Account> {
    Ok(node.entity::<Account>(key.to_string()).send(request).await?)
}

async fn write(node: &Node) -> Result<()> {
    let cluster = node.cluster().await?;
    let hits = cluster.spawn::<Counter>("hits", 5).placement(Placement::Node("b".into())).await?;
    ensure!(hits.send(Add(37)).await? == 42);
    for key in 0..ACCOUNTS {
        ask(node, key, Request::Deposit(key)).await?;
    }
    ask(node, "closed", Request::Deposit(1)).await?;
    ask(node, "savings", Request::Remind).await?;
    update(node).await
}

/// Changes half of the accounts. Those of the stored cluster are in its table's file, and these changes in its log.
async fn update(node: &Node) -> Result<()> {
    if std::env::var_os("FLUSH_TABLE").is_some() {
        for round in 0..10 {
            ask(node, "large", Request::Note(round.to_string().repeat(900_000))).await?;
        }
        ask(node, "large", Request::Delete).await?;
        tokio::time::sleep(Duration::from_secs(15)).await;
    }
    for key in (0..ACCOUNTS).step_by(2) {
        ask(node, key, Request::Deposit(100)).await?;
    }
    ask(node, "closed", Request::Delete).await?;
    ask(node, "Zoë/東京", Request::Note("größer".into())).await?;
    println!("written");
    Ok(())
}

async fn check(node: &Node) -> Result<()> {
    for key in 0..ACCOUNTS {
        let expected = if key % 2 == 0 { vec![key, 100] } else { vec![key] };
        ensure!(ask(node, key, Request::Read).await?.deposits == expected);
    }
    ensure!(ask(node, "closed", Request::Read).await?.deposits.is_empty());
    ensure!(ask(node, "Zoë/東京", Request::Read).await?.note == "größer");

    let before = ask(node, "savings", Request::Read).await?.reminders_fired;
    while ask(node, "savings", Request::Read).await?.reminders_fired == before {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    ensure!(ask(node, "savings", Request::Read).await?.note == "interest");

    let mut rates = node.entities().topic::<f64>("rates").subscribe().await?;
    node.entities().topic::<f64>("rates").publish(&1.5).await?;
    ensure!(rates.recv().await? == 1.5);

    // The actor is unavailable until all voters have reported their snapshots.
    let cluster = node.cluster().await?;
    let total = loop {
        match async { anyhow::Ok(cluster.actor::<Counter>("hits").await?.send(Add(0)).await?) }.await {
            Ok(total) => break total,
            Err(error) => eprintln!("{error}"),
        }
        tokio::time::sleep(10 * POLL_INTERVAL).await;
    };
    ensure!(total == 42);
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
    let work = async { if step == "write" { write(&node).await } else { check(&node).await } };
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

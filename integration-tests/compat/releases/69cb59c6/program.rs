//! A user's program with posts between entities, written against the release 69cb59c6. It must compile and run,
//! unchanged, with every later one.
//!
//! `released-posts --role auto --data-dir D` is a node. `released-posts write ADDRESS` leaves a delivered post, two
//! undelivered ones and a dead letter in its cluster, and writes `entities.backup`. `released-posts check ADDRESS` has
//! them all delivered: in the same cluster, in one on copies of its directories, or in one restored from the backup.
//! All processes share their working directory.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use starling::entities::{Context, Durable, Entity, Handler, TestEntities};
use starling::mesh::parse_addr;
use starling::{ClusterSecret, MeshOptions, Node, NodeConfig, NodeRole};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Until this file exists, the wallet `slow` holds its credits, and the wallet `closed` refuses them.
const GATE: &str = "gate";

#[derive(Clone, Default, Serialize, Deserialize)]
struct Wallet {
    entries: Vec<i64>,
}

impl Entity for Wallet {
    const NAME: &str = "wallet";
}

impl Durable for Wallet {}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Payment {
    Read,
    Transfer { to: String, cents: i64 },
    Credit(i64),
}

impl Handler<Payment> for Wallet {
    type Reply = Vec<i64>;

    async fn handle(&mut self, payment: Payment, context: &mut Context<Wallet>) -> Vec<i64> {
        match payment {
            Payment::Read => {}
            Payment::Transfer { to, cents } => {
                context.post(&context.entity::<Wallet>(to), Payment::Credit(cents)).unwrap();
                self.entries.push(-cents);
                context.commit(self).await.unwrap();
            }
            Payment::Credit(cents) => {
                assert!(context.key() != "closed" || Path::new(GATE).exists(), "the wallet is closed");
                while context.key() == "slow" && !Path::new(GATE).exists() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                self.entries.push(cents);
            }
        }
        self.entries.clone()
    }
}

starling::entity!(durable Wallet: Payment);

fn transfer(to: &str, cents: i64) -> Payment {
    Payment::Transfer { to: to.to_owned(), cents }
}

async fn expect_entries(node: &Node, key: &str, expected: &[i64]) -> Result<()> {
    loop {
        let entries = node.entity::<Wallet>(key).send(Payment::Read).await?;
        ensure!(expected.starts_with(&entries), "{key} has {entries:?}");
        if entries == expected {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn write(node: &Node) -> Result<()> {
    let admin = node.entities().admin();
    let sender = node.entity::<Wallet>("sender");
    sender.send(transfer("open", 1)).await?;
    expect_entries(node, "open", &[1]).await?;
    sender.send(transfer("closed", 2)).await?;
    while admin.dead_letters().try_next().await?.is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    sender.send(transfer("slow", 3)).await?;
    sender.send(transfer("slow", 4)).await?;
    admin.backup("entities.backup").await?;
    println!("written");
    Ok(())
}

async fn check(node: &Node) -> Result<()> {
    expect_entries(node, "sender", &[-1, -2, -3, -4]).await?;
    std::fs::write(GATE, "")?;
    expect_entries(node, "slow", &[3, 4]).await?;
    expect_entries(node, "open", &[1]).await?;
    expect_entries(node, "closed", &[]).await?;

    let admin = node.entities().admin();
    let letters: Vec<_> = admin.dead_letters().try_collect().await?;
    ensure!(letters.len() == 1);
    let letter = &letters[0];
    ensure!(letter.type_name == "wallet" && letter.key == "closed");
    ensure!(letter.reason.contains("the wallet is closed"));
    ensure!(letter.message.as_ref().unwrap().decode::<Payment>().unwrap() == Payment::Credit(2));
    ensure!(admin.retry(&letter.id).await?);
    expect_entries(node, "closed", &[2]).await?;
    ensure!(admin.dead_letters().try_next().await?.is_none());

    let in_memory = TestEntities::start().await;
    in_memory.entity::<Wallet>("sender").send(transfer("open", 5)).await?;
    in_memory.settle().await;
    in_memory.reload();
    ensure!(in_memory.entity::<Wallet>("open").send(Payment::Read).await? == [5]);
    println!("all is there");
    Ok(())
}

#[tokio::main]
async fn run(step: &str, address: &str) -> Result<()> {
    let config = NodeConfig {
        name: step.to_owned(),
        listen: vec![parse_addr("/ip4/127.0.0.1/tcp/0")?],
        join: vec![parse_addr(address)?],
        secret: Some(ClusterSecret::find(None, None)?.0),
        ..NodeConfig::new(NodeRole::Service)
    };
    let node = Node::start_with(config, MeshOptions::default().host_entities(false)).await?;
    let work = async { if step == "write" { write(&node).await } else { check(&node).await } };
    tokio::time::timeout(Duration::from_secs(240), work).await??;
    node.shutdown().await;
    Ok(())
}

fn main() -> Result<ExitCode> {
    match &std::env::args().collect::<Vec<_>>()[1..] {
        [step, address] if step == "write" || step == "check" => run(step, address).map(|()| ExitCode::SUCCESS),
        _ => Ok(starling::main()),
    }
}

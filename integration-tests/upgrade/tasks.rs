//! A worker of this tree that has tasks of its own, and calls them: `upgrade-tasks NAME ADDRESS...`.
//!
//! Unlike `node`, it announces its build, which a leader of the previous release must never get to see. It computes in
//! rounds until the end of its input, and answers each line of the input with the number of rounds so far. It
//! answers the line `key` with the outcome of a call to an entity with an idempotency key, which needs protocol 16.

use std::io::Write;

use serde::{Deserialize, Serialize};
use starling::entities::{Context, Durable, Entity, Handler};
use starling::mesh::parse_addr;
use starling::prelude::task;
use starling::{Bag, BoxError, Cluster, ClusterSecret, Node, NodeConfig, NodeRole};
use tokio::sync::mpsc::{self, error::TryRecvError};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    cents: u64,
}

#[starling::task]
fn double(number: u64) -> u64 {
    2 * number
}

#[derive(Default, Serialize, Deserialize)]
struct Total {
    cents: u64,
}

impl Entity for Total {
    const NAME: &str = "total";
}

impl Durable for Total {}

impl Handler<Order> for Total {
    type Reply = u64;

    async fn handle(&mut self, order: Order, _: &mut Context<Total>) -> u64 {
        self.cents += order.cents;
        self.cents
    }
}

starling::entity!(durable Total: Order);

/// Runs the task alone and in batches, and then a bag, whose tasks without a closure may run on either release.
async fn compute_round(cluster: &Cluster) -> Result<(), BoxError> {
    let calls = || (0..8_u64).map(double::task);
    let doubled: Vec<u64> = (0..8).map(|number| 2 * number).collect();
    assert_eq!(cluster.gather(&cluster.map(calls())).await?, doubled);
    assert_eq!(cluster.gather(&cluster.map_batched(calls(), 2)).await?.concat(), doubled);

    let orders: Vec<Order> = (0..8).map(|cents| Order { cents }).collect();
    let bag = Bag::from_sequence(cluster, orders.clone(), 4)?;
    assert_eq!(bag.clone().map(task!(|order: Order| 2 * order.cents)).collect().await?, doubled);
    assert_eq!(cluster.gather(&bag.to_futures().await?).await?.concat(), orders);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let config = NodeConfig {
        name: std::env::args().nth(1).ok_or("the name is missing")?,
        listen: vec![parse_addr("127.0.0.1:0")?],
        join: std::env::args().skip(2).map(|address| parse_addr(&address)).collect::<Result<_, _>>()?,
        secret: Some(ClusterSecret::find(None, None)?.0),
        nthreads: 1,
        ..NodeConfig::new(NodeRole::Worker)
    };
    let node = Node::start(config).await?;
    let cluster = node.cluster().await?;
    let mut rounds = 0;
    writeln!(std::io::stdout(), "{rounds}")?;

    let (sender, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
    });
    loop {
        let line = lines.try_recv();
        compute_round(&cluster).await?;
        rounds += 1;
        match line {
            Ok(line) if line == "key" => {
                let sent = node.entity::<Total>("all").idempotency_key("k").send(Order { cents: 7 }).await;
                let outcome = sent.map_or_else(|error| error.to_string(), |cents| cents.to_string());
                writeln!(std::io::stdout(), "{}", serde_json::to_string(&outcome)?)?;
            }
            Ok(_) => writeln!(std::io::stdout(), "{rounds}")?,
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => break,
        }
    }
    writeln!(std::io::stdout(), "{rounds}")?;
    node.shutdown().await;
    Ok(())
}

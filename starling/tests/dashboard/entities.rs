//! A service for the browser test of the Entities page: `dashboard_entities ADDRESS`.
//!
//! It opens a change feed, and places three orders, of which one has a payment that becomes a dead letter. It consumes
//! the feed only after a line of input.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling::entities::{Context, Durable, Entity, EntityError, Handler};
use starling::mesh::parse_addr;
use starling::{BoxError, ClusterSecret, Node, NodeConfig, NodeRole};

#[derive(Default, Serialize, Deserialize)]
struct Order {
    cents: u64,
}

impl Entity for Order {
    const NAME: &str = "order";
}

impl Durable for Order {}

#[derive(Serialize, Deserialize)]
struct Charge(u64);

impl Handler<Charge> for Order {
    type Reply = Result<(), EntityError>;

    async fn handle(&mut self, charge: Charge, context: &mut Context<Order>) -> Self::Reply {
        self.cents = charge.0;
        let payment = context.entity::<Payment>(context.key());
        context.prepare_post(&payment, charge).retry_for(Duration::from_secs(1)).send()
    }
}

starling::entity!(durable Order: Charge);

#[derive(Default, Serialize, Deserialize)]
struct Payment {}

impl Entity for Payment {
    const NAME: &str = "payment";
}

impl Durable for Payment {}

impl Handler<Charge> for Payment {
    type Reply = Result<(), String>;

    async fn handle(&mut self, Charge(cents): Charge, _: &mut Context<Payment>) -> Self::Reply {
        if cents == 0 { Err("there is nothing to charge".to_owned()) } else { Ok(()) }
    }
}

starling::entity!(durable Payment: Charge);

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let config = NodeConfig {
        name: "shop".to_owned(),
        listen: vec![parse_addr("127.0.0.1:0")?],
        join: vec![parse_addr(&std::env::args().nth(1).ok_or("the address is missing")?)?],
        secret: Some(ClusterSecret::find(None, None)?.0),
        ..NodeConfig::new(NodeRole::Service)
    };
    let node = Node::start(config).await?;
    for cents in [0, 450, 900] {
        node.entity::<Order>(cents.to_string()).deadline(Duration::from_secs(100)).send(Charge(cents)).await??;
    }
    let mut feed = node.entities().changes::<Order>("report").await?;
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
    loop {
        feed.next().await?.ack().await?;
    }
}

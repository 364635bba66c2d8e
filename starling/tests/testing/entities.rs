//! Entities in a test cluster keep their state, and get the resources of their node's setup.

use serde::{Deserialize, Serialize};
use starling::entities::{Context, Durable, Entity, Handler};
use starling::testing::{NodeSetup, TestCluster};

use crate::program::eventually;

#[derive(Default, Serialize, Deserialize)]
struct Till(u64);

impl Entity for Till {
    const NAME: &str = "till";
}

impl Durable for Till {}

struct Price(u64);

/// Adds the price of so many items, and replies with the total.
#[derive(Serialize, Deserialize)]
struct Sell(u64);

impl Handler<Sell> for Till {
    type Reply = u64;

    async fn handle(&mut self, Sell(count): Sell, context: &mut Context<Till>) -> u64 {
        self.0 += count * context.resource::<Price>().unwrap().0;
        self.0
    }
}

starling::entity!(durable Till: Sell);

fn with_price(mut setup: NodeSetup, price: u64) -> NodeSetup {
    setup.options = setup.options.resource(Price(price));
    setup
}

async fn wait_for_total(cluster: &TestCluster, index: usize, total: u64) {
    eventually(async || cluster.node(index).entity::<Till>("front").send(Sell(0)).await.ok() == Some(total)).await;
}

#[tokio::test]
async fn an_entity_survives_an_isolated_leader_and_a_restart_of_all_nodes() {
    let mut cluster = TestCluster::start_with(3, |_, setup| with_price(setup, 5)).await.unwrap();
    assert_eq!(cluster.node(0).entity::<Till>("front").send(Sell(2)).await.unwrap(), 10);
    let _handles = [0, 1, 2].map(|index| cluster.node(index).handle());

    cluster.isolate(cluster.wait_for_leader().await.unwrap());
    let leader = cluster.wait_for_leader().await.unwrap();
    wait_for_total(&cluster, leader, 10).await;

    cluster.restart_all().await.unwrap();
    wait_for_total(&cluster, 0, 10).await;
}

#[tokio::test]
async fn a_restart_can_replace_a_resource() {
    let mut cluster = TestCluster::start_with(1, |_, setup| with_price(setup, 5)).await.unwrap();
    assert_eq!(cluster.node(0).entity::<Till>("front").send(Sell(1)).await.unwrap(), 5);
    cluster.restart_with(0, |setup| with_price(setup, 100)).await.unwrap();
    wait_for_total(&cluster, 0, 5).await;
    assert_eq!(cluster.node(0).entity::<Till>("front").send(Sell(1)).await.unwrap(), 105);
}

//! An entity that is slower than its senders.

use std::time::Duration;

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use starling_entities::embed::ServiceConfig;
use starling_entities::{Context, Durable, Entity, EntityError, Handler, Registered, TestEntities, entity};
use tokio::time::{Instant, sleep};

use crate::network::Node;

#[derive(Default, Serialize, Deserialize)]
struct Stock(usize);

impl Entity for Stock {
    const NAME: &str = "stock";
}

impl Durable for Stock {}

#[derive(Serialize, Deserialize)]
enum Command {
    /// Counts after this many milliseconds.
    Reserve(u64),
    Count,
    /// Tells an entity 1,500 reservations and flushes them. Answers with the number that was accepted.
    Flood(String),
    /// Lets another entity flood this one.
    InviteFlood(String),
    /// Tells this entity the next of this many steps.
    Chain(usize),
}

impl Handler<Command> for Stock {
    type Reply = usize;

    async fn handle(&mut self, command: Command, context: &mut Context<Stock>) -> usize {
        match command {
            Command::Reserve(ms) => {
                sleep(Duration::from_millis(ms)).await;
                self.0 += 1;
            }
            Command::Count | Command::Chain(0) => {}
            Command::Flood(key) => {
                let target = context.entity::<Stock>(key);
                for accepted in 0..1_500 {
                    if let Err(error) = target.tell(Command::Reserve(0)).await {
                        assert!(matches!(error, EntityError::Cycle(_)), "{error}");
                        assert!(matches!(target.flush().await, Err(EntityError::Cycle(_))));
                        return accepted;
                    }
                }
            }
            Command::InviteFlood(key) => {
                return context.entity::<Stock>(key).send(Command::Flood(context.key().to_owned())).await.unwrap();
            }
            Command::Chain(steps) => {
                self.0 += 1;
                context.entity::<Stock>(context.key()).tell(Command::Chain(steps - 1)).await.unwrap();
            }
        }
        self.0
    }
}

entity!(durable Stock: Command);

/// The leader, a host, and two nodes that only send.
async fn start_cluster() -> [Node; 4] {
    let leader = Node::leader().await;
    let caller = || ServiceConfig { is_host: false, ..ServiceConfig::new(vec![Stock::definition()]) };
    let host = leader.add_host::<Stock>(1).await;
    let (first, second) = (leader.add_node(2, 16, caller()).await, leader.add_node(3, 16, caller()).await);
    [leader, host, first, second]
}

#[tokio::test(start_paused = true)]
async fn a_hot_key_applies_only_the_calls_that_it_answers() {
    let [_leader, host, caller, _] = start_cluster().await;
    let stock = caller.entity::<Stock>("tea");
    let mut calls = Vec::new();
    for _ in 0..200 {
        calls.push(tokio::spawn(stock.clone().deadline(Duration::from_secs(2)).send(Command::Reserve(250))));
        sleep(Duration::from_millis(100)).await;
    }
    assert!(host.node_metrics()[0].queued_calls > 10);
    let (answered, refused): (Vec<_>, Vec<_>) = try_join_all(calls).await.unwrap().into_iter().partition(Result::is_ok);
    assert!(answered.len() >= 80 && refused.iter().all(|outcome| *outcome == Err(EntityError::Full)), "{refused:?}");
    assert_eq!(stock.send(Command::Count).await, Ok(answered.len()));
    let latency = &caller.node_metrics()[0].latency;
    assert_eq!((latency.count, latency.buckets.last().unwrap().1), (201, 201));
}

#[tokio::test(start_paused = true)]
async fn accepted_tells_wait_behind_those_of_another_node_for_longer_than_their_deadline() {
    let [_leader, _host, first, second] = start_cluster().await;
    let stocks = [first.entity::<Stock>("tea"), second.entity::<Stock>("tea")];
    for stock in &stocks {
        for _ in 0..100 {
            stock.tell(Command::Reserve(1_000)).await.unwrap();
        }
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(150)).await;
    first.reset_connections();
    second.reset_connections();
    try_join_all(stocks.iter().map(|stock| stock.flush())).await.unwrap();
    assert_eq!(stocks[0].send(Command::Count).await, Ok(200));
}

#[tokio::test(start_paused = true)]
async fn a_tell_to_a_stuck_entity_still_expires() {
    let entities = TestEntities::start().await;
    let stock = entities.entity::<Stock>("tea");
    stock.tell(Command::Reserve(3_600_000)).await.unwrap();
    stock.tell(Command::Reserve(0)).await.unwrap();
    let error = stock.flush().await.unwrap_err();
    assert!(matches!(&error, EntityError::Undelivered { count: 2, first } if first.contains("is stuck")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_tell_that_would_wait_in_a_cycle_fails_and_the_accepted_ones_are_applied() {
    let leader = Node::leader().await;
    let (first, _second) = (leader.add_host::<Stock>(1).await, leader.add_host::<Stock>(2).await);
    for number in 0..6 {
        let (key, started) = (format!("key {number}"), Instant::now());
        let command = if number == 0 { Command::Flood(key.clone()) } else { Command::InviteFlood(number.to_string()) };
        assert_eq!(first.entity::<Stock>(&key).send(command).await, Ok(1_024));
        assert!(started.elapsed() < Duration::from_secs(2), "the test's clock is paused");
        sleep(Duration::from_secs(5)).await;
        assert_eq!(first.entity::<Stock>(&key).send(Command::Count).await, Ok(1_024));
    }
}

#[tokio::test(start_paused = true)]
async fn tells_that_only_wait_for_their_commit_are_no_cycle() {
    let entities = TestEntities::start().await;
    let stock = entities.entity::<Stock>("tea");
    stock.send(Command::Chain(5_000)).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    assert_eq!(stock.send(Command::Count).await, Ok(5_000));
}

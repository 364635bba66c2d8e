//! Posts whose handlers fail or are slow, without a cluster.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::time::Duration;

use serde::{Deserialize, Serialize};
use starling_entities::{Context, Durable, Entity, Handler, TestEntities, entity};
use tokio::time::sleep;

/// The numbers that were charged.
#[derive(Default, Serialize, Deserialize)]
struct Till(Vec<u32>);

impl Entity for Till {
    const NAME: &str = "till";
    const HANDLER_TIMEOUT: Option<Duration> = Some(Duration::from_secs(1));
}

impl Durable for Till {}

/// A resource: whether charges fail.
struct Outage(bool);

/// What a charge does during an outage.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Reaction {
    Succeed,
    Delay,
    Panic,
    Hang,
    AskForRetry,
    ReturnError,
    CommitAndPanic,
}

#[derive(Serialize, Deserialize)]
struct Charge(u32, Reaction);

impl Handler<Charge> for Till {
    type Reply = Result<(), String>;

    async fn handle(&mut self, Charge(number, reaction): Charge, context: &mut Context<Till>) -> Self::Reply {
        self.0.push(number);
        match reaction {
            _ if !context.resource::<Outage>().unwrap().0 => {}
            Reaction::Succeed => {}
            Reaction::Delay => sleep(Duration::from_millis(300)).await,
            Reaction::Panic => panic!("the gateway is down"),
            Reaction::Hang => std::future::pending().await,
            Reaction::AskForRetry => _ = context.retry_post("the gateway is down"),
            Reaction::ReturnError => return Err("declined".to_owned()),
            Reaction::CommitAndPanic => {
                context.commit(self).await.unwrap();
                panic!("the gateway is down");
            }
        }
        Ok(())
    }
}

/// Posts charges to the till "main", and answers with the own ones.
impl Handler<Vec<Charge>> for Till {
    type Reply = Vec<u32>;

    async fn handle(&mut self, charges: Vec<Charge>, context: &mut Context<Till>) -> Vec<u32> {
        for charge in charges {
            context.post(&context.entity::<Till>("main"), charge).unwrap();
        }
        self.0.clone()
    }
}

entity!(durable Till: Charge, Vec<Charge>);

async fn start_outage() -> TestEntities {
    TestEntities::start().await.with_resource(Outage(true))
}

async fn post(entities: &TestEntities, sender: &str, numbers: impl IntoIterator<Item = u32>, reaction: Reaction) {
    let charges = Vec::from_iter(numbers.into_iter().map(|number| Charge(number, reaction)));
    entities.entity::<Till>(sender).send(charges).await.unwrap();
}

async fn charged(entities: &TestEntities) -> Vec<u32> {
    entities.entity::<Till>("main").send(Vec::new()).await.unwrap()
}

async fn count_dead_letters(entities: &TestEntities) -> u64 {
    entities.admin().overview().await.unwrap().dead_letters
}

#[tokio::test(start_paused = true)]
async fn a_post_outlasts_an_outage_and_only_its_sender_waits() {
    for reaction in [Reaction::Panic, Reaction::Hang, Reaction::AskForRetry, Reaction::ReturnError] {
        let entities = start_outage().await;
        post(&entities, "ada", [1], reaction).await;
        post(&entities, "ada", 2..70, Reaction::Succeed).await;
        post(&entities, "bob", [0], Reaction::Succeed).await;
        entities.advance(Duration::from_secs(3)).await;
        assert_eq!(charged(&entities).await, [0]);
        let entities = entities.with_resource(Outage(false));
        entities.settle().await;
        assert_eq!(charged(&entities).await, Vec::from_iter(0..70));
    }
}

#[tokio::test(start_paused = true)]
async fn refused_posts_are_dead_letters_after_one_minute_in_all_and_are_retried_in_bulk() {
    let entities = start_outage().await;
    post(&entities, "ada", 1..4, Reaction::Panic).await;
    post(&entities, "ada", [0], Reaction::Succeed).await;
    for (seconds, expected) in [(55, 0), (6, 3)] {
        entities.advance(Duration::from_secs(seconds)).await;
        assert_eq!(count_dead_letters(&entities).await, expected);
        entities.reload();
    }
    let entities = entities.with_resource(Outage(false));
    assert_eq!(entities.admin().retry_all(Some("other")).await.unwrap().retried, 0);
    assert_eq!(entities.admin().retry_all(Some("till")).await.unwrap().retried, 3);
    entities.settle().await;
    assert_eq!((charged(&entities).await, count_dead_letters(&entities).await), (vec![0, 1, 2, 3], 0));
}

#[tokio::test(start_paused = true)]
async fn a_failure_after_a_commit_is_final_and_counted() {
    let entities = start_outage().await;
    post(&entities, "ada", [2], Reaction::CommitAndPanic).await;
    sleep(Duration::from_secs(2)).await;
    let letters = entities.admin().retry_all(None).await.unwrap();
    assert_eq!((letters.retried, letters.skipped, charged(&entities).await), (0, 1, vec![2]));
    assert_eq!(entities.admin().overview().await.unwrap().types[0].hosts[0].load.unwrap().failed, 1);
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_call_is_an_ordinary_answer() {
    let entities = start_outage().await;
    let answer = entities.entity::<Till>("main").send(Charge(1, Reaction::ReturnError)).await;
    assert_eq!((answer, charged(&entities).await), (Ok(Err("declined".to_owned())), vec![1]));
}

#[tokio::test(start_paused = true)]
async fn the_backlog_has_the_age_of_the_oldest_post() {
    let entities = start_outage().await;
    post(&entities, "ada", [1], Reaction::ReturnError).await;
    sleep(Duration::from_secs(10)).await;
    post(&entities, "bob", [2], Reaction::ReturnError).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(entities.admin().backlog().await.unwrap().oldest_post.as_secs_f64().round(), 12.0);
    let entities = entities.with_resource(Outage(false));
    entities.settle().await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(entities.admin().backlog().await.unwrap().oldest_post, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_for_only_one_post() {
    let entities = start_outage().await;
    post(&entities, "ada", 0..100, Reaction::Delay).await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(charged(&entities).await, [0]);
}

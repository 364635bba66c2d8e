//! What becomes of a post: its outcome, its retries, and its id among the dead letters.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_entities::{Context, DeadLetter, Durable, Entity, Handler, MessageId, PostOutcome, TestEntities, entity};

use crate::network::pass_seconds;

/// A resource: a payment provider.
#[derive(Default)]
struct Provider {
    is_down: Mutex<bool>,
    ids: Mutex<Vec<MessageId>>,
}

#[derive(Default, Serialize, Deserialize)]
struct Payment {
    history: String,
}

impl Entity for Payment {
    const NAME: &str = "payment";
}

impl Durable for Payment {}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Charge {
    Cents(u64),
    Decline,
    CommitAndHang,
    /// Appends this many bytes to the history, or clears it.
    Note(usize),
}

impl Handler<Charge> for Payment {
    type Reply = Result<u64, String>;

    async fn handle(&mut self, charge: Charge, context: &mut Context<Payment>) -> Self::Reply {
        let provider = context.resource::<Arc<Provider>>().unwrap();
        provider.ids.lock().extend(context.message_id());
        match charge {
            Charge::Cents(_) if *provider.is_down.lock() => return Err("503".to_owned()),
            Charge::Cents(cents) => return Ok(cents),
            Charge::Decline => context.fail("declined"),
            Charge::CommitAndHang => {
                self.history.push('x');
                context.commit(self).await.unwrap();
                std::future::pending().await
            }
            Charge::Note(0) => self.history.clear(),
            Charge::Note(bytes) => self.history += &"x".repeat(bytes),
        }
        Ok(self.history.len() as u64)
    }
}

entity!(durable Payment: Charge);

#[derive(Default, Serialize, Deserialize)]
struct Order(Vec<PostOutcome<Charge, u64>>);

impl Entity for Order {
    const NAME: &str = "order";
}

impl Durable for Order {}

#[derive(Serialize, Deserialize)]
enum Step {
    /// Posts a charge that is retried for this many seconds, and asks for its outcome.
    Place(Charge, u64),
    Post(Charge),
    Show,
}

impl Handler<Step> for Order {
    type Reply = Vec<PostOutcome<Charge, u64>>;

    async fn handle(&mut self, step: Step, context: &mut Context<Order>) -> Self::Reply {
        let payment = context.entity::<Payment>("card");
        match step {
            Step::Place(charge, seconds) => {
                let post = context.prepare_post(&payment, charge).retry_for(Duration::from_secs(seconds));
                post.report_outcome().send().unwrap();
            }
            Step::Post(charge) => context.post(&payment, charge).unwrap(),
            Step::Show => {}
        }
        self.0.clone()
    }
}

impl Handler<PostOutcome<Charge, u64>> for Order {
    type Reply = ();

    async fn handle(&mut self, outcome: PostOutcome<Charge, u64>, _: &mut Context<Order>) {
        self.0.push(outcome);
    }
}

entity!(durable Order: Step, PostOutcome<Charge, u64>);

async fn start(is_down: bool) -> (TestEntities, Arc<Provider>) {
    let provider = Arc::new(Provider { is_down: Mutex::new(is_down), ids: Mutex::default() });
    (TestEntities::start().await.with_resource(Arc::clone(&provider)), provider)
}

async fn step(entities: &TestEntities, step: Step) -> Vec<Result<u64, String>> {
    let outcomes = entities.entity::<Order>("1").send(step).await.unwrap();
    outcomes.into_iter().map(|outcome| outcome.result.map_err(|failure| failure.reason)).collect()
}

async fn dead_letters(entities: &TestEntities) -> Vec<DeadLetter> {
    entities.admin().dead_letters().try_collect().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_answer_comes_once_after_an_outage_that_outlasts_the_default_of_retries() {
    let (entities, provider) = start(true).await;
    step(&entities, Step::Place(Charge::Cents(70), 600)).await;
    entities.advance(Duration::from_secs(200)).await;
    entities.reload();
    assert_eq!(step(&entities, Step::Show).await, []);
    *provider.is_down.lock() = false;
    entities.settle().await;
    let outcomes = entities.entity::<Order>("1").send(Step::Show).await.unwrap();
    assert_eq!(outcomes, [PostOutcome { key: "card".to_owned(), message: Charge::Cents(70), result: Ok(70) }]);
}

#[tokio::test(start_paused = true)]
async fn a_reported_failure_comes_at_its_limit_and_cannot_be_retried() {
    let (entities, _) = start(true).await;
    step(&entities, Step::Place(Charge::Decline, 600)).await;
    step(&entities, Step::Place(Charge::Cents(70), 5)).await;
    pass_seconds(4).await;
    assert_eq!(step(&entities, Step::Show).await, [Err("the handler has failed: declined".to_owned())]);
    pass_seconds(3).await;
    assert_eq!(step(&entities, Step::Show).await[1..], [Err("the handler has returned an error: 503".to_owned())]);
    let letters = entities.admin().retry_all(None).await.unwrap();
    assert_eq!((letters.retried, letters.skipped), (0, 1));
    assert!(entities.admin().retry(&dead_letters(&entities).await[0].id).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_post_whose_node_is_lost_after_a_commit_is_reported_and_does_not_run_again() {
    let (entities, provider) = start(false).await;
    step(&entities, Step::Place(Charge::CommitAndHang, 600)).await;
    pass_seconds(2).await;
    entities.reload();
    entities.settle().await;
    let outcomes = step(&entities, Step::Show).await;
    assert!(matches!(&outcomes[..], [Err(reason)] if reason.contains("committed a change")), "{outcomes:?}");
    assert_eq!(provider.ids.lock().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_keeps_its_id_through_all_retries() {
    let (entities, provider) = start(true).await;
    step(&entities, Step::Post(Charge::Cents(70))).await;
    entities.settle().await;
    assert_eq!(entities.admin().retry_all(None).await.unwrap().retried, 1);
    entities.settle().await;
    let letter = dead_letters(&entities).await.remove(0);
    assert_eq!(letter.message.unwrap().as_bytes(), b"\xa1\x65Cents\x18\x46", "it has no envelope");
    *provider.is_down.lock() = false;
    assert!(entities.admin().retry(&letter.id).await.unwrap());
    entities.settle().await;
    assert!(dead_letters(&entities).await.is_empty());
    assert_eq!(provider.ids.lock().iter().collect::<HashSet<_>>().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_post_waits_for_room_in_the_state() {
    let (entities, _) = start(false).await;
    let payment = entities.entity::<Payment>("card");
    payment.send(Charge::Note(1_000_000)).await.unwrap().unwrap();
    step(&entities, Step::Post(Charge::Note(100_000))).await;
    pass_seconds(5).await;
    payment.send(Charge::Note(0)).await.unwrap().unwrap();
    entities.settle().await;
    assert_eq!(payment.send(Charge::Note(1)).await, Ok(Ok(100_001)));
}

//! Posts, commits, time limits and resources, without a cluster.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

use std::time::Duration;

use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use starling_entities::{Context, Durable, Entity, EntityError, Handler, TestEntities, entity};

const TIME_LIMIT: Duration = Duration::from_secs(5);

#[derive(Default, Serialize, Deserialize)]
struct Account {
    cents: i64,
}

impl Entity for Account {
    const NAME: &str = "account";
    const HANDLER_TIMEOUT: Option<Duration> = Some(TIME_LIMIT);
}

impl Durable for Account {
    const POST_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

    async fn remind(&mut self, _: &str, _: &mut Context<Account>) {
        self.cents *= 2;
    }
}

/// A resource: while it is set, credits fail.
struct IsFrozen(bool);

#[derive(Serialize, Deserialize)]
enum Command {
    Credit(i64),
    Transfer { to: String, cents: i64, then_hang: bool },
    CommitAndHang(i64),
    DoubleTomorrow,
    PostTooMuch(String),
}

impl Handler<Command> for Account {
    type Reply = i64;

    async fn handle(&mut self, command: Command, context: &mut Context<Account>) -> i64 {
        match command {
            Command::Credit(cents) => {
                assert!(cents == 0 || context.resource::<IsFrozen>().is_none_or(|it| !it.0));
                self.cents += cents;
            }
            Command::Transfer { to, cents, then_hang } => {
                context.post(&context.entity::<Account>(to), Command::Credit(cents)).unwrap();
                self.cents -= cents;
                if then_hang {
                    std::future::pending::<()>().await;
                }
            }
            Command::CommitAndHang(cents) => {
                self.cents += cents;
                context.commit(self).await.unwrap();
                self.cents += 1_000;
                std::future::pending::<()>().await;
            }
            Command::DoubleTomorrow => context.remind_after("double", Duration::from_hours(24)).unwrap(),
            Command::PostTooMuch(text) => {
                let outcome = context.post(&context.entity::<Account>("bob"), Command::PostTooMuch(text));
                assert!(matches!(outcome, Err(EntityError::Message(_))));
            }
        }
        self.cents
    }
}

entity!(durable Account: Command);

async fn stored_balances(entities: &TestEntities) -> [i64; 2] {
    entities.settle().await;
    entities.reload();
    let balance = async |key| entities.entity::<Account>(key).send(Command::Credit(0)).await.unwrap();
    [balance("ada").await, balance("bob").await]
}

fn transfer(cents: i64, then_hang: bool) -> Command {
    Command::Transfer { to: "bob".to_owned(), cents, then_hang }
}

#[tokio::test(start_paused = true)]
async fn a_post_takes_effect_only_with_its_change() {
    let entities = TestEntities::start().await;
    let ada = entities.entity::<Account>("ada");
    assert_eq!(ada.send(transfer(5, false)).await, Ok(-5));
    assert_eq!(ada.send(transfer(70, true)).await, Err(EntityError::TimedOut { timeout: TIME_LIMIT }));
    assert_eq!(ada.send(Command::PostTooMuch("x".repeat(300_000))).await, Ok(-5));
    assert_eq!(stored_balances(&entities).await, [-5, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_commit_outlasts_its_handler() {
    let entities = TestEntities::start().await;
    let error = entities.entity::<Account>("ada").send(Command::CommitAndHang(3)).await.unwrap_err();
    assert!(matches!(error, EntityError::Interrupted(_)) && error.may_be_applied(), "{error}");
    assert_eq!(stored_balances(&entities).await, [3, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_post_whose_handler_fails_waits_for_an_operator() {
    let entities = TestEntities::start().await.with_resource(IsFrozen(true));
    entities.entity::<Account>("ada").send(transfer(5, false)).await.unwrap();
    assert_eq!(stored_balances(&entities).await, [-5, 0]);
    let (admin, entities) = (entities.admin(), entities.with_resource(IsFrozen(false)));
    let [letter] = &admin.dead_letters().try_collect::<Vec<_>>().await.unwrap()[..] else { panic!("not one letter") };
    assert!(matches!(letter.message.as_ref().unwrap().decode().unwrap(), Command::Credit(5)) && letter.key == "bob");
    assert!(admin.retry(&letter.id).await.unwrap() && !admin.retry(&letter.id).await.unwrap());
    assert_eq!(stored_balances(&entities).await, [-5, 5]);
    assert_eq!(admin.overview().await.unwrap().dead_letters, 0);
}

#[tokio::test(start_paused = true)]
async fn a_test_moves_the_clock_of_reminders() {
    let entities = TestEntities::start().await;
    for command in [Command::Credit(4), Command::DoubleTomorrow] {
        entities.entity::<Account>("ada").send(command).await.unwrap();
    }
    for expected in [4, 8] {
        entities.advance(Duration::from_hours(13)).await;
        assert_eq!(stored_balances(&entities).await, [expected, 0]);
    }
}

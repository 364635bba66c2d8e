//! The limit on concurrent handlers, and the clock of reminders.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use starling_entities::{Context, Durable, Entity, EntityError, Handler, TestEntities, entity};

use crate::network::pass_seconds;

/// A resource.
#[derive(Default)]
struct Bank {
    running: AtomicUsize,
    most_running: AtomicUsize,
    settled: AtomicUsize,
    is_down: AtomicBool,
}

/// The times of its reminders.
#[derive(Default, Serialize, Deserialize)]
struct Merchant(Vec<SystemTime>);

impl Entity for Merchant {
    const NAME: &str = "merchant";
    const HANDLER_TIMEOUT: Option<Duration> = Some(Duration::from_secs(10));
    const CONCURRENCY_MAX: Option<usize> = Some(2);
}

impl Durable for Merchant {
    async fn remind(&mut self, _: &str, context: &mut Context<Merchant>) {
        assert!(!context.resource::<Arc<Bank>>().unwrap().is_down.load(Ordering::Relaxed), "the bank is down");
        self.0.push(context.now());
    }
}

#[derive(Serialize, Deserialize)]
enum Command {
    /// Uses the bank for this many seconds.
    Settle(u64),
    /// Lets another merchant settle, and then settles.
    Delegate(String),
    RemindDaily,
    RemindAt(SystemTime),
    Show,
}

impl Handler<Command> for Merchant {
    type Reply = (SystemTime, Vec<SystemTime>);

    async fn handle(&mut self, command: Command, context: &mut Context<Merchant>) -> Self::Reply {
        let bank = context.resource::<Arc<Bank>>().unwrap();
        let settle = async |seconds| {
            bank.most_running.fetch_max(bank.running.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
            bank.settled.fetch_add(1, Ordering::Relaxed);
            pass_seconds(seconds).await;
            bank.running.fetch_sub(1, Ordering::Relaxed);
        };
        match command {
            Command::Settle(seconds) => settle(seconds).await,
            Command::Delegate(key) => {
                context.entity::<Merchant>(key).send(Command::Settle(1)).await.unwrap();
                settle(3).await;
            }
            Command::RemindDaily => context.remind_every("daily", Duration::from_hours(24)).unwrap(),
            Command::RemindAt(time) => context.remind_at("once", time).unwrap(),
            Command::Show => {}
        }
        (context.now(), self.0.clone())
    }
}

entity!(durable Merchant: Command);

async fn start() -> (TestEntities, Arc<Bank>) {
    let bank = Arc::<Bank>::default();
    (TestEntities::start().await.with_resource(Arc::clone(&bank)), bank)
}

#[tokio::test(start_paused = true)]
async fn tells_wait_for_permits_without_expiring() {
    let (entities, bank) = start().await;
    let merchants = Vec::from_iter((0..100).map(|key| entities.entity::<Merchant>(key.to_string())));
    try_join_all(merchants.iter().map(|merchant| merchant.tell(Command::Settle(2)))).await.unwrap();
    try_join_all(merchants.iter().map(|merchant| merchant.flush())).await.unwrap();
    assert_eq!(bank.most_running.load(Ordering::Relaxed), 2);
    let timed_out = merchants[0].send(Command::Settle(11)).await;
    assert_eq!(timed_out, Err(EntityError::TimedOut { timeout: Duration::from_secs(10) }));
}

#[tokio::test(start_paused = true)]
async fn a_handler_that_waits_for_an_entity_holds_no_permit_and_its_wait_for_one_is_no_timeout() {
    let (entities, bank) = start().await;
    let delegate =
        |key: usize| entities.entity::<Merchant>(key.to_string()).send(Command::Delegate(format!("for {key}")));
    try_join_all((0..10).map(delegate)).await.unwrap();
    assert_eq!(bank.most_running.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_has_waited_too_long_for_a_permit_is_not_applied() {
    let (entities, bank) = start().await;
    let mut calls = Vec::new();
    for key in 0..60 {
        let merchant = entities.entity::<Merchant>(key.to_string()).deadline(Duration::from_secs(10));
        calls.push(tokio::spawn(merchant.send(Command::Settle(4))));
        pass_seconds(1).await;
    }
    let answered = try_join_all(calls).await.unwrap().iter().filter(|outcome| outcome.is_ok()).count();
    assert!(answered >= 30, "{answered}");
    assert_eq!(answered, bank.settled.load(Ordering::Relaxed));
}

#[tokio::test(start_paused = true)]
async fn a_reminder_at_a_time_follows_the_clock_of_the_test() {
    let (entities, _) = start().await;
    let merchant = entities.entity::<Merchant>("1");
    let due = merchant.send(Command::Show).await.unwrap().0 + Duration::from_hours(48);
    merchant.send(Command::RemindAt(due)).await.unwrap();
    entities.advance(Duration::from_hours(47)).await;
    assert_eq!(merchant.send(Command::Show).await.unwrap().1, []);
    entities.advance(Duration::from_hours(1)).await;
    assert_eq!(merchant.send(Command::Show).await.unwrap().1[0].duration_since(due).unwrap().as_secs(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_periodic_reminder_keeps_its_schedule_through_failures_and_a_failover() {
    let (entities, bank) = start().await;
    let merchant = entities.entity::<Merchant>("1");
    let (opened, _) = merchant.send(Command::RemindDaily).await.unwrap();
    for hour in 1..=50 {
        bank.is_down.store((24..27).contains(&hour), Ordering::Relaxed);
        entities.advance(Duration::from_hours(1)).await;
        entities.reload();
    }
    let (_, times) = merchant.send(Command::Show).await.unwrap();
    let hours = times.iter().map(|time| time.duration_since(opened).unwrap().as_secs() / 3_600);
    assert_eq!(Vec::from_iter(hours), [27, 48]);
}

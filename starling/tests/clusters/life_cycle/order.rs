//! The messages of one sender keep their order, however many are in flight, and wherever their actor moves.

use std::cell::Cell;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};
use starling::actix::{Actor, Handler, Message, MessageResult};
use starling::{ActorEnv, BoxError, Node, Placement, RemoteActor, RemoteAddr, RemoteError, RemoteMessage, Snapshot};

use super::kind::{self, Context};
use super::till::{Probe, assert_waits, leader, service, service_with_drain, until};
use crate::common::{eventually, with_timeout};

/// Notes numbers in the order of their arrival.
struct Journal(Vec<u32>);

impl Actor for Journal {
    type Context = Context<Journal>;
}

#[starling::actor(snapshot)]
impl RemoteActor for Journal {
    type Args = ();

    fn create((): (), _: &ActorEnv) -> Result<Journal, BoxError> {
        Ok(Journal(Vec::new()))
    }
}

impl Snapshot for Journal {
    type State = Vec<u32>;

    fn snapshot(&self) -> Vec<u32> {
        self.0.clone()
    }

    fn restore((): (), numbers: Vec<u32>, _: &ActorEnv) -> Result<Journal, BoxError> {
        Ok(Journal(numbers))
    }
}

#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "Vec<u32>")]
#[remote(Journal)]
enum Entry {
    Note(u32),
    /// Blocks the thread until the gate of this probe lets it pass.
    Block(String),
    Panic,
    /// Only this is answered with the numbers.
    Read,
}

impl Handler<Entry> for Journal {
    type Result = MessageResult<Entry>;

    fn handle(&mut self, entry: Entry, _: &mut Context<Journal>) -> MessageResult<Entry> {
        match entry {
            Entry::Note(number) => self.0.push(number),
            Entry::Block(probe) => kind::block_on(Probe::of(&probe).hold()),
            Entry::Panic => panic!("the test has asked for a panic"),
            Entry::Read => return MessageResult(self.0.clone()),
        }
        MessageResult(Vec::new())
    }
}

async fn spawn_journal(sender: &Node, host: &Node) -> RemoteAddr<Journal> {
    with_timeout(sender.spawn::<Journal>("journal", ()).placement(Placement::Near(host.id()))).await.unwrap()
}

async fn register_journal(host: &Node) -> RemoteAddr<Journal> {
    with_timeout(kind::register(host, "journal", Journal(Vec::new()))).await.unwrap()
}

/// Every third number is a tell.
async fn note(journal: &RemoteAddr<Journal>, number: u32) {
    if number.is_multiple_of(3) {
        journal.tell(Entry::Note(number)).await.unwrap();
    } else {
        journal.send(Entry::Note(number)).await.unwrap();
    }
}

async fn assert_has_numbers_below(journal: &RemoteAddr<Journal>, end: u32) {
    let numbers = with_timeout(journal.send(Entry::Read)).await.unwrap();
    let misplaced = numbers.iter().zip(0..).find(|(number, position)| **number != *position);
    assert_eq!((misplaced, numbers.len()), (None, end as usize));
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_and_tells_through_two_addresses_keep_their_order_while_hosts_are_replaced() {
    let scheduler = crate::common::node(starling::NodeRole::Scheduler, "scheduler", &[]).await;
    let mut host = service(&scheduler).await;
    let journals = [spawn_journal(&scheduler, &host).await, scheduler.lookup("journal").await.unwrap()];
    let (sent, is_done) = (Cell::new(0), Cell::new(false));
    let numbers = stream::iter((0..).take_while(|_| !is_done.get())).then(async |number| {
        tokio::time::sleep(Duration::from_millis(1)).await;
        sent.set(number + 1);
        number
    });
    let send = numbers.map(|number| note(&journals[number as usize % 2], number)).buffered(64).count();
    let replace = async {
        for _ in 0..3 {
            let next = service(&scheduler).await;
            std::mem::replace(&mut host, next).shutdown().await;
            let sent_before = sent.get();
            until(|| sent.get() > sent_before + 100).await;
        }
        is_done.set(true);
    };
    with_timeout(Box::pin(async { tokio::join!(send, replace) })).await;
    assert_has_numbers_below(&journals[0], sent.get()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_a_cut_drain_returns_go_before_those_that_waited_for_the_successor() {
    let leader = leader().await;
    let (host, probe) = (service_with_drain(&leader, Duration::ZERO).await, Probe::of("returned"));
    let journal = spawn_journal(&leader, &host).await;
    let blocked = tokio::spawn(journal.send(Entry::Block("returned".to_owned())).into_future());
    probe.wait_until_held(1).await;
    let send_all = |numbers: std::ops::Range<u32>| {
        let journal = journal.clone();
        let calls = stream::iter(numbers).map(move |number| journal.send(Entry::Note(number)).into_future());
        tokio::spawn(calls.buffered(50).map(Result::unwrap).count())
    };
    let queued = send_all(0..50);
    until(|| host.actors().metrics()[0].mailbox_depth == 51).await;

    let mut leaving = Box::pin(host.shutdown());
    assert_waits(&mut leaving).await;
    let mut waiting = send_all(50..100);
    assert_waits(&mut waiting).await;
    probe.gate.add_permits(1);
    with_timeout(leaving).await;
    with_timeout(blocked).await.unwrap().unwrap();
    for calls in [queued, waiting] {
        with_timeout(calls).await.unwrap();
    }
    assert_has_numbers_below(&journal, 100).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_behind_a_panic_reach_the_restarted_actor_in_their_order() {
    let leader = leader().await;
    let (host, probe) = (service(&leader).await, Probe::of("panicking"));
    let journal = spawn_journal(&leader, &host).await;
    tokio::spawn(journal.send(Entry::Block("panicking".to_owned())).into_future());
    probe.wait_until_held(1).await;
    let panicking = tokio::spawn(journal.send(Entry::Panic).into_future());
    until(|| host.actors().metrics()[0].mailbox_depth == 2).await;
    let sender = journal.clone();
    let calls = stream::iter(0..200).map(move |number| sender.send(Entry::Note(number)).into_future());
    let calls = tokio::spawn(calls.buffered(50).map(Result::unwrap).count());
    until(|| host.actors().metrics()[0].mailbox_depth == 52).await;

    probe.gate.add_permits(1);
    with_timeout(panicking).await.unwrap().unwrap_err();
    with_timeout(calls).await.unwrap();
    assert_has_numbers_below(&journal, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn more_calls_than_fit_the_window_keep_their_order() {
    const CALLS: u32 = 6_000;
    let leader = leader().await;
    let (sender, probe) = (service(&leader).await, Probe::of("crowded"));
    let journals = [register_journal(&leader).await, sender.lookup("journal").await.unwrap()];
    for (round, journal) in (0..).zip(journals) {
        journal.tell(Entry::Block("crowded".to_owned())).await.unwrap();
        // Only a task has a cooperative budget, whose end wakes futures in reverse.
        let mut calls = tokio::spawn(async move {
            let numbers = round * CALLS..(round + 1) * CALLS;
            futures::future::join_all(numbers.map(|number| note(&journal, number))).await;
            assert_has_numbers_below(&journal, (round + 1) * CALLS).await;
        });
        assert_waits(&mut calls).await;
        probe.gate.add_permits(1);
        with_timeout(calls).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_call_that_is_not_polled_delays_later_ones_only_briefly() {
    let leader = leader().await;
    let journal = register_journal(&leader).await;
    leader.actors().unregister("journal");
    let mut neglected = journal.send(Entry::Note(1)).into_future();
    assert!((&mut neglected).now_or_never().is_none());
    eventually(async || kind::register(&leader, "journal", Journal(Vec::new())).await.ok()).await;

    with_timeout(journal.send(Entry::Note(0))).await.unwrap();
    with_timeout(neglected).await.unwrap();
    assert_has_numbers_below(&journal, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn do_send_is_refused_only_behind_the_waiting_calls_of_its_own_task() {
    let leader = leader().await;
    let journal = register_journal(&leader).await;
    leader.actors().unregister("journal");
    let mut waiting = journal.send(Entry::Note(1)).into_future();
    assert!((&mut waiting).now_or_never().is_none());
    let successor = eventually(async || kind::register(&leader, "journal", Journal(Vec::new())).await.ok()).await;

    let from_other_task = successor.clone();
    assert!(tokio::spawn(async move { from_other_task.do_send(Entry::Note(0)).is_ok() }).await.unwrap());
    let refused = successor.do_send(Entry::Note(2)).unwrap_err();
    assert!(matches!(refused.error, RemoteError::Full { .. }), "{}", refused.error);
    with_timeout(waiting).await.unwrap();
    assert!(successor.do_send(refused.message).is_ok());
    assert_has_numbers_below(&journal, 3).await;
}

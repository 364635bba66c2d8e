//! The inline actor of these tests.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use serde::{Deserialize, Serialize};
use starling::actix::{Actor, ActorContext, Handler, Message, Running};
use starling::{InlineContext, InlineFuture, Node, NodeRole, RemoteAddr, RemoteError, RemoteMessage};
use tokio::sync::Semaphore;

use crate::common::{eventually, node, with_timeout};

/// What a test shares with its actors.
pub(super) struct Shared {
    pub(super) count: AtomicU64,
    pub(super) stopped: AtomicU64,
    pub(super) refuses_to_stop: AtomicBool,
    /// The task in which the last [`Step`] was handled.
    pub(super) last_task: Mutex<Option<tokio::task::Id>>,
    /// [`Later::PassGate`] takes a permit.
    pub(super) gate: Semaphore,
}

impl Shared {
    pub(super) fn new() -> Arc<Shared> {
        Arc::new(Shared {
            count: AtomicU64::new(0),
            stopped: AtomicU64::new(0),
            refuses_to_stop: AtomicBool::new(false),
            last_task: Mutex::new(None),
            gate: Semaphore::new(0),
        })
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(SeqCst)
    }

    fn increment(&self) -> u64 {
        self.count.fetch_add(1, SeqCst) + 1
    }

    pub(super) fn has_run_in_current_task(&self) -> bool {
        *self.last_task.lock().unwrap() == tokio::task::try_id()
    }
}

pub(super) struct Tally {
    shared: Arc<Shared>,
    next: Option<RemoteAddr<Tally>>,
    /// The number of [`Step::InOrder`] from each sender.
    received: [u64; 4],
}

impl Tally {
    pub(super) fn new(shared: Arc<Shared>) -> Tally {
        Tally { shared, next: None, received: [0; 4] }
    }

    fn count(&mut self, _: &mut InlineContext<Tally>) {
        self.shared.increment();
    }
}

impl Actor for Tally {
    type Context = InlineContext<Tally>;

    fn stopping(&mut self, _: &mut InlineContext<Tally>) -> Running {
        if self.shared.refuses_to_stop.load(SeqCst) { Running::Continue } else { Running::Stop }
    }

    fn stopped(&mut self, _: &mut InlineContext<Tally>) {
        self.shared.stopped.fetch_add(1, SeqCst);
    }
}

/// The messages with a synchronous handler. Each is answered with the count.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Tally)]
pub(super) enum Step {
    Read,
    Count,
    CountSlowly,
    /// Counts in a task of `tokio::spawn`.
    CountInTask,
    /// Counts once after a delay.
    CountAfter(Duration),
    /// Counts at an interval.
    CountEvery(Duration),
    PanicAfter(Duration),
    InOrder {
        sender: usize,
        number: u64,
    },
    Link(RemoteAddr<Tally>),
    /// Does nothing with the text.
    Carry(String),
    /// Counts, and goes on to the next actor this many times.
    Pass(u64),
    Stop,
    Panic,
}

impl Handler<Step> for Tally {
    type Result = u64;

    fn handle(&mut self, step: Step, context: &mut InlineContext<Tally>) -> u64 {
        *self.shared.last_task.lock().unwrap() = tokio::task::try_id();
        match step {
            Step::Read | Step::Carry(_) => {}
            Step::Count => return self.shared.increment(),
            Step::CountSlowly => {
                std::thread::sleep(Duration::from_millis(1));
                return self.shared.increment();
            }
            Step::CountInTask => {
                let shared = self.shared.clone();
                tokio::spawn(async move { shared.increment() });
            }
            Step::CountAfter(delay) => context.run_later(delay, Tally::count),
            Step::CountEvery(interval) => context.run_interval(interval, Tally::count),
            Step::PanicAfter(delay) => context.run_later(delay, |_, _| panic!("on purpose")),
            Step::InOrder { sender, number } => {
                assert_eq!(self.received[sender], number);
                self.received[sender] += 1;
                return self.shared.increment();
            }
            Step::Link(next) => self.next = Some(next),
            Step::Pass(hops) => {
                if let (Some(next), 1..) = (&self.next, hops) {
                    // This fails once the node has stopped.
                    drop(next.do_send(Step::Pass(hops - 1)));
                }
                return self.shared.increment();
            }
            Step::Stop => context.stop(),
            Step::Panic => panic!("on purpose"),
        }
        self.shared.count()
    }
}

/// The messages with an asynchronous handler. Each counts at its end, and is answered with the count.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Tally)]
pub(super) enum Later {
    PassGate,
    /// Asks through this many further actors.
    Relay(u64),
    /// Tells and flushes through this many further actors.
    Flush(u64),
    /// Passes the gate, and tells the next actor more bytes than may be in flight.
    Flood,
    /// Flushes the next actor, and expects that to reach its deadline.
    FlushInVain,
    Panic,
}

impl Handler<Later> for Tally {
    type Result = InlineFuture<u64>;

    fn handle(&mut self, later: Later, _: &mut InlineContext<Tally>) -> InlineFuture<u64> {
        InlineFuture::new(later.run(self.shared.clone(), self.next.clone()))
    }
}

impl Later {
    async fn run(self, shared: Arc<Shared>, next: Option<RemoteAddr<Tally>>) -> u64 {
        match (self, next) {
            (Later::PassGate, _) => shared.gate.acquire().await.unwrap().forget(),
            (Later::Relay(hops @ 1..), Some(next)) => {
                tracing::info!("relaying");
                next.send(Later::Relay(hops - 1)).await.unwrap();
            }
            (Later::Flush(hops @ 1..), Some(next)) => {
                next.tell(Later::Flush(hops - 1)).await.unwrap();
                next.flush().await.unwrap();
            }
            (Later::Flood, Some(next)) => {
                shared.gate.acquire().await.unwrap().forget();
                for _ in 0..5 {
                    next.tell(Step::Carry("x".repeat(14 << 20))).await.unwrap();
                }
            }
            (Later::FlushInVain, Some(next)) => {
                assert!(matches!(next.flush().await, Err(RemoteError::Deadline { .. })))
            }
            (Later::Relay(_) | Later::Flush(_) | Later::Flood | Later::FlushInVain, _) => {}
            (Later::Panic, _) => panic!("on purpose"),
        }
        shared.increment()
    }
}

/// As the message that it wraps, but the actor handles nothing else meanwhile.
#[derive(Serialize, Deserialize, Message, RemoteMessage)]
#[rtype(result = "u64")]
#[remote(Tally)]
pub(super) struct Atomic(pub(super) Later);

impl Handler<Atomic> for Tally {
    type Result = InlineFuture<u64>;

    fn handle(&mut self, Atomic(later): Atomic, context: &mut InlineContext<Tally>) -> InlineFuture<u64> {
        context.atomic(later.run(self.shared.clone(), self.next.clone()))
    }
}

/// Waits until callers run the actor.
pub(super) async fn warm_up(tally: &RemoteAddr<Tally>) {
    eventually(async || {
        for _ in 0..50 {
            tally.send(Step::Read).await.unwrap();
        }
        tokio::task::unconstrained(tally.send(Step::Read).into_future()).now_or_never()
    })
    .await
    .unwrap();
}

/// A node with a ring of actors that callers run.
pub(super) async fn ring<const N: usize>() -> (Node, [RemoteAddr<Tally>; N], Arc<Shared>) {
    let (node, shared, mut tallies) = (node(NodeRole::Service, "service", &[]).await, Shared::new(), Vec::new());
    for number in 0..N {
        let registered = node.register_inline(format!("tally-{number}"), |_| Tally::new(shared.clone()));
        tallies.push(with_timeout(registered).await.unwrap());
    }
    for (number, tally) in tallies.iter().enumerate() {
        tally.send(Step::Link(tallies[(number + 1) % N].clone())).await.unwrap();
        warm_up(tally).await;
    }
    (node, tallies.try_into().unwrap(), shared)
}

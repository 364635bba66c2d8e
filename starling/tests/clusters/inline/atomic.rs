//! Handlers of inline actors that keep other messages waiting.

use std::time::Duration;

use futures::future::join_all;
use starling::{NodeRole, RemoteError};

use super::tally::{Atomic, Later, Shared, Step, Tally, ring};
use super::till::until;
use crate::common::{node, with_timeout};

const SHORT: Duration = Duration::from_millis(20);

#[tokio::test]
async fn messages_and_timers_wait_for_an_atomic_handler_even_after_its_caller_has_gone() {
    let (_node, [tally], shared) = ring().await;
    tally.send(Step::CountAfter(SHORT / 4)).await.unwrap();
    let late = tally.send(Atomic(Later::PassGate)).deadline(SHORT).await;
    assert!(matches!(late, Err(RemoteError::Deadline { .. })), "{late:?}");
    // On a starved machine, the timer may have fired before the handler began.
    let count_before = shared.count();

    tally.tell(Step::Count).await.unwrap();
    let late = tally.send(Step::Count).deadline(SHORT).await;
    assert!(matches!(late, Err(RemoteError::Deadline { .. })), "{late:?}");
    assert!(shared.count() == count_before && count_before <= 1);

    shared.gate.add_permits(1);
    until(|| shared.count() == 4).await;
}

#[tokio::test]
async fn queued_atomic_handlers_run_one_at_a_time_in_order() {
    let (_node, [tally], shared) = ring().await;
    let mut answers = Vec::new();
    for _ in 0..10 {
        answers.push(tally.send(Atomic(Later::PassGate)).into_future());
        answers.push(tally.send(Atomic(Later::Relay(0))).into_future());
    }
    let open_gate = async {
        for opened in 1..=10 {
            shared.gate.add_permits(1);
            until(|| shared.count() == 2 * opened).await;
        }
    };
    let (answers, ()) = with_timeout(futures::future::join(join_all(answers), open_gate)).await;
    assert_eq!(answers, (1..=20).map(Ok).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_panic_in_an_atomic_future_lets_the_next_message_in() {
    let (_node, [tally], _) = ring().await;
    assert!(with_timeout(tally.send(Atomic(Later::Panic))).await.is_err());
    assert_eq!(with_timeout(tally.send(Step::Count)).await, Ok(1));
}

#[tokio::test]
async fn a_node_shuts_down_after_an_atomic_handler_and_the_messages_behind_it() {
    let (node, [tally], shared) = ring().await;
    tally.tell(Atomic(Later::PassGate)).await.unwrap();
    tally.tell(Step::Count).await.unwrap();
    let open_gate = async {
        tokio::time::sleep(SHORT).await;
        shared.gate.add_permits(1);
    };
    with_timeout(futures::future::join(node.shutdown(), open_gate)).await;
    assert_eq!(shared.count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn atomic_handlers_that_flood_each_other_do_not_deadlock() {
    let (leader, shared) = (node(NodeRole::Scheduler, "leader", &[]).await, Shared::new());
    let service = node(NodeRole::Service, "service", &leader.listen_addrs()).await;
    let left = with_timeout(leader.register_inline("left", |_| Tally::new(shared.clone()))).await.unwrap();
    let right = with_timeout(service.register_inline("right", |_| Tally::new(shared.clone()))).await.unwrap();
    left.send(Step::Link(leader.lookup("right").await.unwrap())).await.unwrap();
    right.send(Step::Link(service.lookup("left").await.unwrap())).await.unwrap();

    left.tell(Atomic(Later::Flood)).await.unwrap();
    right.tell(Atomic(Later::Flood)).await.unwrap();
    shared.gate.add_permits(2);
    until(|| shared.count() == 2).await;
}

#[tokio::test]
async fn an_atomic_handler_that_flushes_its_own_actor_gets_an_error() {
    let (_node, [tally], _) = ring().await;
    tokio::time::pause();
    assert_eq!(tally.send(Atomic(Later::FlushInVain)).deadline(Duration::from_secs(60)).await, Ok(1));
}

//! How an inline actor starts and ends, and what it costs in between.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures::future::join_all;
use starling::testing::TestCluster;
use starling::{EndReason, Node, NodeRole, RemoteAddr, RemoteError, StartError};

use super::tally::{Later, Shared, Step, Tally, ring, warm_up};
use super::till::{leader, service, until};
use crate::common::{eventually, node, with_timeout};

async fn find_or_start(node: &Node, name: &str, shared: &Arc<Shared>) -> Result<RemoteAddr<Tally>, StartError> {
    let shared = shared.clone();
    node.lookup_or_start_inline(name, |_| Tally::new(shared)).await
}

#[tokio::test]
async fn a_panic_ends_the_actor_and_not_its_caller() {
    let (_node, [asked, told, passed], shared) = ring().await;
    let error = asked.send(Later::Panic).await.unwrap_err();
    assert!(matches!(error, RemoteError::Stopped { .. }), "{error}");
    assert_eq!(asked.send(Step::Count).await, Ok(1), "a panic in a future fails only its message");

    warm_up(&asked).await;
    let error = asked.send(Step::Panic).await.unwrap_err();
    assert!(matches!(error, RemoteError::Stopped { .. }) && error.may_be_handled(), "{error}");
    told.tell(Step::Panic).await.unwrap();
    passed.do_send(Step::Panic).unwrap();
    for tally in [&asked, &told, &passed] {
        let panicked = EndReason::Panicked { message: Some("on purpose".to_owned()) };
        assert_eq!(with_timeout(tally.end_reason()).await, Ok(panicked));
    }
    for tally in [told, passed] {
        let flushed = with_timeout(tally.flush()).await;
        assert!(matches!(flushed, Err(RemoteError::Undelivered { messages: 1, .. })), "{flushed:?}");
    }
    assert_eq!(shared.stopped.load(SeqCst), 3);
}

#[tokio::test]
async fn an_actor_may_refuse_its_own_stop_but_not_the_loss_of_its_name_or_node() {
    let (node, [stopping, unregistered, remaining], shared) = ring().await;
    shared.refuses_to_stop.store(true, SeqCst);
    stopping.send(Step::Stop).await.unwrap();
    assert_eq!(stopping.send(Step::Count).await, Ok(1));

    assert!(node.actors().unregister("tally-1"));
    assert!(unregistered.send(Step::Count).deadline(Duration::from_millis(10)).await.is_err());
    assert_eq!(with_timeout(unregistered.end_reason()).await, Ok(EndReason::Unregistered));
    until(|| shared.stopped.load(SeqCst) == 1).await;

    with_timeout(node.shutdown()).await;
    assert_eq!((shared.stopped.load(SeqCst), shared.count()), (3, 1));
    assert_eq!(remaining.send(Step::Count).await, Err(RemoteError::Closed));
}

#[tokio::test]
async fn dropping_a_node_ends_its_actors_and_their_futures() {
    let (node, [tally, _], shared) = ring().await;
    let (_handle, waiting) = (node.handle(), tokio::spawn(tally.send(Later::PassGate).into_future()));
    until(|| node.actors().metrics()[0].mailbox_depth == 1).await;
    drop(node);
    assert!(matches!(with_timeout(waiting).await.unwrap(), Err(RemoteError::Stopped { .. })));
    until(|| shared.stopped.load(SeqCst) == 2 && Arc::strong_count(&shared) == 1).await;
}

#[tokio::test]
async fn an_address_follows_its_name_and_callers_run_the_next_holder_too() {
    let (node, [tally], shared) = ring().await;
    tally.send(Step::Stop).await.unwrap();
    assert_eq!(with_timeout(tally.end_reason()).await, Ok(EndReason::Stopped));
    let mut own = None;
    let create = |addr| {
        own = Some(addr);
        Tally::new(shared)
    };
    let next = with_timeout(node.register_inline("tally-0", create)).await.unwrap();
    warm_up(&tally).await;
    assert!(tally == next && own == Some(next));
}

#[tokio::test(flavor = "multi_thread")]
async fn of_concurrent_calls_on_several_nodes_only_one_creates_its_actor() {
    let first = leader().await;
    let (second, shared, created) = (service(&first).await, Shared::new(), Arc::new(AtomicU64::new(0)));
    let calls = (0..20).map(|number| {
        let (shared, created) = (shared.clone(), created.clone());
        [&first, &second][number % 2].lookup_or_start_inline("room", move |_| {
            created.fetch_add(1, SeqCst);
            Tally::new(shared)
        })
    });
    for room in with_timeout(join_all(calls)).await {
        with_timeout(room.unwrap().send(Step::Count)).await.unwrap();
    }
    assert_eq!((created.load(SeqCst), shared.count()), (1, 20));

    let room = find_or_start(&first, "room", &shared).await.unwrap();
    room.send(Step::Stop).await.unwrap();
    with_timeout(room.end_reason()).await.unwrap();
    let error = with_timeout(room.send(Step::Count).deadline(Duration::MAX)).await.unwrap_err();
    assert!(matches!(error, RemoteError::NotHeld { .. }), "{error}");
    let next = with_timeout(find_or_start(&second, "room", &shared)).await.unwrap();
    assert_eq!((next.node(), with_timeout(next.send(Step::Count)).await), (second.id(), Ok(21)));
}

#[tokio::test]
async fn the_callers_of_an_isolated_node_stop_running_an_actor_before_its_successor_starts() {
    let cluster = TestCluster::start(3).await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    let (host, old, new) = ((leader + 1) % 3, Shared::new(), Shared::new());
    let tally = with_timeout(find_or_start(cluster.node(host), "room", &old)).await.unwrap();
    warm_up(&tally).await;
    tokio::spawn(tally.send(Later::PassGate).deadline(Duration::MAX).into_future());

    cluster.isolate(host);
    eventually(async || {
        let successor = find_or_start(cluster.node(leader), "room", &new).await.ok()?;
        successor.send(Step::Count).deadline(Duration::from_millis(300)).await.ok()
    })
    .await;
    old.gate.add_permits(1);
    let paused = tally.send(Step::Count).deadline(Duration::from_millis(200)).await;
    assert!(matches!(paused, Err(RemoteError::Deadline { .. })), "{paused:?}");

    cluster.heal(host);
    assert_eq!(with_timeout(tally.end_reason()).await, Ok(EndReason::NameLost));
    until(|| old.stopped.load(SeqCst) == 1).await;
    assert_eq!(old.count(), 0, "neither the handler nor the future has run");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn an_idle_actor_takes_less_than_4_kb() {
    const ACTORS: u64 = 10_000;
    if !starling_testing::has_own_process("inline::ends::an_idle_actor_takes_less_than_4_kb") {
        return;
    }
    let anonymous_bytes = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let kibibytes = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB")).unwrap();
        1024 * kibibytes.trim().parse::<u64>().unwrap()
    };
    let (node, shared) = (node(NodeRole::Service, "service", &[]).await, Shared::new());
    let before = anonymous_bytes();
    for number in 0..ACTORS {
        let name = format!("room/{number}");
        for _ in 0..2 {
            find_or_start(&node, &name, &shared).await.unwrap().send(Step::Count).await.unwrap();
        }
    }
    let bytes = anonymous_bytes().saturating_sub(before) / ACTORS;
    eprintln!("an idle actor takes {bytes} bytes");
    assert!(bytes < 4_000 && shared.count() == 2 * ACTORS);
}

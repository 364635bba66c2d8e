//! An isolated node exchanges nothing with the others, until it is healed.

use std::time::Duration;

use starling::inspect::{JobId, TaskId};
use starling::mesh::MeshError;
use starling::testing::TestCluster;
use starling::{Node, NodeRole, Placement};
use tokio::time::timeout;

use crate::program::{Add, Counter, eventually, read};

/// Long enough for anything that is not cut off to arrive, on most runs.
const SILENCE: Duration = Duration::from_secs(1);

async fn services(count: usize, listens: fn(usize) -> bool) -> TestCluster {
    let started = TestCluster::start_with(count, |index, mut setup| {
        setup.config.role = NodeRole::Service;
        if !listens(index) {
            setup.config.listen.clear();
        }
        setup
    });
    started.await.unwrap()
}

/// Asks for a block, and succeeds once the other node has answered that it has none.
async fn fetch(from: &Node, to: &Node) -> Result<(), MeshError> {
    from.mesh().fetch(to.id(), &[TaskId::new(JobId(1), 0)], &mut |_, _| {}).await
}

#[tokio::test]
async fn an_isolated_leader_is_replaced_and_rejoins() {
    let cluster = TestCluster::start(3).await.unwrap();
    let old = cluster.wait_for_leader().await.unwrap();
    let (isolated, other) = (cluster.node(old), cluster.node((old + 1) % 3));
    other.spawn::<Counter>("hits", 7).placement(Placement::Near(isolated.id())).await.unwrap();

    cluster.isolate(old);
    assert_eq!(cluster.leader(), None);
    let new = cluster.wait_for_leader().await.unwrap();
    assert_ne!(new, old);
    eventually(async || read(other, "hits").await == Some(7)).await;
    eventually(async || isolated.mesh().members().len() == 1 && isolated.mesh().peers().is_empty()).await;
    assert!(isolated.check_ready().is_err());
    assert!(other.mesh().member(isolated.id()).is_none());
    assert!(!other.mesh().has_ended(isolated.id()), "the others cannot know that it has closed its connections");

    cluster.heal(old);
    cluster.wait_until_ready().await.unwrap();
    assert_eq!(cluster.connected(), [0, 1, 2]);
    assert_eq!(other.lookup::<Counter>("hits").await.unwrap().send(Add(1)).await, Ok(8));
    eventually(async || read(isolated, "hits").await == Some(8)).await;
}

#[tokio::test]
async fn a_minority_has_no_leader() {
    let cluster = TestCluster::start(3).await.unwrap();
    let leader = cluster.wait_for_leader().await.unwrap();
    cluster.isolate((leader + 1) % 3);
    cluster.isolate((leader + 2) % 3);
    eventually(async || cluster.leader().is_none()).await;
    cluster.heal((leader + 1) % 3);
    assert_ne!(cluster.wait_for_leader().await.unwrap(), (leader + 2) % 3);
}

#[tokio::test]
async fn blocks_and_dials_pass_in_neither_direction() {
    let cluster = services(2, |_| true).await;
    let (first, second) = (cluster.node(0), cluster.node(1));
    // These leave open streams for blocks.
    fetch(first, second).await.unwrap();
    fetch(second, first).await.unwrap();

    cluster.isolate(1);
    for (from, to) in [(first, second), (second, first)] {
        assert!(!matches!(timeout(SILENCE, fetch(from, to)).await, Ok(Ok(()))));
    }
    eventually(async || first.mesh().peers().is_empty() && second.mesh().peers().is_empty()).await;
    for (from, to) in [(first, second), (second, first)] {
        assert!(!matches!(timeout(SILENCE, from.mesh().join(&to.listen_addrs()[0])).await, Ok(Ok(_))));
    }

    cluster.heal(1);
    cluster.wait_until_ready().await.unwrap();
    eventually(async || fetch(first, second).await.is_ok()).await;
}

#[tokio::test]
async fn an_isolated_relay_forwards_nothing() {
    let cluster = services(3, |index| index == 0).await;
    let (caller, host) = (cluster.node(1), cluster.node(2));
    host.register("hits", host.start_actor(|_| Counter(7)).unwrap()).await.unwrap();
    eventually(async || read(caller, "hits").await == Some(7)).await;
    let hits = caller.lookup::<Counter>("hits").await.unwrap();

    cluster.isolate(0);
    assert!(hits.send(Add(0)).deadline(SILENCE).await.is_err());
    cluster.heal(0);
    eventually(async || read(caller, "hits").await == Some(7)).await;
}

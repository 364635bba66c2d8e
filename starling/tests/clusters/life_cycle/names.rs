//! A name has one holder, and is free once that has ended.

use std::sync::atomic::Ordering::SeqCst;

use futures::FutureExt;
use futures::future::join_all;
use starling::{Node, NodeRole, RegisterError, RemoteAddr, SpawnError};

use super::till::{Command, Probe, Till, claim_till, leader, register_till, service, total, until};
use crate::common::{node, with_timeout};

async fn find_or_register(node: &Node, name: &str) -> RemoteAddr<Till> {
    loop {
        if let Ok(till) = node.lookup(name).await {
            return till;
        }
        if let Ok(till) = claim_till(node, name, 0).await {
            return till;
        }
    }
}

async fn assert_each_payment_counts(nodes: &[Node]) {
    for name in (0..5).map(|number| format!("raced-{number}")) {
        let pay = async |node| find_or_register(node, &name).await.send(Command::Pay(1)).await.unwrap();
        let mut totals = with_timeout(join_all(nodes.iter().cycle().take(9).map(pay))).await;
        totals.sort_unstable();
        assert_eq!(totals, Vec::from_iter(1..=9));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn racing_senders_reach_one_actor() {
    let leader = leader().await;
    assert_each_payment_counts(&[service(&leader).await, service(&leader).await, leader]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_claimant_wins_without_a_scheduler() {
    let first = node(NodeRole::Service, "first", &[]).await;
    let nodes = [service(&first).await, service(&first).await, first];
    until(|| nodes.iter().all(|node| node.mesh().members().len() == 3)).await;
    for name in (0..10).map(|number| format!("claimed-{number}")) {
        let claims = nodes.iter().chain(&nodes).map(|node| claim_till(node, &name, 0));
        let outcomes = with_timeout(join_all(claims)).await;
        let winners: Vec<_> = outcomes.iter().flatten().map(RemoteAddr::node).collect();
        assert_eq!(winners.len(), 1, "{outcomes:?}");
        for error in outcomes.into_iter().filter_map(Result::err) {
            assert_eq!(error, RegisterError::NameTaken { name: name.clone(), node: winners[0] });
        }
    }
    assert_each_payment_counts(&nodes).await;
}

/// On a single thread, no answer can arrive during one poll.
#[tokio::test]
async fn a_claim_that_is_pending_or_cancelled_gets_no_messages() {
    let leader = leader().await;
    let other = service(&leader).await;
    claim_till(&leader, "held", 70).await.unwrap();
    let mut pending = Box::pin(claim_till(&other, "held", 0));
    assert!((&mut pending).now_or_never().is_none());
    assert_eq!(total(&other.lookup("held").await.unwrap()).await, 70);
    drop(pending);
    assert_eq!(total(&other.lookup("held").await.unwrap()).await, 70);

    // The directory grants this claim, but nobody takes the answer.
    drop(claim_till(&other, "abandoned", 0).now_or_never());
    register_till(&leader, "abandoned").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_is_free_once_its_holder_has_ended() {
    let leader = leader().await;
    let host = service(&leader).await;
    for name in (0..3).map(|number| format!("ended-{number}")) {
        let registered = register_till(&host, &name).await;
        registered.send(Command::Close).await.unwrap();
        with_timeout(registered.end_reason()).await.unwrap();
        let spawned = with_timeout(leader.spawn::<Till>(&name, ())).await.unwrap();
        spawned.send(Command::Close).await.unwrap();
        with_timeout(spawned.end_reason()).await.unwrap();
        register_till(&leader, &name).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_is_free_once_its_spawn_has_failed() {
    let leader = leader().await;
    for name in (0..5).map(|number| format!("refused-{number}")) {
        Probe::of(&name).is_broken.store(true, SeqCst);
        let refused = with_timeout(leader.spawn::<Till>(&name, ())).await;
        assert!(matches!(refused, Err(SpawnError::Refused { .. })), "{refused:?}");
        Probe::of(&name).is_broken.store(false, SeqCst);
        with_timeout(leader.spawn::<Till>(&name, ())).await.unwrap();
    }
}

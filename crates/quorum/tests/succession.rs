//! The transfer of leadership from a leader that stops. The clock is paused, so all durations are simulated.

mod common;

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use common::storage::MemoryStorage;
use common::{Net, config, id, jobs_entry, rank};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use starling_core::ids::{JobId, Term};
use starling_quorum::{MemoryDisk, ProposeError, QuorumConfig, RaftTimeouts, Rank};
use tokio::time::{Instant, sleep};

/// Runs the future, and checks each millisecond that at most one node has a lease. Also returns the longest time in which
/// none had.
async fn watch_leases<T>(net: &Net, future: impl Future<Output = T>) -> (T, Duration) {
    let (mut future, mut led_at, mut longest_gap) = (pin!(future), Instant::now(), Duration::ZERO);
    loop {
        let leaders = net.leaders().len();
        assert!(leaders <= 1, "{leaders} nodes lead at once");
        longest_gap = longest_gap.max(led_at.elapsed());
        if leaders == 1 {
            led_at = Instant::now();
        }
        tokio::select! {
            biased;
            output = &mut future => return (output, longest_gap),
            () = sleep(Duration::from_millis(1)) => {}
        }
    }
}

/// Lets the leader hand over, and returns the next one with the longest time without any.
async fn hand_over(net: &Net, leader: u8, others: &[u8]) -> (u8, Duration) {
    let transfer = async {
        net.node(leader).hand_over_leadership().await;
        net.wait_for_leader(others).await
    };
    watch_leases(net, transfer).await
}

fn heartbeat() -> Duration {
    RaftTimeouts::default().heartbeat
}

#[tokio::test(start_paused = true)]
async fn the_best_other_voter_leads_in_the_next_term_without_waiting_for_the_lease() {
    for (count, others) in [(3, &[2, 3][..]), (5, &[2, 3, 4, 5])] {
        let net = Net::default();
        net.cluster(count).await;
        net.node(1).propose(jobs_entry(9)).await.unwrap();
        let (successor, gap) = hand_over(&net, 1, others).await;
        assert!(gap < heartbeat(), "nobody led for {gap:?}");
        assert_eq!((successor, net.node(successor).has_leader_lease()), (count, Some(Term(2))));
        assert_eq!(net.node(successor).ledger().jobs_below, JobId(9));
        let refused = net.node(1).propose(jobs_entry(10)).await;
        assert_eq!(refused, Err(ProposeError::NotLeader { leader: Some(id(successor)) }));
        net.kill(1);
        net.node(successor).propose(jobs_entry(11)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_successor_that_stops_at_once_hands_over_too() {
    let net = Net::default();
    net.cluster(5).await;
    assert_eq!(hand_over(&net, 1, &[2, 3, 4, 5]).await.0, 5);
    net.kill(1);
    net.announce_candidates();
    sleep(heartbeat()).await;
    let (successor, gap) = hand_over(&net, 5, &[2, 3, 4]).await;
    assert!(successor == 4 && gap < heartbeat(), "{successor} leads after {gap:?}");
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_stops_too_is_passed_over() {
    let net = Net::default();
    net.cluster(5).await;
    assert!(!net.node(5).hand_over_leadership().await);
    let (successor, gap) = hand_over(&net, 1, &[2, 3, 4, 5]).await;
    assert!(successor == 4 && gap < heartbeat(), "{successor} leads after {gap:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_vote_has_gone_to_a_learner_names_a_successor() {
    let net = Net::default();
    net.cluster(3).await;
    net.start(4, Box::new(MemoryDisk::new())).await.unwrap();
    net.announce_candidates();
    net.wait_for_view(4, |view| view.learners == [id(4)] && view.leader.is_some()).await;
    assert!(net.node(1).hand_over(Duration::from_secs(3)).await);
    let (_, gap) = hand_over(&net, 1, &[2, 3, 4]).await;
    assert!(gap < heartbeat(), "nobody led for {gap:?}");
}

#[tokio::test(start_paused = true)]
async fn the_only_voter_stops_leading_before_its_successor_begins() {
    let net = Net::default();
    for number in [1, 2] {
        let config = QuorumConfig { table: Some(Arc::new(MemoryStorage::default())), ..config(number) };
        net.start_with(config, Box::new(MemoryDisk::new())).await.unwrap();
    }
    net.node(1).bootstrap().await.unwrap();
    net.announce_candidates();
    net.wait_for_view(2, |view| view.leader.is_some()).await;
    net.node(1).create_table(Term(1)).await.unwrap();
    net.wait_for_view(1, |view| view.has_table).await;
    let transfer = async {
        assert!(net.node(1).hand_over(Duration::from_secs(20)).await);
        net.wait_for_leader(&[2]).await
    };
    watch_leases(&net, transfer).await;
}

#[tokio::test(start_paused = true)]
async fn a_pinned_voter_gets_the_lead_without_waiting_for_the_lease() {
    let net = Net::default();
    net.cluster(3).await;
    net.announce_ranks(vec![(id(1), rank(1)), (id(2), Rank { pinned: true, ..Rank::default() }), (id(3), rank(3))]);
    let (_, gap) = watch_leases(&net, net.wait_for_leader(&[2])).await;
    assert!(gap < heartbeat(), "nobody led for {gap:?}");
}

#[tokio::test(start_paused = true)]
async fn the_leader_stays_while_a_voter_speaks_protocol_15() {
    let net = Net::default();
    net.set_previous_release(2, true);
    net.cluster(3).await;
    assert!(!net.node(1).hand_over_leadership().await);
    assert_eq!(net.node(1).has_leader_lease(), Some(Term(1)));
    net.set_previous_release(2, false);
    sleep(heartbeat() * 2).await;
    assert!(net.node(1).hand_over_leadership().await);
}

#[tokio::test(start_paused = true)]
async fn the_leader_stays_if_the_others_have_no_quorum_without_it() {
    for count in [1, 3] {
        let net = Net::default();
        net.cluster(count).await;
        net.isolate(3);
        sleep(RaftTimeouts::default().lease * 2).await;
        assert!(!net.node(1).hand_over_leadership().await);
        assert_eq!(net.node(1).has_leader_lease(), Some(Term(1)));
    }
}

#[tokio::test(start_paused = true)]
async fn links_that_fail_during_a_transfer_cost_neither_an_entry_nor_the_single_leader() {
    for seed in 0..24 {
        let (net, mut random) = (Net::default(), StdRng::seed_from_u64(seed));
        let count = if seed % 2 == 0 { 3 } else { 5 };
        net.cluster(count).await;
        let leader = net.node(1);
        let write = async {
            let mut acknowledged = 0;
            while leader.propose(jobs_entry(acknowledged + 1)).await.is_ok() {
                acknowledged += 1;
            }
            acknowledged
        };
        let transfer = async {
            sleep(Duration::from_millis(10)).await;
            leader.hand_over_leadership().await;
        };
        let disturb = async {
            sleep(Duration::from_millis(random.random_range(10..22))).await;
            for _ in 0..random.random_range(0..count) {
                net.cut(random.random_range(1..=count), random.random_range(1..=count));
            }
            sleep(Duration::from_secs(2)).await;
            net.heal();
            net.wait_for_leader(&Vec::from_iter(1..=count)).await
        };
        let ((acknowledged, (), next), _) = watch_leases(&net, async { tokio::join!(write, transfer, disturb) }).await;
        assert!(acknowledged > 0 && net.node(next).ledger().jobs_below >= JobId(acknowledged), "seed {seed}");
    }
}

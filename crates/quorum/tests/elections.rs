//! Elections under node failures and network partitions.

mod common;

use std::time::Duration;

use common::{Net, config, id, jobs_entry, rank, wait_for_view};
use starling_core::ids::{JobId, Term};
use starling_quorum::{MemoryDisk, ProposeError, QuorumConfig, QuorumError, RaftTimeouts, Rank};
use tokio::time::{Instant, advance, sleep};

#[tokio::test(start_paused = true)]
async fn a_single_node_restarts_with_its_ledger_in_a_later_term() {
    let (net, disk) = (Net::default(), MemoryDisk::new());
    let node = net.start(1, Box::new(disk.clone())).await.unwrap();
    assert!(node.is_new() && node.has_leader_lease().is_none());
    node.bootstrap().await.unwrap();
    assert_eq!((node.has_leader_lease(), node.is_new()), (Some(Term(1)), false));
    node.propose(jobs_entry(40)).await.unwrap();
    assert_eq!(node.ledger().jobs_below, JobId(40));
    assert!(matches!(node.bootstrap().await, Err(QuorumError::NotNew)));

    net.kill(1);
    drop(node);
    sleep(Duration::from_millis(1)).await;
    let node = net.start(1, Box::new(disk)).await.unwrap();
    assert!(!node.is_new());
    let view = net.wait_for_view(1, |view| view.is_leader).await;
    assert_eq!((view.term, view.leader, view.has_quorum, view.problem), (Term(2), Some(id(1)), true, None));
    assert_eq!(node.ledger().jobs_below, JobId(40));
    assert!(matches!(node.bootstrap().await, Err(QuorumError::NotNew)));
}

#[tokio::test(start_paused = true)]
async fn two_nodes_have_one_voter_and_the_third_makes_it_three() {
    let net = Net::default();
    net.start(1, Box::new(MemoryDisk::new())).await.unwrap();
    net.node(1).bootstrap().await.unwrap();
    net.start(2, Box::new(MemoryDisk::new())).await.unwrap();
    net.announce_candidates();
    let view = net.wait_for_view(2, |view| view.leader == Some(id(1))).await;
    assert_eq!((view.voters, view.learners), (vec![id(1)], vec![id(2)]));
    net.start(3, Box::new(MemoryDisk::new())).await.unwrap();
    net.announce_candidates();
    for number in 1..=3 {
        let view = net.wait_for_view(number, |view| view.voters.len() == 3).await;
        assert_eq!((view.leader, view.term, view.is_leader), (Some(id(1)), Term(1), number == 1));
    }
    net.node(1).propose(jobs_entry(7)).await.unwrap();
    let mut applied = net.node(3).applied();
    applied.wait_for(|_| net.node(3).ledger().jobs_below == JobId(7)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_dead_leader_is_followed_by_the_best_of_the_others_within_two_leases() {
    let net = Net::default();
    net.cluster(3).await;
    net.node(1).propose(jobs_entry(9)).await.unwrap();
    let killed_at = Instant::now();
    net.kill(1);
    net.wait_for_view(3, |view| view.is_leader).await;
    assert!(killed_at.elapsed() < RaftTimeouts::default().lease * 2, "it took {:?}", killed_at.elapsed());
    assert_eq!((net.node(3).ledger().jobs_below, net.leaders().len()), (JobId(9), 1));
    net.wait_for_view(2, |view| view.leader == Some(id(3))).await;
    net.node(3).propose(jobs_entry(10)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_hint_that_the_leader_is_down_makes_it_faster_and_never_faster_than_the_lease() {
    let timeouts = RaftTimeouts::default();
    let mut failover_times = Vec::new();
    for has_hint in [false, true] {
        let net = Net::default();
        net.cluster(3).await;
        let killed_at = Instant::now();
        net.kill(1);
        sleep(Duration::from_millis(1)).await;
        if has_hint {
            net.all().iter().for_each(|node| node.on_member_down(id(1)));
        }
        net.wait_for_view(3, |view| view.is_leader).await;
        failover_times.push(killed_at.elapsed());
    }
    assert!(
        failover_times[1] < failover_times[0] && failover_times[1] > timeouts.lease - timeouts.heartbeat,
        "{failover_times:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_quorum_stops_leading_before_another_leads_and_says_so() {
    let net = Net::default();
    net.cluster(3).await;
    let old = net.node(1);
    net.isolate(1);
    let cut = Instant::now();
    let check_single_leader = async {
        while net.node(2).has_leader_lease().is_none() && net.node(3).has_leader_lease().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(old.has_leader_lease(), None, "two nodes lead at once");
    };
    check_single_leader.await;
    assert!(cut.elapsed() < RaftTimeouts::default().lease * 2);
    let view = net.wait_for_view(1, |view| !view.has_quorum).await;
    assert_eq!((view.is_leader, view.leader), (false, None));
    assert_eq!(view.problem.as_deref(), Some("no quorum: 1 of 3 voters answers"));
    assert_eq!(old.propose(jobs_entry(1)).await, Err(ProposeError::NoQuorum));
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_hears_a_leader_without_a_quorum_knows_that_nobody_leads() {
    let net = Net::default();
    net.cluster(5).await;
    let [minority, majority] = [[1, 2].as_slice(), &[3, 4, 5]];
    for (one, other) in minority.iter().flat_map(|one| majority.iter().map(move |other| (*one, *other))) {
        net.cut(one, other);
        net.cut(other, one);
    }
    net.wait_for_leader(majority).await;
    let view = net.wait_for_view(2, |view| !view.has_quorum).await;
    assert_eq!((view.leader, view.problem.as_deref()), (None, Some("no quorum: 2 of 5 voters answers")));
    sleep(Duration::from_secs(20)).await;
    assert_eq!(*net.node(2).view().borrow(), view, "the view is stable");
    net.heal();
    let leader = net.leaders()[0].view().borrow().leader;
    let view = net.wait_for_view(2, |view| view.leader.is_some()).await;
    assert_eq!((view.leader, view.has_quorum, view.problem), (leader, true, None));
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_follower_does_not_depose_the_leader_when_it_rejoins() {
    let net = Net::default();
    net.cluster(3).await;
    net.isolate(3);
    let view = net.wait_for_view(3, |view| view.problem.is_some()).await;
    assert_eq!((view.leader, view.has_quorum), (None, false));
    sleep(Duration::from_secs(20)).await;
    net.heal();
    let view = net.wait_for_view(3, |view| view.leader.is_some()).await;
    assert_eq!((view.leader, view.term, view.problem), (Some(id(1)), Term(1), None));
    sleep(Duration::from_secs(5)).await;
    assert_eq!(net.node(1).has_leader_lease(), Some(Term(1)));
}

#[tokio::test(start_paused = true)]
async fn an_asymmetric_partition_ends_with_one_leader() {
    for cuts_outgoing in [true, false] {
        let net = Net::default();
        net.cluster(3).await;
        for other in 2..=3 {
            if cuts_outgoing { net.cut(1, other) } else { net.cut(other, 1) }
        }
        let started = Instant::now();
        if cuts_outgoing {
            net.wait_for_leader(&[2, 3]).await;
        } else {
            // Its followers still receive its heartbeats, so there is no leader until the link is healed.
            net.wait_for_view(1, |view| !view.is_leader).await;
        }
        assert!(started.elapsed() < Duration::from_secs(5));
        net.heal();
        net.wait_for_leader(&[1, 2, 3]).await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(net.leaders().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn five_voters_survive_two_failures_but_not_three() {
    let net = Net::default();
    net.cluster(5).await;
    net.kill(1);
    net.kill(5);
    assert_eq!(net.wait_for_leader(&[2, 3, 4]).await, 4);
    net.node(4).propose(jobs_entry(3)).await.unwrap();
    net.kill(4);
    let view = net.wait_for_view(3, |view| view.problem.is_some() && !view.has_quorum).await;
    sleep(Duration::from_secs(20)).await;
    assert!(net.leaders().is_empty(), "{view:?}");
    let view = net.node(3).view().borrow().clone();
    assert_eq!(view.problem.as_deref(), Some("no quorum: 2 of 5 voters answers"));
}

#[tokio::test(start_paused = true)]
async fn a_voter_is_replaced_only_after_a_long_absence() {
    let net = Net::default();
    net.cluster(3).await;
    net.start(4, Box::new(MemoryDisk::new())).await.unwrap();
    net.announce_candidates();
    net.wait_for_view(1, |view| view.learners == [id(4)]).await;
    net.isolate(2);
    sleep(Duration::from_secs(20)).await;
    net.heal();
    sleep(Duration::from_secs(20)).await;
    assert_eq!(net.node(1).view().borrow().voters, [id(1), id(2), id(3)]);
    net.kill(2);
    net.announce_candidates();
    let killed_at = Instant::now();
    net.wait_for_view(1, |view| view.voters == [id(1), id(3), id(4)]).await;
    assert!(killed_at.elapsed() >= RaftTimeouts::default().replace_voter_after - RaftTimeouts::default().heartbeat * 2);
    net.wait_for_view(1, |view| view.learners.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_just_lost_its_quorum_invites_no_new_node() {
    let net = Net::default();
    net.cluster(3).await;
    net.kill(2);
    net.kill(3);
    let new = net.start(4, Box::new(MemoryDisk::new())).await.unwrap();
    net.announce_candidates();
    sleep(Duration::from_secs(5)).await;
    assert!(new.is_new());
}

#[tokio::test(start_paused = true)]
async fn a_pinned_voter_gets_the_lead_and_keeps_it() {
    let net = Net::default();
    net.cluster(3).await;
    let pinned = Rank { pinned: true, ..Rank::default() };
    net.announce_ranks(vec![(id(1), rank(1)), (id(2), pinned), (id(3), rank(3))]);
    let lost = async {
        while net.node(1).has_leader_lease().is_some() {
            sleep(Duration::from_millis(10)).await;
        }
        Instant::now()
    };
    let lost = lost.await;
    let view = net.wait_for_view(2, |view| view.is_leader).await;
    assert!(lost.elapsed() < RaftTimeouts::default().lease * 2, "it took {:?}", lost.elapsed());
    sleep(Duration::from_secs(60)).await;
    assert_eq!(net.node(2).has_leader_lease(), Some(view.term));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_paused_loses_its_lease() {
    let net = Net::default();
    net.cluster(3).await;
    let leader = net.node(1);
    assert!(leader.has_leader_lease().is_some());
    advance(RaftTimeouts::default().lease).await;
    // The view has had no time to change.
    assert_eq!(leader.has_leader_lease(), None);
    assert_eq!(leader.propose(jobs_entry(1)).await, Err(ProposeError::NoQuorum));
    // All nodes were paused, so none was elected in the meantime, and the old leader continues.
    wait_for_view(&leader, |view| !view.is_leader).await;
    wait_for_view(&leader, |view| view.is_leader && view.term == Term(1)).await;
    leader.propose(jobs_entry(1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn non_leaders_refuse_proposals_and_name_the_leader() {
    let net = Net::default();
    net.cluster(3).await;
    net.wait_for_view(2, |view| view.leader.is_some()).await;
    assert_eq!(net.node(2).propose(jobs_entry(1)).await, Err(ProposeError::NotLeader { leader: Some(id(1)) }));
    let non_member = net.start(9, Box::new(MemoryDisk::new())).await.unwrap();
    assert_eq!(non_member.propose(jobs_entry(1)).await, Err(ProposeError::NotLeader { leader: None }));
    non_member.clone().shutdown().await;
    assert_eq!(non_member.propose(jobs_entry(1)).await, Err(ProposeError::Closed));
}

#[tokio::test(start_paused = true)]
async fn invalid_settings_are_refused() {
    let net = Net::default();
    let even = QuorumConfig { voters_max: 2, ..config(1) };
    let too_short = RaftTimeouts { lease: Duration::from_millis(300), ..RaftTimeouts::default() };
    for bad in [even, QuorumConfig { timeouts: too_short, ..config(1) }] {
        let started = net.start_with(bad, Box::new(MemoryDisk::new())).await;
        assert!(matches!(started.err(), Some(QuorumError::Config(_))));
    }
}

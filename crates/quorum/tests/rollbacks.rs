//! Voters whose files were rolled back to an earlier copy.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

mod common;

use std::collections::BTreeSet;
use std::time::Duration;

use common::{Net, id, jobs_entry};
use starling_core::ids::{JobId, Term};
use starling_quorum::{Disk, MemoryDisk};
use tokio::time::sleep;

fn copy_of(disk: &MemoryDisk) -> MemoryDisk {
    let mut copy = MemoryDisk::new();
    for name in ["vote", "log", "snapshot", "acknowledged"] {
        if let Some(content) = disk.clone().read(name).unwrap() {
            copy.replace(name, &content).unwrap();
        }
    }
    copy
}

async fn restart(net: &Net, number: u8, disk: &MemoryDisk) {
    net.kill(number);
    sleep(Duration::from_millis(100)).await;
    net.start(number, Box::new(disk.clone())).await.unwrap();
    net.announce_candidates();
    sleep(Duration::from_secs(3)).await;
}

/// The files of node 1, and two versions of those of node 3.
struct Files {
    of_leader: MemoryDisk,
    current: MemoryDisk,
    earlier: MemoryDisk,
}

/// Starts three voters, and restarts node 3 on an earlier copy of its files.
async fn roll_back_third(net: &Net) -> Files {
    let (of_leader, current) = (MemoryDisk::new(), MemoryDisk::new());
    for (number, disk) in [(1, of_leader.clone()), (2, MemoryDisk::new()), (3, current.clone())] {
        net.start(number, Box::new(disk)).await.unwrap();
    }
    net.node(1).bootstrap().await.unwrap();
    net.announce_candidates();
    net.wait_for_view(3, |view| view.settled_voters.len() == 3).await;
    let earlier = copy_of(&current);
    for below in 1..=20 {
        net.node(1).propose(jobs_entry(below)).await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
    restart(net, 3, &earlier).await;
    Files { of_leader, current, earlier }
}

/// The numbers of the voters that this node finds able to vote.
async fn voting(net: &Net, number: u8) -> Vec<u8> {
    let voting = net.node(number).voting(&BTreeSet::from([id(1), id(2), id(3)])).await.unwrap();
    voting.into_iter().map(|node| node.0[0]).collect()
}

fn assert_advice(net: &Net, number: u8) {
    let problem = net.node(number).view().borrow().problem.clone().unwrap_or_default();
    assert!(problem.contains("was rolled back") && problem.contains("--data-dir"), "node {number}: {problem}");
}

#[tokio::test(start_paused = true)]
async fn the_leader_goes_on_and_every_node_counts_the_voter_as_lost() {
    let net = Net::default();
    roll_back_third(&net).await;
    net.node(1).propose(jobs_entry(21)).await.unwrap();
    assert_eq!(net.node(1).has_leader_lease(), Some(Term(1)));
    for number in 1..=3 {
        assert_eq!(voting(&net, number).await, [1, 2]);
        assert_advice(&net, number);
    }
}

#[tokio::test(start_paused = true)]
async fn the_voter_stays_lost_after_its_restart_and_under_the_next_leader() {
    let net = Net::default();
    let files = roll_back_third(&net).await;
    restart(&net, 3, &files.earlier).await;
    restart(&net, 1, &files.of_leader).await;
    let leader = net.wait_for_leader(&[1, 2]).await;
    sleep(Duration::from_secs(90)).await;
    assert!(net.node(leader).has_leader_lease() > Some(Term(1)));
    assert_advice(&net, leader);
    assert!(net.node(3).ledger().jobs_below < JobId(20));
}

#[tokio::test(start_paused = true)]
async fn a_new_node_gets_its_vote() {
    let net = Net::default();
    roll_back_third(&net).await;
    net.start(4, Box::new(MemoryDisk::new())).await.unwrap();
    net.announce_candidates();
    net.wait_for_view(4, |view| view.settled_voters == [id(1), id(2), id(4)]).await;
    net.kill(1);
    let leader = net.wait_for_leader(&[2, 4]).await;
    assert_eq!(net.node(leader).ledger().jobs_below, JobId(20));
}

#[tokio::test(start_paused = true)]
async fn the_voter_counts_again_with_its_current_files() {
    for is_previous_release in [false, true] {
        let net = Net::default();
        net.set_previous_release(3, is_previous_release);
        let files = roll_back_third(&net).await;
        assert_eq!(voting(&net, 1).await, [1, 2]);
        assert_advice(&net, 1);
        restart(&net, 3, &files.current).await;
        assert_eq!(voting(&net, 1).await, [1, 2, 3]);
        net.kill(2);
        net.node(1).propose(jobs_entry(21)).await.unwrap();
    }
}

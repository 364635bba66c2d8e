//! Malformed, replayed and foreign requests: a node responds to each and keeps running.

#![allow(clippy::unwrap_used, reason = "all of it is tests")]

mod common;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use common::{Net, config, id, jobs_entry};
use futures::FutureExt;
use futures::future::BoxFuture;
use starling_core::ids::{JobId, NodeId, Term};
use starling_core::protocol::{LedgerEntry, LedgerState, V16};
use starling_quorum::{
    BackupOrigin, MemoryDisk, Quorum, QuorumConfig, REQUEST_BYTES_MAX, Transport, TransportError, found_anew,
};
use tokio::time::{sleep, timeout};

/// Forwards requests, and records each with its sender.
struct RecordingTransport(Arc<dyn Transport>, NodeId, Arc<Mutex<Vec<(NodeId, Bytes)>>>);

impl Transport for RecordingTransport {
    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        self.2.lock().unwrap().push((self.1, request.clone()));
        self.0.call(to, request).boxed()
    }
}

/// Starts three voters, and returns the requests that they have sent, which include every kind.
async fn record_requests(net: &Net) -> Vec<(NodeId, Bytes)> {
    let recorded = Arc::new(Mutex::new(Vec::new()));
    for number in 1..=3 {
        let tap = RecordingTransport(net.transport(number), id(number), Arc::clone(&recorded));
        let quorum = Quorum::start_on(config(number), Arc::new(tap), Box::new(MemoryDisk::new())).await.unwrap();
        net.add(number, quorum);
    }
    net.node(1).bootstrap().await.unwrap();
    net.announce_candidates();
    for number in 1..=3 {
        net.wait_for_view(number, |view| view.voters.len() == 3 && view.learners.is_empty()).await;
    }
    net.node(1).propose(jobs_entry(7)).await.unwrap();
    net.isolate(1);
    let leader = net.wait_for_leader(&[2, 3]).await;
    net.node(leader).propose(jobs_entry(8)).await.unwrap();
    net.heal();
    net.wait_for_view(1, |view| view.leader == Some(id(leader))).await;
    let recorded = recorded.lock().unwrap().clone();
    assert!(recorded.len() > 30);
    recorded
}

async fn assert_healthy(net: &Net, term: Term) {
    let leader = net.wait_for_leader(&[1, 2, 3]).await;
    assert_eq!(net.node(leader).has_leader_lease(), Some(term), "nobody was deposed");
    net.node(leader).propose(jobs_entry(9)).await.unwrap();
    for number in 1..=3 {
        let view = net.wait_for_view(number, |view| view.leader == Some(id(leader))).await;
        assert_eq!(view.problem, None);
        let node = net.node(number);
        let mut applied = node.applied();
        let all = timeout(Duration::from_secs(5), applied.wait_for(|_| node.ledger().jobs_below == JobId(9))).await;
        assert!(all.is_ok(), "{number} has {:?}", node.ledger());
    }
}

#[tokio::test(start_paused = true)]
async fn damaged_shortened_and_random_requests_are_answered_and_change_nothing() {
    let net = Net::default();
    let recorded = record_requests(&net).await;
    let term = net.leaders()[0].has_leader_lease().unwrap();
    let mut random = 7u64;
    let mut next = || {
        random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (random >> 33) as usize
    };
    for (from, request) in recorded.iter().take(400) {
        // The cluster's id stays intact. Otherwise every request would be refused by its first check.
        let mut bad = request.to_vec();
        let offset = 20 + next() % (bad.len() - 20);
        bad.truncate(offset);
        assert!(!net.node(2).answer(*from, bad.into()).await.is_empty());
        assert!(
            !net.node(3).answer(id(9), request.clone()).await.is_empty(),
            "a request from the wrong sender gets a response"
        );
    }
    for len in [0, 1, 17, 18, 100, 70_000] {
        let noise: Vec<u8> = (0..len).map(|_| next() as u8).collect();
        assert!(!net.node(1).answer(id(2), noise.into()).await.is_empty());
    }
    let huge = Bytes::from(vec![1; REQUEST_BYTES_MAX + 1]);
    assert!(!net.node(1).answer(id(2), huge).await.is_empty());
    assert_healthy(&net, term).await;
}

#[tokio::test(start_paused = true)]
async fn replayed_requests_change_nothing() {
    let net = Net::default();
    let recorded = record_requests(&net).await;
    let term = net.leaders()[0].has_leader_lease().unwrap();
    for (from, request) in recorded.iter().rev().chain(&recorded) {
        for number in (1..=3).filter(|number| id(*number) != *from) {
            net.node(number).answer(*from, request.clone()).await;
        }
    }
    assert_healthy(&net, term).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_of_protocol_10_vote_until_the_ledger_needs_a_later_one() {
    let net = Net::default();
    net.set_outdated(3, true);
    net.cluster(3).await;
    net.node(1).propose(jobs_entry(7)).await.unwrap();
    assert_eq!(net.node(1).view().borrow().problem, None);

    net.node(1).propose(LedgerEntry::FireAndForgetFinished(JobId(1), vec![0])).await.unwrap();
    let problem = net.wait_for_view(1, |view| view.problem.is_some()).await.problem.unwrap();
    assert!(
        problem.starts_with(&format!("node {} cannot read the replicated metadata, which needs protocol 11", id(3))),
        "{problem}"
    );
    net.start(4, Box::new(MemoryDisk::new())).await.unwrap();
    net.announce_candidates();
    net.wait_for_view(1, |view| view.voters == [id(1), id(2), id(4)]).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_of_protocol_10_get_no_snapshot_that_they_would_read_in_part() {
    let net = Net::default();
    let disk = MemoryDisk::new();
    let compacting = || QuorumConfig { log_bytes_max: 1, ..config(1) };
    let first = net.start_with(compacting(), Box::new(disk.clone())).await.unwrap();
    first.bootstrap().await.unwrap();
    first.propose(LedgerEntry::FireAndForgetFinished(JobId(1), vec![0])).await.unwrap();
    // The entry leaves the log, and the leader is restarted.
    for below in 0..100 {
        first.propose(jobs_entry(below)).await.unwrap();
    }
    sleep(Duration::from_secs(30)).await;
    first.shutdown().await;
    net.start_with(compacting(), Box::new(disk)).await.unwrap();

    for number in [2, 3] {
        net.set_outdated(number, true);
        net.start(number, Box::new(MemoryDisk::new())).await.unwrap();
    }
    net.announce_candidates();
    sleep(Duration::from_secs(60)).await;
    assert_eq!(net.node(1).view().borrow().voters, [id(1)]);
    assert!(net.node(2).is_new() && net.node(3).is_new());

    [2, 3].into_iter().for_each(|number| net.set_outdated(number, false));
    net.wait_for_view(2, |view| view.voters.len() == 3).await;
    assert_eq!(net.node(2).ledger().protocol(), 11);
    // A node that has the entry only from the snapshot refuses outdated ones too.
    net.set_outdated(3, true);
    assert_eq!(net.node(2).voting(&[id(1), id(3)].into()).await, Some([id(1)].into()));
}

#[tokio::test(start_paused = true)]
async fn the_first_use_of_protocol_16_outlasts_snapshots_restarts_and_restores() {
    let (net, disk) = (Net::default(), MemoryDisk::new());
    let compacting = || QuorumConfig { log_bytes_max: 1, ..config(1) };
    let first = net.start_with(compacting(), Box::new(disk.clone())).await.unwrap();
    first.bootstrap().await.unwrap();
    first.propose(LedgerEntry::Founded(Term::before_founding(1, 0))).await.unwrap();
    assert!(!first.view().borrow().needs_protocol_16);
    first.propose(LedgerEntry::Protocol16Used { feature: "change feeds".to_owned() }).await.unwrap();
    net.wait_for_view(1, |view| view.needs_protocol_16).await;
    // The entry leaves the log.
    for below in 0..100 {
        first.propose(jobs_entry(below)).await.unwrap();
    }
    sleep(Duration::from_secs(30)).await;
    first.shutdown().await;

    let restarted = net.start_with(compacting(), Box::new(disk)).await.unwrap();
    assert!(restarted.view().borrow().needs_protocol_16);
    let joined = net.start(2, Box::new(MemoryDisk::new())).await.unwrap();
    net.announce_candidates();
    net.wait_for_view(2, |view| view.needs_protocol_16 && view.founded != Term::default()).await;

    let (ledger, disk) = (LedgerState::clone(&joined.ledger()), MemoryDisk::new());
    let backup = BackupOrigin { ledger, lineage: None, checksum: 0, replaces_original: false };
    found_anew(id(3), Box::new(disk.clone()), None, Some(backup), 2).unwrap();
    let restored = Net::default().start(3, Box::new(disk)).await.unwrap();
    assert!(restored.view().borrow().needs_protocol_16);
    assert_eq!([restarted, joined, restored].map(|node| node.ledger().protocol()), [V16; 3]);
}

//! The votes of nodes that are retired.

mod common;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use common::storage::MemoryStorage;
use common::{Net, config, id, jobs_entry};
use starling_core::ids::NodeId;
use starling_quorum::{MemoryDisk, QuorumConfig, ReleaseError, lock_directory, stored_voters};
use tokio::time::sleep;

fn ids(numbers: &[u8]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(id).collect()
}

async fn release(net: &Net, leader: u8, numbers: &[u8]) -> Result<(), ReleaseError> {
    net.node(leader).release_votes(ids(numbers), BTreeSet::new()).await
}

fn voters(net: &Net, number: u8) -> BTreeSet<NodeId> {
    net.node(number).view().borrow().voters.iter().copied().collect()
}

#[tokio::test(start_paused = true)]
async fn a_retiring_node_gets_no_vote_again_unless_it_stays() {
    let net = Net::default();
    net.cluster(3).await;
    release(&net, 1, &[2]).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    assert_eq!(voters(&net, 1), ids(&[1]));
    net.node(1).allow_votes(&[id(2)]);
    net.wait_for_view(1, |view| view.settled_voters.len() == 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_retiring_leader_is_followed_by_a_node_that_stays_and_has_its_entries() {
    for (count, retired, staying) in [(3, &[1, 2][..], &[3][..]), (5, &[1], &[2, 3, 4, 5])] {
        let net = Net::default();
        net.cluster(count).await;
        net.node(1).propose(jobs_entry(77)).await.unwrap();
        assert_eq!(release(&net, 1, retired).await, Err(ReleaseError::NotLeader));
        assert_eq!(net.node(1).has_leader_lease(), None);
        let leader = net.wait_for_leader(staying).await;
        release(&net, leader, retired).await.unwrap();
        retired.iter().for_each(|number| net.kill(*number));
        sleep(Duration::from_secs(10)).await;
        assert!(voters(&net, leader).is_subset(&ids(staying)));
        let leader = net.node(net.wait_for_leader(staying).await);
        assert_eq!(leader.ledger().jobs_below.0, 77);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_just_died_gets_no_vote() {
    let net = Net::default();
    net.cluster(3).await;
    net.kill(3);
    assert_eq!(release(&net, 1, &[1, 2]).await, Err(ReleaseError::NoSuccessor));
    net.node(1).propose(jobs_entry(77)).await.unwrap();
    assert_eq!(voters(&net, 1), ids(&[1, 2, 3]));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_with_a_table_hands_a_vote_over_and_never_shrinks() {
    let net = Net::default();
    let start = async |number: u8| {
        let config = QuorumConfig { table: Some(Arc::new(MemoryStorage::default())), ..config(number) };
        net.start_with(config, Box::new(MemoryDisk::new())).await.unwrap();
        net.announce_candidates();
    };
    for number in 1..=3 {
        start(number).await;
    }
    net.node(1).bootstrap().await.unwrap();
    net.wait_for_view(1, |view| view.settled_voters.len() == 3).await;
    net.node(1).create_table(net.node(1).has_leader_lease().unwrap()).await.unwrap();
    assert_eq!(release(&net, 1, &[2]).await, Err(ReleaseError::HasTable));
    assert_eq!(voters(&net, 1), ids(&[1, 2, 3]));
    start(4).await;
    release(&net, 1, &[2]).await.unwrap();
    net.wait_for_view(1, |view| view.voters == [id(1), id(3), id(4)]).await;
}

#[tokio::test]
async fn the_voters_are_read_from_a_directory_in_use() {
    let (net, directory) = (Net::default(), tempfile::tempdir().unwrap());
    assert_eq!(stored_voters(&directory.path().join("missing")).unwrap(), ids(&[]));
    let node = net.start(1, Box::new(lock_directory(directory.path()).unwrap())).await.unwrap();
    assert_eq!(stored_voters(directory.path()).unwrap(), ids(&[]));
    node.bootstrap().await.unwrap();
    assert_eq!(stored_voters(directory.path()).unwrap(), ids(&[1]));
}

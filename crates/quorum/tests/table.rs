//! The table in clusters where some nodes are absent, or have no storage for it. `sim` tests its replication.

mod common;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use common::power::{HUNG, VolatileDisk};
use common::storage::MemoryStorage;
use common::{Net, config, id, jobs_entry};
use starling_core::ids::Term;
use starling_quorum::{MemoryDisk, QuorumConfig, TableError, TableStorage};
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn a_short_absence_costs_only_what_was_written_meanwhile() {
    const ROW_BYTES: usize = 10_000;
    let (net, files) = (Net::default(), [(); 3].map(|()| (MemoryDisk::new(), Arc::new(MemoryStorage::default()))));
    let start = async |number: u8| {
        let (disk, storage) = files[usize::from(number) - 1].clone();
        let config = QuorumConfig { table: Some(storage), log_bytes_max: 10 * ROW_BYTES as u64, ..config(number) };
        net.start_with(config, Box::new(disk)).await.unwrap();
        net.announce_candidates();
    };
    for number in 1..=3 {
        start(number).await;
    }
    let leader = net.node(1);
    leader.bootstrap().await.unwrap();
    net.wait_for_view(1, |view| view.settled_voters.len() == 3).await;
    let term = leader.has_leader_lease().unwrap();
    leader.create_table(term).await.unwrap();
    let write = async |keys: std::ops::Range<usize>| {
        for key in keys {
            leader.write_table(term, vec![(key.to_string().into(), Some(vec![7; ROW_BYTES].into()))]).await.unwrap();
            sleep(Duration::from_millis(if key % 100 == 99 { 12_000 } else { 0 })).await;
        }
    };
    write(0..500).await;

    net.node(3).shutdown().await;
    net.kill(3);
    write(500..600).await;
    assert_eq!(leader.view().borrow().lagging, [id(3)]);
    net.take_received_bytes(3);
    start(3).await;
    net.wait_for_view(1, |view| view.lagging.is_empty()).await;
    let received = net.take_received_bytes(3);
    assert!((90 * ROW_BYTES..150 * ROW_BYTES).contains(&received), "{received}");
}

#[tokio::test(start_paused = true)]
async fn nodes_without_a_storage_never_vote_and_writes_of_another_term_have_no_effect() {
    let (net, disk) = (Net::default(), MemoryDisk::new());
    let with_storage = QuorumConfig { table: Some(Arc::new(MemoryStorage::default())), ..config(1) };
    let leader = net.start_with(with_storage, Box::new(disk.clone())).await.unwrap();
    leader.bootstrap().await.unwrap();
    let term = leader.has_leader_lease().unwrap();
    leader.create_table(term).await.unwrap();
    for number in [2, 3] {
        net.start(number, Box::new(MemoryDisk::new())).await.unwrap();
    }
    net.announce_candidates();
    sleep(Duration::from_secs(60)).await;
    let view = leader.view().borrow().clone();
    assert_eq!(view.voters, [id(1)]);
    assert!(view.problem.unwrap().contains(&format!("node {} cannot store this cluster's entities", id(2))));
    leader.propose(jobs_entry(7)).await.unwrap();

    leader.write_table(term, vec![("a".into(), Some("1".into()))]).await.unwrap();
    let stale = leader.write_table(Term(term.0 - 1), vec![("a".into(), None)]).await;
    assert!(matches!(stale, Err(TableError::NotLeader)));
    assert_eq!(leader.read_table(vec!["a".into(), "b".into()], 100).await.unwrap(), [Some("1".into()), None]);

    leader.shutdown().await;
    let error = net.start(1, Box::new(disk)).await.err().unwrap();
    assert!(error.to_string().contains("build this binary with the feature `entities`"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_damaged_row_is_fetched_from_another_member_or_not_served() {
    let net = Net::default();
    let storages = [(); 3].map(|()| Arc::new(MemoryStorage::default()));
    for (number, storage) in (1..).zip(storages.clone()) {
        net.start_with(QuorumConfig { table: Some(storage), ..config(number) }, Box::new(MemoryDisk::new()))
            .await
            .unwrap();
    }
    let leader = net.node(1);
    leader.bootstrap().await.unwrap();
    net.announce_candidates();
    net.wait_for_view(1, |view| view.settled_voters.len() == 3).await;
    let term = leader.has_leader_lease().unwrap();
    leader.create_table(term).await.unwrap();
    leader.write_table(term, ["a", "b", "c"].map(|key| (key.into(), Some("1000".into()))).into()).await.unwrap();
    sleep(Duration::from_secs(20)).await;
    for (key, copies) in [("a", 1), ("b", 2), ("c", 3)] {
        storages[..copies].iter().for_each(|storage| storage.damage(key));
    }

    assert_eq!(leader.read_table(vec!["a".into(), "c".into()], 100).await.unwrap(), [Some("1000".into())]);
    assert_eq!(leader.scan_table("a".into(), "c".into(), 100).await.unwrap().0, [("b".into(), "1000".into())]);
    assert_eq!(storages[0].get(b"b").unwrap().unwrap(), "1000");
    assert!(matches!(leader.read_table(vec!["c".into()], 100).await, Err(TableError::Damaged(_))));
    assert!(matches!(leader.scan_table("".into(), "z".into(), 100).await, Err(TableError::Damaged(_))));
    leader.write_table(term, vec![("c".into(), None)]).await.unwrap();
    assert_eq!(leader.scan_table("".into(), "z".into(), 100).await.unwrap().0.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_scan_of_keys_continues_after_rows_without_an_intact_copy() {
    let net = Net::default();
    let storage = Arc::new(MemoryStorage::default());
    let with_storage = QuorumConfig { table: Some(Arc::<MemoryStorage>::clone(&storage)), ..config(1) };
    let leader = net.start_with(with_storage, Box::new(MemoryDisk::new())).await.unwrap();
    leader.bootstrap().await.unwrap();
    let term = leader.has_leader_lease().unwrap();
    leader.create_table(term).await.unwrap();
    let written = ["a", "b", "c", "d"];
    leader.write_table(term, written.map(|key| (key.into(), Some("1".into()))).into()).await.unwrap();
    // The paused clock passes the next flush, which moves the rows into the storage.
    sleep(Duration::from_secs(20)).await;
    storage.damage("b");
    storage.damage("c");

    for page_bytes in [1, 100] {
        let mut found: Vec<Bytes> = Vec::new();
        let mut after = Some(Bytes::new());
        while let Some(start) = after {
            let (keys, limit) = leader.scan_table_keys(start, "z".into(), page_bytes).await.unwrap();
            found.extend(keys);
            after = limit;
        }
        assert_eq!(found, written.map(Bytes::from));
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_costs_one_request_for_each_member_and_the_last_commit_still_reaches_them() {
    let net = Net::default();
    for number in 1..=3 {
        let config = QuorumConfig { table: Some(Arc::new(MemoryStorage::default())), ..config(number) };
        net.start_with(config, Box::new(MemoryDisk::new())).await.unwrap();
    }
    let leader = net.node(1);
    leader.bootstrap().await.unwrap();
    net.announce_candidates();
    net.wait_for_view(1, |view| view.settled_voters.len() == 3).await;
    let term = leader.has_leader_lease().unwrap();
    leader.create_table(term).await.unwrap();
    sleep(Duration::from_secs(1)).await;

    net.take_received_requests(2);
    for key in 0..100 {
        leader.write_table(term, vec![(key.to_string().into(), Some("1".into()))]).await.unwrap();
        sleep(Duration::from_millis(3)).await;
    }
    let requests = net.take_received_requests(2);
    assert!((100..110).contains(&requests), "{requests}");
    let applied = |number| *net.node(number).applied().borrow();
    sleep(Duration::from_millis(20)).await;
    assert_eq!([applied(2), applied(3)], [applied(1); 2]);

    // The commit of an entry of the ledger is announced at once.
    leader.propose(jobs_entry(7)).await.unwrap();
    sleep(Duration::from_millis(5)).await;
    assert_eq!([applied(2), applied(3)], [applied(1); 2]);
}

#[tokio::test(start_paused = true)]
async fn no_member_applies_a_row_while_only_a_minority_has_synced_it() {
    let (net, disks) = (Net::default(), [(); 3].map(|()| VolatileDisk::default()));
    for (number, disk) in (1..).zip(&disks) {
        let config = QuorumConfig { table: Some(Arc::new(MemoryStorage::default())), ..config(number) };
        net.start_with(config, Box::new(disk.clone())).await.unwrap();
    }
    let leader = net.node(1);
    leader.bootstrap().await.unwrap();
    net.announce_candidates();
    net.wait_for_view(1, |view| view.settled_voters.len() == 3).await;
    let term = leader.has_leader_lease().unwrap();
    leader.create_table(term).await.unwrap();
    let write = async move |key: &'static str| leader.write_table(term, vec![(key.into(), Some("1".into()))]).await;
    write("first").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let applied = || [1, 2, 3].map(|number| *net.node(number).applied().borrow());
    let applied_before = applied();

    disks[0].set_sync_time(HUNG);
    disks[2].set_sync_time(HUNG);
    let writing = tokio::spawn(async move { write("second").await });
    sleep(Duration::from_millis(200)).await;
    assert!(!writing.is_finished());
    assert_eq!(applied(), applied_before);

    disks[0].set_sync_time(Duration::ZERO);
    writing.await.unwrap().unwrap();
}

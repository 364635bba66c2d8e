//! The table in clusters where some nodes have no storage for it. `sim` tests its replication.

mod common;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use common::{Net, config, id, jobs_entry};
use starling_core::ids::Term;
use starling_quorum::{MemoryDisk, QuorumConfig, Row, TableError, TableStorage, TableWrite};
use tokio::time::sleep;

/// The storage of a node whose log is never compacted.
#[derive(Debug)]
struct UnusedStorage;

impl TableStorage for UnusedStorage {
    fn index(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }

    fn get(&self, _: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn scan(&self, _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, _: u64, _: &[TableWrite]) -> io::Result<()> {
        unreachable!()
    }

    fn stage(&self, _: bool, _: &[Row]) -> io::Result<()> {
        unreachable!()
    }

    fn promote(&self, _: u64) -> io::Result<()> {
        unreachable!()
    }

    fn display_path(&self) -> String {
        "unused".to_owned()
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_without_a_storage_never_vote_and_writes_of_another_term_have_no_effect() {
    let (net, disk) = (Net::default(), MemoryDisk::new());
    let with_storage = QuorumConfig { table: Some(Arc::new(UnusedStorage)), ..config(1) };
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
    assert!(error.to_string().contains("build this program with the feature `entities`"), "{error}");
}

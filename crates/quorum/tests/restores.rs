//! A restored cluster, on node 4, meets its original, on the nodes 1 to 3.

#![allow(clippy::unwrap_used, reason = "all of it is tests")]

mod common;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use common::storage::MemoryStorage;
use common::{Net, config, id};
use starling_core::ids::Term;
use starling_core::protocol::{LedgerEntry, LedgerState};
use starling_quorum::{BackupOrigin, MemoryDisk, QuorumConfig, found_anew};
use tokio::time::sleep;

const SETTLE_TIME: Duration = Duration::from_secs(3);
/// The time after which a missing quorum counts as an outage, and a restored node has decided.
const OUTAGE_TIME: Duration = Duration::from_secs(6);

#[derive(Default)]
struct Machines {
    net: Net,
    files: [(MemoryDisk, Arc<MemoryStorage>); 5],
}

/// A time ahead of the clock, so that only the paused clock ages a cluster.
fn founding_time() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() + 3_600
}

impl Machines {
    /// Starts the original, and returns its backup.
    async fn with_original() -> (Machines, BackupOrigin) {
        let machines = Machines::default();
        machines.start(&[1, 2, 3]).await;
        let leader = machines.net.node(1);
        leader.bootstrap().await.unwrap();
        leader.propose(LedgerEntry::Founded(Term::before_founding(1, 0))).await.unwrap();
        leader.create_table(Term(1)).await.unwrap();
        leader.write_table(Term(1), vec![("a".into(), Some("1".into()))]).await.unwrap();
        sleep(SETTLE_TIME).await;
        let ledger = LedgerState::clone(&leader.ledger());
        (machines, BackupOrigin { ledger, lineage: leader.lineage(), checksum: 7, replaces_original: false })
    }

    async fn start(&self, numbers: &[u8]) {
        for number in numbers {
            let (disk, storage) = self.files[usize::from(*number)].clone();
            self.net
                .start_with(QuorumConfig { table: Some(storage), ..config(*number) }, Box::new(disk))
                .await
                .unwrap();
        }
        self.net.announce_candidates();
        sleep(SETTLE_TIME).await;
    }

    async fn stop(&self, numbers: &[u8]) {
        for number in numbers {
            self.net.node(*number).shutdown().await;
            self.net.kill(*number);
        }
    }

    async fn restore(&self, backup: BackupOrigin) {
        let (disk, storage) = self.files[4].clone();
        found_anew(id(4), Box::new(disk), Some(storage), Some(backup), founding_time()).unwrap();
        self.start(&[4]).await;
        sleep(OUTAGE_TIME).await;
        sleep(SETTLE_TIME).await;
    }

    /// Lets all nodes meet, and returns those that then have a quorum.
    async fn meet(&self) -> Vec<u8> {
        self.net.heal();
        sleep(SETTLE_TIME).await;
        (1..=4).filter(|number| self.net.node(*number).view().borrow().has_quorum).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_outranks_an_original_that_was_down_or_had_no_quorum() {
    for (lost, is_apart) in [(&[1, 2, 3][..], true), (&[2, 3], false)] {
        let (machines, backup) = Machines::with_original().await;
        machines.stop(lost).await;
        if is_apart {
            machines.net.isolate(4);
        }
        machines.restore(backup).await;
        machines.start(lost).await;
        assert_eq!(machines.meet().await, [4], "{lost:?} {is_apart}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_drill_halts_no_node_of_an_original_that_has_only_had_elections_and_partitions() {
    let (machines, backup) = Machines::with_original().await;
    machines.net.isolate(4);
    machines.restore(backup).await;
    assert!(machines.net.node(4).has_leader_lease().is_some());
    for number in [1, 3, 2] {
        machines.stop(&[number]).await;
        machines.start(&[number]).await;
    }
    // Node 3 reaches only the drill.
    machines.net.heal();
    for (one, other) in [(1, 3), (2, 3), (1, 4), (2, 4), (3, 4)] {
        machines.net.cut(one, other);
        machines.net.cut(other, one);
    }
    sleep(OUTAGE_TIME).await;
    machines.net.heal();
    for (one, other) in [(1, 3), (2, 3), (1, 4), (2, 4)] {
        machines.net.cut(one, other);
        machines.net.cut(other, one);
    }
    sleep(SETTLE_TIME).await;
    assert!(machines.net.node(3).view().borrow().problem.as_ref().unwrap().contains("serves another copy"));
    assert_eq!(machines.meet().await, [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn beside_a_serving_original_a_restored_cluster_begins_only_if_it_replaces_that() {
    for (replaces_original, serving) in [(false, &[1, 2, 3][..]), (true, &[4])] {
        let (machines, backup) = Machines::with_original().await;
        machines.restore(BackupOrigin { replaces_original, ..backup }).await;
        assert_eq!(machines.meet().await, serving);
        assert_eq!(machines.net.node(4).is_unused(), !replaces_original);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_without_a_lineage_gives_way_to_a_returning_majority() {
    let (machines, backup) = Machines::with_original().await;
    machines.stop(&[1, 2, 3]).await;
    machines.restore(BackupOrigin { lineage: None, ..backup }).await;
    machines.start(&[1, 2, 3]).await;
    assert_eq!(machines.meet().await, [1, 2, 3]);
}

//! Power failures that drop unsynced writes, while the leader syncs its log during replication.

#![allow(clippy::unwrap_used, reason = "all of it is tests")]

mod common;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use common::power::{HUNG, VolatileDisk};
use common::{Net, config, id};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use starling_core::ids::JobId;
use starling_core::ledger::KeptEntry;
use starling_core::protocol::LedgerEntry;
use starling_core::wire::KeptName;
use starling_quorum::{Disk, ProposeError, Quorum, QuorumConfig};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

/// The time in which an entry would be committed, if no disk held it up. It is shorter than any timeout.
const MOMENT: Duration = Duration::from_millis(200);

struct Cluster {
    net: Net,
    disks: BTreeMap<u8, VolatileDisk>,
    log_bytes_max: u64,
}

impl Cluster {
    /// Starts the nodes 1 to `count`, of which the first leads. With two nodes, the second is a learner.
    async fn start(count: u8) -> Cluster {
        Cluster::start_with(count, config(1).log_bytes_max).await
    }

    async fn start_with(count: u8, log_bytes_max: u64) -> Cluster {
        let mut cluster = Cluster { net: Net::default(), disks: BTreeMap::new(), log_bytes_max };
        for number in 1..=count {
            cluster.start_node(number).await;
        }
        cluster.net.node(1).bootstrap().await.unwrap();
        cluster.net.announce_candidates();
        let voters = usize::from(count - (count + 1) % 2);
        cluster.net.wait_for_view(1, |view| view.settled_voters.len() == voters).await;
        sleep(Duration::from_secs(3)).await;
        cluster
    }

    async fn start_node(&mut self, number: u8) {
        let disk = self.disks.entry(number).or_default().clone();
        let config = QuorumConfig { log_bytes_max: self.log_bytes_max, ..config(number) };
        self.net.start_with(config, Box::new(disk)).await.unwrap();
    }

    /// Stops a node, whose log keeps this share of its unsynced data.
    fn cut_power(&mut self, number: u8, kept_percent: usize) {
        self.net.kill(number);
        self.disks.insert(number, self.disks[&number].cut_power(kept_percent));
    }

    /// Starts these nodes on a new network, and returns their leader.
    async fn restart(&mut self, numbers: &[u8]) -> Quorum {
        self.net = Net::default();
        for number in numbers {
            self.start_node(*number).await;
        }
        self.net.announce_candidates();
        self.net.node(self.net.wait_for_leader(numbers).await)
    }

    /// Proposes an entry on node 1, and lets a moment pass.
    async fn propose(&self, number: u32) -> JoinHandle<Result<(), ProposeError>> {
        let leader = self.net.node(1);
        let proposal = tokio::spawn(async move { leader.propose(entry(number)).await });
        sleep(MOMENT).await;
        proposal
    }

    /// The entries that any running node has applied.
    fn applied(&self) -> BTreeSet<u32> {
        self.net.all().iter().flat_map(applied).collect()
    }

    fn file(&self, number: u8, name: &str) -> Option<Vec<u8>> {
        self.disks[&number].clone().read(name).unwrap()
    }
}

/// An entry that no other one overwrites.
fn entry(number: u32) -> LedgerEntry {
    LedgerEntry::Keep(Arc::new(KeptEntry {
        name: KeptName::DataSet(number.to_string()),
        job: JobId(number),
        label: String::new(),
        tasks: Vec::new(),
        values: Vec::new(),
        wanted: Vec::new(),
    }))
}

fn applied(node: &Quorum) -> BTreeSet<u32> {
    node.ledger().kept.values().map(|kept| kept.job.0).collect()
}

#[tokio::test(start_paused = true)]
async fn the_leader_and_its_followers_sync_an_entry_at_the_same_time() {
    let cluster = Cluster::start(3).await;
    cluster.disks.values().for_each(|disk| disk.set_sync_time(HUNG));
    let proposal = cluster.propose(1).await;
    assert!(cluster.disks.values().all(VolatileDisk::has_unsynced_data));

    cluster.disks.values().for_each(|disk| disk.set_sync_time(Duration::ZERO));
    proposal.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_node_applies_an_entry_before_a_majority_with_the_leader_has_synced_it() {
    let cases: [(u8, &[u8]); 5] = [(1, &[1]), (2, &[1]), (3, &[1, 3]), (3, &[2, 3]), (5, &[1, 4, 5])];
    for (count, hung) in cases {
        let cluster = Cluster::start(count).await;
        hung.iter().for_each(|number| cluster.disks[number].set_sync_time(HUNG));
        let proposal = cluster.propose(1).await;
        assert!(!proposal.is_finished(), "{hung:?} of {count}");
        assert_eq!(cluster.applied(), BTreeSet::new(), "{hung:?} of {count}");

        cluster.disks[&hung[0]].set_sync_time(Duration::ZERO);
        proposal.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_of_the_leader_commits_nothing() {
    let mut cluster = Cluster::start(3).await;
    cluster.net.isolate(3);
    cluster.disks[&1].set_sync_time(MOMENT / 2);
    cluster.disks[&1].fail_syncs();
    assert_eq!(cluster.propose(1).await.await.unwrap(), Err(ProposeError::Closed));
    sleep(Duration::from_secs(5)).await;
    assert!(cluster.net.node(1).failure().unwrap().contains("the sync has failed"));
    assert_eq!(cluster.applied(), BTreeSet::new());

    // Only node 2 had the entry.
    (1..=3).for_each(|number| cluster.cut_power(number, 0));
    assert_eq!(applied(&cluster.restart(&[1, 3]).await), BTreeSet::new());
}

#[tokio::test(start_paused = true)]
async fn a_leader_gets_back_the_unsynced_entry_that_its_followers_have() {
    let mut cluster = Cluster::start(3).await;
    cluster.disks[&1].set_sync_time(HUNG);
    cluster.propose(1).await.abort();
    cluster.cut_power(1, 0);
    cluster.start_node(1).await;

    let leader = cluster.net.wait_for_leader(&[1, 2, 3]).await;
    cluster.net.node(leader).propose(entry(2)).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    for node in cluster.net.all() {
        assert_eq!((applied(&node), node.view().borrow().problem.clone()), (BTreeSet::from([1, 2]), None));
    }
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_follows_its_successor_only_after_its_pending_sync() {
    let mut cluster = Cluster::start(3).await;
    let vote_before = cluster.file(1, "vote");
    cluster.net.isolate(1);
    cluster.disks[&1].set_sync_time(HUNG);
    let proposal = cluster.propose(1).await;
    let successor = cluster.net.wait_for_leader(&[2, 3]).await;
    cluster.net.node(successor).propose(entry(2)).await.unwrap();
    cluster.net.heal();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.file(1, "vote"), vote_before);

    cluster.disks[&1].set_sync_time(Duration::ZERO);
    assert!(proposal.await.unwrap().is_err());
    cluster.net.wait_for_view(1, |view| view.leader == Some(id(successor))).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.file(1, "log"), cluster.file(successor, "log"));
    (1..=3).for_each(|number| cluster.cut_power(number, 0));
    assert_eq!(applied(&cluster.restart(&[1, 2]).await), BTreeSet::from([2]));
}

/// Proposes entries on whichever node leads, and records those that are acknowledged.
async fn keep_proposing(net: Net, first: u32, acknowledged: Arc<Mutex<BTreeSet<u32>>>) {
    for number in first..=u32::MAX {
        if let Some(leader) = net.leaders().pop()
            && leader.propose(entry(number)).await.is_ok()
        {
            acknowledged.lock().insert(number);
        }
        sleep(Duration::from_millis(30)).await;
    }
}

/// Runs a cluster with random sync times and faults, cuts the power of all nodes, and restarts all but one. Returns
/// whether a leader had an unsynced entry at that time.
async fn survives_power_failure(seed: u64) -> bool {
    let mut rng = StdRng::seed_from_u64(seed);
    // A short log is purged while appends are pending.
    let mut cluster = Cluster::start_with(3, 1_000).await;
    let (acknowledged, mut proposers) = (Arc::default(), JoinSet::new());
    for proposer in 0..rng.random_range(1..=3) {
        proposers.spawn(keep_proposing(cluster.net.clone(), proposer * 1_000_000, Arc::clone(&acknowledged)));
    }
    let mut count = 3;
    for _ in 0..rng.random_range(1..=4) {
        for disk in cluster.disks.values() {
            disk.set_sync_time(Duration::from_millis([0, 20, 100, 400][rng.random_range(0..4)]));
        }
        let number = rng.random_range(1..=3);
        match rng.random_range(0..6) {
            0 => cluster.net.isolate(number),
            1 => cluster.net.heal(),
            2 => cluster.disks[&number].fail_syncs(),
            3 => {
                cluster.cut_power(number, rng.random_range(0..=100));
                cluster.start_node(number).await;
            }
            // The new nodes become voters through a joint configuration.
            4 if count == 3 => {
                count = 5;
                cluster.start_node(4).await;
                cluster.start_node(5).await;
            }
            _ => {}
        }
        cluster.net.announce_candidates();
        sleep(Duration::from_millis(rng.random_range(100..3_000))).await;
    }

    let is_leading = |number: u8| cluster.net.node(number).has_leader_lease().is_some();
    let had_unsynced_entry = (1..=count).any(|number| is_leading(number) && cluster.disks[&number].has_unsynced_data());
    let mut promised = cluster.applied();
    promised.extend(acknowledged.lock().iter());
    proposers.abort_all();
    for number in 1..=count {
        cluster.cut_power(number, [0, 0, 50][rng.random_range(0..3)]);
    }
    let images = std::mem::take(&mut cluster.disks);
    for lost in 1..=count {
        cluster.disks = images.iter().map(|(number, disk)| (*number, disk.copy())).collect();
        let survivors = Vec::from_iter((1..=count).filter(|number| *number != lost));
        let recovered = applied(&cluster.restart(&survivors).await);
        let missing = Vec::from_iter(promised.difference(&recovered));
        assert!(missing.is_empty(), "seed {seed}: without node {lost}, the entries {missing:?} are lost");
        survivors.into_iter().for_each(|number| cluster.cut_power(number, 0));
    }
    had_unsynced_entry
}

#[tokio::test(start_paused = true)]
async fn acknowledged_entries_survive_a_power_failure_of_all_voters_and_the_loss_of_any_one() {
    let mut runs_with_unsynced_entry = 0;
    for seed in 0..20 {
        runs_with_unsynced_entry += usize::from(survives_power_failure(seed).await);
    }
    assert!(runs_with_unsynced_entry >= 5, "{runs_with_unsynced_entry}");
}

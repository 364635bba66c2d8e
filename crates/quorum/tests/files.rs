//! Persistence under crashes, corruption and full disks.

#![allow(clippy::unwrap_used, reason = "all of it is tests")]

mod common;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use common::{Net, config, id, jobs_entry, wait_for_view};
use futures::FutureExt;
use starling_core::ids::{JobId, Term};
use starling_core::ledger::KeptEntry;
use starling_core::protocol::LedgerEntry;
use starling_core::wire::KeptName;
use starling_quorum::{Disk, MemoryDisk, ProposeError, Quorum, QuorumConfig, QuorumError};
use tokio::time::{sleep, timeout};

/// Starts node 1 in this directory, once the node that used it before has closed its files.
async fn start(net: &Net, path: &Path) -> Result<Quorum, QuorumError> {
    for _ in 0..1_000 {
        let config = QuorumConfig { data: Some(path.to_owned()), ..config(1) };
        match Quorum::start(config, net.transport(1)).await {
            Err(QuorumError::InUse { .. }) => sleep(Duration::from_millis(1)).await,
            other => return other,
        }
    }
    panic!("the directory stays in use");
}

/// Bootstraps a cluster in the directory, proposes three entries, and drops the node without a shutdown.
async fn write_and_crash(path: &Path) {
    let net = Net::default();
    let node = start(&net, path).await.unwrap();
    node.bootstrap().await.unwrap();
    for below in [10, 20, 30] {
        node.propose(jobs_entry(below)).await.unwrap();
    }
}

async fn restart(path: &Path) -> Result<Quorum, QuorumError> {
    let node = start(&Net::default(), path).await?;
    wait_for_view(&node, |view| view.is_leader).await;
    Ok(node)
}

/// The error names the file and the remedy.
fn assert_damaged(started: Result<Quorum, QuorumError>, file: &str) {
    let Err(error) = started else { panic!("it starts although {file} is damaged") };
    let text = error.to_string();
    assert!(matches!(&error, QuorumError::Damaged { place, .. } if place.ends_with(file)), "{text}");
    assert!(text.contains("--data-dir") && text.contains(file), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_crashed_node_starts_again_with_all_it_has_acknowledged() {
    let temp_dir = tempfile::tempdir().unwrap();
    write_and_crash(temp_dir.path()).await;
    for term in 2..5 {
        let node = restart(temp_dir.path()).await.unwrap();
        assert_eq!((node.ledger().jobs_below, node.has_leader_lease()), (JobId(30), Some(Term(term))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_has_one_node() {
    let temp_dir = tempfile::tempdir().unwrap();
    let net = Net::default();
    let first = start(&net, temp_dir.path()).await.unwrap();
    let config = QuorumConfig { data: Some(temp_dir.path().to_owned()), ..config(2) };
    let second = Quorum::start(config, net.transport(2)).await.map(|_| ());
    let Err(error @ QuorumError::InUse { .. }) = second else { panic!("{second:?}") };
    assert!(error.to_string().contains("in use by another process"), "{error}");
    first.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_torn_record_at_the_end_that_was_never_acknowledged_is_cut_off() {
    let temp_dir = tempfile::tempdir().unwrap();
    write_and_crash(temp_dir.path()).await;
    restart(temp_dir.path()).await.unwrap().shutdown().await;
    let path = temp_dir.path().join("log");
    for torn in [&[1, 2, 3][..], &[200, 0, 0, 0, 1, 2, 3, 4, 9], &[0; 40]] {
        let intact = fs::read(&path).unwrap();
        fs::write(&path, [&intact[..], torn].concat()).unwrap();
        let node = restart(temp_dir.path()).await.unwrap();
        assert_eq!(node.ledger().jobs_below, JobId(30));
        node.propose(jobs_entry(30)).await.unwrap();
        node.shutdown().await;
        // The records that were written after the truncation are intact.
        restart(temp_dir.path()).await.unwrap().shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_missing_acknowledged_entries_does_not_start() {
    let temp_dir = tempfile::tempdir().unwrap();
    write_and_crash(temp_dir.path()).await;
    drop(restart(temp_dir.path()).await.unwrap());
    sleep(Duration::from_millis(50)).await;
    let path = temp_dir.path().join("log");
    let intact = fs::read(&path).unwrap();
    let mut changed = intact.clone();
    changed[intact.len() / 2] ^= 1;
    let cuts = [intact.len() - 1, intact.len() / 2, 3, 0].map(|len| intact[..len].to_vec());
    for bad in cuts.into_iter().chain([changed]) {
        fs::write(&path, &bad).unwrap();
        assert_damaged(start(&Net::default(), temp_dir.path()).await, "log");
        assert_eq!(fs::read(&path).unwrap(), bad, "the corrupt file is left unchanged");
    }
    fs::remove_file(&path).unwrap();
    assert_damaged(start(&Net::default(), temp_dir.path()).await, "log");
    fs::write(&path, intact).unwrap();
    assert_eq!(restart(temp_dir.path()).await.unwrap().ledger().jobs_below, JobId(30));
}

#[tokio::test(start_paused = true)]
async fn a_vote_that_is_damaged_or_missing_does_not_start() {
    let temp_dir = tempfile::tempdir().unwrap();
    write_and_crash(temp_dir.path()).await;
    let path = temp_dir.path().join("vote");
    let _ = restart(temp_dir.path()).await.unwrap().shutdown().await;
    let mut changed = fs::read(&path).unwrap();
    changed[9] ^= 1;
    fs::write(&path, changed).unwrap();
    assert_damaged(start(&Net::default(), temp_dir.path()).await, "vote");
    fs::remove_file(&path).unwrap();
    assert_damaged(start(&Net::default(), temp_dir.path()).await, "vote");
}

#[tokio::test(start_paused = true)]
async fn files_of_another_node_are_left_alone() {
    let (net, disk) = (Net::default(), MemoryDisk::new());
    net.start(1, Box::new(disk.clone())).await.unwrap().shutdown().await;
    let started = net.start(2, Box::new(disk)).await;
    assert!(matches!(started.err(), Some(QuorumError::OtherNode { node, .. }) if node == id(1)));
}

/// An entry of approximately this size.
fn large_entry(name: &str, bytes: usize) -> LedgerEntry {
    LedgerEntry::Keep(Arc::new(KeptEntry {
        name: KeptName::DataSet(name.to_owned()),
        job: JobId(1),
        label: "x".repeat(bytes),
        tasks: Vec::new(),
        values: Vec::new(),
        wanted: Vec::new(),
    }))
}

#[tokio::test(start_paused = true)]
async fn a_long_log_becomes_a_snapshot_from_which_nodes_start_and_others_catch_up() {
    let temp_dir = tempfile::tempdir().unwrap();
    let net = Net::default();
    let node = start(&net, temp_dir.path()).await.unwrap();
    net.add(1, node.clone());
    node.bootstrap().await.unwrap();
    for round in 0..60 {
        node.propose(large_entry("same", 300_000 + round)).await.unwrap();
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(20)).await;
    let size = |name| fs::metadata(temp_dir.path().join(name)).map_or(0, |meta| meta.len());
    assert!(size("snapshot") > 300_000 && size("log") < 9 * 1024 * 1024, "{} {}", size("snapshot"), size("log"));
    let ledger = node.ledger();
    node.shutdown().await;
    net.kill(1);

    let node = restart(temp_dir.path()).await.unwrap();
    assert_eq!(node.ledger(), ledger);
    node.shutdown().await;

    let node = start(&net, temp_dir.path()).await.unwrap();
    net.add(1, node.clone());
    let second = net.start(2, Box::new(MemoryDisk::new())).await.unwrap();
    net.announce_candidates();
    net.wait_for_view(2, |view| view.learners == [id(2)]).await;
    let mut applied = second.applied();
    applied.wait_for(|_| second.ledger() == ledger).await.unwrap();
    drop(applied);
    node.shutdown().await;

    fs::remove_file(temp_dir.path().join("snapshot")).unwrap();
    assert_damaged(start(&Net::default(), temp_dir.path()).await, "snapshot");
    fs::write(temp_dir.path().join("snapshot"), b"something else").unwrap();
    assert_damaged(start(&Net::default(), temp_dir.path()).await, "snapshot");
}

#[tokio::test(start_paused = true)]
async fn the_largest_entry_fits_and_a_larger_one_is_refused() {
    let net = Net::default();
    net.cluster(3).await;
    let fits = starling_core::ledger::ENTRY_BYTES_MAX - 200;
    net.node(1).propose(large_entry("a", fits)).await.unwrap();
    let refused = net.node(1).propose(large_entry("b", fits + 300)).await;
    assert!(matches!(refused, Err(ProposeError::TooLarge { bytes }) if bytes > fits), "{refused:?}");
    assert_eq!(net.node(1).ledger().kept.len(), 1);
}

/// A disk with space for a limited number of writes. It accepts half of the next append, and nothing after that.
struct LimitedDisk(MemoryDisk, Arc<AtomicUsize>);

impl LimitedDisk {
    fn consume_space(&self) -> io::Result<()> {
        let left = self.1.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        left.map(drop).map_err(|_| io::ErrorKind::StorageFull.into())
    }
}

impl Disk for LimitedDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.0.read(name)
    }

    fn replace(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.consume_space()?;
        self.0.replace(name, content)
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        if let Err(error) = self.consume_space() {
            self.0.append(name, &bytes[..bytes.len() / 2])?;
            return Err(error);
        }
        self.0.append(name, bytes)
    }

    fn truncate(&mut self, name: &str, len: u64) -> io::Result<()> {
        self.consume_space()?;
        self.0.truncate(name, len)
    }

    fn display_path(&self, name: &str) -> String {
        format!("/full/{name}")
    }

    fn is_fast(&self) -> bool {
        true
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_full_disk_steps_down_and_rejoins_as_a_follower() {
    let net = Net::default();
    let (disk, writes_left) = (MemoryDisk::new(), Arc::new(AtomicUsize::new(usize::MAX)));
    let full = net.start(1, Box::new(LimitedDisk(disk.clone(), Arc::clone(&writes_left)))).await.unwrap();
    full.bootstrap().await.unwrap();
    for number in 2..=3 {
        net.start(number, Box::new(MemoryDisk::new())).await.unwrap();
    }
    net.announce_candidates();
    net.wait_for_view(2, |view| view.voters.len() == 3).await;
    sleep(Duration::from_secs(1)).await;
    full.propose(jobs_entry(50)).await.unwrap();
    writes_left.store(0, Ordering::SeqCst);
    let refused = full.propose(jobs_entry(60)).await;
    assert!(matches!(&refused, Err(ProposeError::Full(why)) if why.contains("/full")), "{refused:?}");
    let view = wait_for_view(&full, |view| view.problem.is_some()).await;
    let problem = view.problem.clone().unwrap();
    assert!(
        problem.contains("/full") && problem.contains("neither votes nor leads until there is disk space"),
        "{problem}"
    );
    assert_eq!((view.is_leader, view.has_quorum, full.has_leader_lease()), (false, false, None));

    let next = net.wait_for_leader(&[2, 3]).await;
    assert!(net.node(next).ledger().jobs_below >= JobId(50));

    let voters = net.node(next).view().borrow().voters.iter().copied().collect();
    let voting = net.node(next).voting(&voters).await.unwrap();
    assert_eq!(voting, BTreeSet::from([id(2), id(3)]), "a node with a full disk responds, but cannot vote");

    // Once the disk has space, the node rejoins automatically.
    writes_left.store(usize::MAX, Ordering::SeqCst);
    net.node(next).propose(jobs_entry(70)).await.unwrap();
    let mut applied = full.applied();
    applied.wait_for(|_| full.ledger().jobs_below == JobId(70)).await.unwrap();
    wait_for_view(&full, |view| view.problem.is_none() && view.leader == Some(id(next))).await;
    assert_eq!(net.node(next).voting(&voters).await.unwrap(), voters);

    // A node whose disk was full restarts from its files, which end with half a record.
    writes_left.store(0, Ordering::SeqCst);
    net.node(next).propose(jobs_entry(80)).await.unwrap();
    wait_for_view(&full, |view| view.problem.is_some()).await;
    net.kill(1);
    drop(full);
    sleep(Duration::from_millis(1)).await;
    let restarted = net.start(1, Box::new(disk)).await.unwrap();
    net.node(next).propose(jobs_entry(90)).await.unwrap();
    let mut applied = restarted.applied();
    applied.wait_for(|_| restarted.ledger().jobs_below == JobId(90)).await.unwrap();
}

/// A disk that becomes full when the flag is set. The next append then waits at the barrier at its beginning and its
/// end.
struct BlockingDisk(MemoryDisk, Arc<AtomicBool>, Arc<Barrier>);

impl BlockingDisk {
    fn consume_space(&self) -> io::Result<()> {
        if self.1.load(Ordering::SeqCst) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl Disk for BlockingDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.0.read(name)
    }

    fn replace(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.consume_space()?;
        self.0.replace(name, content)
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.consume_space().inspect_err(|_| {
            self.2.wait();
            self.2.wait();
        })?;
        self.0.append(name, bytes)
    }

    fn truncate(&mut self, name: &str, len: u64) -> io::Result<()> {
        self.consume_space()?;
        self.0.truncate(name, len)
    }

    fn display_path(&self, name: &str) -> String {
        format!("/slow/{name}")
    }
}

#[tokio::test]
async fn a_node_can_shut_down_during_a_write_to_a_full_disk() {
    let (is_full, barrier) = (Arc::new(AtomicBool::new(false)), Arc::new(Barrier::new(2)));
    let disk = BlockingDisk(MemoryDisk::new(), Arc::clone(&is_full), Arc::clone(&barrier));
    let node = Net::default().start(1, Box::new(disk)).await.unwrap();
    node.bootstrap().await.unwrap();
    let rendezvous = || {
        let barrier = Arc::clone(&barrier);
        tokio::task::spawn_blocking(move || barrier.wait())
    };
    is_full.store(true, Ordering::SeqCst);
    let proposer = node.clone();
    let proposing = tokio::spawn(async move { proposer.propose(jobs_entry(10)).await });
    rendezvous().await.unwrap();
    let mut stopping = Box::pin(node.shutdown());
    assert!(stopping.as_mut().now_or_never().is_none(), "the shutdown waits for the write");
    rendezvous().await.unwrap();
    timeout(Duration::from_secs(20), stopping).await.expect("the shutdown is blocked on disk space");
    assert!(proposing.await.unwrap().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_single_voter_stays_leader_on_a_full_disk_and_recovers() {
    let net = Net::default();
    let (disk, writes_left) = (MemoryDisk::new(), Arc::new(AtomicUsize::new(usize::MAX)));
    let node = net.start(1, Box::new(LimitedDisk(disk.clone(), Arc::clone(&writes_left)))).await.unwrap();
    node.bootstrap().await.unwrap();
    node.propose(jobs_entry(10)).await.unwrap();
    for round in 1..3 {
        // The disk has space for no write in the first round and for one in the second. An entry needs two.
        writes_left.store(round - 1, Ordering::SeqCst);
        let refused = node.propose(jobs_entry(10 + round as u32)).await;
        let Err(ProposeError::Full(why)) = &refused else { panic!("round {round}: {refused:?}") };
        assert!(why.contains("/full"), "{why}");
        let view = wait_for_view(&node, |view| view.problem.is_some()).await;
        assert!(view.problem.as_ref().unwrap().contains("nothing new is stored until there is disk space"), "{view:?}");
        assert!(view.is_leader && !view.has_quorum && node.has_leader_lease().is_some());
        assert_eq!(node.voting(&BTreeSet::from([id(1)])).await.unwrap(), BTreeSet::new());
        // After hours on a full disk the node still answers.
        sleep(Duration::from_secs(10_000)).await;
        assert!(matches!(node.propose(jobs_entry(99)).await, Err(ProposeError::Full(_))));

        writes_left.store(usize::MAX, Ordering::SeqCst);
        wait_for_view(&node, |view| view.problem.is_none() && view.has_quorum).await;
        assert_eq!(node.has_leader_lease(), Some(Term(1)), "in the same term");
        node.propose(jobs_entry(20 + round as u32)).await.unwrap();
        assert_eq!(node.ledger().jobs_below, JobId(20 + round as u32));
    }
    node.shutdown().await;
    let restarted = net.start(1, Box::new(disk.clone())).await.unwrap();
    wait_for_view(&restarted, |view| view.is_leader).await;
    assert_eq!(restarted.ledger().jobs_below, JobId(22));
    restarted.shutdown().await;

    // A node that starts on a full disk leads as soon as there is space, and can be shut down while the disk is full.
    writes_left.store(0, Ordering::SeqCst);
    let node = net.start(1, Box::new(LimitedDisk(disk.clone(), Arc::clone(&writes_left)))).await.unwrap();
    sleep(Duration::from_secs(100)).await;
    assert!(!node.view().borrow().is_leader && node.view().borrow().problem.is_some());
    writes_left.store(usize::MAX, Ordering::SeqCst);
    wait_for_view(&node, |view| view.is_leader).await;
    writes_left.store(0, Ordering::SeqCst);
    assert!(node.propose(jobs_entry(30)).await.is_err());
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn bootstrap_reports_a_full_disk() {
    let net = Net::default();
    for writes_left in 0..6 {
        let disk = LimitedDisk(MemoryDisk::new(), Arc::new(AtomicUsize::new(writes_left)));
        match net.start(1, Box::new(disk)).await {
            Err(error) => assert!(matches!(&error, QuorumError::Io { .. }), "{error}"),
            Ok(node) => {
                let error = node.bootstrap().await.expect_err("the disk is full");
                let is_reported = matches!(error, QuorumError::Io { .. } | QuorumError::Stopped(_));
                assert!(is_reported && error.to_string().contains("/full"), "space for {writes_left} writes: {error}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_of_another_cluster_is_refused_and_both_sides_report_it() {
    let net = Net::default();
    let foreign_node = net.start(2, Box::new(MemoryDisk::new())).await.unwrap();
    foreign_node.bootstrap().await.unwrap();
    foreign_node.propose(LedgerEntry::Founded(Term::before_founding(1, 0))).await.unwrap();
    foreign_node.propose(jobs_entry(5)).await.unwrap();
    net.start(1, Box::new(MemoryDisk::new())).await.unwrap();
    net.node(1).bootstrap().await.unwrap();
    net.node(1).propose(LedgerEntry::Founded(Term::before_founding(2, 0))).await.unwrap();
    net.node(1).candidates(vec![(id(2), common::rank(2))]);
    let foreign_view = net.wait_for_view(2, |view| view.problem.is_some()).await;
    let problem = foreign_view.problem.unwrap();
    assert!(problem.contains("belongs to another cluster") && problem.contains("--data-dir"), "{problem}");
    assert!(foreign_view.is_leader);
    let local_view = net.wait_for_view(1, |view| view.problem.is_some()).await;
    assert!(local_view.problem.unwrap().contains("belongs to another cluster") && local_view.is_leader);
    assert_eq!((foreign_node.ledger().jobs_below, net.node(1).ledger().jobs_below), (JobId(5), JobId(0)));
}

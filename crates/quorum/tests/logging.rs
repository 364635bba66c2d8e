//! What the quorum logs under the default subscriber of a program.

#![allow(clippy::unwrap_used, reason = "all of it is tests")]

mod common;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use common::{Net, jobs_entry};
use parking_lot::Mutex;
use starling_quorum::{Disk, MemoryDisk};
use tokio::time::sleep;
use tracing::Level;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::util::SubscriberInitExt;

#[derive(Clone, Default)]
struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl CapturedLog {
    /// Captures the events of this thread, until the guard is dropped.
    fn start(level: Level) -> (CapturedLog, DefaultGuard) {
        let log = CapturedLog::default();
        let writer = log.clone();
        let format = tracing_subscriber::fmt().with_ansi(false).with_max_level(level);
        (log, format.with_writer(move || writer.clone()).set_default())
    }

    fn lines_with(&self, text: &str) -> Vec<String> {
        String::from_utf8_lossy(&self.0.lock()).lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
    }
}

impl io::Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A disk whose appends fail with an error of this kind while the flag is set.
struct FailingDisk(MemoryDisk, Arc<AtomicBool>, io::ErrorKind);

impl Disk for FailingDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.0.read(name)
    }

    fn replace(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.0.replace(name, content)
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        if self.1.load(Ordering::SeqCst) { Err(self.2.into()) } else { self.0.append(name, bytes) }
    }

    fn truncate(&mut self, name: &str, len: u64) -> io::Result<()> {
        self.0.truncate(name, len)
    }

    fn display_path(&self, name: &str) -> String {
        format!("/failing/{name}")
    }

    fn is_fast(&self) -> bool {
        true
    }
}

/// Restarts each of three voters, and commits an entry while it is down.
async fn restart_each_voter() {
    let (net, disks) = (Net::default(), [MemoryDisk::new(), MemoryDisk::new(), MemoryDisk::new()]);
    for (number, disk) in (1..).zip(&disks) {
        net.start(number, Box::new(disk.clone())).await.unwrap();
    }
    net.node(1).bootstrap().await.unwrap();
    net.announce_candidates();
    net.wait_for_view(1, |view| view.settled_voters.len() == 3).await;
    for (number, disk) in (1..).zip(disks) {
        net.node(number).hand_over_leadership().await;
        net.node(number).shutdown().await;
        net.kill(number);
        let others: Vec<u8> = (1..=3).filter(|other| *other != number).collect();
        net.node(net.wait_for_leader(&others).await).propose(jobs_entry(number.into())).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        net.start(number, Box::new(disk)).await.unwrap();
        net.announce_candidates();
        net.wait_for_view(number, |view| view.has_quorum && view.lagging.is_empty()).await;
    }
    for node in net.all() {
        node.shutdown().await;
    }
}

async fn fail_append(kind: io::ErrorKind) {
    let (net, is_failing) = (Net::default(), Arc::new(AtomicBool::new(false)));
    let node = net.start(1, Box::new(FailingDisk(MemoryDisk::new(), Arc::clone(&is_failing), kind))).await.unwrap();
    node.bootstrap().await.unwrap();
    is_failing.store(true, Ordering::SeqCst);
    node.propose(jobs_entry(1)).await.unwrap_err();
    net.wait_for_view(1, |view| view.problem.is_some()).await;
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_rolling_restart_logs_no_error_and_nothing_of_openraft() {
    let (log, _guard) = CapturedLog::start(Level::INFO);
    restart_each_voter().await;
    assert_eq!([log.lines_with("ERROR"), log.lines_with("openraft")].concat(), [""; 0]);
    assert!(!log.lines_with("handing over the leadership").is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_events_of_openraft_have_the_level_debug() {
    let (log, _guard) = CapturedLog::start(Level::DEBUG);
    restart_each_voter().await;
    assert_eq!(log.lines_with(" ERROR "), [""; 0]);
    assert!(log.lines_with("DEBUG openraft: ").iter().any(|line| line.contains("the node is not running")));
}

#[tokio::test(start_paused = true)]
async fn a_failed_disk_is_logged_as_one_error() {
    let (log, _guard) = CapturedLog::start(Level::INFO);
    fail_append(io::ErrorKind::PermissionDenied).await;
    let errors = log.lines_with("ERROR");
    assert!(matches!(&errors[..], [error] if error.contains("/failing: permission denied")), "{errors:?}");
}

#[tokio::test(start_paused = true)]
async fn the_store_logs_from_within_the_tasks_of_openraft() {
    let (log, _guard) = CapturedLog::start(Level::INFO);
    fail_append(io::ErrorKind::StorageFull).await;
    assert_eq!((log.lines_with("the disk is full").len(), log.lines_with("ERROR")), (1, Vec::new()));
}

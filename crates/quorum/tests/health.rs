//! Slow and hung disks in a cluster without a table, as a scheduler has it.

#![allow(clippy::unwrap_used, reason = "all of it is tests")]

mod common;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use common::{Net, id, jobs_entry, rank};
use parking_lot::Mutex;
use starling_core::ids::{JobId, Term};
use starling_quorum::{Disk, MemoryDisk, Rank, View};
use tokio::time::{Instant, sleep};

type Latency = Arc<Mutex<Duration>>;

/// A disk whose appends and probes take time.
#[derive(Default)]
struct SlowDisk {
    files: MemoryDisk,
    latency: Latency,
    blocked_since: Option<Instant>,
}

impl Disk for SlowDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.files.read(name)
    }

    fn replace(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.files.replace(name, content)
    }

    fn append(&mut self, name: &str, data: &[u8]) -> io::Result<()> {
        self.probe()?;
        self.files.append(name, data)
    }

    fn truncate(&mut self, name: &str, len: u64) -> io::Result<()> {
        self.files.truncate(name, len)
    }

    fn probe(&mut self) -> io::Result<()> {
        if self.blocked_since.get_or_insert_with(Instant::now).elapsed() < *self.latency.lock() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.blocked_since = None;
        Ok(())
    }

    fn display_path(&self, name: &str) -> String {
        name.to_owned()
    }

    fn is_fast(&self) -> bool {
        true
    }
}

/// Three voters, of which the first leads. Their writes then take these numbers of seconds.
async fn cluster(seconds: [u64; 3]) -> (Net, [Latency; 3]) {
    let net = Net::default();
    let latencies: [Latency; 3] = Default::default();
    for (number, latency) in (1..).zip(latencies.clone()) {
        net.start(number, Box::new(SlowDisk { latency, ..SlowDisk::default() })).await.unwrap();
    }
    net.node(1).bootstrap().await.unwrap();
    net.announce_candidates();
    sleep(Duration::from_secs(5)).await;
    for (latency, seconds) in latencies.iter().zip(seconds) {
        *latency.lock() = Duration::from_secs(seconds);
    }
    (net, latencies)
}

fn view(net: &Net, number: u8) -> View {
    net.node(number).view().borrow().clone()
}

const HUNG: u64 = u64::MAX;

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_hung_or_slow_disk_resigns_and_stays_a_follower_even_if_pinned() {
    for seconds in [HUNG, 2] {
        let (net, latencies) = cluster([seconds, 0, 0]).await;
        net.announce_ranks(vec![(id(1), Rank { pinned: true, ..rank(9) }), (id(2), rank(2)), (id(3), rank(3))]);
        let began = Instant::now();
        while net.node(1).propose(jobs_entry(1)).await.is_ok() {
            assert!(began.elapsed() < Duration::from_secs(15));
        }
        let leader = net.node(net.wait_for_leader(&[2, 3]).await);
        assert!(began.elapsed() < Duration::from_secs(15));
        for _ in 0..20 {
            leader.propose(jobs_entry(2)).await.unwrap();
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(view(&net, 1).is_dispensable, seconds == HUNG);
        *latencies[0].lock() = Duration::ZERO;
        net.wait_for_leader(&[1]).await;
        assert_eq!(net.node(1).ledger().jobs_below, JobId(2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_whose_disks_are_all_slow_keeps_its_leader() {
    let (net, _) = cluster([4, 4, 4]).await;
    let leader = net.node(1);
    let mut views = leader.view();
    let propose = async {
        for job in 1..=4 {
            drop(leader.propose(jobs_entry(job)).await);
            leader.applied().wait_for(|_| leader.ledger().jobs_below == JobId(job)).await.unwrap();
        }
    };
    tokio::select! {
        () = propose => {}
        view = views.wait_for(|view| !view.is_leader) => panic!("{view:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_cluster_reports_hung_disks_until_they_work_again() {
    let (net, latencies) = cluster([0, 0, HUNG]).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(view(&net, 2).lagging, [id(3)]);
    assert_eq!([1, 2, 3].map(|number| view(&net, number).is_stalled), [false, false, true]);
    assert_eq!(view(&net, 1).problem, Some(format!("the disk of node {} hangs", id(3))));

    *latencies[1].lock() = Duration::MAX;
    sleep(Duration::from_secs(10)).await;
    assert!(view(&net, 1).is_stalled);

    latencies.iter().for_each(|latency| *latency.lock() = Duration::ZERO);
    sleep(Duration::from_secs(2)).await;
    for number in 1..=3 {
        let view = view(&net, number);
        assert_eq!((view.term, view.is_stalled, view.problem), (Term(1), false, None));
    }
}

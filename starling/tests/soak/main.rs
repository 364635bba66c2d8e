//! A soak of spawned actors on real processes, under kills, pauses, partitions, panics and deploys.
//!
//! Three nodes write numbered changes to three actors, and report the outcome of each. At the end, every acknowledged
//! change must be in its actor's state exactly once. The nodes are further processes of this program, so it has only one
//! test that starts any.
//!
//! `SOAK_SEED` chooses the faults, their victims and their lengths. `SOAK_SECONDS` is the time after which no fault begins,
//! once each kind has occurred.

#![allow(clippy::unwrap_used, reason = "a panic in a helper is the test's failure too")]

mod cluster;
mod history;
mod journal;
mod node;
mod protocol;

use std::thread::sleep;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Cluster, NODES};
use crate::protocol::{JOURNALS, Order};

const DEFAULT_SEED: u64 = 1;
const DEFAULT_SECONDS: u64 = 45;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Pause,
    Partition,
    Deploy,
    /// A handler panics while other changes wait for their snapshot.
    Panic,
    /// Another node is killed as a partition ends, so the majority needs the node that has missed changes.
    KillAfterPartition,
    KillAll,
}

const FAULTS: [Fault; 7] = [
    Fault::Kill,
    Fault::Pause,
    Fault::Partition,
    Fault::Deploy,
    Fault::Panic,
    Fault::KillAfterPartition,
    Fault::KillAll,
];

fn setting(variable: &str, default: u64) -> u64 {
    let Ok(text) = std::env::var(variable) else { return default };
    text.parse().unwrap_or_else(|_| panic!("{variable} must be a whole number, and not {text:?}"))
}

#[test]
fn every_acknowledged_change_is_present_exactly_once() {
    node::run_if_asked();
    let seed = setting("SOAK_SEED", DEFAULT_SEED);
    let length = Duration::from_secs(setting("SOAK_SECONDS", DEFAULT_SECONDS));
    eprintln!("SOAK_SEED={seed} SOAK_SECONDS={}", length.as_secs());
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::start();

    // Each round has every kind of fault, and the first round is always completed.
    let (began_at, mut round) = (Instant::now(), FAULTS);
    for number in 0.. {
        if number >= FAULTS.len() && began_at.elapsed() >= length {
            break;
        }
        if number % FAULTS.len() == 0 {
            round.shuffle(&mut rng);
        }
        let (fault, victim) = (round[number % FAULTS.len()], choose_victim(&cluster, &mut rng));
        let duration = choose_duration(&mut rng);
        eprintln!("{:.1?}: {fault:?} of node {victim}, for {duration:.1?}", began_at.elapsed());
        inject(&mut cluster, fault, victim, duration);
        cluster.wait_until_recovered();
        eprintln!("    {} calls have failed", cluster.take_failure_count());
    }
    cluster.check_journals();
}

/// The leader, the host of an actor, or any node.
fn choose_victim(cluster: &Cluster, rng: &mut StdRng) -> usize {
    let (kind, journal, any) = (rng.random_range(0..4), rng.random_range(0..JOURNALS), rng.random_range(0..NODES));
    let chosen = match kind {
        0 => cluster.leader(),
        1 | 2 => cluster.host_of(journal),
        _ => None,
    };
    chosen.unwrap_or(any)
}

/// Most faults outlast the lease of a name, so that actors get successors. The others end before or around its expiry.
fn choose_duration(rng: &mut StdRng) -> Duration {
    let milliseconds = if rng.random_ratio(2, 3) { 7_000..11_000 } else { 500..7_000 };
    Duration::from_millis(rng.random_range(milliseconds))
}

fn inject(cluster: &mut Cluster, fault: Fault, victim: usize, duration: Duration) {
    match fault {
        Fault::Kill => {
            cluster.kill(victim);
            sleep(duration);
            cluster.restart(victim);
        }
        Fault::Pause => {
            cluster.signal(victim, "STOP");
            sleep(duration);
            cluster.signal(victim, "CONT");
        }
        Fault::Partition => {
            cluster.order(victim, Order::Isolate);
            sleep(duration);
            cluster.order(victim, Order::Heal);
        }
        Fault::Panic => cluster.order(victim, Order::PanicJournals),
        Fault::KillAfterPartition => {
            let other = (victim + 1) % NODES;
            cluster.order(victim, Order::Isolate);
            sleep(duration);
            cluster.kill(other);
            cluster.order(victim, Order::Heal);
            sleep(duration / 2);
            cluster.restart(other);
        }
        Fault::KillAll => {
            (0..NODES).for_each(|node| cluster.kill(node));
            // The victim returns last, so the others must do without its snapshots.
            (0..NODES).filter(|node| *node != victim).for_each(|node| cluster.restart(node));
            sleep(duration);
            cluster.restart(victim);
        }
        // A rolling upgrade restarts each node at once.
        Fault::Deploy => {
            for node in (victim..NODES).chain(0..victim) {
                cluster.wait_until_recovered();
                cluster.shut_down(node);
                cluster.restart(node);
            }
        }
    }
}

//! One run: faults under load, then recovery, after which every entity must answer.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use starling_core::ids::Term;
use starling_core::ledger::Entry;
use tokio::time::{Instant, sleep};

use super::EntityReport;
use super::cluster::EntityCluster;
use super::history::History;
use super::workload::{Journal, KEYS, Read, call_entities};
use crate::rng::Rng;

const FAULT_PHASE: Duration = Duration::from_secs(60);
/// The time in which calls end and reminders fire, once nothing fails.
const RECOVERY_PHASE: Duration = Duration::from_secs(30);
const CALLERS_PER_NODE: usize = 3;

struct EntityRun {
    rng: Rng,
    cluster: EntityCluster,
    history: Arc<Mutex<History>>,
    started_at: Instant,
    trace: Option<fn(&str)>,
}

/// The faults of a run.
#[derive(Clone, Copy)]
pub(super) enum Scenario {
    Random,
    /// A host is cut off until others have changed its entities, and then its last batch reaches the leader.
    #[cfg(test)]
    DelayedCommit,
}

pub(super) async fn run(
    seed: u64,
    scenario: Scenario,
    is_fencing: bool,
    trace: Option<fn(&str)>,
) -> Result<EntityReport, String> {
    let mut rng = Rng::new(seed);
    let cluster = EntityCluster::new(&mut rng, is_fencing);
    let mut run = EntityRun { rng, cluster, history: Arc::default(), started_at: Instant::now(), trace };
    let outcome = run.run_phases(scenario).await;
    for number in 0..run.cluster.nodes.len() {
        run.cluster.crash(number).await;
        run.cluster.connections.reset(run.cluster.nodes[number].id);
        (0..run.cluster.nodes[number].table.transfers()).for_each(|_| run.history.lock().count("table-transfer"));
    }
    outcome.map(|()| run.history.lock().report.clone())
}

impl EntityRun {
    async fn run_phases(&mut self, scenario: Scenario) -> Result<(), String> {
        self.history.lock().is_open = true;
        self.bootstrap().await?;
        match scenario {
            Scenario::Random => self.random_faults().await?,
            #[cfg(test)]
            Scenario::DelayedCommit => self.delay_commits().await?,
        }
        self.history.lock().is_open = false;
        self.cluster.net.disable_faults();
        for number in 0..self.cluster.nodes.len() {
            if self.cluster.nodes[number].disk.is_armed() {
                self.cluster.crash(number).await;
            }
        }
        self.heal().await?;
        self.advance(RECOVERY_PHASE).await?;
        let entities = self.cluster.nodes[0].running.as_ref().ok_or("a node is down")?.service.entities().clone();
        for key in 0..KEYS {
            let journal = entities.entity::<Journal>(key.to_string()).send(Read).await;
            self.history.lock().check_final(key, journal.map_err(|error| format!("without faults: {error}"))?);
        }
        self.advance(Duration::ZERO).await
    }

    async fn random_faults(&mut self) -> Result<(), String> {
        while self.started_at.elapsed() < FAULT_PHASE {
            let pause_ms = self.rng.between(100, 4_000);
            self.advance(Duration::from_millis(pause_ms)).await?;
            self.fault().await?;
            self.cluster.notify_membership();
        }
        Ok(())
    }

    #[cfg(test)]
    async fn delay_commits(&mut self) -> Result<(), String> {
        self.advance(Duration::from_secs(4)).await?;
        for number in (0..self.cluster.nodes.len()).filter(|number| !self.cluster.nodes[*number].may_vote) {
            self.cluster.isolate(number, || true);
        }
        self.advance(Duration::from_secs(6)).await?;
        // Later changes would overwrite the delayed ones.
        self.history.lock().is_open = false;
        self.advance(Duration::from_secs(3)).await
    }

    async fn bootstrap(&mut self) -> Result<(), String> {
        self.start(0).await?;
        let quorum = self.cluster.nodes[0].running.as_ref().and_then(|node| node.quorum.clone()).ok_or("it is down")?;
        quorum.bootstrap().await.map_err(|error| error.to_string())?;
        quorum.propose(Entry::Founded(Term::before_founding(1, 0))).await.map_err(|error| error.to_string())?;
        self.heal().await
    }

    async fn start(&mut self, number: usize) -> Result<(), String> {
        let (node, sender) = (self.cluster.start(number).await?, self.rng.bits());
        for _ in 0..CALLERS_PER_NODE {
            let (entities, history) = (node.service.entities().clone(), Arc::clone(&self.history));
            node.process.spawn(call_entities(entities, sender, history, Rng::new(self.rng.bits())).boxed());
        }
        Ok(())
    }

    /// Ends all partitions and pauses, frees the disks, and starts the nodes that are down.
    async fn heal(&mut self) -> Result<(), String> {
        self.cluster.net.heal();
        for number in 0..self.cluster.nodes.len() {
            self.cluster.nodes[number].table.set_full(false);
            match &self.cluster.nodes[number].running {
                Some(node) => node.process.set_paused(false),
                None => self.start(number).await?,
            }
        }
        self.cluster.notify_membership();
        Ok(())
    }

    async fn fault(&mut self) -> Result<(), String> {
        let number = self.rng.below(self.cluster.nodes.len() as u64) as usize;
        let node = &self.cluster.nodes[number];
        let name = match (self.rng.below(100), &node.running) {
            (0..12, Some(_)) => {
                self.cluster.crash(number).await;
                "crash"
            }
            (12..17, _) => {
                for number in 0..self.cluster.nodes.len() {
                    self.cluster.crash(number).await;
                }
                self.heal().await?;
                "crash-all"
            }
            (17..24, Some(_)) if node.may_vote => {
                node.disk.crash_during_write(self.rng.below(8), self.rng.below(100));
                "torn-write"
            }
            (24..31, Some(running)) => {
                running.service.leave().await;
                self.cluster.crash(number).await;
                "leave"
            }
            (31..41, Some(running)) => {
                // The quorum's own tasks cannot be paused, so they are cut off.
                running.process.set_paused(true);
                self.cluster.isolate(number, || true);
                "pause"
            }
            (41..56, _) => {
                let is_complete = self.rng.chance(60);
                self.cluster.isolate(number, || is_complete || self.rng.chance(50));
                "partition"
            }
            (56..63, _) => {
                self.cluster.connections.reset(node.id);
                "reset"
            }
            (63..66, _) => {
                node.table.set_full(true);
                "disk-full"
            }
            _ => {
                self.heal().await?;
                "heal"
            }
        };
        self.history.lock().count(name);
        if let Some(emit) = self.trace {
            emit(&format!("{:>7} ms  {name}, node {number}", self.started_at.elapsed().as_millis()));
        }
        Ok(())
    }

    /// Advances time, and kills the nodes that have died in a write.
    async fn advance(&mut self, time: Duration) -> Result<(), String> {
        let end = Instant::now() + time;
        loop {
            if let Some(violation) = self.history.lock().violation.take() {
                return Err(format!("{violation}, at {} ms", self.started_at.elapsed().as_millis()));
            }
            if Instant::now() >= end {
                return Ok(());
            }
            sleep(Duration::from_millis(20)).await;
            for number in 0..self.cluster.nodes.len() {
                if self.cluster.nodes[number].disk.has_crashed() {
                    self.cluster.crash(number).await;
                }
            }
        }
    }
}

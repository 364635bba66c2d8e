//! One run: faults under load, then recovery, after which every entity must answer.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::EntityReport;
use super::cluster::EntityCluster;
use super::history::History;
use super::operations::retry_dead_letters;
use super::workload::{Journal, KEYS, Read, call_entities};
use crate::rng::Rng;

const FAULT_PHASE: Duration = Duration::from_secs(70);
/// The time in which calls end and reminders fire, once nothing fails.
const RECOVERY_PHASE: Duration = Duration::from_secs(30);
const MINE_DELAY: Duration = Duration::from_secs(6);
/// The numbers below 100 select a fault, and the others an operation.
const CHOICES: u64 = 150;
const CALLERS_PER_NODE: usize = 3;
const STEP: Duration = Duration::from_millis(20);
/// The absence for which the cluster is sure to await a host, with a margin for its return.
const AWAITED_ABSENCE: Duration = Duration::from_secs(2);

pub(super) struct EntityRun {
    pub(super) rng: Rng,
    pub(super) cluster: EntityCluster,
    pub(super) history: Arc<Mutex<History>>,
    started_at: Instant,
    trace: Option<fn(&str)>,
}

/// The faults of a run.
#[derive(Clone, Copy)]
pub(super) enum Scenario {
    Random,
    /// Each fault and operation once, with a recovery after each.
    #[cfg(test)]
    Each,
    /// A host is cut off until others have changed its entities, and then its last batch reaches the leader.
    #[cfg(test)]
    DelayedCommit,
    /// The leader falls sick in each way.
    #[cfg(test)]
    Sickness,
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
    while !run.cluster.nodes.is_empty() {
        run.cluster.remove_node(0).await;
    }
    (0..run.cluster.transfers).for_each(|_| run.history.lock().count("table-transfer"));
    outcome.map(|()| run.history.lock().report.clone())
}

impl EntityRun {
    async fn run_phases(&mut self, scenario: Scenario) -> Result<(), String> {
        self.history.lock().is_open = true;
        self.bootstrap().await?;
        match scenario {
            Scenario::Random => self.random_faults().await?,
            #[cfg(test)]
            Scenario::Each => self.each_fault().await?,
            #[cfg(test)]
            Scenario::DelayedCommit => self.delay_commits().await?,
            #[cfg(test)]
            Scenario::Sickness => self.each_sickness().await?,
        }
        self.history.lock().is_open = false;
        self.cluster.net.disable_faults();
        for number in 0..self.cluster.nodes.len() {
            if self.cluster.nodes[number].disk.is_armed() {
                self.cluster.crash(number).await;
            }
        }
        // A mine may still end its process.
        for time in [MINE_DELAY, RECOVERY_PHASE] {
            self.heal().await?;
            self.advance(time).await?;
        }
        self.heal().await?;
        if let Some(stray) =
            (0..self.cluster.nodes.len()).find(|it| self.cluster.nodes[*it].may_vote && self.view_of(*it).is_none())
        {
            return Err(format!("node {stray} has not joined the cluster"));
        }
        let entities = self.cluster.nodes[0].running.as_ref().ok_or("a node is down")?.service.entities().clone();
        retry_dead_letters(&entities, &self.history).await?;
        self.advance(Duration::from_secs(3)).await?;
        let read = |key: usize| entities.entity::<Journal>(key.to_string()).send(Read);
        let journals = try_join_all((0..KEYS).map(read)).await.map_err(|error| format!("without faults: {error}"))?;
        self.history.lock().check_final(&journals);
        self.check_alarms(&entities).await?;
        self.advance(Duration::ZERO).await
    }

    async fn random_faults(&mut self) -> Result<(), String> {
        while self.started_at.elapsed() < FAULT_PHASE {
            let pause_ms = self.rng.between(100, 4_000);
            self.advance(Duration::from_millis(pause_ms)).await?;
            let (number, choice) = (self.rng.below(self.cluster.nodes.len() as u64), self.rng.below(CHOICES));
            self.fault(number as usize, choice).await?;
            self.cluster.notify_membership();
        }
        Ok(())
    }

    #[cfg(test)]
    async fn each_fault(&mut self) -> Result<(), String> {
        for choice in [125, 125, 78, 140, 100, 110, 115, 130, 0, 12, 17, 24, 31, 41, 56, 145, 143] {
            let voter = (0..self.cluster.nodes.len()).find(|number| self.view_of(*number).is_some());
            self.fault(voter.ok_or("no voter runs")?, choice).await?;
            for seconds in [2, 3] {
                self.advance(Duration::from_secs(seconds)).await?;
                self.heal().await?;
            }
        }
        Ok(())
    }

    #[cfg(test)]
    async fn each_sickness(&mut self) -> Result<(), String> {
        // The restore checks the backup that was made from flipped bits.
        for choice in [66, 69, 72, 76, 145] {
            let leader =
                (0..self.cluster.nodes.len()).find(|number| self.view_of(*number).is_some_and(|view| view.is_leader));
            self.fault(leader.unwrap_or(0), choice).await?;
            for seconds in [4, 2] {
                self.advance(Duration::from_secs(seconds)).await?;
                self.heal().await?;
            }
        }
        Ok(())
    }

    #[cfg(test)]
    async fn delay_commits(&mut self) -> Result<(), String> {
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
        self.found(0, self.cluster.connections.founded()).await?;
        self.heal().await?;
        // The cluster gets to know its hosts.
        self.advance(Duration::from_secs(4)).await?;
        self.history.lock().old_host = self.cluster.nodes.last().map(|node| node.id);
        Ok(())
    }

    pub(super) async fn start(&mut self, number: usize) -> Result<(), String> {
        self.cluster.start(number, &self.history).await?;
        self.start_callers(number);
        Ok(())
    }

    pub(super) fn start_callers(&mut self, number: usize) {
        let (node, sender) = (&self.cluster.nodes[number], self.rng.bits());
        let Some(running) = &node.running else { return };
        for _ in 0..CALLERS_PER_NODE {
            let (entities, history) = (running.service.entities().clone(), Arc::clone(&self.history));
            let rng = Rng::new(self.rng.bits());
            running.process.spawn(call_entities(entities, node.is_upgraded, sender, history, rng).boxed());
        }
    }

    /// Ends all partitions and pauses, frees the disks, and starts the nodes that are down.
    pub(super) async fn heal(&mut self) -> Result<(), String> {
        self.cluster.net.heal();
        for number in 0..self.cluster.nodes.len() {
            self.heal_disk(number);
            match &self.cluster.nodes[number].running {
                Some(node) => node.process.set_paused(false),
                None => self.start(number).await?,
            }
        }
        self.cluster.notify_membership();
        Ok(())
    }

    async fn fault(&mut self, number: usize, choice: u64) -> Result<(), String> {
        let node = &self.cluster.nodes[number];
        let name = match (choice, &node.running) {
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
                self.history.lock().old_host.take_if(|host| *host == node.id);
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
            (66..69, Some(_)) if node.may_vote => self.hang_disk(number).await?,
            (69..72, Some(_)) if node.may_vote => self.slow_disks(number),
            (72..76, Some(_)) if node.may_vote => self.flip_bits(number),
            (76..78, Some(_)) => self.clone_machine(number).await?,
            (78..84, _) => self.jump_clock(number),
            (100.., _) => self.operate(number, (choice - 100) * 2).await?.unwrap_or("nothing"),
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

    /// Lets the new version be hosted once the old host has been absent for long.
    fn watch_old_host(&self) {
        let (history, nodes) = (&mut *self.history.lock(), &self.cluster.nodes);
        let Some(host) = nodes.iter().find(|node| Some(node.id) == history.old_host) else { return };
        if host.running.is_none() || nodes.iter().any(|other| self.cluster.net.is_cut(host.id, other.id)) {
            history.old_host_absence += STEP;
        }
        if history.old_host_absence > AWAITED_ABSENCE {
            history.old_host = None;
        }
    }

    /// Advances time, and kills the nodes that have died in a write or of a mine.
    pub(super) async fn advance(&mut self, time: Duration) -> Result<(), String> {
        let end = Instant::now() + time;
        loop {
            if let Some(violation) = self.history.lock().violation.take() {
                return Err(format!("{violation}, at {} ms", self.started_at.elapsed().as_millis()));
            }
            if Instant::now() >= end {
                return Ok(());
            }
            sleep(STEP).await;
            self.watch_old_host();
            for number in 0..self.cluster.nodes.len() {
                let node = &self.cluster.nodes[number];
                if node.disk.has_crashed() || node.running.as_ref().is_some_and(|running| running.process.is_killed()) {
                    self.cluster.crash(number).await;
                }
            }
        }
    }
}

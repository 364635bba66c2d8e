//! Machines that fail halfway: their disks hang, crawl or flip bits, or they are cloned.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use starling_quorum::View;
use tokio::time::Instant;

use super::operations::back_up;
use super::run::EntityRun;
use super::workload::{Journal, Read, call_entities};
use crate::rng::Rng;

/// The time in which a hung disk must be noticed, and a leader with healthy followers must have resigned.
const DETECTION_TIME: Duration = Duration::from_secs(11);
const SAMPLES: u32 = 55;
/// More than the lease of a volatile shard.
const LEASE_TIME_MAX: Duration = Duration::from_secs(2);

impl EntityRun {
    pub(super) async fn hang_disk(&mut self, number: usize) -> Result<&'static str, String> {
        let disk = self.cluster.nodes[number].disk.clone();
        disk.set_latency(Duration::MAX);
        let was_leader = self.view_of(number).is_some_and(|view| view.is_leader);
        let mut blocks_others = true;
        for _ in 0..SAMPLES {
            self.advance(DETECTION_TIME / SAMPLES).await?;
            blocks_others &= self.view_of(number).is_some_and(|view| view.is_leader && self.can_others_lead(&view));
        }
        if blocks_others {
            return Err(format!("node {number} still leads with a hung disk"));
        }
        match self.view_of(number) {
            Some(view) if view.leader.is_some() && !view.is_stalled => {
                return Err(format!("node {number} looks healthy with a hung disk"));
            }
            Some(view) if was_leader && !view.is_leader => self.history.lock().count("resignation"),
            _ => {}
        }
        Ok("hung-disk")
    }

    fn can_others_lead(&self, view: &View) -> bool {
        let voters = self.cluster.nodes.iter().filter(|node| view.voters.contains(&node.id));
        let healthy = voters.filter(|node| node.disk.latency().is_zero() && !view.lagging.contains(&node.id));
        view.has_table && healthy.count() * 2 > view.voters.len()
    }

    /// Slows one disk, or all.
    pub(super) fn slow_disks(&mut self, number: usize) -> &'static str {
        let latency = Duration::from_millis(self.rng.between(300, 4_000));
        let slows_all = self.rng.chance(40);
        for (other, node) in self.cluster.nodes.iter().enumerate() {
            if slows_all || other == number {
                node.disk.set_latency(latency);
            }
        }
        "slow-disk"
    }

    /// Damages a table, and starts a backup, which reads all rows.
    pub(super) fn flip_bits(&mut self, number: usize) -> &'static str {
        let node = &self.cluster.nodes[number];
        node.table.flip_bits(&mut self.rng);
        self.history.lock().has_damage = true;
        if let Some(running) = &node.running {
            let backup = back_up(running.service.entities().clone(), Arc::clone(&self.history));
            running.process.spawn(backup.map(drop).boxed());
        }
        "flipped-bits"
    }

    pub(super) fn heal_disk(&self, number: usize) {
        let node = &self.cluster.nodes[number];
        node.disk.set_latency(Duration::ZERO);
        node.table.heal();
        (0..node.table.take_repairs()).for_each(|_| self.history.lock().count("row-repair"));
    }

    /// Runs a second host with its callers under a node's identity, until the mesh would refuse it. Both processes
    /// reach the leader, which is worse than what the mesh allows. The copy does not vote.
    pub(super) async fn clone_machine(&mut self, number: usize) -> Result<&'static str, String> {
        let copy = self.cluster.start_process(number, None, &self.history);
        let callers = call_entities(
            copy.service.entities().clone(),
            self.cluster.nodes[number].is_upgraded,
            self.rng.bits(),
            Arc::clone(&self.history),
            Rng::new(self.rng.bits()),
        );
        copy.process.spawn(callers.boxed());
        // An answer shows that the copy has taken part.
        let journal = copy.service.entities().entity::<Journal>("0");
        let history = Arc::clone(&self.history);
        let probe = async move {
            if journal.send(Read).await.is_ok() {
                history.lock().count("answer-to-clone");
            }
        };
        copy.process.spawn(probe.boxed());
        let lifetime = Duration::from_millis(self.rng.between(2_000, 6_000));
        self.history.lock().clone_lease_ends_at = Some(Instant::now() + lifetime + LEASE_TIME_MAX);
        let outcome = self.advance(lifetime).await;
        copy.kill();
        outcome.map(|()| "clone")
    }
}

//! Machines that fail halfway: their disks hang, crawl or flip bits, or they are cloned.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use starling_membership::Process;
use starling_quorum::{Quorum, QuorumConfig, View};

use super::operations::back_up;
use super::run::EntityRun;
use crate::election::net::NetworkPort;

/// The time in which a hung disk must be noticed, and a leader with healthy followers must have resigned.
const DETECTION_TIME: Duration = Duration::from_secs(11);
const SAMPLES: u32 = 55;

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

    /// Starts a second quorum on a copy of a node's disk, which meets the others a while later. The simulation has no
    /// mesh, so this applies the mesh's rule.
    pub(super) async fn clone_machine(&mut self, number: usize) -> Result<&'static str, String> {
        let node = &self.cluster.nodes[number];
        let disk = node.disk.copy().map_err(|error| error.to_string())?;
        let table = node.table.copy();
        let config = QuorumConfig { table: Some(Arc::new(table.open())), ..QuorumConfig::new(node.id) };
        // The network drops the requests of any incarnation but the attached one.
        let port = NetworkPort { net: self.cluster.net.clone(), node: node.id, incarnation: 0 };
        let copy = Quorum::start_on(config, Arc::new(port), Box::new(disk.mount())).await;
        let copy = copy.map_err(|error| format!("the copy of node {number} does not start: {error}"))?;
        let uptime = Duration::from_millis(self.rng.between(100, 3_000));
        self.advance(uptime).await?;
        copy.shutdown().await;

        let Some(running) = &self.cluster.nodes[number].running else { return Ok("nothing") };
        let original = Process { id: self.rng.bits(), uptime: running.started_at.elapsed() };
        if !original.outranks(Process { id: self.rng.bits(), uptime }) {
            return Err(format!("node {number} was displaced by its copy"));
        }
        Ok("clone")
    }
}

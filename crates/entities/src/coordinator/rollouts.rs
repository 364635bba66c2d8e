//! The leader's side of a rollout: it tells the nodes which versions run and which hosts are needed, and carries out
//! [handovers](crate::host::handover).

use std::collections::BTreeMap;

use starling_core::ids::NodeId;

use super::{Peer, State};
use crate::host::handover::KEYS_MAX;
use crate::ids::{EntityId, KEY_BYTES_MAX};
use crate::roster::Roster;
use crate::wire::{FromCoordinator, Handover, Loan};

impl State {
    /// Sends the roster to all nodes if it has changed, and to new ones in any case.
    pub(super) fn publish_roster(&mut self) {
        let roster = self.current_roster();
        let has_changed = roster != self.roster;
        for member in self.members.values() {
            if has_changed || !member.is_welcomed {
                member.peer.outbox.push(&FromCoordinator::Roster(roster.clone()));
            }
        }
        self.roster = roster;
    }

    fn current_roster(&self) -> Roster {
        let mut roster = Roster::default();
        for (node, member) in self.members.iter().filter(|(_, member)| !member.peer.outbox.is_closed()) {
            roster.processes.extend(member.process.map(|number| (*node, number)));
        }
        for (name, versions) in self.versions.types() {
            let running = self.running_hosts(name);
            for node in versions.last_hosts(&running) {
                roster.last_hosts.entry(node).or_insert_with(|| name.clone());
            }
            let hosted = versions.hosted();
            if hosted > 0 && versions.hosts().any(|(_, version)| version != hosted) {
                let can_take = |version: &u32| *version == hosted || !self.borrowers(name, *version).is_empty();
                let offered = running.range(hosted..).map(|(version, _)| *version).filter(can_take);
                roster.rollouts.insert(name.clone(), offered.collect());
            }
        }
        roster
    }

    /// The hosts that take shards of a type, by their versions.
    fn running_hosts(&self, type_name: &str) -> BTreeMap<u32, Vec<NodeId>> {
        let mut running: BTreeMap<u32, Vec<NodeId>> = BTreeMap::new();
        for (node, version) in self.versions.types().get(type_name).into_iter().flat_map(|versions| versions.hosts()) {
            if self.placement.hosts.get(&node).is_some_and(|host| host.is_connected && !host.is_leaving) {
                running.entry(version).or_default().push(node);
            }
        }
        running
    }

    /// The hosts of a version that can borrow a shard.
    fn borrowers(&self, type_name: &str, version: u32) -> Vec<NodeId> {
        let hosts = self.placement.hosts.iter().filter(|(_, host)| host.offered_version(type_name) == Some(version));
        hosts.map(|(node, _)| *node).filter(|node| self.members.contains_key(node)).collect()
    }

    /// Gives a drained shard to a host of the requested version. `None` if the request is malformed.
    pub(super) fn hand_over(&mut self, peer: &Peer, handover: Handover) -> Option<()> {
        let Handover { fence, mut version, keys, has_long_handlers } = handover;
        let (name, own_version) = self.placement.hosts.get(&peer.node)?.types.get(fence.type_index as usize)?.clone();
        if keys.len() > KEYS_MAX || keys.iter().any(|key| key.len() > KEY_BYTES_MAX) {
            return None;
        }
        if !self.placement.is_owner(peer.node, &name, fence) {
            return Some(());
        }
        self.placement.release(peer.node, &name, fence);
        let entity = |key: &String| EntityId { type_name: name.clone().into(), key: key.as_str().into() };
        self.handed_over.extend(keys.iter().map(entity));
        if has_long_handlers {
            version = version.max(own_version);
        }
        // A shard that is not lent goes to the hosted version, as any free one.
        let borrowers = self.borrowers(&name, version);
        if version > self.versions.types().get(&name)?.hosted() && !borrowers.is_empty() {
            let borrower = borrowers[usize::from(fence.shard) % borrowers.len()];
            let epoch = self.placement.lend(&name, fence.shard, borrower, version)?;
            let loan = if has_long_handlers { Loan::Shard } else { Loan::Keys(keys) };
            self.members.get(&borrower)?.peer.outbox.push(&FromCoordinator::Loan(epoch, loan));
        }
        Some(())
    }

    /// Wakes the entities for which shards have moved. The next scan might come only after they have moved again.
    pub(super) fn wake_handed_over(&mut self) {
        let entities = std::mem::take(&mut self.handed_over);
        for entity in &entities {
            self.wake_for_reminders(entity.clone(), self.now_ms().unwrap_or(0));
        }
        self.wake_receivers(entities);
    }
}

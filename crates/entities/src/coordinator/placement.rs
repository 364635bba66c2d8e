//! Decides which node owns each shard. It does no I/O and has no clock.
//!
//! ```text
//!        rebalance           rebalance             the owner releases it
//! free ------------> owned ------------> draining -----------------------> free
//! ```
//!
//! Nothing here is stored: a new leader starts with free shards, and its term makes all its epochs later.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::ids::NodeId;

use crate::ids::{Epoch, SHARDS};
use crate::wire::{Fence, Join, ShardRoute, TypeRoutes};

/// The largest number of a type's shards that move at a time to even out the load.
const MOVES_MAX: usize = SHARDS / 10;

/// The hosts and the owners of one term.
pub(super) struct Placement {
    /// The last epoch that was assigned.
    version: Epoch,
    pub(super) hosts: BTreeMap<NodeId, HostInfo>,
    types: BTreeMap<String, Vec<Option<Owner>>>,
    /// The types whose routes have changed since the last [`Placement::rebalance`].
    changed: BTreeSet<String>,
    /// If true, all shards are drained, and none is assigned.
    pub(super) is_paused: bool,
}

pub(super) struct HostInfo {
    pub(super) types: Vec<(String, u32)>,
    pub(super) is_connected: bool,
    pub(super) is_leaving: bool,
    /// The index of a type and a shard, for each shard that has a slow handler. They are sorted.
    pub(super) busy_shards: Vec<(u32, u8)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Owner {
    node: NodeId,
    epoch: Epoch,
    /// The version of the type in the node's program; 0 if it is volatile.
    version: u32,
    is_draining: bool,
    /// True if it has got the shard from a host of another version.
    is_borrower: bool,
}

impl HostInfo {
    /// Its version of a type, if it takes shards of that now.
    pub(super) fn offered_version(&self, type_name: &str) -> Option<u32> {
        let version = self.types.iter().find(|(name, _)| name == type_name).map(|(_, version)| *version);
        version.filter(|_| self.is_connected && !self.is_leaving)
    }

    fn is_busy(&self, type_name: &str, shard: u8) -> bool {
        let type_index = self.types.iter().position(|(name, _)| name == type_name);
        type_index.is_some_and(|index| self.busy_shards.binary_search(&(index as u32, shard)).is_ok())
    }
}

impl Placement {
    pub(super) fn new(term: u64) -> Placement {
        Placement {
            version: Epoch { term, number: 0 },
            hosts: BTreeMap::new(),
            types: BTreeMap::new(),
            changed: BTreeSet::new(),
            is_paused: false,
        }
    }

    pub(super) fn version(&self) -> Epoch {
        self.version
    }

    /// The number of types once this node has joined.
    pub(super) fn count_types_with(&self, join: &Join) -> usize {
        self.types.len() + join.types.iter().filter(|(name, _)| !self.types.contains_key(name)).count()
    }

    /// Adds a node with a new session. It keeps only the volatile shards that it claims and still owns. A claim of an
    /// earlier term does not count, since another node may have owned the shard meanwhile.
    pub(super) fn join(&mut self, node: NodeId, join: Join) {
        let claimed: BTreeSet<Epoch> = join.claims.iter().map(|claim| claim.epoch).collect();
        self.free(node, |owner| !claimed.contains(&owner.epoch) || owner.version > 0);
        for (name, _) in &join.types {
            self.types.entry(name.clone()).or_insert_with(|| vec![None; SHARDS]);
        }
        self.hosts.insert(
            node,
            HostInfo { types: join.types, is_connected: true, is_leaving: false, busy_shards: Vec::new() },
        );
    }

    pub(super) fn leave(&mut self, node: NodeId) {
        self.hosts.entry(node).and_modify(|host| host.is_leaving = true);
    }

    /// Frees the durable shards of a node whose session has closed. It may answer for the others until its lease ends.
    pub(super) fn disconnect(&mut self, node: NodeId) {
        self.hosts.entry(node).and_modify(|host| host.is_connected = false);
        self.free(node, |owner| owner.version > 0);
    }

    /// Removes a node whose lease has ended.
    pub(super) fn remove(&mut self, node: NodeId) {
        self.hosts.remove(&node);
        self.free(node, |_| true);
    }

    pub(super) fn release(&mut self, node: NodeId, type_name: &str, fence: Fence) {
        if self.is_owner(node, type_name, fence)
            && let Some(owners) = self.types.get_mut(type_name)
        {
            owners[usize::from(fence.shard)] = None;
            self.changed.insert(type_name.to_owned());
        }
    }

    /// Notes that an owner has started to drain a shard by itself.
    pub(super) fn drain(&mut self, node: NodeId, type_name: &str, fence: Fence) {
        if self.is_owner(node, type_name, fence)
            && let Some(owner) =
                self.types.get_mut(type_name).and_then(|owners| owners[usize::from(fence.shard)].as_mut())
        {
            owner.is_draining = true;
            self.changed.insert(type_name.to_owned());
        }
    }

    /// Gives a free shard to a host of a later version than the hosted one, and returns its epoch.
    pub(super) fn lend(&mut self, type_name: &str, shard: u8, node: NodeId, version: u32) -> Option<Epoch> {
        let owner = Some(&mut self.types.get_mut(type_name)?[usize::from(shard)]).filter(|owner| owner.is_none())?;
        self.version.number += 1;
        *owner = Some(Owner { node, epoch: self.version, version, is_draining: false, is_borrower: true });
        self.changed.insert(type_name.to_owned());
        Some(self.version)
    }

    /// Takes a durable shard from its owner, whose commits are refused from now on.
    pub(super) fn revoke(&mut self, type_name: &str, shard: u8) {
        if let Some(owners) = self.types.get_mut(type_name)
            && owners[usize::from(shard)].take_if(|owner| owner.version > 0).is_some()
        {
            self.changed.insert(type_name.to_owned());
        }
    }

    fn free(&mut self, node: NodeId, matches: impl Fn(&Owner) -> bool) {
        for (name, owners) in &mut self.types {
            let freed =
                owners.iter_mut().filter_map(|owner| owner.take_if(|owner| owner.node == node && matches(owner)));
            if freed.count() > 0 {
                self.changed.insert(name.clone());
            }
        }
    }

    /// Returns whether the node owns the shard in the fence's epoch.
    pub(super) fn is_owner(&self, node: NodeId, type_name: &str, fence: Fence) -> bool {
        self.owner(type_name, fence.shard) == Some((node, fence.epoch))
    }

    pub(super) fn owner(&self, type_name: &str, shard: u8) -> Option<(NodeId, Epoch)> {
        self.types.get(type_name)?[usize::from(shard)].map(|owner| (owner.node, owner.epoch))
    }

    /// Returns whether any node with a session owns a shard.
    pub(super) fn has_connected_owners(&self) -> bool {
        let is_connected = |owner: &Owner| self.hosts.get(&owner.node).is_some_and(|host| host.is_connected);
        self.types.values().flatten().flatten().any(is_connected)
    }

    /// Assigns free shards, starts the next moves, and returns the routes that have changed. Only the nodes with the
    /// `hosted` version of a type get its shards.
    pub(super) fn rebalance(&mut self, hosted: impl Fn(&str) -> u32) -> Vec<TypeRoutes> {
        for (name, owners) in &mut self.types {
            let before = owners.clone();
            if self.is_paused {
                owners.iter_mut().flatten().for_each(|owner| owner.is_draining = true);
            } else {
                rebalance_type(name, hosted(name), owners, &self.hosts, &mut self.version);
            }
            if *owners != before {
                self.changed.insert(name.clone());
            }
        }
        let changed = std::mem::take(&mut self.changed);
        let routes = self.types.iter().filter(|(name, _)| changed.contains(*name)).map(routes_of).collect();
        let hosted: BTreeSet<&String> =
            self.hosts.values().flat_map(|host| &host.types).map(|(name, _)| name).collect();
        self.types.retain(|name, owners| hosted.contains(name) || owners.iter().any(Option::is_some));
        routes
    }

    pub(super) fn all_routes(&self) -> Vec<TypeRoutes> {
        self.types.iter().map(routes_of).collect()
    }
}

fn rebalance_type(
    name: &str,
    version: u32,
    owners: &mut [Option<Owner>],
    hosts: &BTreeMap<NodeId, HostInfo>,
    last_epoch: &mut Epoch,
) {
    let eligible = hosts.iter().filter(|(_, host)| host.offered_version(name) == Some(version));
    let mut loads: BTreeMap<NodeId, usize> = eligible.map(|(node, _)| (*node, 0)).collect();
    for owner in owners.iter_mut().flatten().filter(|owner| !owner.is_draining) {
        let is_staying = hosts.get(&owner.node).is_some_and(|host| !host.is_leaving);
        match loads.get_mut(&owner.node) {
            Some(load) => *load += 1,
            None if owner.is_borrower && owner.version > version && is_staying => {}
            None => owner.is_draining = hosts.get(&owner.node).is_some_and(|host| host.is_connected),
        }
    }
    for owner in owners.iter_mut().filter(|owner| owner.is_none()) {
        let Some((node, load)) = loads.iter_mut().min_by_key(|(_, load)| **load) else { return };
        *load += 1;
        last_epoch.number += 1;
        *owner = Some(Owner { node: *node, epoch: *last_epoch, version, is_draining: false, is_borrower: false });
    }
    if owners.iter().flatten().all(|owner| !owner.is_draining) {
        start_moves(owners, loads, |node, shard| hosts.get(&node).is_some_and(|host| host.is_busy(name, shard)));
    }
}

/// Idle shards move first, since all entities of a shard wait until its handlers have finished.
fn start_moves(owners: &mut [Option<Owner>], mut loads: BTreeMap<NodeId, usize>, is_busy: impl Fn(NodeId, u8) -> bool) {
    for _ in 0..MOVES_MAX {
        let by_load = || loads.iter().map(|(node, load)| (*load, *node));
        let Some(((most, source), (least, target))) = by_load().max().zip(by_load().min()) else { return };
        if most <= least + 1 {
            return;
        }
        let owned = (0..=u8::MAX).zip(owners.iter_mut()).filter_map(|(shard, owner)| Some((shard, owner.as_mut()?)));
        let movable = owned.filter(|(_, owner)| owner.node == source && !owner.is_draining);
        let Some((_, owner)) = movable.min_by_key(|(shard, _)| is_busy(source, *shard)) else { return };
        owner.is_draining = true;
        loads.extend([(source, most - 1), (target, least + 1)]);
    }
}

fn routes_of((name, owners): (&String, &Vec<Option<Owner>>)) -> TypeRoutes {
    let nodes = Vec::from_iter(owners.iter().flatten().map(|owner| owner.node).collect::<BTreeSet<_>>());
    let route = |owner: Owner| ShardRoute {
        node: nodes.partition_point(|node| *node < owner.node) as u32,
        epoch: owner.epoch,
        is_draining: owner.is_draining,
    };
    TypeRoutes { name: name.clone(), shards: owners.iter().map(|owner| owner.map(route)).collect(), nodes }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeId {
        NodeId([number; 32])
    }

    fn join(version: u32, claims: Vec<Fence>) -> Join {
        Join { types: vec![("cart".to_owned(), version)], claims }
    }

    fn fences(placement: &Placement, matches: impl Fn(&Owner) -> bool) -> Vec<(NodeId, Fence)> {
        let owners = placement.types["cart"].iter().enumerate().filter_map(|(shard, owner)| Some((shard, (*owner)?)));
        let fence = |(shard, owner): (usize, Owner)| {
            (owner.node, Fence { type_index: 0, shard: shard as u8, epoch: owner.epoch })
        };
        owners.filter(|(_, owner)| matches(owner)).map(fence).collect()
    }

    /// Releases draining shards until none is left, and returns the size of each round.
    fn settle(placement: &mut Placement) -> Vec<usize> {
        let mut rounds = Vec::new();
        loop {
            let lowest = placement.hosts.values().map(|host| host.types[0].1).min().unwrap();
            placement.rebalance(|_| lowest);
            let draining = fences(placement, |owner| owner.is_draining);
            if draining.is_empty() {
                return rounds;
            }
            rounds.push(draining.len());
            draining.into_iter().for_each(|(node, fence)| placement.release(node, "cart", fence));
        }
    }

    fn loads(placement: &Placement) -> [usize; 3] {
        [1, 2, 3].map(|number| fences(placement, |owner| owner.node == node(number)).len())
    }

    #[test]
    fn a_new_node_gets_its_share_a_tenth_at_a_time_and_a_leaving_one_hands_over_all() {
        let mut placement = Placement::new(1);
        [1, 2].into_iter().for_each(|number| placement.join(node(number), join(1, Vec::new())));
        assert_eq!((settle(&mut placement), loads(&placement)), (vec![], [128, 128, 0]));
        placement.join(node(3), join(1, Vec::new()));
        assert_eq!((settle(&mut placement), loads(&placement)), (vec![25, 25, 25, 10], [86, 85, 85]));
        placement.leave(node(1));
        assert_eq!((settle(&mut placement), loads(&placement)), (vec![86], [0, 128, 128]));
        assert_eq!(placement.rebalance(|_| 1), []);
    }

    #[test]
    fn idle_shards_move_before_busy_ones() {
        let mut placement = Placement::new(1);
        placement.join(node(1), join(1, Vec::new()));
        settle(&mut placement);
        placement.hosts.get_mut(&node(1)).unwrap().busy_shards = (0..100).map(|shard| (0, shard)).collect();
        placement.join(node(2), join(1, Vec::new()));
        settle(&mut placement);
        assert_eq!(loads(&placement), [128, 128, 0]);
        assert!(fences(&placement, |owner| owner.node == node(2)).iter().all(|(_, fence)| fence.shard >= 100));
    }

    #[test]
    fn only_nodes_with_the_hosted_version_own_shards() {
        let mut placement = Placement::new(1);
        placement.join(node(1), join(1, Vec::new()));
        settle(&mut placement);
        placement.join(node(2), join(2, Vec::new()));
        settle(&mut placement);
        assert_eq!(loads(&placement), [256, 0, 0]);
    }

    #[test]
    fn a_new_session_ends_durable_epochs_and_keeps_volatile_ones_within_a_term() {
        for (version, is_kept) in [(1, false), (0, true)] {
            let mut placement = Placement::new(1);
            placement.join(node(1), join(version, Vec::new()));
            settle(&mut placement);
            let claims: Vec<Fence> = fences(&placement, |_| true).into_iter().map(|(_, fence)| fence).collect();
            placement.disconnect(node(1));
            for (mut placement, is_kept) in [(placement, is_kept), (Placement::new(2), false)] {
                placement.join(node(1), join(version, claims.clone()));
                settle(&mut placement);
                assert!(claims.iter().all(|claim| placement.is_owner(node(1), "cart", *claim) == is_kept));
            }
        }
    }
}

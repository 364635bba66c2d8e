//! Decides which version of each type is hosted. It does no I/O.
//!
//! A program cannot read the states of a later version. So a version is hosted only once all awaited hosts have it or a
//! later one, or once an operator has accepted it. A host that was lost is awaited, since it may be restarting:
//!
//! - for [`ABSENCE_MAX`], during which calls wait if it was the last one of its version;
//! - for half of that if others of its version run, so that it does not stall the end of a later rollout;
//! - unless it votes, only until a new node has taken its place.
//!
//! A new node of another version may be the successor of some other host. So such nodes take the place of absent ones
//! only once there are as many of them as there were hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::ids::{NodeId, Term};
use starling_quorum::{Row, TableWrite};
use tokio::time::Instant;

use super::placement::HostInfo;
use crate::mail::encode_row;

/// The keys of all types are between these two. Each is the first one and the type's name.
pub(super) const VERSION_KEYS: (&[u8], &[u8]) = (b"\0v", b"\0w");
const ABSENCE_MAX: Duration = Duration::from_secs(10);

/// The versions of all types.
pub(super) struct Versions {
    /// The term with which the cluster was founded.
    cluster: Term,
    types: BTreeMap<String, TypeVersions>,
    /// The time since which this leader has missed each absent host.
    absent_since: BTreeMap<NodeId, Instant>,
    /// The types whose rows must be written.
    changed: BTreeSet<String>,
}

/// The row of a type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TypeVersions {
    /// The hosts belong to this cluster, and not to one that was restored from it.
    cluster: Term,
    /// The latest version that was hosted.
    stored: u32,
    /// The number of hosts when they last had one version.
    size: usize,
    hosts: BTreeMap<NodeId, KnownHost>,
    /// The latest version that a borrowed shard has written. It follows the other fields, in rows since protocol 13.
    #[serde(skip)]
    borrowed: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct KnownHost {
    version: u32,
    /// True if it is not awaited. Only a voter stays known then.
    is_replaced: bool,
}

impl TypeVersions {
    /// The lowest version that reads all states. If no host has one, the others serve the states that they can read.
    pub(super) fn hosted(&self) -> u32 {
        self.hosted_without(None)
    }

    fn hosted_without(&self, stopped: Option<NodeId>) -> u32 {
        let awaited = self.hosts.iter().filter(|(node, host)| !host.is_replaced && Some(**node) != stopped);
        let versions = awaited.map(|(_, host)| host.version);
        let lowest = versions.clone().filter(|version| *version >= self.stored).min();
        lowest.or_else(|| versions.max()).unwrap_or(self.stored)
    }

    /// The latest version that a state may have.
    pub(super) fn latest_stored(&self) -> u32 {
        self.stored.max(self.borrowed)
    }

    /// The hosts without which some entities could not be served. `running` has the hosts of each version.
    pub(super) fn last_hosts(&self, running: &BTreeMap<u32, Vec<NodeId>>) -> Vec<NodeId> {
        let mut last_hosts = Vec::new();
        for (&version, nodes) in running.range(self.hosted()..) {
            let &[node] = &nodes[..] else { continue };
            let mut others = running.keys().filter(|other| **other != version);
            let has_reader = others.clone().any(|other| *other >= version.min(self.latest_stored()));
            let next_hosted = self.hosted_without(Some(node));
            if !has_reader || !others.any(|other| *other == next_hosted) {
                last_hosts.push(node);
            }
        }
        last_hosts
    }

    /// The known hosts with their versions.
    pub(super) fn hosts(&self) -> impl Iterator<Item = (NodeId, u32)> {
        self.hosts.iter().map(|(node, host)| (*node, host.version))
    }
}

impl Versions {
    pub(super) fn new(cluster: Term) -> Versions {
        Versions { cluster, types: BTreeMap::new(), absent_since: BTreeMap::new(), changed: BTreeSet::new() }
    }

    /// Adds stored rows.
    pub(super) fn load(&mut self, rows: &[Row], voters: &[NodeId]) {
        for (key, value) in rows {
            let Ok((mut versions, rest)) = postcard::take_from_bytes::<TypeVersions>(value) else { continue };
            versions.borrowed = postcard::from_bytes(rest).unwrap_or(0);
            if std::mem::replace(&mut versions.cluster, self.cluster) != self.cluster {
                versions.hosts.clear();
            }
            // After a shutdown of all nodes, a later version must not take over only because it is back first.
            for (node, host) in &mut versions.hosts {
                host.is_replaced &= !voters.contains(node);
            }
            self.types.insert(String::from_utf8_lossy(&key[VERSION_KEYS.0.len()..]).into_owned(), versions);
        }
    }

    pub(super) fn types(&self) -> &BTreeMap<String, TypeVersions> {
        &self.types
    }

    /// Updates the known hosts from those with a session.
    pub(super) fn update(&mut self, hosts: &BTreeMap<NodeId, HostInfo>, voters: &[NodeId], now: Instant) {
        let is_present = |node: &NodeId| hosts.get(node).is_some_and(|host| host.is_connected);
        let mut present: BTreeMap<&str, BTreeMap<NodeId, KnownHost>> = BTreeMap::new();
        for (node, host) in hosts.iter().filter(|(_, host)| host.is_connected || host.is_leaving) {
            for (name, version) in &host.types {
                present
                    .entry(name)
                    .or_default()
                    .insert(*node, KnownHost { version: *version, is_replaced: host.is_leaving });
            }
        }
        for (name, hosts) in &present {
            if !self.types.contains_key(*name) {
                // A leader of protocol 11 may have let the latest version store states.
                let stored = hosts.values().map(|host| host.version).max().unwrap_or(0);
                self.types.insert(
                    (*name).to_owned(),
                    TypeVersions { cluster: self.cluster, stored, size: 0, hosts: BTreeMap::new(), borrowed: 0 },
                );
            }
        }
        let mut absent_since = BTreeMap::new();
        for (name, versions) in &mut self.types {
            let (before, present) = (versions.clone(), present.remove(name.as_str()).unwrap_or_default());
            for (_, new) in present.iter().filter(|(node, _)| is_present(node) && !before.hosts.contains_key(node)) {
                let peers = present.values().filter(|host| host.version == new.version && !host.is_replaced).count();
                let is_replaceable = |node: &NodeId| !is_present(node) && !voters.contains(node);
                let absent = versions.hosts.iter_mut().filter(|(node, host)| is_replaceable(node) && !host.is_replaced);
                let is_complete = peers >= versions.size;
                let replaced = absent.filter(|(_, host)| is_complete || host.version == new.version);
                replaced.take(if is_complete { usize::MAX } else { 1 }).for_each(|(_, host)| host.is_replaced = true);
            }
            versions.hosts.retain(|node, _| !is_present(node));
            let running: BTreeSet<u32> =
                present.values().filter(|host| !host.is_replaced).map(|host| host.version).collect();
            versions.hosts.extend(present);
            for (node, host) in versions.hosts.iter_mut().filter(|(node, _)| !is_present(node)) {
                let since = *absent_since.entry(*node).or_insert(*self.absent_since.get(node).unwrap_or(&now));
                let time_limit = if running.contains(&host.version) { ABSENCE_MAX / 2 } else { ABSENCE_MAX };
                host.is_replaced |= now - since >= time_limit;
            }
            versions.hosts.retain(|node, host| is_present(node) || voters.contains(node) || !host.is_replaced);
            if running.contains(&versions.hosted()) {
                versions.stored = versions.stored.max(versions.hosted());
            }
            if versions.hosts.values().all(|host| host.version == versions.stored) {
                versions.size = versions.hosts.len();
            }
            if *versions != before && versions.stored > 0 {
                self.changed.insert(name.clone());
            }
        }
        self.absent_since = absent_since;
        self.types.retain(|_, versions| versions.stored > 0 || !versions.hosts.is_empty());
    }

    /// Lets a version store states, although some hosts cannot read them.
    pub(super) fn accept(&mut self, name: &str, version: u32) -> Result<(), String> {
        let versions = self.types.get_mut(name).ok_or_else(|| format!("no node hosts the type {name:?}"))?;
        if version < versions.stored {
            return Err(format!("states of {name:?} may already have version {}", versions.stored));
        }
        if versions.hosts.values().all(|host| host.version != version) {
            return Err(format!("no node has version {version} of {name:?}: start one first"));
        }
        versions.stored = version;
        self.changed.insert(name.to_owned());
        Ok(())
    }

    /// Notes that a state of this version is about to be committed.
    pub(super) fn note_state(&mut self, name: &str, version: u32) {
        if let Some(versions) = self.types.get_mut(name).filter(|versions| version > versions.latest_stored()) {
            tracing::warn!(entity_type = name, version, "an entity has a new version, and cannot be rolled back");
            versions.borrowed = version;
            self.changed.insert(name.to_owned());
        }
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// The rows that have changed. They must be committed no later than the states that depend on them.
    pub(super) fn take_writes(&mut self) -> Vec<TableWrite> {
        let write = |name: String| {
            let row = self.types.get(&name).and_then(|versions| encode_row(&(versions, versions.borrowed)));
            (Bytes::from([VERSION_KEYS.0, name.as_bytes()].concat()), row)
        };
        std::mem::take(&mut self.changed).into_iter().map(write).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [NodeId; 2] = [NodeId([1; 32]), NodeId([2; 32])];

    /// The hosted version with these nodes and versions. A negative number is a node that leaves.
    fn hosted(versions: &mut Versions, hosts: &[(i8, u32)], now: Instant) -> u32 {
        let host = |(number, version): &(i8, u32)| {
            let info = HostInfo {
                types: vec![("cart".to_owned(), *version)],
                is_connected: true,
                is_leaving: *number < 0,
                busy_shards: Vec::new(),
            };
            (NodeId([number.unsigned_abs(); 32]), info)
        };
        versions.update(&hosts.iter().map(host).collect(), &VOTERS, now);
        versions.types()["cart"].hosted()
    }

    fn assert_hosted(steps: &[(&[(i8, u32)], u32)]) -> Versions {
        let (mut versions, mut rows) = (Versions::new(Term(1)), Vec::new());
        for (step, (hosts, expected)) in steps.iter().enumerate() {
            // Each step has another leader.
            versions = Versions::new(Term(1));
            versions.load(&rows, &VOTERS);
            assert_eq!(hosted(&mut versions, hosts, Instant::now()), *expected, "step {step}");
            rows.extend(versions.take_writes().into_iter().map(|(key, value)| (key, value.unwrap())));
        }
        versions
    }

    #[test]
    fn a_version_is_hosted_once_all_voters_have_it_and_is_not_taken_back() {
        let (old, canary, new) = (&[(1, 1), (2, 1)][..], &[(1, 1), (2, 2)][..], &[(1, 2), (2, 2)][..]);
        assert_hosted(&[(old, 1), (canary, 1), (&[(2, 2), (3, 2)], 1), (new, 2)]);
        assert_hosted(&[(old, 1), (canary, 1), (&[(-1, 1), (2, 2)], 2)]);
        assert_hosted(&[(old, 1), (canary, 1), (old, 1), (new, 2), (canary, 2), (&[(1, 1)], 2), (old, 1), (canary, 2)]);
    }

    #[test]
    fn a_restart_of_all_voters_does_not_end_a_rollout() {
        let (old, canary) = (&[(1, 1), (2, 1)][..], &[(1, 1), (2, 2)][..]);
        assert_hosted(&[(old, 1), (canary, 1), (&[(-1, 1), (-2, 2)], 1), (&[(2, 2)], 1), (canary, 1)]);
    }

    #[test]
    fn a_host_without_a_vote_is_awaited_until_it_has_left_or_is_replaced() {
        let (old, canary, crashed) = ((&[(3, 1)][..], 1), (&[(3, 1), (4, 2)][..], 1), (&[(4, 2)][..], 1));
        assert_hosted(&[old, canary, (&[(-3, 1), (4, 2)], 2), (&[(4, 2)], 2)]);
        assert_hosted(&[old, canary, crashed, (&[(4, 2), (5, 2)], 2)]);
        let (two, half) = ((&[(3, 1), (4, 1)][..], 1), (&[(4, 1), (5, 2)][..], 1));
        assert_hosted(&[two, half, (&[(-4, 1), (5, 2)], 1), (&[(5, 2)], 1)]);
        assert_hosted(&[two, half, (&[(5, 2), (6, 2)], 2)]);
        let mut versions = assert_hosted(&[old, canary, crashed]);
        assert_eq!(hosted(&mut versions, crashed.0, Instant::now() + ABSENCE_MAX), 2);
        let mut versions = assert_hosted(&[old, canary]);
        assert!(versions.accept("cart", 3).is_err() && versions.accept("cart", 2).is_ok());
        assert_eq!(hosted(&mut versions, canary.0, Instant::now()), 2);
    }
}

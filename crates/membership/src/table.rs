//! The member table, including this node, with bucketed checksums for anti-entropy.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::ids::NodeId;
use starling_core::splitmix::mix;

use crate::hash::hash_node;
use crate::{Departure, Digest, Ident, Profile, Report, State};

/// The maximum number of members in the table, including those recently down. The same limit applies separately to
/// clients. Reports beyond it are ignored.
pub const MEMBERS_MAX: usize = 32_768;

/// The number of checksums in a digest.
const BUCKETS: usize = 64;

/// How long a down node stays in the table, so that it is redialed after a network partition.
const NODE_RETENTION: Duration = Duration::from_secs(600);

/// How long a down client stays in the table: long enough for its last messages to arrive.
const CLIENT_RETENTION: Duration = Duration::from_secs(5);

pub(crate) struct MemberTable<P> {
    entries: BTreeMap<NodeId, MemberEntry<P>>,
    /// The eviction time of each member that is down.
    forget_at: BTreeMap<NodeId, Duration>,
    /// The XOR of the hashes of each bucket's live nodes.
    buckets: [u64; BUCKETS],
    live_nodes: usize,
    clients: usize,
}

#[derive(Clone)]
pub(crate) struct MemberEntry<P> {
    pub(crate) ident: Ident<P>,
    pub(crate) version: u32,
    /// `None` while the member is alive or suspect.
    pub(crate) departure: Option<Departure>,
}

impl<P: Profile> MemberTable<P> {
    pub(crate) fn new() -> MemberTable<P> {
        let (entries, forget_at) = Default::default();
        MemberTable { entries, forget_at, buckets: [0; BUCKETS], live_nodes: 0, clients: 0 }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&MemberEntry<P>> {
        self.entries.get(&node)
    }

    pub(crate) fn get_live(&self, node: NodeId) -> Option<&MemberEntry<P>> {
        self.get(node).filter(|entry| entry.departure.is_none())
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = &Ident<P>> {
        self.entries.values().filter(|entry| entry.departure.is_none()).map(|entry| &entry.ident)
    }

    /// The members that went down without a leave message.
    pub(crate) fn lost(&self) -> impl Iterator<Item = &Ident<P>> {
        let down = self.forget_at.keys().filter_map(|node| self.get(*node));
        down.filter(|entry| entry.departure != Some(Departure::Left)).map(|entry| &entry.ident)
    }

    /// The number of live members without clients.
    pub(crate) fn live_nodes(&self) -> usize {
        self.live_nodes
    }

    pub(crate) fn nbytes(&self) -> usize {
        self.entries.len() * (size_of::<(NodeId, MemberEntry<P>)>() + size_of::<(NodeId, u64, P)>())
    }

    pub(crate) fn has_capacity_for(&self, ident: &Ident<P>) -> bool {
        let same_kind_count = if ident.is_client() { self.clients } else { self.entries.len() - self.clients };
        same_kind_count < MEMBERS_MAX
    }

    pub(crate) fn insert(&mut self, now: Duration, entry: MemberEntry<P>) {
        let node = entry.ident.node();
        let retention = if entry.ident.is_client() { CLIENT_RETENTION } else { NODE_RETENTION };
        match entry.departure {
            Some(_) => self.forget_at.insert(node, now + retention),
            None => self.forget_at.remove(&node),
        };
        self.update_counts(&entry, 1);
        if let Some(previous) = self.entries.insert(node, entry) {
            self.update_counts(&previous, -1);
        }
    }

    pub(crate) fn remove(&mut self, node: NodeId) {
        self.forget_at.remove(&node);
        if let Some(entry) = self.entries.remove(&node) {
            self.update_counts(&entry, -1);
        }
    }

    fn update_counts(&mut self, entry: &MemberEntry<P>, change: isize) {
        if entry.ident.is_client() {
            self.clients = self.clients.saturating_add_signed(change);
        } else if entry.departure.is_none() {
            let node = entry.ident.node();
            self.live_nodes = self.live_nodes.saturating_add_signed(change);
            self.buckets[bucket_of(node)] ^=
                mix(mix(hash_node(node) ^ entry.ident.incarnation()) ^ u64::from(entry.version));
        }
    }

    /// Removes the members that have been down past their retention time. Returns true if there were any.
    pub(crate) fn forget_expired(&mut self, now: Duration) -> bool {
        let expired: Vec<_> = self.forget_at.iter().filter(|(_, at)| **at <= now).map(|(node, _)| *node).collect();
        expired.iter().for_each(|node| self.remove(*node));
        !expired.is_empty()
    }

    pub(crate) fn checksum(&self) -> u64 {
        self.buckets.iter().fold(0, |checksum, bucket| checksum ^ bucket)
    }

    pub(crate) fn digest(&self) -> Digest {
        Digest(self.buckets.to_vec())
    }

    /// The live nodes of the buckets in which another table differs.
    pub(crate) fn differing_members(&self, other: &Digest) -> impl Iterator<Item = &MemberEntry<P>> {
        let differs = move |bucket: usize| other.0.get(bucket) != Some(&self.buckets[bucket]);
        let entries = self.entries.iter().filter(move |(node, _)| differs(bucket_of(**node))).map(|(_, entry)| entry);
        entries.filter(|entry| entry.departure.is_none() && !entry.ident.is_client())
    }
}

impl<P: Profile> MemberEntry<P> {
    pub(crate) fn stamp(&self) -> (u64, u32) {
        (self.ident.incarnation(), self.version)
    }

    pub(crate) fn report(&self, state: State) -> Report<P> {
        Report { ident: self.ident.clone(), version: self.version, state }
    }
}

fn bucket_of(node: NodeId) -> usize {
    (hash_node(node) % BUCKETS as u64) as usize
}

//! The leases of nodes, which keep a name from having two active holders.
//!
//! A node's actors pause [`LEASE_US`](super::LEASE_US) after it sent the last renewal that was granted. The directory
//! keeps the node's names for [`GRACE_US`] after it received that renewal, unless the node has announced its departure.
//! A claim to the name of a node that seems dead waits until that time is over, or the node is back.
//!
//! A new directory inherits the leases of its predecessors. Until each node that may have one has reported its names, or
//! [`GRACE_US`] have passed, it gives away no name. Meanwhile it grants no lease to a node whose own had expired, since
//! another node may have got its names.

use std::collections::BTreeSet;

use super::spawned::EndCause;
use super::{Ask, Directory, Effects, GRACE_US, HeldName, KnownNode, LinkId, Renewal, ToNode};
use crate::ids::{NodeId, Time};

/// The time that a node of protocol 15 keeps its names without a link, in microseconds. It suspends its actors 4 s after
/// it has noticed the loss, which may take it as long again.
pub(super) const UNLEASED_GRACE_US: u64 = 2 * GRACE_US;

/// What the directory knows of the lease of a node.
#[derive(Debug, Default)]
pub(super) struct GrantedLease {
    pub(super) standing: Standing,
    /// The time by which the node's actors have paused, unless it renews the lease.
    ends_at: Time,
}

impl GrantedLease {
    fn beginning_at(now: Time) -> GrantedLease {
        GrantedLease { standing: Standing::Valid, ends_at: Time(now.0 + GRACE_US) }
    }
}

/// The state of a node's lease on its current link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Standing {
    /// The node has announced no lease, as one of protocol 15 does not.
    #[default]
    Unleased,
    /// The lease was valid when the link was opened, or has been granted since.
    Valid,
    /// The lease had expired, and the node has reported no name.
    Expired,
    /// The lease had expired, and the node has reported names that may have other holders.
    ExpiredWithNames,
}

/// The leases that earlier leaders have granted, while some may still be valid.
#[derive(Debug)]
pub(super) struct InheritedLeases {
    ends_at: Time,
    /// The nodes that may have a lease, and have neither reported their names nor left.
    awaited: BTreeSet<NodeId>,
    /// The nodes that have reported their names, or have left.
    settled: BTreeSet<NodeId>,
    /// False if further nodes may have a lease.
    are_all_known: bool,
    /// The spawned actors that a node with a valid lease has reported, so that they run nowhere else.
    located: BTreeSet<String>,
}

impl InheritedLeases {
    pub(super) fn new(now: Time, awaited: BTreeSet<NodeId>) -> InheritedLeases {
        let ends_at = Time(now.0 + GRACE_US);
        InheritedLeases { ends_at, awaited, settled: BTreeSet::new(), are_all_known: true, located: BTreeSet::new() }
    }

    pub(super) fn settle(&mut self, node: NodeId) {
        self.awaited.remove(&node);
        self.settled.insert(node);
    }

    /// Takes the previous leader's list of the nodes with names. The leases of other nodes cover nothing.
    pub(super) fn complete(&mut self, holders: Vec<NodeId>) {
        self.awaited = holders.into_iter().filter(|node| !self.settled.contains(node)).collect();
        self.are_all_known = true;
    }

    fn have_ended(&self, now: Time) -> bool {
        now >= self.ends_at || self.are_all_known && self.awaited.is_empty()
    }
}

impl KnownNode {
    fn has_names(&self) -> bool {
        !self.registered.is_empty() || !self.spawned.is_empty()
    }

    /// The time for which the node keeps its names after its link was lost, in microseconds.
    pub(super) fn grace_us(&self) -> u64 {
        if self.lease.standing == Standing::Unleased { UNLEASED_GRACE_US } else { GRACE_US }
    }
}

impl Directory {
    /// Makes a new directory assume that any node may have a lease, until it gets
    /// [`Event::LeaseHolders`](super::Event::LeaseHolders).
    pub fn expect_unknown_lease_holders(&mut self) {
        if let Some(inherited) = &mut self.inherited {
            inherited.are_all_known = false;
        }
    }

    /// The nodes whose actors may be active, for the directory of the next term. `None` if they are not all known.
    pub fn lease_holders(&self) -> Option<Vec<NodeId>> {
        let holders = self.nodes.iter().filter(|(_, node)| node.has_names()).map(|(id, _)| *id);
        self.inherited.is_none().then(|| holders.collect())
    }

    pub(super) fn on_lease_announced(&mut self, now: Time, node: NodeId, is_valid: bool) {
        let Some(node) = self.nodes.get_mut(&node) else { return };
        if is_valid {
            node.lease = GrantedLease::beginning_at(now);
        } else {
            node.lease.standing = if node.has_names() { Standing::ExpiredWithNames } else { Standing::Expired };
        }
    }

    /// Grants a renewal, unless the node may still believe in a name that it has lost.
    pub(super) fn on_renewal(&mut self, now: Time, link: LinkId, renewal: Renewal, effects: &mut Effects) {
        let Some(&id) = self.links.get(&link) else { return };
        if self.has_doubtful_names(id) {
            return;
        }
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.unreported.is_none()) {
            node.lease = GrantedLease::beginning_at(now);
            effects.send(link, ToNode::LeaseGranted(renewal));
        }
    }

    /// Handles a node that seems dead, but may only be cut off. It keeps its names until its lease has expired.
    pub(super) fn on_node_down(&mut self, now: Time, id: NodeId, effects: &mut Effects) {
        if let Some((expected, _)) = &mut self.recovery {
            expected.remove(&id);
        }
        if let Some(link) = self.nodes.get(&id).and_then(|node| node.link) {
            effects.to_close.push(link);
            self.on_unlinked(now, link);
        }
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.is_down = true;
        if node.lease.standing != Standing::Unleased {
            node.kept_until = Some(node.lease.ends_at);
        }
        if !node.has_names() || node.kept_until.is_some_and(|until| until <= now) {
            self.on_node_gone(now, id, effects);
        }
    }

    /// Handles a node that has stopped its actors, and announced its departure.
    pub(super) fn on_node_left(&mut self, now: Time, node: NodeId, effects: &mut Effects) {
        if let Some(inherited) = &mut self.inherited {
            inherited.settle(node);
        }
        self.on_node_gone(now, node, effects);
    }

    /// Returns whether the node's actors may be using their names under a lease.
    pub(super) fn has_valid_lease(&self, now: Time, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| now < node.lease.ends_at)
    }

    /// Returns whether a node that has not reported yet may be the true holder of this node's names.
    fn has_doubtful_names(&self, node: NodeId) -> bool {
        self.inherited.is_some()
            && self.nodes.get(&node).is_some_and(|node| node.lease.standing == Standing::ExpiredWithNames)
    }

    /// Weighs a reported name by its node's lease. A node with a valid lease takes it from one whose lease had expired.
    pub(super) fn weigh_reported_name(&mut self, now: Time, id: NodeId, reported: &HeldName, effects: &mut Effects) {
        let name = reported.name.as_str();
        let (Some(inherited), Some(node)) = (&mut self.inherited, self.nodes.get_mut(&id)) else { return };
        if matches!(node.lease.standing, Standing::Expired | Standing::ExpiredWithNames) {
            node.lease.standing = Standing::ExpiredWithNames;
            return;
        }
        if self.spawned.get(name).zip(reported.spawned).is_some_and(|(spawned, (id, _))| spawned.spec.id == id) {
            inherited.located.insert(name.to_owned());
        }
        let rival = self.registered.get(name).or_else(|| self.draining_holder(name));
        let Some(rival) = rival.filter(|rival| self.has_doubtful_names(rival.node)).cloned() else { return };
        if let Some(link) = self.nodes.get(&rival.node).and_then(|node| node.link) {
            effects.send(link, ToNode::Stop { name: name.to_owned(), actor: rival.actor, is_over: false });
        }
        if self.registered.contains(name) {
            self.release(name);
        } else {
            self.on_actor_ended(now, name, &EndCause::Stopped, effects);
        }
    }

    /// Returns whether no inherited lease can cover an earlier start of this spawned actor.
    pub(super) fn may_start(&self, name: &str) -> bool {
        self.inherited.as_ref().is_none_or(|inherited| inherited.located.contains(name))
    }

    /// Returns whether the answer to a request may depend on a node with an inherited lease.
    pub(super) fn awaits_inherited_leases(&self, request: &Ask) -> bool {
        let is_unlocated = |name: &str| self.holder(name).is_none_or(|holder| self.has_doubtful_names(holder.node));
        self.inherited.is_some()
            && match request {
                Ask::Find(_) | Ask::List => false,
                Ask::FindSpec(name) => !self.spawned.contains_key(name),
                Ask::Spawn(spec) => is_unlocated(&spec.name),
                Ask::Claim { name, .. } | Ask::Stop(name) | Ask::StopSpec { name, .. } => is_unlocated(name),
            }
    }

    /// Returns whether a request needs a name that becomes free soon, unless its holder's node comes back. A program that
    /// is started again after a crash must not find its own name taken.
    pub(super) fn awaits_lost_holder(&self, request: &Ask) -> bool {
        let name = match request {
            Ask::Claim { name, .. } => name,
            Ask::Spawn(spec) => &spec.name,
            Ask::Find(_) | Ask::FindSpec(_) | Ask::List | Ask::Stop(_) | Ask::StopSpec { .. } => return false,
        };
        let holder = self.registered.get(name).or_else(|| self.draining_holder(name));
        holder.and_then(|holder| self.nodes.get(&holder.node)).is_some_and(|node| node.is_down)
    }

    /// Resumes what has waited for the inherited leases, once none can cover an unreported name.
    pub(super) fn end_inherited_leases(&mut self, now: Time, effects: &mut Effects) {
        if self.recovery.is_none() && self.inherited.take_if(|inherited| inherited.have_ended(now)).is_some() {
            self.resume_pending(now, effects);
        }
    }
}

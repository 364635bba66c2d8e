//! The registry: a gossiped, eventually consistent map of which nodes hold which outputs (a delta-state CRDT).
//!
//! Each node writes only its own entries and numbers its changes, and every node forwards all entries that it knows.
//! Two registries that send each other what the other's [`Digest`] lacks converge, however messages are reordered or
//! duplicated: merging is commutative, associative and idempotent. An entry is only a hint, as its node may just have
//! dropped the output or died. It carries the attempt that computed the output, so that readers can detect stale data.
//!
//! **Bounds.** A node lists at most [`TOLD_MAX`] outputs, and fewer the more nodes there are, so that a registry has
//! about [`ENTRIES_MAX`] entries. Outputs of data sets and detached jobs come first, then the largest. A node also
//! publishes how many outputs it left out, and lists them once there is capacity. A registry accepts at most twice
//! [`TOLD_MAX`] entries from one node.
//!
//! A registry keeps the last [`WITHDRAWN_MAX`] tombstones (withdrawn entries) of each node. A peer that lacks older
//! ones gets a full snapshot of that node's entries instead of a delta.

mod local;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::ids::{Attempt, NodeId, TaskId};
use crate::wire::KeptSet;

use self::local::{LocalChange, LocalOutputs};
pub use self::view::{DataName, DataPartition, DataSet};

/// The number of withdrawn entries that a registry remembers of each node.
pub const WITHDRAWN_MAX: usize = 4096;

/// The maximum number of outputs that one node publishes (lists) in the registry.
pub const TOLD_MAX: usize = 10_000;

/// The approximate number of outputs that all nodes together list.
pub const ENTRIES_MAX: usize = 100_000;

/// The maximum number of outputs that a registry accepts from one node. It is more than a node lists, because the
/// withdrawal of one entry may arrive after the entry that replaces it.
const ACCEPTED_MAX: usize = 2 * TOLD_MAX;

/// A version vector: for each node, the number of the last change that a registry has received.
pub type Digest = BTreeMap<NodeId, u64>;

/// Some of one node's changes. Any node may pass them on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delta {
    /// The node whose entries these are.
    pub origin: NodeId,
    /// The number of the change that the first of these follows. A receiver that lacks changes up to there ignores the
    /// delta.
    pub after: u64,
    /// The number of the last change in this delta. Later changes may follow in another one.
    pub upto: u64,
    /// True if the delta is a full snapshot of the node's entries, which replaces all earlier ones.
    pub is_whole: bool,
    /// The number of outputs that the node holds and does not list.
    pub left_out: u64,
    /// The sets that [`Change::places`] refers to.
    pub sets: Vec<Arc<KeptSet>>,
    /// The changes, ordered by number.
    pub changes: Vec<Change>,
}

/// One update of a node's entries: an output was added, renamed or dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The task whose output it is.
    pub task: TaskId,
    /// The change's number. It grows with each change of the node.
    pub number: u64,
    /// The output's size in bytes; `None` if the node no longer has it.
    pub nbytes: Option<u64>,
    /// The attempt that computed the output.
    pub attempt: Attempt,
    /// The output's partitions in persisted sets: index in [`Delta::sets`], and partition within that set.
    pub places: SmallVec<(u32, u32), 1>,
}

/// A registry entry: one output on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    /// The attempt that computed the output.
    pub attempt: Attempt,
    /// The output's size in bytes.
    pub nbytes: u64,
    /// The output's partitions in persisted sets; empty if it is unnamed, so that only its own job needs it.
    pub places: SmallVec<KeptPlace, 1>,
}

/// A partition of a data set, or one result of a detached job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptPlace {
    /// The data set or detached job.
    pub set: Arc<KeptSet>,
    /// The number of the partition, counted from 0.
    pub partition: u32,
}

/// The registry of one node.
#[derive(Debug)]
pub struct Registry {
    id: NodeId,
    local: LocalOutputs,
    /// All and only the nodes that are up, this one included.
    nodes: BTreeMap<NodeId, OriginState>,
    /// All and only the entries that are not withdrawn.
    holders: BTreeMap<TaskId, BTreeMap<NodeId, Holding>>,
}

/// The entries of one node, as far as this registry knows them.
#[derive(Debug, Default)]
struct OriginState {
    /// The number of the last change that this registry has received.
    version: u64,
    /// The registry has forgotten withdrawals up to this number.
    forgotten: u64,
    /// The number of outputs that the node holds and does not list.
    left_out: u64,
    /// The number of each task's last change.
    latest: BTreeMap<TaskId, u64>,
    /// The same changes by number, each with its task and whether the node has the output.
    changes: BTreeMap<u64, (TaskId, bool)>,
    /// The numbers of the withdrawals among the changes.
    withdrawn: BTreeSet<u64>,
}

impl Registry {
    /// Creates an empty registry. `first` must exceed every change number from an earlier incarnation of this node, for
    /// example the current time; 0 is fine for a new node.
    pub fn new(node: NodeId, first: u64) -> Registry {
        let origin = OriginState { version: first, forgotten: first, ..OriginState::default() };
        Registry {
            id: node,
            local: LocalOutputs::default(),
            nodes: BTreeMap::from([(node, origin)]),
            holders: BTreeMap::new(),
        }
    }

    /// Lists an output of this node that has no name and was not computed.
    pub fn publish(&mut self, task: TaskId, nbytes: u64) {
        self.hold(task, Holding { attempt: Attempt(0), nbytes, places: SmallVec::new() });
    }

    /// Lists an output of this node.
    pub fn hold(&mut self, task: TaskId, holding: Holding) {
        let changes = self.local.insert(task, holding, self.quota());
        self.apply_local(changes);
    }

    /// Withdraws an output that this node no longer holds. Does nothing if the output was not listed.
    pub fn withdraw(&mut self, task: TaskId) {
        let changes = self.local.remove(task, self.quota());
        self.apply_local(changes);
    }

    /// The number of outputs that this node lists. Rounding the number of nodes keeps it the same while a few nodes
    /// come and go.
    fn quota(&self) -> usize {
        (ENTRIES_MAX / self.nodes.len().next_power_of_two()).clamp(1, TOLD_MAX)
    }

    fn apply_quota(&mut self) {
        let changes = self.local.enforce_quota(self.quota());
        self.apply_local(changes);
    }

    fn apply_local(&mut self, changes: Vec<LocalChange>) {
        let left_out = self.local.left_out();
        let Some(origin) = self.nodes.get_mut(&self.id) else { return };
        let mut number = origin.version;
        // A different number of left out outputs is a change too.
        origin.version += (changes.len() as u64).max(u64::from(origin.left_out != left_out));
        origin.left_out = left_out;
        for (task, holding) in changes {
            number += 1;
            self.apply(self.id, task, number, holding);
        }
    }

    /// Adds a node that is up, so that its entries are kept.
    pub fn node_up(&mut self, node: NodeId) {
        self.nodes.entry(node).or_default();
        self.apply_quota();
    }

    /// Removes a node that is down, with its entries. Changes of it that arrive later are ignored.
    pub fn node_down(&mut self, node: NodeId) {
        if node == self.id {
            return;
        }
        if let Some(origin) = self.nodes.remove(&node) {
            for task in origin.latest.into_keys() {
                self.drop_holder(task, node);
            }
            self.apply_quota();
        }
    }

    /// The nodes that hold an output, each with the output's size in bytes.
    pub fn who_has(&self, task: TaskId) -> Vec<(NodeId, u64)> {
        let holders = self.holders.get(&task).into_iter().flatten();
        holders.map(|(&node, holding)| (node, holding.nbytes)).collect()
    }

    /// The nodes that hold the output of this attempt. If `task` names a part, these are the holders of the whole
    /// output.
    pub fn who_has_try(&self, task: TaskId, attempt: Attempt) -> Vec<NodeId> {
        let holders = self.holders.get(&task.whole()).into_iter().flatten();
        holders.filter(|(_, holding)| holding.attempt == attempt).map(|(node, _)| *node).collect()
    }

    /// The number of outputs that some node holds.
    pub fn len(&self) -> usize {
        self.holders.len()
    }

    /// True if no node holds any output.
    pub fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    /// The number of the last change that this registry has received from each node.
    pub fn digest(&self) -> Digest {
        self.nodes.iter().map(|(&node, origin)| (node, origin.version)).collect()
    }

    /// The [digest](Registry::digest) without the nodes that have made no change. It asks for the same changes.
    pub fn sparse_digest(&self) -> Digest {
        self.nodes.iter().map(|(&node, origin)| (node, origin.version)).filter(|(_, version)| *version > 0).collect()
    }

    /// The number of nodes that are up, this one included.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// The deltas that the sender of a digest is missing, with about `changes_max` changes at most. If it is missing
    /// dropped tombstones of a node, it gets a full snapshot of that node, regardless of the limit.
    pub fn lacking(&self, digest: &Digest, changes_max: usize) -> Vec<Delta> {
        let mut deltas = Vec::new();
        let mut budget = changes_max;
        for (&origin, origin_state) in &self.nodes {
            let version = digest.get(&origin).copied().unwrap_or(0);
            if version >= origin_state.version || budget == 0 {
                continue;
            }
            // The receiver lacks forgotten withdrawals, so it needs all entries, in one delta.
            let is_whole = version < origin_state.forgotten;
            let (after, limit) = if is_whole { (0, usize::MAX) } else { (version, budget) };
            let mut sets = SetTable::default();
            let changes: Vec<Change> = origin_state
                .changes
                .range(after + 1..)
                .take(limit)
                .map(|(&number, &(task, _))| self.change(origin, task, number, &mut sets))
                .collect();
            let is_complete =
                changes.last().is_none_or(|last| origin_state.changes.keys().next_back() == Some(&last.number));
            let upto = if is_complete {
                origin_state.version
            } else {
                changes.last().map_or(origin_state.version, |last| last.number)
            };
            budget = budget.saturating_sub(changes.len());
            let left_out = origin_state.left_out;
            deltas.push(Delta { origin, after, upto, is_whole, left_out, sets: sets.sets, changes });
        }
        deltas
    }

    /// The last change of a task, as a delta contains it.
    fn change(&self, origin: NodeId, task: TaskId, number: u64, sets: &mut SetTable) -> Change {
        let holding = self.holders.get(&task).and_then(|holders| holders.get(&origin));
        let places = holding.into_iter().flat_map(|holding| &holding.places);
        Change {
            task,
            number,
            nbytes: holding.map(|holding| holding.nbytes),
            attempt: holding.map_or(Attempt(0), |holding| holding.attempt),
            places: places.map(|place| (sets.number(&place.set), place.partition)).collect(),
        }
    }

    /// Merges changes that a peer has passed on. Returns true if any of them was new.
    pub fn merge(&mut self, delta: &Delta) -> bool {
        if delta.origin == self.id {
            return false;
        }
        let Some(origin) = self.nodes.get_mut(&delta.origin) else { return false };
        let follows = delta.is_whole || origin.version >= delta.after;
        if delta.upto <= origin.version || !follows {
            return false;
        }
        origin.version = delta.upto;
        origin.left_out = delta.left_out;
        if delta.is_whole {
            self.reset_origin(delta);
        }
        for change in delta.changes.iter().filter(|change| change.number <= delta.upto) {
            let places = change.places.iter().filter_map(|(set, partition)| {
                let set = Arc::clone(delta.sets.get(*set as usize)?);
                Some(KeptPlace { set, partition: *partition })
            });
            let holding =
                change.nbytes.map(|nbytes| Holding { attempt: change.attempt, nbytes, places: places.collect() });
            self.apply(delta.origin, change.task, change.number, holding);
        }
        true
    }

    /// Drops all entries of the delta's node, since a full list follows.
    fn reset_origin(&mut self, delta: &Delta) {
        let Some(origin) = self.nodes.get_mut(&delta.origin) else { return };
        let (version, left_out) = (delta.upto, delta.left_out);
        let old =
            std::mem::replace(origin, OriginState { version, forgotten: version, left_out, ..OriginState::default() });
        for task in old.latest.into_keys() {
            self.drop_holder(task, delta.origin);
        }
    }

    /// Applies one change, unless a later one of the same task is known.
    fn apply(&mut self, node: NodeId, task: TaskId, number: u64, holding: Option<Holding>) {
        let Some(origin) = self.nodes.get_mut(&node) else { return };
        if origin.latest.get(&task).is_some_and(|&latest| latest >= number) {
            return;
        }
        // A correct node never reuses a number. A duplicate would escape the size limits.
        if origin.changes.contains_key(&number) {
            return;
        }
        // A node that keeps to its share never lists this many outputs.
        if holding.is_some() && !origin.latest.contains_key(&task) && origin.output_count() >= ACCEPTED_MAX {
            return;
        }
        if let Some(previous) = origin.latest.insert(task, number)
            && origin.changes.remove(&previous).is_some()
        {
            origin.withdrawn.remove(&previous);
        }
        origin.changes.insert(number, (task, holding.is_some()));
        match holding {
            Some(holding) => {
                self.holders.entry(task).or_default().insert(node, holding);
            }
            None => {
                origin.withdrawn.insert(number);
                origin.forget_withdrawn();
                self.drop_holder(task, node);
            }
        }
    }

    fn drop_holder(&mut self, task: TaskId, node: NodeId) {
        if let Some(holders) = self.holders.get_mut(&task) {
            holders.remove(&node);
            if holders.is_empty() {
                self.holders.remove(&task);
            }
        }
    }

    /// Checks the invariants that hold between calls.
    ///
    /// # Panics
    /// Panics if an invariant is broken, which is a fault of this module.
    pub fn check_invariants(&self) {
        self.local.check();
        for (node, origin) in &self.nodes {
            assert_eq!(origin.latest.len(), origin.changes.len(), "each task has one change");
            let withdrawn = origin.changes.iter().filter(|(_, (_, is_held))| !is_held).map(|(&number, _)| number);
            assert!(withdrawn.eq(origin.withdrawn.iter().copied()), "withdrawn entries are listed");
            assert!(origin.withdrawn.len() <= WITHDRAWN_MAX, "withdrawn entries are bounded");
            assert!(origin.output_count() <= ACCEPTED_MAX, "entries are bounded");
            assert!(origin.changes.keys().all(|&number| number <= origin.version), "no change is from the future");
            for (number, (task, is_held)) in &origin.changes {
                assert_eq!(origin.latest.get(task), Some(number));
                let is_holder = self.holders.get(task).is_some_and(|holders| holders.contains_key(node));
                assert_eq!(is_holder, *is_held, "holders are the entries that are not withdrawn");
            }
        }
    }
}

impl OriginState {
    /// The number of outputs that the node is known to hold.
    fn output_count(&self) -> usize {
        self.changes.len() - self.withdrawn.len()
    }

    /// Forgets the oldest withdrawals beyond the bound.
    fn forget_withdrawn(&mut self) {
        while self.withdrawn.len() > WITHDRAWN_MAX {
            let Some(number) = self.withdrawn.pop_first() else { return };
            if let Some((task, _)) = self.changes.remove(&number) {
                self.latest.remove(&task);
            }
            self.forgotten = self.forgotten.max(number);
        }
    }
}

/// The sets that a delta refers to, each once.
#[derive(Debug, Default)]
struct SetTable {
    sets: Vec<Arc<KeptSet>>,
    numbers: BTreeMap<Arc<KeptSet>, u32>,
}

impl SetTable {
    fn number(&mut self, set: &Arc<KeptSet>) -> u32 {
        if let Some(number) = self.numbers.get(set) {
            return *number;
        }
        let number = self.sets.len() as u32;
        self.sets.push(Arc::clone(set));
        self.numbers.insert(Arc::clone(set), number);
        number
    }
}

#[cfg(test)]
mod tests;

//! The entries and the snapshot that voters store and send to each other.
//!
//! A voter's log is not versioned, and may mix entries of several protocols. So [`LedgerEntry`] only gains variants at
//! its end, and [`LedgerState`] only gains fields at its end, which have defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::coordination::Step;
use crate::directory::{ActorSpec, Incarnation};
use crate::ids::{JobId, Term};
use crate::ledger::{KeptEntry, KeptLabels, Ledger, read_or_default};
use crate::share::Weight;
use crate::wire::KeptName;

use super::stored_weight::{split_weight, with_weight};
use super::{Input, V11, V15, V16};

/// The bounds of the actors that are kept after they were given up: their number, and the size of their arguments.
const GIVEN_UP_MAX: usize = 1_024;
const GIVEN_UP_BYTES_MAX: usize = 16 * 1024 * 1024;

/// One change of the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Entry")]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum LedgerEntry {
    /// The cluster was founded. Its terms start after this one.
    Founded(Term),
    /// Job ids below this one may be in use.
    JobsBelow(JobId),
    /// Tasks are kept. They replace what was kept under the same name.
    Keep(Arc<KeptEntry>),
    /// Tasks are no longer kept under this name.
    Forget(KeptName),
    /// The coordination takes these steps, in this order.
    Coordinate(Arc<Vec<Step>>),
    /// An actor is spawned. It replaces an actor of the same name.
    Actor(Arc<ActorSpec>),
    /// The spawned actor of this name is removed.
    ForgetActor(String),
    /// Persisted tasks have these labels. Without effect if their job is not kept under the name any more.
    Label(Arc<KeptLabels>),
    /// As `Label`, for a job with this weight.
    WeightedLabel(Arc<KeptLabels>, Weight),
    /// Fire-and-forget: a job's client has left, and the `wanted` tasks must still run. Replaces its earlier entry.
    FireAndForget(Arc<KeptEntry>),
    /// The fire-and-forget tasks with these indices have ended. With the last one, the ledger forgets the job.
    FireAndForgetFinished(JobId, Vec<u32>),
    /// Writes to the key-value table that voters store beside the ledger.
    Table(Arc<TableBatch>),
    /// The spawned actor of this name has a snapshot of this version.
    SnapshotFloor(String, SnapshotFloor),
    /// As `ForgetActor`, but the actor is kept as a [`GivenUpActor`]. One that a restore has replaced counts as the oldest,
    /// so that repeated restores reach each actor of the name.
    GiveUpActor { name: String, reason: String, is_replaced: bool },
    /// As `ForgetActor`, and the actors of this name that were given up are forgotten too.
    DiscardActor(String),
    /// The cluster begins to store a form that only protocol 16 reads, for a feature such as "change feeds". This raises
    /// [`LedgerState::protocol`] for good, so propose it only once every node speaks that protocol.
    Protocol16Used { feature: String },
}

/// A spawned actor that has failed for good. Voters keep its snapshot, and [`LedgerEntry::Actor`] with its spec revives it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names say it")]
pub struct GivenUpActor {
    pub spec: Arc<ActorSpec>,
    pub floor: Option<SnapshotFloor>,
    pub reason: String,
}

/// The oldest version of a spawned actor's snapshot from which it may be restored. Later versions are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SnapshotFloor {
    /// The id of the actor's [`ActorSpec`].
    pub spec: u64,
    /// The incarnation that has taken the snapshot.
    pub incarnation: Incarnation,
    /// The number of the snapshot within the incarnation.
    pub number: u64,
}

/// Unconditional writes to the voters' key-value table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableBatch {
    /// The Raft term whose leader has validated the writes. They have no effect in an entry of another term.
    pub term: Term,
    /// Keys with their new values. `None` deletes the key.
    pub writes: Vec<(Bytes, Option<Bytes>)>,
}

impl LedgerEntry {
    /// The protocol that a voter must speak to read this entry.
    pub fn protocol(&self) -> u32 {
        use LedgerEntry::{Actor, Coordinate, Forget, ForgetActor, Founded, JobsBelow, Keep, Label};
        match self {
            Founded(_) | JobsBelow(_) | Keep(_) | Forget(_) | Coordinate(_) | Actor(_) | ForgetActor(_) | Label(_) => {
                10
            }
            LedgerEntry::WeightedLabel(..)
            | LedgerEntry::FireAndForget(_)
            | LedgerEntry::FireAndForgetFinished(..)
            | LedgerEntry::Table(_)
            | LedgerEntry::SnapshotFloor(..) => V11,
            LedgerEntry::GiveUpActor { .. } | LedgerEntry::DiscardActor(_) => V15,
            LedgerEntry::Protocol16Used { .. } => V16,
        }
    }

    /// The form of this entry that all voters of the ledger can read. `None` if there is none: then the entry may be
    /// written only once every node speaks its [protocol](LedgerEntry::protocol).
    pub fn readable_in(&self, ledger: &LedgerState) -> Option<LedgerEntry> {
        if self.protocol() <= ledger.protocol() {
            return Some(self.clone());
        }
        let LedgerEntry::WeightedLabel(labels, weight) = self else { return None };
        Some(LedgerEntry::Label(with_weight(labels.clone(), *weight)))
    }
}

/// The state that all voters share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerState {
    released: Ledger,
    /// The latest protocol of any applied entry; 0 in a snapshot of protocol 10.
    #[serde(deserialize_with = "read_or_default")]
    protocol: u32,
    /// The unfinished fire-and-forget tasks of jobs without a client.
    #[serde(deserialize_with = "read_or_default")]
    fire_and_forget: BTreeMap<JobId, Arc<KeptEntry>>,
    /// True from the first [`LedgerEntry::Table`] on.
    #[serde(deserialize_with = "read_or_default")]
    has_table: bool,
    /// The snapshot floors of spawned actors, by name.
    #[serde(deserialize_with = "read_or_default")]
    snapshot_floors: BTreeMap<String, SnapshotFloor>,
    /// The oldest first. Several may have the same name. While there are none, the encoding is that of protocol 14.
    #[serde(deserialize_with = "read_or_default", skip_serializing_if = "Vec::is_empty")]
    given_up: Vec<Arc<GivenUpActor>>,
}

impl LedgerState {
    /// Applies one entry.
    pub fn apply(&mut self, entry: LedgerEntry) {
        if entry.protocol() > self.protocol() {
            self.protocol = entry.protocol();
        }
        match entry {
            LedgerEntry::Founded(term) => {
                self.released.terms_after = term;
                Arc::make_mut(&mut self.released.coordination).number_from(term.0);
            }
            LedgerEntry::JobsBelow(job) => self.released.jobs_below = job,
            LedgerEntry::Keep(kept) => {
                self.released.labels.remove(&kept.name);
                self.released.kept.insert(kept.name.clone(), kept);
            }
            LedgerEntry::Forget(name) => {
                self.released.labels.remove(&name);
                self.released.kept.remove(&name);
            }
            LedgerEntry::Coordinate(steps) => Arc::make_mut(&mut self.released.coordination).apply(&steps),
            LedgerEntry::Actor(spec) => {
                self.snapshot_floors.remove(&spec.name);
                let is_revived = |actor: &mut Arc<GivenUpActor>| actor.spec == spec;
                for revived in self.given_up.extract_if(.., is_revived) {
                    self.snapshot_floors.extend(revived.floor.map(|floor| (spec.name.clone(), floor)));
                }
                self.released.actors.insert(spec.name.clone(), spec);
            }
            LedgerEntry::ForgetActor(name) => {
                self.snapshot_floors.remove(&name);
                self.released.actors.remove(&name);
            }
            LedgerEntry::Label(labels) => {
                if self.released.kept.get(&labels.name).is_some_and(|kept| kept.job == labels.job) {
                    self.released.labels.insert(labels.name.clone(), labels);
                }
            }
            LedgerEntry::WeightedLabel(labels, weight) => self.apply(LedgerEntry::Label(with_weight(labels, weight))),
            LedgerEntry::FireAndForget(tasks) => drop(self.fire_and_forget.insert(tasks.job, tasks)),
            LedgerEntry::FireAndForgetFinished(job, completed) => {
                let Some(tasks) = self.fire_and_forget.get_mut(&job).map(Arc::make_mut) else { return };
                let completed = BTreeSet::from_iter(completed);
                tasks.wanted.retain(|index| !completed.contains(index));
                if tasks.wanted.is_empty() {
                    self.fire_and_forget.remove(&job);
                }
            }
            LedgerEntry::Table(_) => self.has_table = true,
            LedgerEntry::SnapshotFloor(name, floor) => {
                if self.released.actors.get(&name).is_some_and(|spec| spec.id == floor.spec) {
                    let current = self.snapshot_floors.entry(name).or_insert(floor);
                    *current = floor.max(*current);
                }
            }
            LedgerEntry::GiveUpActor { name, reason, is_replaced } => self.give_up(&name, reason, is_replaced),
            LedgerEntry::DiscardActor(name) => {
                self.given_up.retain(|actor| actor.spec.name != name);
                self.apply(LedgerEntry::ForgetActor(name));
            }
            LedgerEntry::Protocol16Used { .. } => {}
        }
    }

    fn give_up(&mut self, name: &str, reason: String, is_replaced: bool) {
        let Some(spec) = self.released.actors.get(name).cloned() else { return };
        let first_of_name = self.given_up.iter().position(|actor| actor.spec.name == name).filter(|_| is_replaced);
        let index = first_of_name.unwrap_or(self.given_up.len());
        self.given_up.insert(index, Arc::new(GivenUpActor { spec, floor: self.snapshot_floor(name), reason }));
        self.apply(LedgerEntry::ForgetActor(name.to_owned()));
        let args_bytes = |actors: &[Arc<GivenUpActor>]| actors.iter().map(|actor| actor.spec.args.len()).sum::<usize>();
        while self.given_up.len() > GIVEN_UP_MAX || args_bytes(&self.given_up) > GIVEN_UP_BYTES_MAX {
            // Actors without a snapshot go first, since they lose nothing.
            let oldest = self.given_up.iter().position(|actor| actor.floor.is_none()).unwrap_or(0);
            self.given_up.remove(oldest);
        }
    }

    /// Returns whether the spawned actor of this name can be given up without deleting the snapshot of any actor.
    pub fn has_room_to_give_up(&self, name: &str) -> bool {
        let Some(spec) = self.released.actors.get(name).filter(|_| self.snapshot_floor(name).is_some()) else {
            return true;
        };
        let with_snapshots = || self.given_up.iter().filter(|actor| actor.floor.is_some());
        let args_bytes: usize = with_snapshots().map(|actor| actor.spec.args.len()).sum();
        with_snapshots().count() < GIVEN_UP_MAX && args_bytes + spec.args.len() <= GIVEN_UP_BYTES_MAX
    }

    /// The actors that were given up and can be restored, the oldest first.
    pub fn given_up(&self) -> &[Arc<GivenUpActor>] {
        &self.given_up
    }

    /// The spec ids of the actors whose snapshots must be kept.
    pub fn actor_specs(&self) -> impl Iterator<Item = u64> {
        let given_up = self.given_up.iter().map(|actor| &actor.spec);
        self.released.actors.values().chain(given_up).map(|spec| spec.id)
    }

    /// The latest protocol that all nodes are known to support, judging by the applied entries.
    pub fn protocol(&self) -> u32 {
        self.protocol.max(10)
    }

    /// True if the cluster has a key-value table, whose content is not part of this state.
    pub fn has_table(&self) -> bool {
        self.has_table
    }

    /// The snapshot floor of a spawned actor. `None` if the actor is not known to have a snapshot.
    pub fn snapshot_floor(&self, name: &str) -> Option<SnapshotFloor> {
        self.snapshot_floors.get(name).copied()
    }

    /// The inputs that restore the ledger's contents in a new scheduler.
    pub fn restored(&self) -> Vec<Input> {
        let kept = self.released.kept.values().cloned().map(Input::Restored);
        let labels = self.released.labels.values().cloned().map(split_weight);
        let labels = labels.map(|(labels, weight)| Input::RestoredLabels { labels, weight });
        kept.chain(labels).chain(self.fire_and_forget.values().cloned().map(Input::RestoredFireAndForget)).collect()
    }
}

impl Deref for LedgerState {
    type Target = Ledger;

    fn deref(&self) -> &Ledger {
        &self.released
    }
}

//! The choice of outputs that workers list in the [`registry`](crate::registry), so that they are found while there is
//! no scheduler, or when no holder is left that this scheduler has named. These are outputs that are kept without a
//! client, outputs with replicas, and outputs that last and are worth a fetch. Most outputs of a running job are
//! dropped before that.
//!
//! A message goes to all holders of an output whenever it has a new holder or a new name.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::fixed::FixedMap;
use crate::ids::{JobId, TaskId, Time, WorkerId};
use crate::protocol::Outputs;
use crate::wire::{INLINE_RESULT_BYTES_MAX, KeptSet, ListedOutput, ToWorker};

use super::Scheduler;
use super::keep::{KeptPlaces, SetsOfJob};
use super::record::{SchedulerTask, StateData};

/// The age from which an output without a name is listed, in microseconds.
pub(super) const LASTS_US: u64 = 1_000_000;

/// The size from which an output that no client holds is worth a fetch by tasks, in bytes.
pub(super) const WORTH_BYTES_MIN: u64 = 1 << 20;

/// The largest number of outputs that one tick looks at.
const LOOKED_AT_MAX: usize = 16 * 1024;

/// The outputs whose holders will be told to list them.
#[derive(Debug, Default)]
pub(super) struct PendingListings {
    /// The outputs that are listed at the next tick.
    soon: BTreeSet<TaskId>,
    /// The outputs that are listed at a later time, if they still exist then, ordered by that time.
    later: VecDeque<(Time, TaskId)>,
}

impl SchedulerTask {
    /// True if somebody may look for the output without this scheduler's help.
    pub(super) fn is_looked_for(&self) -> bool {
        let StateData::Memory { nbytes, .. } = self.state else { return false };
        let is_worth_it = nbytes > INLINE_RESULT_BYTES_MAX as u64 && (self.wanted || nbytes >= WORTH_BYTES_MIN);
        self.has_to_stay() || is_worth_it
    }

    fn has_to_stay(&self) -> bool {
        self.kept_names > 0 || self.replicas > 1
    }
}

impl Scheduler {
    /// Marks an output that has come, or has come to another worker, to be listed.
    pub(super) fn list_later(&mut self, task: TaskId) {
        let Some(record) = self.board.jobs.get(task).filter(|record| record.is_looked_for()) else { return };
        if record.has_to_stay() {
            self.listing.soon.insert(task);
        } else {
            self.listing.later.push_back((Time(self.board.now.0.saturating_add(LASTS_US)), task));
        }
    }

    /// Marks an output that is kept under one name more or less to be listed again.
    pub(super) fn list_anew(&mut self, task: TaskId) {
        if self.board.jobs.get(task).is_some_and(|record| record.state.is_memory()) {
            self.listing.soon.insert(task);
        }
    }

    /// Tells workers to list outputs. Called at each tick.
    pub(super) fn tell_listed(&mut self, effects: &mut Outputs) {
        let now = self.board.now;
        while let Some((_, task)) = self.listing.later.pop_front_if(|(due, _)| *due <= now) {
            if self.board.jobs.get(task).is_some_and(SchedulerTask::is_looked_for) {
                self.listing.soon.insert(task);
            }
        }
        if self.listing.soon.is_empty() {
            return;
        }
        let mut lists: BTreeMap<WorkerId, ListOrder> = BTreeMap::new();
        let mut kept: Option<(JobId, SetsOfJob<'_>)> = None;
        for _ in 0..LOOKED_AT_MAX {
            // The tasks are taken in order, so that those of one job follow each other.
            let Some(task) = self.listing.soon.pop_first() else { break };
            let Some(StateData::Memory { holders, .. }) = self.board.jobs.get(task).map(|record| &record.state) else {
                continue;
            };
            if kept.as_ref().is_none_or(|(job, _)| *job != task.job) {
                kept = Some((task.job, self.kept_outputs.sets_of(task.job)));
            }
            let sets = kept.as_ref().map_or(&[][..], |(_, sets)| sets);
            for worker in self.board.worker_ids(holders) {
                lists.entry(worker).or_default().add(task, sets);
            }
        }
        for (worker, ListOrder { sets, outputs, .. }) in lists {
            effects.tell_worker(worker, ToWorker::List { sets, outputs });
        }
    }
}

/// The content of one worker's [`ToWorker::List`].
#[derive(Debug, Default)]
struct ListOrder {
    sets: Vec<Arc<KeptSet>>,
    /// The position of each set in `sets`, by its address, which stays the same while the message is built.
    numbers: FixedMap<usize, u32>,
    outputs: Vec<ListedOutput>,
}

impl ListOrder {
    fn add(&mut self, task: TaskId, sets: &[(Arc<KeptSet>, &KeptPlaces)]) {
        let mut output = ListedOutput { task, places: Default::default() };
        for (set, places) in sets {
            for partition in places.of(task.index) {
                let number = *self.numbers.entry(Arc::as_ptr(set).addr()).or_insert_with(|| {
                    self.sets.push(Arc::clone(set));
                    self.sets.len() as u32 - 1
                });
                output.places.push((number, partition));
            }
        }
        self.outputs.push(output);
    }
}

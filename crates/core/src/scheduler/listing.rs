//! Decides which outputs workers publish in the gossiped [`registry`](crate::registry).
//!
//! The registry locates an output when there is no scheduler, or when all holders that the scheduler named are gone. It
//! gets persisted outputs, replicated outputs, and long-lived outputs that are large enough to be worth fetching. Most
//! intermediate results are freed before they qualify.
//!
//! All holders of an output are notified whenever it gains a holder or a name.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::fixed::FixedMap;
use crate::ids::{JobId, TaskId, Time, WorkerId};
use crate::protocol::Outputs;
use crate::wire::{INLINE_RESULT_BYTES_MAX, KeptSet, ListedOutput, ToWorker};

use super::Scheduler;
use super::persisted_outputs::{PersistedPartitions, SetsOfJob};
use super::record::{SchedulerTask, StateData};

/// The age from which an output without a name is listed, in microseconds.
pub(super) const LISTING_AGE_MIN_US: u64 = 1_000_000;

/// The minimum size at which an output that no client holds is listed, in bytes.
pub(super) const LISTING_BYTES_MIN: u64 = 1 << 20;

/// The maximum number of outputs that one tick examines.
const SCAN_MAX: usize = 16 * 1024;

/// The outputs that are waiting to be listed in the registry.
#[derive(Debug, Default)]
pub(super) struct PendingListings {
    /// The outputs that are listed at the next tick.
    due: BTreeSet<TaskId>,
    /// The outputs that are listed at a later time, if they still exist then, ordered by that time.
    delayed: VecDeque<(Time, TaskId)>,
}

impl SchedulerTask {
    /// True if the output should be listed in the registry.
    pub(super) fn should_be_listed(&self) -> bool {
        let StateData::Memory { nbytes, .. } = self.state else { return false };
        let is_large_enough = nbytes > INLINE_RESULT_BYTES_MAX as u64 && (self.wanted || nbytes >= LISTING_BYTES_MIN);
        self.is_persisted_or_replicated() || is_large_enough
    }

    fn is_persisted_or_replicated(&self) -> bool {
        self.persist_count > 0 || self.replicas > 1
    }
}

impl Scheduler {
    /// Schedules the listing of an output that is new or has a new holder.
    pub(super) fn schedule_listing(&mut self, task: TaskId) {
        let Some(record) = self.cluster.jobs.get(task).filter(|record| record.should_be_listed()) else { return };
        if record.is_persisted_or_replicated() {
            self.listing.due.insert(task);
        } else {
            self.listing.delayed.push_back((Time(self.cluster.now.0.saturating_add(LISTING_AGE_MIN_US)), task));
        }
    }

    /// Schedules an output to be listed again because its kept names have changed.
    pub(super) fn schedule_relisting(&mut self, task: TaskId) {
        if self.cluster.jobs.get(task).is_some_and(|record| record.state.is_memory()) {
            self.listing.due.insert(task);
        }
    }

    /// Tells workers to list outputs. Called at each tick.
    pub(super) fn send_listings(&mut self, effects: &mut Outputs) {
        let now = self.cluster.now;
        while let Some((_, task)) = self.listing.delayed.pop_front_if(|(due, _)| *due <= now) {
            if self.cluster.jobs.get(task).is_some_and(SchedulerTask::should_be_listed) {
                self.listing.due.insert(task);
            }
        }
        if self.listing.due.is_empty() {
            return;
        }
        let mut lists: BTreeMap<WorkerId, ListMessage> = BTreeMap::new();
        let mut job_sets: Option<(JobId, SetsOfJob<'_>)> = None;
        for _ in 0..SCAN_MAX {
            // The tasks are taken in order, so that those of one job follow each other.
            let Some(task) = self.listing.due.pop_first() else { break };
            let Some(StateData::Memory { holders, .. }) = self.cluster.jobs.get(task).map(|record| &record.state)
            else {
                continue;
            };
            if job_sets.as_ref().is_none_or(|(job, _)| *job != task.job) {
                job_sets = Some((task.job, self.persisted_outputs.sets_of(task.job)));
            }
            let sets = job_sets.as_ref().map_or(&[][..], |(_, sets)| sets);
            for worker in self.cluster.worker_ids(holders) {
                lists.entry(worker).or_default().add(task, sets);
            }
        }
        for (worker, ListMessage { sets, outputs, .. }) in lists {
            effects.send_to_worker(worker, ToWorker::List { sets, outputs });
        }
    }
}

/// The content of one worker's [`ToWorker::List`].
#[derive(Debug, Default)]
struct ListMessage {
    sets: Vec<Arc<KeptSet>>,
    /// The position of each set in `sets`, by its address, which stays the same while the message is built.
    numbers: FixedMap<usize, u32>,
    outputs: Vec<ListedOutput>,
}

impl ListMessage {
    fn add(&mut self, task: TaskId, sets: &[(Arc<KeptSet>, &PersistedPartitions)]) {
        let mut output = ListedOutput { task, places: Default::default() };
        for (set, partitions) in sets {
            for partition in partitions.of(task.index) {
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

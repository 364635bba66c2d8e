//! The worker's use of the registry: publishing its own outputs, and locating inputs on other nodes.
//!
//! An input is looked up once all holders that the scheduler named have failed, before it is reported as missing: a
//! replica may have been created since, or its holder may have lost its connection to the scheduler. Registry entries
//! are only hints, so misses are not reported. Only the output of the requested attempt is accepted.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::ids::{Attempt, TaskId, Time};
use crate::protocol::WorkerEffects;
use crate::registry::{Holding, KeptPlace};
use crate::wire::{KeptSet, ListedOutput};

use super::inputs::{FetchState, ValueInfo};
use super::{Effect, Worker};

/// The time that a new scheduler has to renew its predecessor's listings, in microseconds.
const LISTING_RENEWAL_US: u64 = 60_000_000;

/// A registry lookup in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct RegistryLookup {
    attempt: Attempt,
    /// True if the search started before the link to the scheduler was lost.
    pub(super) is_stale: bool,
}

impl Worker {
    /// Enables registry lookups ([`Effect::Seek`]): the worker tries the nodes that the registry lists for a missing
    /// input before it hands the task back.
    pub fn seeking(mut self) -> Worker {
        self.uses_registry = true;
        self
    }

    /// True if the output of this attempt is in the store and is not being replaced. If `task` names a part, the whole
    /// output is meant. A value that was read between two calls which returned true is that output.
    pub fn holds_try(&self, task: TaskId, attempt: Attempt) -> bool {
        let task = task.whole();
        self.memory.get(&task).is_some_and(|output| output.value.attempt == attempt) && !self.may_be_written(task)
    }

    /// True if an input waits to be fetched, has no known holder left, and is not computed here.
    pub(super) fn is_unavailable(&self, input: TaskId) -> bool {
        let missing = self.missing.get(&input).filter(|missing| missing.state == FetchState::Fetch);
        missing.is_some_and(|missing| {
            !missing.untried.iter().any(|holder| self.peers.contains_key(holder))
                && !self.assignments.contains_key(&input)
        })
    }

    /// Starts searches for the inputs that wait for one, the lowest ids first.
    pub(super) fn start_lookups(&mut self, effects: &mut WorkerEffects) {
        while !self.pending_lookups.is_empty()
            && !self.status.is_paused()
            && self.fetches_len() < self.config.fetches_max
        {
            let Some(task) = self.pending_lookups.pop_first() else { return };
            // The scheduler may have named a holder in the meantime.
            if !self.is_unavailable(task) {
                continue;
            }
            let Some(missing) = self.missing.get_mut(&task) else { continue };
            let attempt = missing.attempt;
            missing.state = FetchState::Lookup;
            missing.is_looked_up = true;
            self.lookups.insert(task, RegistryLookup { attempt, is_stale: false });
            effects.push(Effect::Seek { task, attempt });
        }
    }

    pub(super) fn on_lookup_done(&mut self, task: TaskId, nbytes: Option<u64>, effects: &mut WorkerEffects) {
        let Some(RegistryLookup { attempt, is_stale }) = self.lookups.remove(&task) else { return };
        let value = nbytes.map(|nbytes| ValueInfo { attempt, nbytes });
        if is_stale {
            return self.on_stale_fetched(task, value, effects);
        }
        match value {
            Some(value) => self.on_arrived(task, value, effects),
            None => self.on_not_found(task, None, effects),
        }
    }

    /// Lists outputs in the registry, as the scheduler has asked.
    pub(super) fn on_list(&mut self, sets: &[Arc<KeptSet>], outputs: Vec<ListedOutput>, effects: &mut WorkerEffects) {
        for ListedOutput { task, places } in outputs {
            let Some(output) = self.memory.get_mut(&task).filter(|output| !output.is_released && !task.is_part())
            else {
                continue;
            };
            output.listed_in_registration = self.registrations;
            let to_partition = |(set, partition): &(u32, u32)| {
                Some(KeptPlace { set: Arc::clone(sets.get(*set as usize)?), partition: *partition })
            };
            let places: SmallVec<KeptPlace, 1> = places.iter().filter_map(to_partition).collect();
            let ValueInfo { attempt, nbytes } = output.value;
            effects.push(Effect::List { task, holding: Holding { attempt, nbytes, places } });
        }
    }

    /// Starts the period in which a new scheduler, or the same one after a reconnect, must renew its listings.
    pub(super) fn await_listing_renewal(&mut self) {
        self.registrations = self.registrations.wrapping_add(1).max(1);
        self.unlist_at = Some(Time(self.now.0.saturating_add(LISTING_RENEWAL_US)));
    }

    /// Removes outputs from the registry that an earlier scheduler has listed and the current one has not.
    pub(super) fn unlist_expired(&mut self, effects: &mut WorkerEffects) {
        if !self.is_registered || self.unlist_at.is_none_or(|due| self.now < due) {
            return;
        }
        self.unlist_at = None;
        let registrations = self.registrations;
        let is_expired =
            |listed_in_registration: u32| listed_in_registration != 0 && listed_in_registration != registrations;
        let expired = self.memory.iter_mut().filter(|(_, output)| is_expired(output.listed_in_registration));
        let mut expired: Vec<TaskId> = expired
            .map(|(task, output)| {
                output.listed_in_registration = 0;
                *task
            })
            .collect();
        expired.sort_unstable();
        effects.extend(expired.into_iter().map(|task| Effect::Unlist { task }));
    }
}

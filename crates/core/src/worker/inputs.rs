//! Dependency tracking: the outputs in the store, and the missing inputs with the tasks that wait for them.

use smallvec::SmallVec;

use crate::failure::{FailureCause, TaskFailure};
use crate::ids::{Attempt, TaskId, WorkerId};
use crate::protocol::WorkerEffects;
use crate::wire::{FromWorker, InputAt, Priority};

use super::{AssignedState, Effect, Worker};

/// The length above which dropped assignments are removed from a list of waiting ones.
const COMPACTION_THRESHOLD: usize = 16;

/// The attempt and size of a value.
#[derive(Clone, Copy, Debug)]
pub(super) struct ValueInfo {
    /// The attempt that computed the value, as the scheduler knows it.
    pub(super) attempt: Attempt,
    pub(super) nbytes: u64,
}

/// An output, or a part of one, in the store.
#[derive(Debug)]
pub(super) struct StoredOutput {
    /// The attempt and size of the value that was written last.
    pub(super) value: ValueInfo,
    /// The number of references to the output as an input, from assignments and from cancelled tasks that still run.
    pub(super) ref_count: u32,
    /// True if the output is dropped as soon as nothing needs or writes it. That applies to every part.
    pub(super) is_released: bool,
    /// The registration in which the scheduler last asked to list the output in the registry; 0 if it is not listed.
    pub(super) listed_in_registration: u32,
}

/// An output that is not in the store, and is needed or being fetched.
#[derive(Debug)]
pub(super) struct MissingInput {
    pub(super) state: FetchState,
    /// The latest attempt that was named.
    pub(super) attempt: Attempt,
    pub(super) nbytes: u64,
    /// The most urgent (lowest) priority of the tasks that wait for it.
    pub(super) priority: Priority,
    /// The possible holders that have not been tried.
    pub(super) untried: SmallVec<WorkerId, 2>,
    /// The workers that did not have the output, or are unreachable.
    pub(super) tried: SmallVec<WorkerId, 2>,
    /// True if the registry was searched since the scheduler last named a holder.
    pub(super) is_looked_up: bool,
    /// The number of references to the output as an input of an assignment. It is 0 only while the output is being
    /// fetched, or if the scheduler has requested a replica.
    pub(super) ref_count: u32,
    /// True if the scheduler has requested a replica here and waits for the reply.
    pub(super) is_acquired: bool,
    /// The waiting assignments with their serial numbers, once per reference to the output. Entries may be stale.
    waiting: SmallVec<(TaskId, u64), 1>,
}

/// The fetch state of a missing input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FetchState {
    /// A stale fetch or execution with the same id is in progress.
    Blocked,
    /// The output waits to be fetched, and is in the queues of all untried holders. Either a holder is known, or the
    /// task is assigned here, or a registry lookup is pending.
    Fetch,
    /// The part belongs to a [shuffle read](super::shuffle_reads) that waits for memory.
    Deferred,
    /// A request to this peer is in flight.
    Flight { from: WorkerId },
    /// The output is being fetched from the nodes that the registry lists.
    Lookup,
}

impl FetchState {
    /// True if the output may come into the store at any moment.
    pub(super) fn is_in_flight(self) -> bool {
        matches!(self, FetchState::Flight { .. } | FetchState::Lookup)
    }
}

impl MissingInput {
    /// The first task that has waited for the output.
    pub(super) fn first_waiter(&self) -> Option<TaskId> {
        self.waiting.first().map(|waiter| waiter.0)
    }

    /// True if the output stays once it is here.
    pub(super) fn is_wanted(&self) -> bool {
        self.ref_count > 0 || self.is_acquired
    }
}

impl Worker {
    /// Registers an assignment, given with its serial number, as waiting for an input. With `None`, the scheduler has
    /// requested a replica.
    pub(super) fn await_input(&mut self, input: &InputAt, waiter: Option<(TaskId, u64)>, priority: Priority) {
        let is_blocked = self.stale.contains_key(&input.task);
        let is_new = !self.missing.contains_key(&input.task);
        let missing = self.missing.entry(input.task).or_insert_with(|| MissingInput {
            state: if is_blocked { FetchState::Blocked } else { FetchState::Fetch },
            attempt: input.attempt,
            nbytes: input.nbytes,
            priority,
            untried: SmallVec::new(),
            tried: SmallVec::new(),
            is_looked_up: false,
            ref_count: 0,
            is_acquired: false,
            waiting: SmallVec::new(),
        });
        match waiter {
            Some(waiter) => {
                missing.ref_count += 1;
                missing.waiting.push(waiter);
            }
            None => missing.is_acquired = true,
        }
        let mut is_changed = is_new || priority < missing.priority;
        missing.priority = missing.priority.min(priority);
        missing.attempt = missing.attempt.max(input.attempt);
        for holder in &input.holders {
            // The scheduler's message is newer than the result of an earlier request.
            missing.tried.retain(|tried| tried != holder);
            if missing.state != (FetchState::Flight { from: *holder }) && !missing.untried.contains(holder) {
                missing.untried.push(*holder);
                missing.is_looked_up = false;
                is_changed = true;
            }
        }
        if is_changed {
            self.enqueue(input.task);
        }
    }

    /// Records an output that was written to the store, and notifies the assignments that waited for it.
    pub(super) fn put_in_memory(
        &mut self,
        task: TaskId,
        value: ValueInfo,
        is_released: bool,
        effects: &mut WorkerEffects,
    ) {
        let output = self.memory.entry(task).or_insert(StoredOutput {
            value,
            ref_count: 0,
            is_released,
            listed_in_registration: 0,
        });
        output.value = value;
        output.is_released &= is_released;
        let Some(missing) = self.missing.get_mut(&task) else { return };
        let mut is_acquired = false;
        output.ref_count += std::mem::take(&mut missing.ref_count);
        if std::mem::take(&mut missing.is_acquired) {
            output.is_released = false;
            is_acquired = true;
        }
        let waiting = std::mem::take(&mut missing.waiting);
        if !missing.state.is_in_flight() {
            self.missing.remove(&task);
        }
        if is_acquired {
            self.send_replica_report(task, effects);
        }
        for (waiter, serial) in waiting {
            self.satisfy_input(waiter, Some(serial));
        }
    }

    /// Reports a replica to the scheduler.
    pub(super) fn send_replica_report(&self, task: TaskId, effects: &mut WorkerEffects) {
        if let Some(output) = self.memory.get(&task) {
            let (attempt, frees_heard) = (output.value.attempt, self.frees_heard);
            effects.push(Effect::ToScheduler(FromWorker::Replica { task, attempt, frees_heard }));
        }
    }

    /// Decrements an assignment's count of missing inputs. The serial number distinguishes it from other assignments of
    /// the same task.
    pub(super) fn satisfy_input(&mut self, task: TaskId, serial: Option<u64>) {
        let Some(assigned) = self.assignments.get_mut(&task) else { return };
        if serial.is_some_and(|serial| serial != assigned.serial) {
            return;
        }
        if let AssignedState::Waiting { missing } = &mut assigned.state {
            *missing -= 1;
            if *missing == 0 {
                self.make_ready(task);
            }
        }
    }

    /// Releases the inputs of one assignment.
    pub(super) fn release_inputs(&mut self, inputs: &[TaskId], effects: &mut WorkerEffects) {
        for input in inputs {
            if let Some(output) = self.memory.get_mut(input) {
                output.ref_count -= 1;
                self.free_if_released(*input, effects);
            } else if let Some(missing) = self.missing.get_mut(input) {
                missing.ref_count -= 1;
                if !missing.is_wanted() && !missing.state.is_in_flight() {
                    self.missing.remove(input);
                } else if missing.waiting.len() > COMPACTION_THRESHOLD + 2 * missing.ref_count as usize {
                    let assignments = &self.assignments;
                    missing.waiting.retain(|(task, serial)| {
                        assignments.get(task).is_some_and(|assigned| assigned.serial == *serial)
                    });
                }
            }
        }
    }

    /// True if a fetch or an execution may write this output at any moment. Then it must not be freed, because that
    /// would drop the new value.
    pub(super) fn may_be_written(&self, task: TaskId) -> bool {
        self.running.contains_key(&task)
            || self.stale.contains_key(&task)
            || self.missing.get(&task).is_some_and(|missing| missing.state.is_in_flight())
    }

    pub(super) fn free_if_released(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        let is_due = self.memory.get(&task).is_some_and(|output| output.is_released && output.ref_count == 0);
        if is_due && !self.may_be_written(task) {
            self.memory.remove(&task);
            effects.push(Effect::Free { task });
        }
    }

    /// Rejects the scheduler's pending replica request, if any.
    pub(super) fn end_acquisition(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        let Some(missing) = self.missing.get_mut(&task) else { return };
        if !std::mem::take(&mut missing.is_acquired) {
            return;
        }
        if missing.ref_count == 0 && !missing.state.is_in_flight() {
            self.missing.remove(&task);
        }
        effects.push(Effect::ToScheduler(FromWorker::NotAcquired { task }));
    }

    /// Fails the assignments that wait for an output which cannot be stored here. Its holders still have it, so neither
    /// another fetch nor another run would help.
    pub(super) fn on_store_full(&mut self, input: TaskId, message: &str, effects: &mut WorkerEffects) {
        self.end_acquisition(input, effects);
        let Some(missing) = self.missing.get_mut(&input) else { return };
        for (task, serial) in std::mem::take(&mut missing.waiting) {
            let Some(assigned) = self.assignments.get(&task).filter(|assigned| assigned.serial == serial) else {
                continue;
            };
            let attempt = assigned.attempt;
            self.drop_assignment(task, effects);
            let cause = FailureCause::Store { message: format!("its input {input}: {message}") };
            let failure = TaskFailure { task, name: String::new(), node: Some(self.config.node), cause };
            effects.push(Effect::ToScheduler(FromWorker::Failed { task, attempt, failure }));
        }
    }

    /// Hands back the assignments that wait for an output which has no holder left and is not computed here. The
    /// registry is searched first, if it may know a holder.
    pub(super) fn hand_back_if_unavailable(&mut self, input: TaskId, effects: &mut WorkerEffects) {
        if !self.is_unavailable(input) {
            return;
        }
        if self.uses_registry && self.missing.get(&input).is_some_and(|missing| !missing.is_looked_up) {
            self.pending_lookups.insert(input);
            return;
        }
        let Some(mut missing) = self.missing.remove(&input) else { return };
        if missing.is_acquired {
            effects.push(Effect::ToScheduler(FromWorker::NotAcquired { task: input }));
        }
        missing.tried.append(&mut missing.untried);
        for (task, serial) in missing.waiting {
            let Some(assigned) = self.assignments.get(&task).filter(|assigned| assigned.serial == serial) else {
                continue;
            };
            let attempt = assigned.attempt;
            self.drop_assignment(task, effects);
            effects.push(Effect::ToScheduler(FromWorker::InputsMissing {
                task,
                attempt,
                missing: vec![(input.whole(), missing.tried.clone())],
            }));
        }
    }
}

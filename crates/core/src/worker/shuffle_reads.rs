//! Joins: tasks that take one part of many outputs. Their parts shall cross the network once, and stay in memory.
//!
//! **Admission.** The store spills fetched parts only as a last resort, so a shuffle read's parts are fetched only once
//! memory is reserved for all of them. Until then they are [deferred](FetchState::Deferred). The reservation ends with
//! the assignment. One shuffle read is always admitted, whatever its size.
//!
//! **Stealing.** A thief would fetch a shuffle read's parts again. So a steal request for a shuffle read that has
//! fetched parts is answered late: with a refusal once the shuffle read starts, or with the shuffle read if it has
//! waited much longer than a transfer.

use std::collections::BTreeMap;

use crate::ids::{Attempt, TaskId, Time};
use crate::protocol::{ExchangeEvent, WorkerEffects};
use crate::wire::{FromWorker, Priority};

use super::inputs::FetchState;
use super::{AssignedState, AssignedTask, Effect, Worker};

/// The bytes of remote parts below which a shuffle read is treated like any other task.
const READ_BYTES_MIN: u64 = 100_000;

/// Shuffle reads that each have a thread may reserve the memory limit divided by this.
const RUNNING_DIVISOR: u64 = 2;

/// A further shuffle read is prefetched if all reservations stay within the memory limit divided by this.
const PREFETCH_DIVISOR: u64 = 4;

/// A steal request waits for one microsecond per this many fetched bytes: 25 times a transfer at 1 Gbit/s.
const STEAL_DELAY_BYTES_PER_US: u64 = 5;

/// The further delay of a steal request while the worker is paused, in microseconds. Most pauses are shorter.
const PAUSED_STEAL_DELAY_US: u64 = 3_000_000;

/// The maximum number of shuffle reads with unreported bytes. The bytes of further ones are not counted.
const UNREPORTED_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct ShuffleReads {
    /// The worker's memory limit in bytes; 0 for none.
    memory_limit: u64,
    /// The shuffle reads that need a reservation, in the order of their priorities. Entries may be stale within an
    /// event.
    reservations: Vec<Reservation>,
    /// The unanswered steal requests, each with the time at which the task is given away.
    steal_requests: BTreeMap<TaskId, (Attempt, Time)>,
    /// The bytes of parts that have arrived for each shuffle read since the last report.
    unreported: BTreeMap<TaskId, u64>,
}

#[derive(Debug)]
struct Reservation {
    task: TaskId,
    /// The serial number of the assignment.
    serial: u64,
    priority: Priority,
    nbytes: u64,
    is_admitted: bool,
}

impl ShuffleReads {
    pub(super) fn needs_ticks(&self) -> bool {
        !self.steal_requests.is_empty()
    }

    /// The shuffle reads that wait for a reservation, for checks.
    pub(super) fn deferred(&self) -> impl Iterator<Item = TaskId> {
        self.reservations.iter().filter(|it| !it.is_admitted).map(|it| it.task)
    }

    pub(super) fn count_fetched(&mut self, read: TaskId, nbytes: u64) {
        if self.unreported.len() < UNREPORTED_MAX || self.unreported.contains_key(&read) {
            let total = self.unreported.entry(read).or_default();
            *total = total.saturating_add(nbytes);
        }
    }
}

impl Worker {
    /// Bounds the parts that are fetched for shuffle reads by a share of this memory limit, in bytes; 0 for no limit.
    pub fn with_memory_limit(mut self, nbytes: u64) -> Worker {
        self.shuffle_reads.memory_limit = nbytes;
        self
    }

    /// Appends the bytes that were fetched for shuffle reads since the last call.
    pub fn take_exchange_events(&mut self, events: &mut Vec<ExchangeEvent>) {
        while let Some((read, nbytes)) = self.shuffle_reads.unreported.pop_first() {
            events.push(ExchangeEvent::Fetched { join: read, nbytes });
        }
    }

    /// Defers the parts of a new assignment until [`Worker::admit_joins`] reserves their memory.
    pub(super) fn request_reservation(&mut self, task: TaskId) {
        let Some(assigned) = self.assignments.get(&task).filter(|assigned| assigned.part.is_some()) else { return };
        let parts = || assigned.inputs.iter().filter(|input| input.is_part());
        let nbytes = parts().filter_map(|part| self.missing.get(part)).map(|it| it.nbytes).fold(0, u64::saturating_add);
        // A shuffle read that waits for another assignment must not hold a reservation that this one may need.
        let is_sent_ahead = || assigned.inputs.iter().any(|input| self.assignments.contains_key(input));
        if self.shuffle_reads.memory_limit == 0 || nbytes < READ_BYTES_MIN || is_sent_ahead() {
            // Another shuffle read may have deferred the same parts.
            if self.shuffle_reads.deferred().next().is_some() {
                self.resume_parts(task);
            }
            return;
        }
        for part in parts() {
            if let Some(missing) =
                self.missing.get_mut(part).filter(|it| it.state == FetchState::Fetch && it.ref_count == 1)
            {
                missing.state = FetchState::Deferred;
            }
        }
        let (serial, priority) = (assigned.serial, assigned.priority);
        let position = self.shuffle_reads.reservations.partition_point(|other| other.priority <= priority);
        self.shuffle_reads
            .reservations
            .insert(position, Reservation { task, serial, priority, nbytes, is_admitted: false });
    }

    /// Queues the deferred parts of an assignment for fetching.
    fn resume_parts(&mut self, task: TaskId) {
        for input in self.assignments.get(&task).map(|assigned| assigned.inputs.clone()).unwrap_or_default() {
            let Some(missing) = self.missing.get_mut(&input).filter(|it| it.state == FetchState::Deferred) else {
                continue;
            };
            missing.state = FetchState::Fetch;
            self.enqueue(input);
            // Its holders may have gone meanwhile.
            if self.is_unavailable(input) {
                self.withdrawn.push(input);
            }
        }
    }

    /// Ends the reservations of assignments that are gone, and admits the shuffle reads that fit now.
    pub(super) fn admit_reads(&mut self, effects: &mut WorkerEffects) {
        while !self.shuffle_reads.reservations.is_empty() {
            let assignments = &self.assignments;
            self.shuffle_reads
                .reservations
                .retain(|it| assignments.get(&it.task).is_some_and(|now| now.serial == it.serial));
            let Some(position) = self.next_admission() else { return };
            let reservation = &mut self.shuffle_reads.reservations[position];
            reservation.is_admitted = true;
            let task = reservation.task;
            self.resume_parts(task);
            self.hand_back_withdrawn(effects);
        }
    }

    /// The position of the first deferred shuffle read, if it fits.
    fn next_admission(&self) -> Option<usize> {
        let ShuffleReads { memory_limit, reservations, .. } = &self.shuffle_reads;
        let position = reservations.iter().position(|it| !it.is_admitted)?;
        let active = reservations.iter().filter(|it| it.is_admitted && !self.may_wait_for_tasks(it.task));
        let (count, nbytes) = active
            .fold((0, reservations[position].nbytes), |(count, sum), it| (count + 1, it.nbytes.saturating_add(sum)));
        let divisor = if count < self.config.nthreads { RUNNING_DIVISOR } else { PREFETCH_DIVISOR };
        (count == 0 || nbytes <= memory_limit / divisor).then_some(position)
    }

    /// True if a shuffle read is suspended, or may need the resources of a suspended task. It must not block other
    /// shuffle reads, which may be the tasks that it waits for.
    fn may_wait_for_tasks(&self, task: TaskId) -> bool {
        self.suspended > 0
            && match self.running.get(&task) {
                Some(running) => running.is_suspended,
                None => self.assignments.get(&task).is_some_and(|assigned| assigned.requirements.is_some()),
            }
    }

    /// Records a steal request, and returns true, if it is for an unstarted shuffle read that has fetched parts.
    pub(super) fn postpone_steal(&mut self, task: TaskId) -> bool {
        let is_unstarted_read = |it: &&AssignedTask| it.part.is_some() && it.state != AssignedState::Executing;
        let Some(assigned) = self.assignments.get(&task).filter(is_unstarted_read) else { return false };
        let fetched_bytes = |part: &TaskId| match self.memory.get(part) {
            Some(output) => output.value.nbytes,
            None => self.missing.get(part).filter(|it| it.state.is_in_flight()).map_or(0, |it| it.nbytes),
        };
        let nbytes = assigned.inputs.iter().filter(|it| it.is_part()).map(fetched_bytes).fold(0, u64::saturating_add);
        if nbytes < READ_BYTES_MIN {
            return false;
        }
        let pause_us = if self.status.is_paused() { PAUSED_STEAL_DELAY_US } else { 0 };
        let deadline = Time(self.now.0.saturating_add(nbytes / STEAL_DELAY_BYTES_PER_US + pause_us));
        self.shuffle_reads.steal_requests.insert(task, (assigned.attempt, deadline));
        true
    }

    /// Answers the postponed steal requests whose shuffle read has started, or has waited for too long.
    pub(super) fn answer_postponed_steals(&mut self, effects: &mut WorkerEffects) {
        for (task, (attempt, deadline)) in std::mem::take(&mut self.shuffle_reads.steal_requests) {
            let Some(assigned) = self.assignments.get(&task).filter(|it| it.attempt == attempt) else { continue };
            let given = assigned.state != AssignedState::Executing;
            if given && self.now < deadline {
                self.shuffle_reads.steal_requests.insert(task, (attempt, deadline));
                continue;
            }
            if given {
                self.drop_assignment(task, effects);
            }
            effects.push(Effect::ToScheduler(FromWorker::StealAnswer { task, attempt, given }));
        }
    }
}

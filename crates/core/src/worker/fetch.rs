//! Dependency fetching, like Dask's `gather_dep`: one batch in flight per peer, highest priority first.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::fixed::FixedMap;
use crate::ids::{Attempt, NodeId, TaskId, WorkerId};
use crate::protocol::WorkerEffects;
use crate::wire::{FromWorker, Priority};

use super::inputs::{FetchState, ValueInfo};
use super::{AssignedState, Effect, Worker};

/// The maximum number of outputs that one fetch asks for.
const FETCH_TASKS_MAX: usize = 1_000;

/// The size in bytes from which a fetch does not continue with the parts of a later shuffle read, which would delay the
/// first.
const READ_BATCH_BYTES_MIN: u64 = 256 * 1024;

/// Another worker.
#[derive(Debug)]
pub(super) struct PeerWorker {
    node: NodeId,
    /// The outputs to request from this peer. Entries may be stale: already here, or in flight from another peer.
    queue: BinaryHeap<Reverse<(Priority, TaskId)>>,
    /// The peer's priority in `fetchable_peers`; `None` if it is not in that set.
    pub(super) fetch_priority: Option<Priority>,
}

/// A fetch in progress.
#[derive(Debug)]
pub(super) struct FetchBatch {
    /// The tasks whose outputs were asked for, with their attempts as the scheduler named them.
    pub(super) tasks: Vec<(TaskId, Attempt)>,
    /// True if the fetch started before the link to the scheduler was lost.
    pub(super) is_stale: bool,
}

impl Worker {
    pub(super) fn on_peer(&mut self, worker: WorkerId, node: NodeId) {
        // The scheduler also introduces this worker to itself. It is not a peer.
        if node == self.config.node {
            self.own_id = Some(worker);
            return;
        }
        if self.peers.contains_key(&worker) {
            return;
        }
        self.peers.insert(worker, PeerWorker { node, queue: BinaryHeap::new(), fetch_priority: None });
        // A scheduler introduces a worker before it names it as a holder. If the order is wrong, the outputs are queued
        // now.
        let tasks = self.missing.iter().filter(|entry| entry.1.untried.contains(&worker)).map(|entry| *entry.0);
        let mut tasks: Vec<TaskId> = tasks.collect();
        tasks.sort_unstable();
        for task in tasks {
            self.enqueue(task);
        }
    }

    /// Removes a worker that is gone. A fetch from it that is in progress will end with an event, like any other.
    pub(super) fn on_peer_gone(&mut self, worker: WorkerId, effects: &mut WorkerEffects) {
        let Some(peer) = self.peers.remove(&worker) else { return };
        if let Some(priority) = peer.fetch_priority {
            self.fetchable_peers.remove(&(priority, worker));
        }
        for Reverse((_, task)) in peer.queue.into_sorted_vec().into_iter().rev() {
            if let Some(missing) = self.missing.get_mut(&task)
                && let Some(position) = missing.untried.iter().position(|holder| *holder == worker)
            {
                missing.untried.remove(position);
                missing.tried.push(worker);
                self.hand_back_if_unavailable(task, effects);
            }
        }
    }

    /// Puts a missing output into the queues of all workers that may have it.
    pub(super) fn enqueue(&mut self, task: TaskId) {
        let Some(missing) = self.missing.get(&task).filter(|missing| missing.state == FetchState::Fetch) else {
            return;
        };
        let entry = (missing.priority, task);
        for holder in &missing.untried {
            let Some(peer) = self.peers.get_mut(holder) else { continue };
            peer.queue.push(Reverse(entry));
            let comes_first = peer.fetch_priority.is_none_or(|fetch_priority| entry.0 < fetch_priority);
            if comes_first && !self.batches.contains_key(holder) {
                if let Some(fetch_priority) = peer.fetch_priority.replace(entry.0) {
                    self.fetchable_peers.remove(&(fetch_priority, *holder));
                }
                self.fetchable_peers.insert((entry.0, *holder));
            }
        }
    }

    /// Fetches an awaited output after the stale fetch or execution that blocked it has ended.
    pub(super) fn unblock(&mut self, task: TaskId, effects: &mut WorkerEffects) {
        if let Some(missing) = self.missing.get_mut(&task).filter(|missing| missing.state == FetchState::Blocked) {
            missing.state = FetchState::Fetch;
            self.enqueue(task);
            self.hand_back_if_unavailable(task, effects);
        }
    }

    pub(super) fn start_fetches(&mut self, effects: &mut WorkerEffects) {
        while !self.status.is_paused() && self.fetches_len() < self.config.fetches_max {
            let Some(worker) = self.pop_fetchable() else { break };
            let Some(peer) = self.peers.get_mut(&worker) else { continue };
            peer.fetch_priority = None;
            let node = peer.node;
            let tasks = self.next_batch(worker);
            if !tasks.is_empty() {
                let ids = tasks.iter().map(|entry| entry.0).collect();
                self.batches.insert(worker, FetchBatch { tasks, is_stale: false });
                effects.push(Effect::Fetch { from: worker, node, tasks: ids });
            }
        }
        self.start_lookups(effects);
    }

    /// Takes the peer with the most urgent output. Among equal ones it is the next after this worker, so that the
    /// shuffle reads of an exchange do not all begin with the same holders.
    fn pop_fetchable(&mut self) -> Option<WorkerId> {
        let first = *self.fetchable_peers.first()?;
        let later = self.own_id.and_then(|own_id| self.fetchable_peers.range((first.0, own_id)..).next());
        let next = later.copied().filter(|later| later.0 == first.0).unwrap_or(first);
        self.fetchable_peers.remove(&next);
        Some(next.1)
    }

    fn next_batch(&mut self, worker: WorkerId) -> Vec<(TaskId, Attempt)> {
        let mut tasks = Vec::new();
        let mut bytes: u64 = 0;
        let mut last_priority = None;
        while tasks.len() < FETCH_TASKS_MAX {
            let Some(task) = self.peek_request(worker) else { break };
            let Some(missing) = self.missing.get_mut(&task) else { break };
            if last_priority.replace(missing.priority) != Some(missing.priority)
                && task.is_part()
                && bytes >= READ_BATCH_BYTES_MIN
            {
                break;
            }
            bytes = bytes.saturating_add(missing.nbytes);
            if !tasks.is_empty() && bytes > self.config.fetch_bytes_max {
                break;
            }
            missing.state = FetchState::Flight { from: worker };
            missing.untried.retain(|holder| *holder != worker);
            tasks.push((task, missing.attempt));
            if let Some(peer) = self.peers.get_mut(&worker) {
                peer.queue.pop();
            }
        }
        tasks
    }

    /// The highest-priority output to request from this peer. Stale entries are dropped from its queue.
    fn peek_request(&mut self, worker: WorkerId) -> Option<TaskId> {
        let peer = self.peers.get_mut(&worker)?;
        while let Some(Reverse((_, task))) = peer.queue.peek() {
            let is_wanted = self
                .missing
                .get(task)
                .is_some_and(|missing| missing.state == FetchState::Fetch && missing.untried.contains(&worker));
            if is_wanted {
                return Some(*task);
            }
            peer.queue.pop();
        }
        None
    }

    /// Puts a peer back into `fetchable_peers` if there is anything to request from it.
    fn update_fetchable(&mut self, worker: WorkerId) {
        self.peek_request(worker);
        let Some(peer) = self.peers.get_mut(&worker) else { return };
        let first = peer.queue.peek().map(|entry| entry.0.0);
        if let Some(fetch_priority) = std::mem::replace(&mut peer.fetch_priority, first) {
            self.fetchable_peers.remove(&(fetch_priority, worker));
        }
        if let Some(first) = first {
            self.fetchable_peers.insert((first, worker));
        }
    }

    pub(super) fn on_fetched(
        &mut self,
        from: WorkerId,
        outcome: Vec<(TaskId, Option<u64>)>,
        effects: &mut WorkerEffects,
    ) {
        let Some(batch) = self.batches.remove(&from) else { return };
        let outcome: FixedMap<TaskId, Option<u64>> = outcome.into_iter().collect();
        for (task, attempt) in batch.tasks {
            let value = outcome.get(&task).copied().flatten().map(|nbytes| ValueInfo { attempt, nbytes });
            match value {
                _ if batch.is_stale => self.on_stale_fetched(task, value, effects),
                Some(value) => self.on_arrived(task, value, effects),
                None => self.on_not_found(task, Some(from), effects),
            }
        }
        self.update_fetchable(from);
    }

    /// Handles an output that was fetched for an earlier link, or the failure of that fetch.
    pub(super) fn on_stale_fetched(&mut self, task: TaskId, value: Option<ValueInfo>, effects: &mut WorkerEffects) {
        if let Some(value) = value {
            self.on_stale_arrived(task, value, effects);
        }
        self.end_stale(task, effects);
    }

    pub(super) fn on_arrived(&mut self, task: TaskId, value: ValueInfo, effects: &mut WorkerEffects) {
        let Some(missing) = self.missing.get_mut(&task) else { return };
        missing.state = FetchState::Fetch;
        if let Some(read) = missing.first_waiter().filter(|_| task.is_part()) {
            self.shuffle_reads.count_fetched(read, value.nbytes);
        }
        self.on_written(task, value, effects);
    }

    /// Drops an output that was fetched for an earlier link. It stays if it may have replaced an output that was here,
    /// or that a thread may just have written.
    fn on_stale_arrived(&mut self, task: TaskId, value: ValueInfo, effects: &mut WorkerEffects) {
        if self.memory.contains_key(&task) || self.running.contains_key(&task) {
            self.on_written(task, value, effects);
        } else {
            effects.push(Effect::Free { task });
        }
    }

    /// Handles an output that was written to the store, other than the result of an assignment.
    pub(super) fn on_written(&mut self, task: TaskId, value: ValueInfo, effects: &mut WorkerEffects) {
        let was_stored = self.memory.contains_key(&task);
        let missing = self.missing.get(&task);
        let is_needed = missing.is_some_and(|missing| missing.ref_count > 0);
        let is_acquired = missing.is_some_and(|missing| missing.is_acquired);
        let assigned = self.assignments.get(&task).map(|assigned| (assigned.attempt, assigned.state));
        match assigned {
            // The output was to be computed here, which is not necessary any more.
            Some((attempt, AssignedState::Waiting { .. } | AssignedState::Ready)) => {
                self.drop_assignment(task, effects);
                let value = ValueInfo { attempt, ..value };
                let report = FromWorker::Finished { task, attempt, nbytes: value.nbytes, run_us: 0, inline: None };
                effects.push(Effect::ToScheduler(report));
                self.put_in_memory(task, value, false, effects);
            }
            // The completion will report it to the scheduler.
            Some((_, AssignedState::Executing)) => self.put_in_memory(task, value, !is_needed, effects),
            None => {
                self.put_in_memory(task, value, !is_needed || task.is_part(), effects);
                if is_needed && !was_stored && !is_acquired && !task.is_part() {
                    self.send_replica_report(task, effects);
                }
            }
        }
        // An output that nobody waits for is dropped immediately.
        self.free_if_released(task, effects);
    }

    /// Handles an output that was not found. `from` is the worker that was asked; `None` after a search.
    pub(super) fn on_not_found(&mut self, task: TaskId, from: Option<WorkerId>, effects: &mut WorkerEffects) {
        let Some(missing) = self.missing.get_mut(&task) else { return };
        missing.state = FetchState::Fetch;
        missing.tried.extend(from);
        if !missing.is_wanted() {
            self.missing.remove(&task);
            self.free_if_released(task, effects);
            return;
        }
        self.enqueue(task);
        self.hand_back_if_unavailable(task, effects);
    }
}

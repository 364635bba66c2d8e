//! Replica transfers between workers: `replicate`, `rebalance`, worker retirement and
//! [replica maintenance](super::replication).
//!
//! The recipient is asked to fetch the output. The transfer is tracked until that worker reports success or failure.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::ids::{ClientId, NodeId, TaskId, WorkerId};
use crate::protocol::Outputs;
use crate::wire::{InputAt, ToClient, ToWorker};

use super::Scheduler;
use super::cluster_state::ClusterState;
use super::pool::{PoolSlot, PoolWorker};
use super::record::StateData;

/// The maximum number of unanswered requests of one client.
const REQUESTS_MAX: usize = 1_024;

/// The maximum number of outputs that one rebalancing moves.
const REBALANCED_MAX: usize = 100_000;

/// Rebalancing skips workers whose data exceeds the mean by at most this percentage.
const TOLERANCE_PERCENT: u64 = 5;

/// The maximum number of workers that are tried for the copy of one output.
const RECIPIENTS_MAX: usize = 8;

/// From this size on, the copies that a client requests are fetched from different holders.
const SPREAD_BYTES_MIN: u64 = 1 << 20;

/// A pending client request.
#[derive(Debug)]
struct TransferRequest {
    client: ClientId,
    token: u64,
    /// The number of transfers and retiring workers that the request still waits for.
    outstanding: u64,
    moved: u64,
    problem: String,
}

/// A replica that a worker was asked to fetch.
#[derive(Debug)]
struct ReplicaTransfer {
    to: PoolSlot,
    /// The worker that drops its copy once the new one exists.
    from: Option<PoolSlot>,
    request: Option<u64>,
    /// The recipients that have already failed.
    tried: SmallVec<PoolSlot, 2>,
    /// True if the recipient knows only one of several holders.
    has_single_source: bool,
}

/// The transfers in flight, with their requests.
#[derive(Debug, Default)]
pub(super) struct TransferTable {
    by_task: BTreeMap<TaskId, SmallVec<ReplicaTransfer, 1>>,
    requests: BTreeMap<u64, TransferRequest>,
    next_request: u64,
    /// The workers that are about to leave, each with the requests that wait for it.
    retiring: BTreeMap<PoolSlot, Vec<u64>>,
    /// The workers whose last retirement request came from an autoscaler. Meaningful only while they are `retiring`.
    scaled_down: BTreeSet<PoolSlot>,
    /// The in-flight transfers to each worker.
    incoming: BTreeMap<PoolSlot, IncomingCopies>,
}

#[derive(Clone, Copy, Debug, Default)]
struct IncomingCopies {
    outputs: usize,
    nbytes: u64,
}

impl TransferTable {
    /// Panics if a request or the copies to a worker are counted wrongly.
    pub(super) fn check(&self) {
        for (id, request) in &self.requests {
            let transfers = self.by_task.values().flatten().filter(|transfer| transfer.request == Some(*id)).count();
            let retiring = self.retiring.values().flatten().filter(|waiting| *waiting == id).count();
            assert_eq!(request.outstanding, (transfers + retiring) as u64, "request {id} is counted wrongly");
            assert!(request.outstanding > 0, "request {id} was not answered");
        }
        assert!(self.by_task.values().all(|transfers| !transfers.is_empty()));
        let mut expected_counts: BTreeMap<PoolSlot, usize> = BTreeMap::new();
        self.by_task.values().flatten().for_each(|transfer| *expected_counts.entry(transfer.to).or_default() += 1);
        let counted = self.incoming.iter().map(|(slot, incoming)| (*slot, incoming.outputs));
        assert_eq!(counted.collect::<BTreeMap<_, _>>(), expected_counts, "incoming transfers are counted wrongly");
    }

    /// The tasks whose outputs are being copied, each with the receiving worker, for checks.
    pub(super) fn iter(&self) -> impl Iterator<Item = (TaskId, PoolSlot)> + '_ {
        self.by_task.iter().flat_map(|(task, transfers)| transfers.iter().map(|transfer| (*task, transfer.to)))
    }

    /// The number of in-flight transfers that will add a replica. A transfer that replaces a replica counts only if
    /// `is_leaving` holds for the worker that drops it.
    pub(super) fn incoming_replicas(&self, task: TaskId, is_leaving: impl Fn(PoolSlot) -> bool) -> usize {
        let adds_replica = |transfer: &&ReplicaTransfer| transfer.from.is_none_or(&is_leaving);
        self.by_task.get(&task).map_or(0, |transfers| transfers.iter().filter(adds_replica).count())
    }

    fn incoming_bytes(&self, slot: PoolSlot) -> u64 {
        self.incoming.get(&slot).map_or(0, |incoming| incoming.nbytes)
    }

    /// Opens a request, which stays open until the caller closes it. Returns `None` if the client has too many.
    fn open_request(&mut self, client: ClientId, token: u64, effects: &mut Outputs) -> Option<u64> {
        if self.requests.values().filter(|request| request.client == client).count() >= REQUESTS_MAX {
            let problem = format!("{REQUESTS_MAX} requests are in progress: wait for some of them to end");
            effects.send_to_client(client, ToClient::Done { token, moved: 0, problem });
            return None;
        }
        let id = self.next_request;
        self.next_request += 1;
        // The request holds one count itself until all its transfers have started.
        self.requests.insert(id, TransferRequest { client, token, outstanding: 1, moved: 0, problem: String::new() });
        Some(id)
    }

    /// Completes one transfer or retirement of a request, and replies to the client after the last one.
    fn complete_one(&mut self, id: Option<u64>, outcome: Result<u64, String>, effects: &mut Outputs) {
        let Some((id, request)) = id.and_then(|id| self.requests.get_mut(&id).map(|request| (id, request))) else {
            return;
        };
        match outcome {
            Ok(moved) => request.moved += moved,
            // Only the first problem is reported, as the others are mostly the same.
            Err(problem) if request.problem.is_empty() => request.problem = problem,
            Err(_) => {}
        }
        request.outstanding -= 1;
        if request.outstanding == 0
            && let Some(request) = self.requests.remove(&id)
        {
            let TransferRequest { client, token, moved, problem, .. } = request;
            effects.send_to_client(client, ToClient::Done { token, moved, problem });
        }
    }

    /// Drops the requests of a client that is gone.
    pub(super) fn drop_requests(&mut self, client: ClientId) {
        self.requests.retain(|_, request| request.client != client);
        let requests = &self.requests;
        let is_open = |id: &u64| requests.contains_key(id);
        self.retiring.values_mut().for_each(|waiting| waiting.retain(is_open));
        for transfer in self.by_task.values_mut().flatten() {
            transfer.request = transfer.request.filter(is_open);
        }
    }

    /// The tasks with an in-flight transfer that passes the filter.
    fn tasks_in_transfer(&self, is_selected: impl Fn(&ReplicaTransfer) -> bool) -> Vec<TaskId> {
        let matching = self.by_task.iter().filter(|(_, transfers)| transfers.iter().any(&is_selected));
        matching.map(|(task, _)| *task).collect()
    }
}

impl Scheduler {
    /// Asks a worker to copy an output. Returns false if that is impossible.
    pub(super) fn start_transfer(
        &mut self,
        task: TaskId,
        to: PoolSlot,
        from: Option<PoolSlot>,
        request: Option<u64>,
        tried: SmallVec<PoolSlot, 2>,
        effects: &mut Outputs,
    ) -> bool {
        if self.cluster.pin_of(task).is_some() {
            return false;
        }
        let Some(record) = self.cluster.jobs.get(task).filter(|record| !record.is_set) else { return false };
        let StateData::Memory { nbytes, holders } = &record.state else { return false };
        let Some(worker) = self.cluster.pool.get(to).map(|worker| worker.id) else { return false };
        let mut input = InputAt {
            task,
            nbytes: *nbytes,
            attempt: record.attempt,
            holders: self.cluster.worker_ids(holders).collect(),
        };
        // Otherwise all recipients would choose the same holder, and share its link.
        let has_single_source = request.is_some()
            && from.is_none()
            && tried.is_empty()
            && *nbytes >= SPREAD_BYTES_MIN
            && input.holders.len() > 1;
        if has_single_source {
            let source = input.holders[self.transfers.incoming_replicas(task, |_| false) % input.holders.len()];
            input.holders.retain(|holder| *holder == source);
        }
        let incoming = self.transfers.incoming.entry(to).or_default();
        incoming.outputs += 1;
        incoming.nbytes = incoming.nbytes.saturating_add(*nbytes);
        if let Some(request) = request.and_then(|id| self.transfers.requests.get_mut(&id)) {
            request.outstanding += 1;
        }
        self.transfers.by_task.entry(task).or_default().push(ReplicaTransfer {
            to,
            from,
            request,
            tried,
            has_single_source,
        });
        effects.send_to_worker(worker, ToWorker::Acquire { inputs: vec![input] });
        true
    }

    /// Removes and returns the in-flight transfers of an output that pass the filter.
    fn take_transfers(&mut self, task: TaskId, is_selected: impl Fn(&ReplicaTransfer) -> bool) -> Vec<ReplicaTransfer> {
        let Some(transfers) = self.transfers.by_task.get_mut(&task) else { return Vec::new() };
        let (removed, remaining): (Vec<ReplicaTransfer>, Vec<ReplicaTransfer>) =
            std::mem::take(transfers).into_iter().partition(is_selected);
        *transfers = remaining.into_iter().collect();
        if transfers.is_empty() {
            self.transfers.by_task.remove(&task);
        }
        let nbytes = self.nbytes(task).unwrap_or(0);
        for transfer in &removed {
            let Some(incoming) = self.transfers.incoming.get_mut(&transfer.to) else { continue };
            incoming.outputs -= 1;
            // The output's size may have changed since the copy started.
            incoming.nbytes = incoming.nbytes.saturating_sub(nbytes);
            if incoming.outputs == 0 {
                self.transfers.incoming.remove(&transfer.to);
            }
        }
        removed
    }

    /// Handles a worker's report that it has a copy.
    pub(super) fn on_transfer_done(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        for transfer in self.take_transfers(task, |transfer| transfer.to == slot) {
            if let Some(from) = transfer.from {
                self.drop_redundant_replica(task, from, effects);
            }
            self.transfers.complete_one(transfer.request, Ok(1), effects);
        }
    }

    /// Drops a worker's copy of an output, unless it is the only one.
    fn drop_redundant_replica(&mut self, task: TaskId, from: PoolSlot, effects: &mut Outputs) {
        let Some(StateData::Memory { holders, .. }) = self.cluster.jobs.get(task).map(|record| &record.state) else {
            return;
        };
        if holders.len() < 2 {
            return;
        }
        if self.drop_holder(task, from).is_some() {
            self.cluster.drop_replica(from, task, effects);
        }
    }

    /// Handles a failed transfer. Another recipient is tried if the data must move; otherwise the request fails.
    pub(super) fn on_not_acquired(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        for transfer in self.take_transfers(task, |transfer| transfer.to == slot) {
            // The second attempt names all holders.
            if transfer.has_single_source
                && self.start_transfer(task, slot, None, transfer.request, SmallVec::from(&[slot]), effects)
            {
                self.transfers.complete_one(transfer.request, Ok(0), effects);
            } else {
                self.retry_transfer(task, transfer, effects);
            }
        }
    }

    fn retry_transfer(&mut self, task: TaskId, mut transfer: ReplicaTransfer, effects: &mut Outputs) {
        transfer.tried.push(transfer.to);
        let must_move = transfer.from.is_some_and(|from| self.transfers.retiring.contains_key(&from));
        match self.cluster.pool.get(transfer.to) {
            Some(worker) if transfer.from.is_none() && !worker.is_retiring => self.delay_replication(task),
            _ => self.queue_replica_check(task),
        }
        let next = if must_move && transfer.tried.len() < RECIPIENTS_MAX {
            self.choose_recipient(task, &transfer.tried)
        } else {
            None
        };
        if let Some(next) = next
            && self.start_transfer(task, next, transfer.from, transfer.request, transfer.tried, effects)
        {
            // The request waits for the new transfer instead.
            return self.transfers.complete_one(transfer.request, Ok(0), effects);
        }
        let worker = self
            .cluster
            .pool
            .get(transfer.to)
            .map_or_else(|| "a worker that is gone".to_owned(), |to| to.info.name.clone());
        self.transfers.complete_one(
            transfer.request,
            Err(format!("the output of task {task} could not be copied to {worker}")),
            effects,
        );
        if let Some(from) = transfer.from.filter(|_| must_move) {
            self.abort_retirement(from, &format!("no worker could take the output of task {task}"), effects);
        }
    }

    /// Cancels the in-flight transfers of an output that was freed or lost.
    pub(super) fn cancel_transfers(&mut self, task: TaskId, effects: &mut Outputs) {
        if self.transfers.by_task.is_empty() {
            return;
        }
        for transfer in self.take_transfers(task, |_| true) {
            self.transfers.complete_one(transfer.request, Ok(0), effects);
        }
    }

    /// Cancels the transfers and requests that involve a lost worker.
    pub(super) fn cancel_transfers_of(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        for request in self.transfers.retiring.remove(&slot).unwrap_or_default() {
            self.transfers.complete_one(Some(request), Ok(0), effects);
        }
        for task in self.transfers.tasks_in_transfer(|transfer| transfer.from == Some(slot)) {
            for transfer in self.take_transfers(task, |transfer| transfer.from == Some(slot)) {
                self.transfers.complete_one(transfer.request, Ok(0), effects);
            }
            self.queue_replica_check(task);
        }
        self.cancel_transfers_to(slot, effects);
    }

    /// Cancels the transfers to a worker that accepts no more data, and redirects those whose data must move.
    fn cancel_transfers_to(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        for task in self.transfers.tasks_in_transfer(|transfer| transfer.to == slot) {
            for transfer in self.take_transfers(task, |transfer| transfer.to == slot) {
                self.retry_transfer(task, transfer, effects);
            }
        }
    }

    /// The worker with the least data that has no replica, is not retiring and was not tried. `None` for a pinned
    /// output.
    pub(super) fn choose_recipient(&self, task: TaskId, tried: &[PoolSlot]) -> Option<PoolSlot> {
        let Some(StateData::Memory { holders, .. }) = self.cluster.jobs.get(task).map(|record| &record.state) else {
            return None;
        };
        if self.cluster.pin_of(task).is_some() {
            return None;
        }
        let transfers = self.transfers.by_task.get(&task);
        let is_recipient =
            |slot: PoolSlot| transfers.is_some_and(|transfers| transfers.iter().any(|transfer| transfer.to == slot));
        self.cluster
            .pool
            .iter()
            .filter(|(slot, worker)| {
                !worker.is_retiring && !holders.contains(slot) && !tried.contains(slot) && !is_recipient(*slot)
            })
            .min_by_key(|(slot, worker)| {
                let nbytes = worker.nbytes.saturating_add(self.transfers.incoming_bytes(*slot));
                (worker.status.paused, nbytes, *slot)
            })
            .map(|found| found.0)
    }

    /// Replicates a client's outputs to `copies` workers each, and maintains that number.
    pub(super) fn on_replicate(
        &mut self,
        client: ClientId,
        token: u64,
        tasks: Vec<TaskId>,
        copies: u32,
        effects: &mut Outputs,
    ) {
        let Some(request) = self.transfers.open_request(client, token, effects) else { return };
        for task in tasks {
            let holders = match self.cluster.jobs.get(task).map(|record| &record.state) {
                Some(StateData::Memory { holders, .. }) if self.cluster.is_owned_by(client, task.job) => holders.len(),
                _ => continue,
            };
            self.cluster.raise_replicas(task, copies);
            for _ in holders + self.transfers.incoming_replicas(task, |_| false)..copies as usize {
                let Some(to) = self.choose_recipient(task, &[]) else { break };
                self.start_transfer(task, to, None, Some(request), SmallVec::new(), effects);
            }
            self.queue_replica_check(task);
        }
        self.transfers.complete_one(Some(request), Ok(0), effects);
    }

    /// Moves outputs from the workers that hold the most to those that hold the least, until all hold about the same.
    pub(super) fn on_rebalance(&mut self, client: ClientId, token: u64, effects: &mut Outputs) {
        let Some(request) = self.transfers.open_request(client, token, effects) else { return };
        let mut sizes: BTreeMap<PoolSlot, u64> = self
            .cluster
            .pool
            .iter()
            .filter(|(_, worker)| worker.accepts_data())
            .map(|(slot, worker)| (slot, worker.nbytes.saturating_add(self.transfers.incoming_bytes(slot))))
            .collect();
        let mean = sizes.values().fold(0_u64, |sum, bytes| sum.saturating_add(*bytes)) / (sizes.len() as u64).max(1);
        let threshold = mean.saturating_add(mean / 100 * TOLERANCE_PERCENT);
        let mut moved = 0;
        let overloaded: Vec<PoolSlot> =
            sizes.iter().filter(|(_, bytes)| **bytes > threshold).map(|(slot, _)| *slot).collect();
        for from in overloaded {
            for task in self.movable_outputs(from) {
                let nbytes = self.nbytes(task).unwrap_or(0);
                let size = sizes.get(&from).copied().unwrap_or(0);
                if size <= threshold || moved >= REBALANCED_MAX {
                    break;
                }
                let Some((to, recipient_bytes)) =
                    sizes.iter().map(|(slot, bytes)| (*slot, *bytes)).min_by_key(|entry| entry.1)
                else {
                    break;
                };
                // The move must improve the balance and not make the receiver the next full worker.
                let is_better = to != from && nbytes > 0 && recipient_bytes.saturating_add(nbytes) < size;
                if is_better && self.start_transfer(task, to, Some(from), Some(request), SmallVec::new(), effects) {
                    sizes.insert(from, size - nbytes.min(size));
                    sizes.insert(to, recipient_bytes.saturating_add(nbytes));
                    moved += 1;
                }
            }
        }
        self.transfers.complete_one(Some(request), Ok(0), effects);
    }

    /// The outputs that only this worker holds and that are not being copied, the largest first.
    fn movable_outputs(&self, slot: PoolSlot) -> Vec<TaskId> {
        let Some(worker) = self.cluster.pool.get(slot) else { return Vec::new() };
        let mut tasks: Vec<TaskId> = self.has_what(worker.id);
        tasks.retain(|task| {
            let state = self.cluster.jobs.get(*task).map(|record| &record.state);
            let is_sole = matches!(state, Some(StateData::Memory { holders, .. }) if holders.len() == 1);
            is_sole && !self.transfers.by_task.contains_key(task)
        });
        tasks.sort_by_key(|task| std::cmp::Reverse(self.nbytes(*task)));
        tasks
    }

    /// Retires workers at a client's request.
    pub(super) fn on_retire(&mut self, client: ClientId, token: u64, workers: &[WorkerId], effects: &mut Outputs) {
        let Some(request) = self.transfers.open_request(client, token, effects) else { return };
        let mut leaving = Vec::new();
        for worker in workers {
            let Some(slot) = self.cluster.pool.slot(*worker) else { continue };
            if !self.cluster.can_retire(slot) {
                let name = self.cluster.pool.get(slot).map_or_else(String::new, |worker| worker.info.name.clone());
                let problem =
                    format!("worker {name} cannot leave: there is no other worker to take its tasks and data");
                if let Some(request) = self.transfers.requests.get_mut(&request) {
                    request.problem = problem;
                }
                continue;
            }
            if let Some(request) = self.transfers.requests.get_mut(&request) {
                request.outstanding += 1;
            }
            if self.mark_retiring(slot, Some(request)) {
                leaving.push(slot);
            }
        }
        // Mark all retiring workers first, so that no data moves from one of them to another.
        for slot in leaving {
            self.drain_worker(slot, Some(request), effects);
        }
        self.transfers.complete_one(Some(request), Ok(0), effects);
    }

    /// Retires workers at an autoscaler's request. Tasks may have arrived since its decision.
    pub(super) fn on_shrink(&mut self, nodes: Vec<NodeId>, effects: &mut Outputs) {
        let nodes = BTreeSet::from_iter(nodes);
        let present = self.cluster.pool.iter().filter(|(_, worker)| !worker.is_retiring);
        let (leaving, staying): (Vec<_>, Vec<_>) = present.partition(|(_, worker)| nodes.contains(&worker.info.node));
        let is_empty = self.orphans.is_empty()
            && self.cluster.pool.iter().all(|(_, worker)| worker.processing.is_empty() && worker.output_count == 0);
        if staying.is_empty() && !is_empty {
            return;
        }
        let mut leaving: Vec<PoolSlot> = leaving.into_iter().map(|(slot, _)| slot).collect();
        let pinned = self.cluster.pinned_workers();
        leaving.retain(|slot| !pinned.contains(slot) && self.mark_retiring(*slot, None));
        self.transfers.scaled_down.extend(&leaving);
        for slot in leaving {
            self.drain_worker(slot, None, effects);
        }
    }

    /// True if the worker was told to leave, and is not gone yet.
    pub(super) fn is_leave_requested(&self, slot: PoolSlot) -> bool {
        self.cluster.pool.get(slot).is_some_and(|worker| worker.is_retiring)
            && !self.transfers.retiring.contains_key(&slot)
    }

    /// Retires a worker at its own request. If no other worker can take over, it leaves immediately, since waiting
    /// would not help.
    pub(super) fn on_leaving(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        // During a recovery, further workers may still come.
        if self.cluster.can_retire(slot) || self.recovery.is_in_progress {
            if self.mark_retiring(slot, None) {
                self.drain_worker(slot, None, effects);
            }
        } else {
            self.finish_retirement(slot, effects);
        }
    }

    /// After a recovery, lets all workers leave if all are retiring, because none can take over.
    pub(super) fn finish_if_all_retiring(&mut self, effects: &mut Outputs) {
        if self.cluster.pool.iter().all(|(_, worker)| worker.is_retiring) {
            for slot in self.transfers.retiring.keys().copied().collect::<Vec<_>>() {
                for request in self.transfers.retiring.remove(&slot).unwrap_or_default() {
                    self.transfers.complete_one(Some(request), Ok(0), effects);
                }
                self.finish_retirement(slot, effects);
            }
        }
    }

    fn finish_retirement(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        if let Some(worker) = self.cluster.pool.get(slot).map(|worker| worker.id) {
            // The worker gets no more data, so that other retiring workers do not move theirs to it.
            self.cluster.set_retiring(slot, true);
            self.cancel_transfers_to(slot, effects);
            self.has_what(worker).into_iter().for_each(|task| self.queue_replica_check(task));
            effects.send_to_worker(worker, ToWorker::Leave);
        }
    }

    /// Marks a worker as retiring, so that it gets no more tasks or data. Returns false if it was already marked.
    fn mark_retiring(&mut self, slot: PoolSlot, request: Option<u64>) -> bool {
        let is_new = !self.transfers.retiring.contains_key(&slot);
        self.transfers.scaled_down.remove(&slot);
        self.transfers.retiring.entry(slot).or_default().extend(request);
        self.cluster.set_retiring(slot, true);
        is_new
    }

    /// Drains a worker: steals its unstarted tasks, and moves its data to other workers.
    fn drain_worker(&mut self, slot: PoolSlot, request: Option<u64>, effects: &mut Outputs) {
        self.cluster.drain_queue_of(slot);
        self.cluster.steal_all_from(slot, effects);
        let outputs =
            self.cluster.pool.get(slot).map(|worker| worker.id).map_or_else(Vec::new, |worker| self.has_what(worker));
        for task in outputs {
            self.queue_replica_check(task);
            self.evacuate_output(task, slot, request, effects);
        }
    }

    /// Moves an output to another worker if it has arrived on a retiring one.
    pub(super) fn evacuate_if_retiring(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        if self.transfers.retiring.contains_key(&slot) {
            self.evacuate_output(task, slot, None, effects);
        }
    }

    /// Moves an output to a remaining worker. It is only dropped if a remaining worker already holds it, or if another
    /// retiring worker holds it and will move it.
    fn evacuate_output(&mut self, task: TaskId, from: PoolSlot, request: Option<u64>, effects: &mut Outputs) {
        let Some(StateData::Memory { holders, .. }) = self.cluster.jobs.get(task).map(|record| &record.state) else {
            return;
        };
        // A pinned output is recomputed once its worker has left, which is too costly for a scale-down.
        if self.cluster.pin_of(task).is_some_and(|(holder, _)| holder == from) {
            if self.transfers.scaled_down.contains(&from) {
                self.abort_retirement(from, "it has state that cannot move", effects);
            }
            return;
        }
        let is_other_holder = |slot: &PoolSlot| {
            let stays = self.cluster.pool.get(*slot).is_some_and(|worker| !worker.is_retiring);
            *slot != from && (stays || self.transfers.retiring.contains_key(slot))
        };
        if holders.iter().any(is_other_holder) {
            return self.drop_redundant_replica(task, from, effects);
        }
        if let Some(to) = self.choose_recipient(task, &[]) {
            self.start_transfer(task, to, Some(from), request, SmallVec::new(), effects);
        } else if let Some(transfer) = self.transfer_to_remaining_worker(task) {
            // The only worker that could take the output is getting a copy already.
            transfer.from = Some(from);
        } else {
            self.abort_retirement(from, "there is no other worker to take its data", effects);
        }
    }

    /// An in-flight transfer to a remaining worker that replaces no other replica.
    fn transfer_to_remaining_worker(&mut self, task: TaskId) -> Option<&mut ReplicaTransfer> {
        let pool = &self.cluster.pool;
        let stays = |slot: PoolSlot| pool.get(slot).is_some_and(|worker| !worker.is_retiring);
        self.transfers.by_task.get_mut(&task)?.iter_mut().find(|transfer| transfer.from.is_none() && stays(transfer.to))
    }

    /// Aborts a worker's retirement.
    fn abort_retirement(&mut self, slot: PoolSlot, reason: &str, effects: &mut Outputs) {
        let Some(requests) = self.transfers.retiring.remove(&slot) else { return };
        self.cluster.set_retiring(slot, false);
        self.replication.requeue_starved();
        self.cluster.pending.with_capacity.push(slot);
        let name = self.cluster.pool.get(slot).map_or_else(String::new, |worker| worker.info.name.clone());
        for request in requests {
            self.transfers.complete_one(Some(request), Err(format!("worker {name} cannot leave: {reason}")), effects);
        }
    }

    /// Aborts all retirements if only retiring workers are left, because none could take over.
    pub(super) fn abort_retirements_if_none_remain(&mut self, effects: &mut Outputs) {
        if self.cluster.pool.iter().any(|(_, worker)| !worker.is_retiring) {
            return;
        }
        for slot in self.transfers.retiring.keys().copied().collect::<Vec<_>>() {
            self.abort_retirement(slot, "there is no other worker any more", effects);
        }
    }

    /// Tells the retiring workers that have no tasks or data left to leave. They get no further work.
    pub(super) fn finish_drained_retirements(&mut self, effects: &mut Outputs) {
        // Orphans on these workers may be the only copies.
        if self.transfers.retiring.is_empty() || !self.orphans.is_empty() {
            return;
        }
        let is_done = |slot: &PoolSlot| {
            let is_empty = |worker: &PoolWorker| {
                worker.processing.is_empty() && worker.output_count == self.cluster.pinned_at(*slot)
            };
            // A copy on its way to the worker may be dropped at its source as soon as it has arrived.
            self.cluster.pool.get(*slot).is_some_and(is_empty) && !self.transfers.incoming.contains_key(slot)
        };
        let done: Vec<PoolSlot> = self.transfers.retiring.keys().copied().filter(is_done).collect();
        for slot in done {
            if let Some(worker) = self.cluster.pool.get(slot) {
                effects.send_to_worker(worker.id, ToWorker::Leave);
            }
            for request in self.transfers.retiring.remove(&slot).unwrap_or_default() {
                self.transfers.complete_one(Some(request), Ok(0), effects);
            }
        }
    }
}

impl ClusterState {
    fn can_retire(&self, slot: PoolSlot) -> bool {
        self.pool.iter().any(|(other, worker)| other != slot && !worker.is_retiring)
    }
}

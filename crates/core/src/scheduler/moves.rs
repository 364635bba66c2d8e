//! Copies of outputs on other workers: for replicas, on request or for their upkeep ([`copies`](super::copies)), for a
//! better balance, and to save the data of workers that are about to leave.
//!
//! The worker that shall hold a copy is asked to fetch it. The purpose of the copy is remembered until that worker
//! reports that it has the copy, or cannot have it.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::ids::{ClientId, NodeId, TaskId, WorkerId};
use crate::protocol::Outputs;
use crate::wire::{InputAt, ToClient, ToWorker};

use super::Scheduler;
use super::board::Board;
use super::pool::{PoolSlot, PoolWorker};
use super::record::StateData;

/// The largest number of unanswered requests of one client.
const REQUESTS_MAX: usize = 1_024;

/// The largest number of outputs that one rebalancing moves.
const REBALANCED_MAX: usize = 100_000;

/// The excess over the mean, in percent, up to which a worker keeps its data in a rebalancing.
const TOLERANCE_PERCENT: u64 = 5;

/// The largest number of workers that are tried for the copy of one output.
const TRIES_MAX: usize = 8;

/// A client's request that is not answered yet.
#[derive(Debug)]
struct MoveRequest {
    client: ClientId,
    token: u64,
    /// The number of copies, and of leaving workers, that the request still waits for.
    open: u64,
    moved: u64,
    problem: String,
}

/// A copy that a worker was asked to make.
#[derive(Debug)]
struct Move {
    to: PoolSlot,
    /// The worker that drops its copy once the new one exists.
    from: Option<PoolSlot>,
    request: Option<u64>,
    /// The workers that could not take the copy.
    tried: SmallVec<[PoolSlot; 2]>,
}

/// The copies in progress, with their requests.
#[derive(Debug, Default)]
pub(super) struct Moves {
    by_task: BTreeMap<TaskId, SmallVec<[Move; 1]>>,
    requests: BTreeMap<u64, MoveRequest>,
    next_request: u64,
    /// The workers that are about to leave, each with the requests that wait for it.
    retiring: BTreeMap<PoolSlot, Vec<u64>>,
    /// The workers whose last request to leave came from an autoscaler. It counts only while they are `retiring`.
    scaled_down: BTreeSet<PoolSlot>,
    /// The copies that are on their way to each worker.
    incoming: BTreeMap<PoolSlot, IncomingCopies>,
}

#[derive(Clone, Copy, Debug, Default)]
struct IncomingCopies {
    outputs: usize,
    nbytes: u64,
}

impl Moves {
    /// Panics if a request or the copies to a worker are counted wrongly.
    pub(super) fn check(&self) {
        for (id, request) in &self.requests {
            let moves = self.by_task.values().flatten().filter(|copy| copy.request == Some(*id)).count();
            let retiring = self.retiring.values().flatten().filter(|waiting| *waiting == id).count();
            assert_eq!(request.open, (moves + retiring) as u64, "request {id} is counted wrongly");
            assert!(request.open > 0, "request {id} was not answered");
        }
        assert!(self.by_task.values().all(|moves| !moves.is_empty()));
        let mut coming: BTreeMap<PoolSlot, usize> = BTreeMap::new();
        self.by_task.values().flatten().for_each(|copy| *coming.entry(copy.to).or_default() += 1);
        let counted = self.incoming.iter().map(|(slot, incoming)| (*slot, incoming.outputs));
        assert_eq!(counted.collect::<BTreeMap<_, _>>(), coming, "what is on its way is counted wrongly");
    }

    /// The tasks whose outputs are being copied, each with the receiving worker, for checks.
    pub(super) fn iter(&self) -> impl Iterator<Item = (TaskId, PoolSlot)> + '_ {
        self.by_task.iter().flat_map(|(task, moves)| moves.iter().map(|copy| (*task, copy.to)))
    }

    /// The number of copies of an output on their way that will add to the existing ones. A copy that replaces another
    /// one counts only if `is_leaving` holds for the worker that drops it.
    pub(super) fn coming(&self, task: TaskId, is_leaving: impl Fn(PoolSlot) -> bool) -> usize {
        let adds = |copy: &&Move| copy.from.is_none_or(&is_leaving);
        self.by_task.get(&task).map_or(0, |moves| moves.iter().filter(adds).count())
    }

    fn incoming_bytes(&self, slot: PoolSlot) -> u64 {
        self.incoming.get(&slot).map_or(0, |incoming| incoming.nbytes)
    }

    /// Opens a request, which stays open until the caller closes it. Returns `None` if the client has too many.
    fn open_request(&mut self, client: ClientId, token: u64, effects: &mut Outputs) -> Option<u64> {
        if self.requests.values().filter(|request| request.client == client).count() >= REQUESTS_MAX {
            let problem = format!("{REQUESTS_MAX} requests are in progress: wait for some of them to end");
            effects.tell_client(client, ToClient::Done { token, moved: 0, problem });
            return None;
        }
        let id = self.next_request;
        self.next_request += 1;
        // The request itself counts as open until all its copies have been asked for.
        self.requests.insert(id, MoveRequest { client, token, open: 1, moved: 0, problem: String::new() });
        Some(id)
    }

    /// Counts the end of one copy or leaving worker that a request waits for, and answers the request after the last
    /// one.
    fn close_one(&mut self, id: Option<u64>, outcome: Result<u64, String>, effects: &mut Outputs) {
        let Some((id, request)) = id.and_then(|id| self.requests.get_mut(&id).map(|request| (id, request))) else {
            return;
        };
        match outcome {
            Ok(moved) => request.moved += moved,
            // Only the first problem is reported, as the others are mostly the same.
            Err(problem) if request.problem.is_empty() => request.problem = problem,
            Err(_) => {}
        }
        request.open -= 1;
        if request.open == 0
            && let Some(request) = self.requests.remove(&id)
        {
            let MoveRequest { client, token, moved, problem, .. } = request;
            effects.tell_client(client, ToClient::Done { token, moved, problem });
        }
    }

    /// Drops the requests of a client that is gone.
    pub(super) fn drop_requests(&mut self, client: ClientId) {
        self.requests.retain(|_, request| request.client != client);
        let requests = &self.requests;
        let is_open = |id: &u64| requests.contains_key(id);
        self.retiring.values_mut().for_each(|waiting| waiting.retain(is_open));
        for copy in self.by_task.values_mut().flatten() {
            copy.request = copy.request.filter(is_open);
        }
    }

    /// The tasks with a copy in progress for which `is_meant` holds.
    fn moved(&self, is_meant: impl Fn(&Move) -> bool) -> Vec<TaskId> {
        let touched = self.by_task.iter().filter(|(_, moves)| moves.iter().any(&is_meant));
        touched.map(|(task, _)| *task).collect()
    }
}

impl Scheduler {
    /// Asks a worker to copy an output. Returns false if that is impossible.
    pub(super) fn start_move(
        &mut self,
        task: TaskId,
        to: PoolSlot,
        from: Option<PoolSlot>,
        request: Option<u64>,
        tried: SmallVec<[PoolSlot; 2]>,
        effects: &mut Outputs,
    ) -> bool {
        if self.board.pin_of(task).is_some() {
            return false;
        }
        let Some(record) = self.board.jobs.get(task) else { return false };
        let StateData::Memory { nbytes, holders } = &record.state else { return false };
        let Some(worker) = self.board.pool.get(to).map(|worker| worker.id) else { return false };
        let input = InputAt {
            task,
            nbytes: *nbytes,
            attempt: record.attempt,
            holders: self.board.worker_ids(holders).collect(),
        };
        let incoming = self.moves.incoming.entry(to).or_default();
        incoming.outputs += 1;
        incoming.nbytes = incoming.nbytes.saturating_add(*nbytes);
        if let Some(request) = request.and_then(|id| self.moves.requests.get_mut(&id)) {
            request.open += 1;
        }
        self.moves.by_task.entry(task).or_default().push(Move { to, from, request, tried });
        effects.tell_worker(worker, ToWorker::Acquire { inputs: vec![input] });
        true
    }

    /// Removes and returns the copies in progress of an output for which `is_meant` holds.
    fn take_moves(&mut self, task: TaskId, is_meant: impl Fn(&Move) -> bool) -> Vec<Move> {
        let Some(moves) = self.moves.by_task.get_mut(&task) else { return Vec::new() };
        let (taken, left): (Vec<Move>, Vec<Move>) = std::mem::take(moves).into_iter().partition(is_meant);
        *moves = left.into_iter().collect();
        if moves.is_empty() {
            self.moves.by_task.remove(&task);
        }
        let nbytes = self.nbytes(task).unwrap_or(0);
        for copy in &taken {
            let Some(incoming) = self.moves.incoming.get_mut(&copy.to) else { continue };
            incoming.outputs -= 1;
            // The output's size may have changed since the copy began.
            incoming.nbytes = incoming.nbytes.saturating_sub(nbytes);
            if incoming.outputs == 0 {
                self.moves.incoming.remove(&copy.to);
            }
        }
        taken
    }

    /// Handles a worker's report that it has a copy.
    pub(super) fn on_moved(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        for copy in self.take_moves(task, |copy| copy.to == slot) {
            if let Some(from) = copy.from {
                self.drop_spare(task, from, effects);
            }
            self.moves.close_one(copy.request, Ok(1), effects);
        }
    }

    /// Drops a worker's copy of an output, unless it is the only one.
    fn drop_spare(&mut self, task: TaskId, from: PoolSlot, effects: &mut Outputs) {
        let Some(StateData::Memory { holders, .. }) = self.board.jobs.get(task).map(|record| &record.state) else {
            return;
        };
        if holders.len() < 2 {
            return;
        }
        if self.drop_holder(task, from).is_some() {
            self.board.take_copy_away(from, task, effects);
        }
    }

    /// Handles a worker's report that it cannot have a copy. Another worker is asked if the data must move; otherwise
    /// the request fails.
    pub(super) fn on_not_acquired(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        for copy in self.take_moves(task, |copy| copy.to == slot) {
            self.try_elsewhere(task, copy, effects);
        }
    }

    fn try_elsewhere(&mut self, task: TaskId, mut copy: Move, effects: &mut Outputs) {
        copy.tried.push(copy.to);
        let must_go = copy.from.is_some_and(|from| self.moves.retiring.contains_key(&from));
        match self.board.pool.get(copy.to) {
            Some(worker) if copy.from.is_none() && !worker.is_retiring => self.copy_was_refused(task),
            _ => self.look_at_copies(task),
        }
        let next = if must_go && copy.tried.len() < TRIES_MAX { self.target(task, &copy.tried) } else { None };
        if let Some(next) = next
            && self.start_move(task, next, copy.from, copy.request, copy.tried, effects)
        {
            // The request waits for the new try instead.
            return self.moves.close_one(copy.request, Ok(0), effects);
        }
        let worker =
            self.board.pool.get(copy.to).map_or_else(|| "a worker that is gone".to_owned(), |to| to.info.name.clone());
        self.moves.close_one(
            copy.request,
            Err(format!("the output of task {task} could not be copied to {worker}")),
            effects,
        );
        if let Some(from) = copy.from.filter(|_| must_go) {
            self.stop_retiring(from, &format!("no worker could take the output of task {task}"), effects);
        }
    }

    /// Ends the copies in progress of an output that is gone.
    pub(super) fn end_moves(&mut self, task: TaskId, effects: &mut Outputs) {
        if self.moves.by_task.is_empty() {
            return;
        }
        for copy in self.take_moves(task, |_| true) {
            self.moves.close_one(copy.request, Ok(0), effects);
        }
    }

    /// Ends the copies and requests that concern a worker that is gone.
    pub(super) fn end_moves_of(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        for request in self.moves.retiring.remove(&slot).unwrap_or_default() {
            self.moves.close_one(Some(request), Ok(0), effects);
        }
        for task in self.moves.moved(|copy| copy.from == Some(slot)) {
            for copy in self.take_moves(task, |copy| copy.from == Some(slot)) {
                self.moves.close_one(copy.request, Ok(0), effects);
            }
            self.look_at_copies(task);
        }
        self.end_moves_to(slot, effects);
    }

    /// Ends the copies to a worker that accepts no more data. Other workers are asked where the data must move.
    fn end_moves_to(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        for task in self.moves.moved(|copy| copy.to == slot) {
            for copy in self.take_moves(task, |copy| copy.to == slot) {
                self.try_elsewhere(task, copy, effects);
            }
        }
    }

    /// The worker with the least data that has no copy, is not about to leave and was not tried. A pinned output has
    /// none.
    pub(super) fn target(&self, task: TaskId, tried: &[PoolSlot]) -> Option<PoolSlot> {
        let Some(StateData::Memory { holders, .. }) = self.board.jobs.get(task).map(|record| &record.state) else {
            return None;
        };
        if self.board.pin_of(task).is_some() {
            return None;
        }
        let moves = self.moves.by_task.get(&task);
        let is_coming = |slot: PoolSlot| moves.is_some_and(|moves| moves.iter().any(|copy| copy.to == slot));
        self.board
            .pool
            .iter()
            .filter(|(slot, worker)| {
                !worker.is_retiring && !holders.contains(slot) && !tried.contains(slot) && !is_coming(*slot)
            })
            .min_by_key(|(slot, worker)| {
                let nbytes = worker.nbytes.saturating_add(self.moves.incoming_bytes(*slot));
                (worker.status.paused, nbytes, *slot)
            })
            .map(|found| found.0)
    }

    /// Copies a client's outputs until there are `copies` of each, and keeps up that number.
    pub(super) fn on_replicate(
        &mut self,
        client: ClientId,
        token: u64,
        tasks: Vec<TaskId>,
        copies: u32,
        effects: &mut Outputs,
    ) {
        let Some(request) = self.moves.open_request(client, token, effects) else { return };
        for task in tasks {
            let holders = match self.board.jobs.get(task).map(|record| &record.state) {
                Some(StateData::Memory { holders, .. }) if self.board.is_of(client, task.job) => holders.len(),
                _ => continue,
            };
            self.board.raise_copies(task, copies);
            for _ in holders + self.moves.coming(task, |_| false)..copies as usize {
                let Some(to) = self.target(task, &[]) else { break };
                self.start_move(task, to, None, Some(request), SmallVec::new(), effects);
            }
            self.look_at_copies(task);
        }
        self.moves.close_one(Some(request), Ok(0), effects);
    }

    /// Moves outputs from the workers that hold the most to those that hold the least, until all hold about the same.
    pub(super) fn on_rebalance(&mut self, client: ClientId, token: u64, effects: &mut Outputs) {
        let Some(request) = self.moves.open_request(client, token, effects) else { return };
        let mut sizes: BTreeMap<PoolSlot, u64> = self
            .board
            .pool
            .iter()
            .filter(|(_, worker)| worker.is_open())
            .map(|(slot, worker)| (slot, worker.nbytes.saturating_add(self.moves.incoming_bytes(slot))))
            .collect();
        let mean = sizes.values().fold(0_u64, |sum, bytes| sum.saturating_add(*bytes)) / (sizes.len() as u64).max(1);
        let enough = mean.saturating_add(mean / 100 * TOLERANCE_PERCENT);
        let mut moved = 0;
        let full: Vec<PoolSlot> = sizes.iter().filter(|(_, bytes)| **bytes > enough).map(|(slot, _)| *slot).collect();
        for from in full {
            for task in self.movable(from) {
                let nbytes = self.nbytes(task).unwrap_or(0);
                let size = sizes.get(&from).copied().unwrap_or(0);
                if size <= enough || moved >= REBALANCED_MAX {
                    break;
                }
                let Some((to, least)) = sizes.iter().map(|(slot, bytes)| (*slot, *bytes)).min_by_key(|entry| entry.1)
                else {
                    break;
                };
                // The move must improve the balance and not make the receiver the next full worker.
                let is_better = to != from && nbytes > 0 && least.saturating_add(nbytes) < size;
                if is_better && self.start_move(task, to, Some(from), Some(request), SmallVec::new(), effects) {
                    sizes.insert(from, size - nbytes.min(size));
                    sizes.insert(to, least.saturating_add(nbytes));
                    moved += 1;
                }
            }
        }
        self.moves.close_one(Some(request), Ok(0), effects);
    }

    /// The outputs that only this worker holds and that are not being copied, the largest first.
    fn movable(&self, slot: PoolSlot) -> Vec<TaskId> {
        let Some(worker) = self.board.pool.get(slot) else { return Vec::new() };
        let mut tasks: Vec<TaskId> = self.has_what(worker.id);
        tasks.retain(|task| {
            let state = self.board.jobs.get(*task).map(|record| &record.state);
            let is_sole = matches!(state, Some(StateData::Memory { holders, .. }) if holders.len() == 1);
            is_sole && !self.moves.by_task.contains_key(task)
        });
        tasks.sort_by_key(|task| std::cmp::Reverse(self.nbytes(*task)));
        tasks
    }

    /// Lets workers leave, as a client has asked.
    pub(super) fn on_retire(&mut self, client: ClientId, token: u64, workers: &[WorkerId], effects: &mut Outputs) {
        let Some(request) = self.moves.open_request(client, token, effects) else { return };
        let mut leaving = Vec::new();
        for worker in workers {
            let Some(slot) = self.board.pool.slot(*worker) else { continue };
            if !self.board.can_retire(slot) {
                let name = self.board.pool.get(slot).map_or_else(String::new, |worker| worker.info.name.clone());
                let problem =
                    format!("worker {name} cannot leave: there is no other worker to take its tasks and data");
                if let Some(request) = self.moves.requests.get_mut(&request) {
                    request.problem = problem;
                }
                continue;
            }
            if let Some(request) = self.moves.requests.get_mut(&request) {
                request.open += 1;
            }
            if self.mark_retiring(slot, Some(request)) {
                leaving.push(slot);
            }
        }
        // All leaving workers are marked before their data moves, so that nothing moves from one of them to another.
        for slot in leaving {
            self.clear_out(slot, Some(request), effects);
        }
        self.moves.close_one(Some(request), Ok(0), effects);
    }

    /// Lets workers leave, as an autoscaler has asked. Tasks may have come since it decided.
    pub(super) fn on_shrink(&mut self, nodes: Vec<NodeId>, effects: &mut Outputs) {
        let nodes = BTreeSet::from_iter(nodes);
        let present = self.board.pool.iter().filter(|(_, worker)| !worker.is_retiring);
        let (leaving, staying): (Vec<_>, Vec<_>) = present.partition(|(_, worker)| nodes.contains(&worker.info.node));
        let is_empty = self.orphans.is_empty()
            && self.board.pool.iter().all(|(_, worker)| worker.processing.is_empty() && worker.held_live == 0);
        if staying.is_empty() && !is_empty {
            return;
        }
        let mut leaving: Vec<PoolSlot> = leaving.into_iter().map(|(slot, _)| slot).collect();
        let pinned = self.board.pinned_workers();
        leaving.retain(|slot| !pinned.contains(slot) && self.mark_retiring(*slot, None));
        self.moves.scaled_down.extend(&leaving);
        for slot in leaving {
            self.clear_out(slot, None, effects);
        }
    }

    /// True if the worker was told to leave, and is not gone yet.
    pub(super) fn is_let_go(&self, slot: PoolSlot) -> bool {
        self.board.pool.get(slot).is_some_and(|worker| worker.is_retiring) && !self.moves.retiring.contains_key(&slot)
    }

    /// Lets a worker leave, as it has asked. If no other worker can take over, it leaves at once, since waiting would
    /// not help.
    pub(super) fn on_leaving(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        // During a recovery, further workers may still come.
        if self.board.can_retire(slot) || self.recovery.is_under_way {
            if self.mark_retiring(slot, None) {
                self.clear_out(slot, None, effects);
            }
        } else {
            self.let_go_at_once(slot, effects);
        }
    }

    /// Lets all workers go after a recovery if all of them want to leave, because nobody can take over from them.
    pub(super) fn let_last_go(&mut self, effects: &mut Outputs) {
        if self.board.pool.iter().all(|(_, worker)| worker.is_retiring) {
            for slot in self.moves.retiring.keys().copied().collect::<Vec<_>>() {
                for request in self.moves.retiring.remove(&slot).unwrap_or_default() {
                    self.moves.close_one(Some(request), Ok(0), effects);
                }
                self.let_go_at_once(slot, effects);
            }
        }
    }

    fn let_go_at_once(&mut self, slot: PoolSlot, effects: &mut Outputs) {
        if let Some(worker) = self.board.pool.get(slot).map(|worker| worker.id) {
            // The worker gets no more data, so that other leaving workers do not move theirs to it.
            self.board.pool.set_retiring(slot, true);
            self.end_moves_to(slot, effects);
            self.has_what(worker).into_iter().for_each(|task| self.look_at_copies(task));
            effects.tell_worker(worker, ToWorker::Leave);
        }
    }

    /// Marks a worker as leaving, so that it gets nothing more. Returns false if it was marked already.
    fn mark_retiring(&mut self, slot: PoolSlot, request: Option<u64>) -> bool {
        let is_new = !self.moves.retiring.contains_key(&slot);
        self.moves.scaled_down.remove(&slot);
        self.moves.retiring.entry(slot).or_default().extend(request);
        self.board.pool.set_retiring(slot, true);
        is_new
    }

    /// Asks for the tasks that the worker has not begun, and moves its data to other workers.
    fn clear_out(&mut self, slot: PoolSlot, request: Option<u64>, effects: &mut Outputs) {
        self.board.drain_queue_of(slot);
        self.board.ask_back_all(slot, effects);
        let held =
            self.board.pool.get(slot).map(|worker| worker.id).map_or_else(Vec::new, |worker| self.has_what(worker));
        for task in held {
            self.look_at_copies(task);
            self.move_away(task, slot, request, effects);
        }
    }

    /// Moves an output that has come to a leaving worker on to another one.
    pub(super) fn move_away_if_retiring(&mut self, slot: PoolSlot, task: TaskId, effects: &mut Outputs) {
        if self.moves.retiring.contains_key(&slot) {
            self.move_away(task, slot, None, effects);
        }
    }

    /// Copies an output to a worker that stays, and has it dropped here afterwards. Does nothing but drop it if another
    /// worker has it that stays, or that is leaving and will save it.
    fn move_away(&mut self, task: TaskId, from: PoolSlot, request: Option<u64>, effects: &mut Outputs) {
        let Some(StateData::Memory { holders, .. }) = self.board.jobs.get(task).map(|record| &record.state) else {
            return;
        };
        // It is computed again once the worker has left. Scaling down is not worth that.
        if self.board.pin_of(task).is_some_and(|(holder, _)| holder == from) {
            if self.moves.scaled_down.contains(&from) {
                self.stop_retiring(from, "it has state that cannot move", effects);
            }
            return;
        }
        let is_kept_by = |slot: &PoolSlot| {
            let stays = self.board.pool.get(*slot).is_some_and(|worker| !worker.is_retiring);
            *slot != from && (stays || self.moves.retiring.contains_key(slot))
        };
        if holders.iter().any(is_kept_by) {
            return self.drop_spare(task, from, effects);
        }
        if let Some(to) = self.target(task, &[]) {
            self.start_move(task, to, Some(from), request, SmallVec::new(), effects);
        } else if let Some(copy) = self.coming_to_stay(task) {
            // The only worker that could take the output is getting a copy already.
            copy.from = Some(from);
        } else {
            self.stop_retiring(from, "there is no other worker to take its data", effects);
        }
    }

    /// A copy in progress that goes to a worker that stays and replaces no other copy.
    fn coming_to_stay(&mut self, task: TaskId) -> Option<&mut Move> {
        let pool = &self.board.pool;
        let stays = |slot: PoolSlot| pool.get(slot).is_some_and(|worker| !worker.is_retiring);
        self.moves.by_task.get_mut(&task)?.iter_mut().find(|copy| copy.from.is_none() && stays(copy.to))
    }

    /// Cancels the leave of a worker, which goes on working.
    fn stop_retiring(&mut self, slot: PoolSlot, reason: &str, effects: &mut Outputs) {
        let Some(requests) = self.moves.retiring.remove(&slot) else { return };
        self.board.pool.set_retiring(slot, false);
        self.copies.look_at_starved();
        self.board.due.with_room.push(slot);
        let name = self.board.pool.get(slot).map_or_else(String::new, |worker| worker.info.name.clone());
        for request in requests {
            self.moves.close_one(Some(request), Err(format!("worker {name} cannot leave: {reason}")), effects);
        }
    }

    /// Keeps the leaving workers if no other ones are left, because nobody could take over from them.
    pub(super) fn keep_last_workers(&mut self, effects: &mut Outputs) {
        if self.board.pool.iter().any(|(_, worker)| !worker.is_retiring) {
            return;
        }
        for slot in self.moves.retiring.keys().copied().collect::<Vec<_>>() {
            self.stop_retiring(slot, "there is no other worker any more", effects);
        }
    }

    /// Lets the leaving workers go that have no tasks and no data left. They get nothing more until they are gone.
    pub(super) fn let_retired_go(&mut self, effects: &mut Outputs) {
        // Orphans on these workers may be the only copies.
        if self.moves.retiring.is_empty() || !self.orphans.is_empty() {
            return;
        }
        let is_done = |slot: &PoolSlot| {
            let is_empty =
                |worker: &PoolWorker| worker.processing.is_empty() && worker.held_live == self.board.pinned_at(*slot);
            // A copy on its way to the worker may be dropped at its source as soon as it has arrived.
            self.board.pool.get(*slot).is_some_and(is_empty) && !self.moves.incoming.contains_key(slot)
        };
        let done: Vec<PoolSlot> = self.moves.retiring.keys().copied().filter(is_done).collect();
        for slot in done {
            if let Some(worker) = self.board.pool.get(slot) {
                effects.tell_worker(worker.id, ToWorker::Leave);
            }
            for request in self.moves.retiring.remove(&slot).unwrap_or_default() {
                self.moves.close_one(Some(request), Ok(0), effects);
            }
        }
    }
}

impl Board {
    fn can_retire(&self, slot: PoolSlot) -> bool {
        self.pool.iter().any(|(other, worker)| other != slot && !worker.is_retiring)
    }
}

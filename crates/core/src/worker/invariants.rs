//! Invariant checks, like Dask's `validate_state`. A violation is a worker bug, never the fault of a peer.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::TaskId;
use crate::spec::Amount;

use super::execute::{ResultPolicy, RunningTask};
use super::inputs::FetchState;
use super::{AssignedState, Worker};

impl Worker {
    /// Panics if the machine's records contradict each other. The cost is a pass over all records.
    pub fn check_invariants(&self) {
        let mut ref_count: BTreeMap<TaskId, u32> = BTreeMap::new();
        self.check_assignments(&mut ref_count);
        for running in self.running.values() {
            if let ResultPolicy::Dropped { inputs } = &running.result_policy {
                inputs.iter().for_each(|input| *ref_count.entry(*input).or_default() += 1);
            }
        }
        for (task, output) in &self.memory {
            assert!(output.is_released || !task.is_part(), "the part {task} is not marked as released");
            assert_eq!(output.ref_count, ref_count.remove(task).unwrap_or(0), "{task}: users of the stored output");
            let is_needed = !output.is_released || output.ref_count > 0 || self.may_be_written(*task);
            assert!(is_needed, "{task} should have been freed");
        }
        for (task, missing) in &self.missing {
            assert!(!missing.is_acquired || !task.is_part(), "the part {task} is requested as a replica");
            assert_eq!(missing.ref_count, ref_count.remove(task).unwrap_or(0), "{task}: users of the missing input");
            self.check_missing(*task);
        }
        assert!(ref_count.is_empty(), "inputs that are neither stored nor missing: {ref_count:?}");
        assert!(self.withdrawn.is_empty(), "the dependents of {:?} were not rechecked", self.withdrawn);
        self.check_ready();
        self.check_threads();
        self.check_allocations();
        self.check_fetches();
        self.check_registered();
        self.stale_outputs.check();
    }

    fn check_assignments(&self, ref_count: &mut BTreeMap<TaskId, u32>) {
        for (task, assigned) in &self.assignments {
            for input in &assigned.inputs {
                *ref_count.entry(*input).or_default() += 1;
            }
            let absent_inputs = assigned.inputs.iter().filter(|input| !self.memory.contains_key(input)).count() as u32;
            let is_blocked = u32::from(self.stale.contains_key(task));
            match assigned.state {
                AssignedState::Waiting { missing } => {
                    assert!(missing > 0, "{task} is waiting without missing inputs");
                    assert_eq!(missing, absent_inputs + is_blocked, "{task} has a wrong count of missing inputs");
                    assert!(!self.memory.contains_key(task), "{task} is in memory but waits for its inputs");
                }
                AssignedState::Ready => {
                    assert_eq!(absent_inputs + is_blocked, 0, "{task} is ready without its inputs");
                    assert!(!self.memory.contains_key(task), "{task} is in memory but waits for a thread");
                }
                AssignedState::Executing => {
                    assert_eq!(absent_inputs, 0, "{task} runs without its inputs");
                    let running = self.running.get(task);
                    assert!(
                        running.is_some_and(|running| matches!(running.result_policy, ResultPolicy::Reported)),
                        "{task} is not running"
                    );
                }
            }
        }
    }

    fn check_missing(&self, task: TaskId) {
        let Some(missing) = self.missing.get(&task) else { return };
        match missing.state {
            FetchState::Blocked => {
                assert!(self.stale.contains_key(&task), "{task} is blocked without a stale operation")
            }
            FetchState::Fetch => {
                assert!(missing.is_wanted(), "{task} is to be fetched but not needed");
                assert!(!self.memory.contains_key(&task), "{task} is to be fetched but is in memory");
                let holders = || missing.untried.iter().filter_map(|holder| Some((holder, self.peers.get(holder)?)));
                let is_assigned = self.assignments.contains_key(&task);
                let is_looked_up = self.pending_lookups.contains(&task);
                assert!(
                    is_assigned || is_looked_up || holders().next().is_some(),
                    "{task} has no holder to fetch from"
                );
                for (holder, peer) in holders() {
                    let is_busy = self.batches.contains_key(holder);
                    assert!(is_busy || peer.fetch_priority.is_some(), "{task} could be requested from {holder:?}");
                    let has_capacity = self.fetches_len() < self.config.fetches_max && !self.status.is_paused();
                    assert!(is_busy || !has_capacity, "{task} could be fetched from {holder:?} now");
                }
            }
            FetchState::Deferred => {
                let mut reads = self.shuffle_reads.deferred().filter_map(|read| self.assignments.get(&read));
                assert!(reads.any(|read| read.inputs.contains(&task)), "{task} is deferred without a deferred read");
            }
            FetchState::Flight { from } => {
                let batch = self.batches.get(&from);
                assert!(
                    batch.is_some_and(|batch| !batch.is_stale && batch.tasks.iter().any(|entry| entry.0 == task)),
                    "{task} is in no fetch"
                );
            }
            FetchState::Lookup => {
                let lookup = self.lookups.get(&task);
                assert!(lookup.is_some_and(|lookup| !lookup.is_stale), "{task} is in no lookup");
            }
        }
    }

    /// Checks that every ready task that was not dispatched has a reason to wait, and will be reconsidered afterwards.
    fn check_ready(&self) {
        let mut constrained = BTreeSet::new();
        for (_, task, serial) in &self.constrained {
            let assigned = self.assignments.get(task).filter(|assigned| assigned.serial == *serial);
            if let Some(assigned) = assigned.filter(|assigned| assigned.state == AssignedState::Ready) {
                assert!(
                    !self.has_resources_for(&assigned.requirements) || self.find_devices(*task, assigned).is_none(),
                    "{task} is constrained although its resources are free"
                );
                constrained.insert(*task);
            }
        }
        let ready = self.assignments.iter().filter(|entry| entry.1.state == AssignedState::Ready);
        let ready = ready.filter(|entry| !constrained.contains(entry.0));
        let Some((task, first)) = ready.min_by_key(|entry| (entry.1.priority, *entry.0)) else { return };
        let is_queued = self.ready.iter().any(|entry| entry.1 == *task && entry.2 == first.serial);
        assert!(is_queued, "{task} is ready and in no list");
        // It may be the turn of another job.
        let next = self.ready.peek().and_then(|entry| self.assignments.get(&entry.1)).unwrap_or(first);
        let slots_max = match next.timeout_ms {
            0 => self.dispatch_budget.tasks_max(self.config.nthreads),
            _ => self.config.nthreads as usize,
        };
        let has_slot = self.occupied_slots() < slots_max && self.has_cores_for(next);
        assert!(!has_slot || self.status.is_paused(), "{task} is ready and a slot is free");
    }

    fn check_threads(&self) {
        let suspended = self.running.values().filter(|running| running.is_suspended).count();
        assert_eq!(suspended, self.suspended, "the slots are counted wrongly");
        let mut in_use: BTreeMap<String, Amount> = BTreeMap::new();
        for required in self.running.values().filter_map(|running| running.requirements.as_ref()) {
            for (name, amount) in required.used() {
                in_use.entry(name.clone()).or_default().0 += amount.0;
            }
        }
        assert_eq!(&in_use, self.resources_in_use.amounts(), "resources are counted wrongly");
        for (deadline, task) in &self.deadlines {
            let running = self.running.get(task);
            assert!(
                running.is_some_and(|it| it.deadline == Some(*deadline)),
                "{task} is not running, and has a deadline"
            );
        }
        for (task, running) in &self.running {
            match running.result_policy {
                ResultPolicy::Reported => {
                    assert!(self.assignments.contains_key(task), "{task} runs without an assignment")
                }
                ResultPolicy::Dropped { .. } => {
                    assert!(!self.assignments.contains_key(task), "{task} was cancelled but is still assigned")
                }
                ResultPolicy::Abandoned => {
                    assert!(self.stale.contains_key(task), "{task} is abandoned but is not counted as stale")
                }
            }
        }
    }

    fn check_fetches(&self) {
        assert!(self.fetches_len() <= self.config.fetches_max, "too many fetches");
        let has_capacity = self.fetches_len() < self.config.fetches_max && !self.status.is_paused();
        assert!(!has_capacity || self.pending_lookups.is_empty(), "{:?} could be looked up now", self.pending_lookups);
        for (priority, worker) in &self.fetchable_peers {
            assert_eq!(self.peers.get(worker).and_then(|peer| peer.fetch_priority), Some(*priority));
            assert!(!self.batches.contains_key(worker), "{worker:?} already has a fetch in flight");
        }
        let fetchable_count = self.peers.values().filter(|peer| peer.fetch_priority.is_some()).count();
        assert_eq!(fetchable_count, self.fetchable_peers.len(), "the fetchable peers are listed wrongly");
        let stale_batches = self.batches.values().filter(|batch| batch.is_stale).map(|batch| batch.tasks.len());
        let is_stale = |running: &&RunningTask| matches!(running.result_policy, ResultPolicy::Abandoned);
        let stale_runs = self.running.values().filter(is_stale).count();
        let stale_lookups = self.lookups.values().filter(|lookup| lookup.is_stale).count();
        let stale: u32 = self.stale.values().sum();
        let in_flight = stale_batches.sum::<usize>() + stale_runs + stale_lookups;
        assert_eq!(stale as usize, in_flight, "stale operations are counted wrongly");
    }

    /// Checks that only running tasks are left while there is no scheduler.
    fn check_registered(&self) {
        if self.is_registered {
            return;
        }
        let unstarted = self.assignments.iter().find(|entry| entry.1.state != AssignedState::Executing);
        assert!(unstarted.is_none(), "{unstarted:?} is assigned although the scheduler is lost");
        assert!(self.missing.is_empty(), "{:?} are missing although the scheduler is lost", self.missing);
        assert!(self.peers.is_empty() && self.own_id.is_none(), "worker ids are left from the lost scheduler");
        assert!(
            self.batches.values().all(|batch| batch.is_stale),
            "a fetch is not stale although the scheduler is lost"
        );
        assert!(
            self.lookups.values().all(|lookup| lookup.is_stale),
            "a lookup is not stale although the scheduler is lost"
        );
    }
}

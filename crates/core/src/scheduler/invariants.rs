//! Invariant checks, like Dask's `validate_state`. A violation is a scheduler bug, never the fault of a peer.

use std::collections::BTreeMap;

use crate::allocation::{DeviceRequest, GPU};
use crate::ids::{JobId, TaskId};
use crate::spec::Resources;

use super::Scheduler;
use super::classes::ClassId;
use super::cluster_state::ClusterState;
use super::devices::DeviceLoad;
use super::kinds::is_label;
use super::pool::{LoadLevel, PoolSlot, PoolWorker};
use super::record::{Job, NO_CLIENT, ProcessingPhase, QueueId, SchedulerTask, StateData};
use super::view::{StateCounts, TaskState};

/// Sums over all records, to be compared with the counts of queues and workers.
#[derive(Debug, Default)]
struct RecordTotals {
    roots: usize,
    unrunnable: usize,
    queued: BTreeMap<PoolSlot, usize>,
    processing: BTreeMap<PoolSlot, usize>,
    outputs: BTreeMap<PoolSlot, (usize, u64)>,
    occupancy_us: BTreeMap<PoolSlot, u64>,
    /// The numbers of sent-ahead tasks, suspended tasks and pending steal requests.
    phases: BTreeMap<PoolSlot, (usize, usize, usize)>,
    used: BTreeMap<PoolSlot, Resources>,
    classes: BTreeMap<ClassId, u64>,
    queued_in: BTreeMap<ClassId, usize>,
}

impl Scheduler {
    /// Panics if the scheduler's records contradict each other. The cost is a pass over all records.
    pub fn check_invariants(&self) {
        assert!(self.cluster.pending.is_empty(), "pending work is left after an event");
        assert!(self.cluster.placement.bytes_by_worker.iter().all(|bytes| *bytes == 0));
        let mut totals = RecordTotals::default();
        let persisted_jobs = self.persisted_outputs.jobs();
        for (id, job) in self.cluster.jobs.iter() {
            let has_client = self.clients.get(&job.client).is_some_and(|jobs| jobs.contains(&id));
            let may_lack_client =
                persisted_jobs.contains(&id) || job.fire_and_forget_tasks > 0 || self.recovery.is_restoring(id);
            assert!(has_client || job.client == NO_CLIENT && may_lack_client, "{id:?} has no client");
            self.check_job(id, job, &mut totals);
        }
        self.cluster.pool.check();
        self.cluster.check_workers(&totals);
        assert_eq!(self.cluster.roots.len(), totals.roots, "the roots' queue is counted wrongly");
        assert_eq!(self.cluster.unrunnable.len(), totals.unrunnable, "the unrunnable tasks are counted wrongly");
        assert_eq!(
            self.cluster.live,
            self.cluster.jobs.iter().map(|(_, job)| job.len() as u64).sum::<u64>(),
            "tasks are counted wrongly"
        );
        if totals.roots > 0 || !totals.queued.is_empty() {
            for (_, worker) in self.cluster.pool.iter() {
                assert!(
                    worker.load_level() >= LoadLevel::Medium,
                    "worker {:?} has free capacity while tasks are queued",
                    worker.id
                );
            }
        }
        self.cluster.check_classes(&totals);
        self.cluster.check_builds();
        self.cluster.check_failures();
        self.cluster.check_sets();
        self.transfers.check();
        self.check_replication();
        self.check_labels();
        self.check_fingerprints();
        for (task, to) in self.transfers.iter() {
            assert!(
                self.cluster.jobs.get(task).is_some_and(|record| record.state.is_memory()),
                "{task} is being transferred but is not in memory"
            );
            assert!(self.cluster.pool.get(to).is_some(), "{task} is copied to a worker that is gone");
        }
    }

    fn check_job(&self, id: JobId, job: &Job, totals: &mut RecordTotals) {
        let mut counts = StateCounts::default();
        let mut live = 0;
        // Each edge as its input, and whether the dependent needs it.
        let mut edges: Vec<(u32, bool)> = Vec::new();
        for (index, record) in job.iter() {
            live += 1;
            counts.add(record.state.view(), 1);
            self.check_record(TaskId::new(id, index), job, record, totals);
            for input in &record.inputs {
                assert!(*input < index && job.get(*input).is_some(), "task {index}: its input {input} is not known");
                edges.push((*input, record.needs_inputs()));
            }
        }
        assert_eq!(counts, job.counts, "the states are counted wrongly");
        assert_eq!(live, job.len());
        let fire_and_forget_count = job.iter().filter(|(_, record)| record.is_fire_and_forget).count();
        assert_eq!(
            fire_and_forget_count, job.fire_and_forget_tasks as usize,
            "the fire-and-forget tasks are counted wrongly"
        );
        let claimed_us: u64 = job.iter().map(|(_, record)| u64::from(record.state.claim_us())).sum();
        assert_eq!(claimed_us, job.usage.claimed_us, "the claims are counted wrongly");
        let is_competing = self.cluster.rules.uses_fair_share && counts.get(TaskState::Queued) > 0;
        assert!(
            !is_competing || self.cluster.competing_jobs.contains(id),
            "{id:?} has queued tasks but is not a competing job"
        );
        edges.sort_unstable();
        let mut edges = edges.into_iter().peekable();
        for (index, record) in job.iter() {
            let (mut dependents, mut waiters) = (0, 0);
            while let Some((_, is_pending)) = edges.next_if(|edge| edge.0 == index) {
                dependents += 1;
                waiters += u32::from(is_pending);
            }
            let listed = record.dependents.iter().filter(|dependent| job.get(**dependent).is_some()).count();
            assert_eq!(record.dependents_live, dependents, "task {index}: dependents");
            assert_eq!(listed, dependents as usize, "task {index}: list of dependents");
            assert_eq!(record.waiters, waiters, "task {index}: waiters");
        }
    }

    fn check_record(&self, task: TaskId, job: &Job, record: &SchedulerTask, totals: &mut RecordTotals) {
        assert!(record.is_needed() || record.dependents_live > 0, "{task} should have been forgotten");
        assert!(!is_label(record.kind) || job.labels.contains(&record.kind), "{task} has a label that its job lacks");
        if record.class != ClassId::ANY {
            *totals.classes.entry(record.class).or_default() += 1;
        }
        let missing_inputs = record
            .inputs
            .iter()
            .filter(|input| !job.get(**input).is_some_and(|record| record.state.is_memory()))
            .count() as u32;
        let is_placed = matches!(record.state, StateData::Queued { .. } | StateData::Processing { .. });
        assert!(!(record.is_set && is_placed), "{task} is a set, and is about to run");
        match &record.state {
            StateData::Memory { nbytes, holders } if record.is_set => {
                assert_eq!((missing_inputs, *nbytes, holders.len()), (0, 0, 0), "{task} is not a complete set");
                assert!(self.cluster.sets.nbytes(task).is_some(), "{task} is complete, and not an active set");
            }
            StateData::Released => assert!(!record.is_needed(), "{task} is needed and released"),
            StateData::AwaitingResend => {
                let client = self.recovery.client_of(task.job).unwrap_or(job.client);
                let can_resend = self.resending.clients.contains(&client) || self.recovery.is_restoring(task.job);
                assert!(can_resend && !record.is_computable(), "{task} waits for a client that does not send it");
            }
            StateData::Waiting { unfinished } => {
                assert!(*unfinished > 0, "{task} is ready and was not placed");
                assert_eq!(*unfinished, missing_inputs, "{task} has a wrong count of missing inputs");
            }
            StateData::Queued { queue_id } => {
                assert_eq!(missing_inputs, 0, "{task} is queued without its inputs");
                let is_in_class = matches!(queue_id, QueueId::Class(_));
                assert!(is_in_class || self.cluster.runs_anywhere(record.class), "{task} is queued for all workers");
                let queue = match queue_id {
                    QueueId::Roots => {
                        totals.roots += 1;
                        Some(&self.cluster.roots)
                    }
                    QueueId::Worker(slot) => {
                        *totals.queued.entry(*slot).or_default() += 1;
                        self.cluster.pool.get(*slot).map(|worker| &worker.queue)
                    }
                    QueueId::Class(class) => {
                        assert_eq!(*class, record.class, "{task} is queued with another class");
                        *totals.queued_in.entry(*class).or_default() += 1;
                        self.cluster.classes.get(*class).map(|class| &class.queue)
                    }
                };
                // The check would take quadratic time if it searched long queues.
                if let Some(queue) = queue.filter(|queue| queue.len() < 50) {
                    assert!(queue.contains(record.priority, task), "{task} is not in its queue");
                }
            }
            StateData::NoWorker => {
                assert_eq!(missing_inputs, 0, "{task} is in no-worker without its inputs");
                let eligible = self
                    .cluster
                    .classes
                    .get(record.class)
                    .map_or(self.cluster.pool.len(), |class| class.eligible().len());
                assert_eq!(eligible, 0, "{task} is in no-worker although a worker is eligible");
                totals.unrunnable += 1;
            }
            StateData::Processing { worker, position, expected_us, phase, .. } => {
                let class = self.cluster.classes.get(record.class).filter(|it| it.requirements.are_only_capabilities());
                // A task stays where it is when its worker retires, or when one of its client's build joins.
                let class = class.filter(|class| class.needs.client.is_empty());
                assert!(class.is_none_or(|class| class.is_eligible(*worker)), "{task} is on an ineligible worker");
                self.cluster.check_phase(task, job, record, *worker, *phase, missing_inputs, totals);
                let listed_task =
                    self.cluster.pool.get(*worker).and_then(|worker| worker.processing.get(*position as usize));
                assert_eq!(listed_task, Some(&task), "{task} is not at its position in its worker's list");
                *totals.processing.entry(*worker).or_default() += 1;
                *totals.occupancy_us.entry(*worker).or_default() += u64::from(*expected_us);
                if let Some(class) = self.cluster.classes.get(record.class) {
                    let used = totals.used.entry(*worker).or_default();
                    for (name, needed) in class.requirements.used() {
                        used.entry(name.clone()).or_default().0 += needed.0;
                    }
                }
            }
            StateData::Memory { nbytes, holders } => {
                assert!(record.is_needed(), "{task} is in memory but not needed");
                assert!(!holders.is_empty(), "{task} has no holder");
                self.check_replicas_of(task, record);
                for (position, slot) in holders.iter().enumerate() {
                    assert!(!holders[..position].contains(slot), "{task} names a holder twice");
                    let outputs = totals.outputs.entry(*slot).or_default();
                    outputs.0 += 1;
                    outputs.1 = outputs.1.saturating_add(*nbytes);
                }
            }
            StateData::Erred { .. } => {
                assert_eq!(record.waiters, 0, "{task} has failed and is waited for");
            }
        }
        assert!(
            !record.is_fire_and_forget || record.state.is_pending(),
            "{task} has completed but is still marked fire-and-forget"
        );
        assert!(
            !record.announced || (record.wanted && record.state.is_memory()),
            "{task} is announced but is not wanted or not in memory"
        );
        assert!(
            record.is_computable() || !record.state.is_pending() || matches!(record.state, StateData::AwaitingResend)
        );
    }
}

impl ClusterState {
    fn check_classes(&self, totals: &RecordTotals) {
        self.classes.check(&totals.classes);
        for (id, class) in self.classes.iter() {
            assert_eq!(class.queue.len(), totals.queued_in.get(&id).copied().unwrap_or(0), "{id:?}: queue");
            if class.queue.is_empty() {
                continue;
            }
            assert!(!class.eligible().is_empty(), "{id:?} has a queue and no workers");
            for worker in class.eligible().iter().filter_map(|slot| self.pool.get(*slot)) {
                let has_free_resources = worker.has_free_resources(&class.requirements.resources);
                assert!(
                    worker.load_level() == LoadLevel::Full || !has_free_resources,
                    "worker {:?} could run a queued task of {id:?}",
                    worker.id
                );
            }
        }
    }

    fn check_phase(
        &self,
        task: TaskId,
        job: &Job,
        record: &SchedulerTask,
        slot: PoolSlot,
        phase: ProcessingPhase,
        missing_inputs: u32,
        totals: &mut RecordTotals,
    ) {
        let phases = totals.phases.entry(slot).or_default();
        match phase {
            ProcessingPhase::Ahead { unfinished } => {
                phases.0 += 1;
                assert_eq!(missing_inputs, unfinished, "{task} was sent ahead with a wrong count of missing inputs");
                for input in &record.inputs {
                    let is_available = match job.get(*input).map(|record| &record.state) {
                        Some(StateData::Memory { .. }) => true,
                        Some(StateData::Processing { worker, .. }) => *worker == slot,
                        _ => false,
                    };
                    assert!(is_available, "{task} was sent ahead of {input}, which is not computed there");
                }
            }
            ProcessingPhase::Suspended => phases.1 += 1,
            ProcessingPhase::StealRequested { .. } => phases.2 += 1,
            ProcessingPhase::Sent | ProcessingPhase::Started => {}
        }
        if !matches!(phase, ProcessingPhase::Ahead { .. }) {
            assert_eq!(missing_inputs, self.incomplete_sets(task), "{task} is processed without its inputs");
        }
    }

    fn check_allocations(&self, worker: &PoolWorker) {
        let (mut extra_slots, mut devices) = (0, DeviceLoad::new(&worker.info.resources));
        for task in &worker.processing {
            let Some(class) = self.jobs.get(*task).and_then(|record| self.classes.get(record.class)) else { continue };
            let is_suspended = self.phase_of(*task) == Some(ProcessingPhase::Suspended);
            extra_slots += if is_suspended { 0 } else { worker.slots_of(&class.requirements) - 1 };
            if let Some((load, request)) = devices.as_mut().zip(DeviceRequest::of(&class.requirements.resources)) {
                load.add(request, is_suspended);
            }
        }
        assert_eq!((worker.extra_slots, &worker.devices), (extra_slots, &devices), "{:?}: allocations", worker.id);
    }

    fn check_workers(&self, totals: &RecordTotals) {
        for (slot, worker) in self.pool.iter() {
            let id = worker.id;
            assert_eq!(worker.queue.len(), totals.queued.get(&slot).copied().unwrap_or(0), "{id:?}: queue");
            assert_eq!(
                worker.processing.len(),
                totals.processing.get(&slot).copied().unwrap_or(0),
                "{id:?}: processing"
            );
            assert_eq!(worker.occupancy_us, totals.occupancy_us.get(&slot).copied().unwrap_or(0), "{id:?}: occupancy");
            assert_eq!(worker.phases(), totals.phases.get(&slot).copied().unwrap_or_default(), "{id:?}: phases");
            assert_eq!(*worker.used(), totals.used.get(&slot).cloned().unwrap_or_default(), "{id:?}: resources");
            self.check_allocations(worker);
            let is_limited = |name: &str| !self.pins.may_overcommit && (worker.devices.is_none() || name != GPU);
            for (name, used) in worker.used().iter().filter(|(name, _)| is_limited(name)) {
                assert!(worker.info.resources.get(name).is_some_and(|total| total >= used), "{id:?}: too much {name}");
            }
            let (outputs, nbytes) = totals.outputs.get(&slot).copied().unwrap_or_default();
            assert_eq!(worker.output_count, outputs, "{id:?}: outputs");
            assert_eq!(self.has_what(id).len(), outputs, "{id:?}: list of outputs");
            if nbytes < u64::MAX {
                assert_eq!(worker.nbytes, nbytes, "{id:?}: bytes");
            }
        }
        for slot in totals.outputs.keys().chain(totals.queued.keys()).chain(totals.processing.keys()) {
            assert!(self.pool.get(*slot).is_some(), "a record names a worker that is gone");
        }
    }
}

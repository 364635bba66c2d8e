//! Runs a user's tasks with the code of the client that submitted them.
//!
//! A task *calls user code* if its function, or a [callee](crate::protocol::callees_of) in its payload, is in the
//! [`BuildInfo`] of its job's client. Two rules apply to such a task, through its [class](super::classes):
//!
//! - It never runs on a worker that has another body for one of those functions. If no other worker is left, the task
//!   is [refused](super::edited_tasks).
//! - It is *confined* to the workers of the client's build while one of them meets its requirements and is not
//!   retiring. That covers changes of helper functions, which no body shows.
//!
//! Tasks get such a class only while the rules exclude some worker, so a cluster with one build pays nothing for them.
//! Clients and workers of protocol 15 announce no build. Neither do the jobs of the ledger, nor older recordings.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ids::{ClientId, JobId, KindId, TaskId};
use crate::protocol::{BuildId, BuildInfo, callees_of};

use super::Scheduler;
use super::builds::{Build, BuildNeeds};
use super::cluster_state::ClusterState;
use super::pool::{PoolSlot, PoolWorker};

/// The distinct builds of the connected workers.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PoolBuilds {
    announced: BTreeMap<BuildId, Arc<BuildInfo>>,
    /// True if some worker has announced no build.
    has_unannounced: bool,
}

impl PoolBuilds {
    fn count(&self) -> usize {
        self.announced.len() + usize::from(self.has_unannounced)
    }

    /// The description that the workers of this build already share, or else the given one.
    pub(super) fn intern(&self, info: Arc<BuildInfo>) -> Arc<BuildInfo> {
        self.announced.get(&info.id).filter(|known| **known == info).cloned().unwrap_or(info)
    }
}

/// The build of a job's client.
#[derive(Debug)]
pub(super) struct JobBuild {
    info: Arc<BuildInfo>,
    differences: PoolDifferences,
}

/// How the connected workers differ from a client. By default, any of them may run the client's tasks.
#[derive(Debug, Default, PartialEq, Eq)]
struct PoolDifferences {
    /// True if some workers have the client's build, and others do not.
    is_mixed: bool,
    /// The functions for which some worker has another body, each with the hash of the client's body.
    edited: BTreeMap<KindId, u64>,
}

impl PoolDifferences {
    fn between(client: &BuildInfo, pool: &PoolBuilds) -> PoolDifferences {
        let mut edited = BTreeMap::new();
        for other in pool.announced.values().filter(|other| other.id != client.id) {
            for (&function, &hash) in &client.functions {
                if let Some(hash) = hash.filter(|hash| other.has_other_body(function, *hash)) {
                    edited.insert(function, hash);
                }
            }
        }
        PoolDifferences { is_mixed: pool.count() > 1 && pool.announced.contains_key(&client.id), edited }
    }
}

impl JobBuild {
    /// False if any connected worker may run any of the job's tasks.
    #[inline]
    pub(super) fn excludes_workers(&self) -> bool {
        self.differences.is_mixed || !self.differences.edited.is_empty()
    }

    /// What a task with this function and payload needs of a worker.
    pub(super) fn needs_of(&self, function: KindId, payload: &[u8]) -> ClientNeeds {
        let mut needs = ClientNeeds::default();
        let PoolDifferences { is_mixed, edited } = &self.differences;
        let called = std::iter::once(function).chain(callees_of(payload));
        for function in called.filter(|function| self.info.functions.contains_key(function)) {
            needs.build = is_mixed.then_some(self.info.id);
            needs.bodies.extend(edited.get(&function).map(|hash| (function, *hash)));
        }
        needs
    }
}

/// What a task needs of a worker, in order to run its client's code. By default, any worker will do.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientNeeds {
    /// The client's build, to which the task is confined if possible.
    pub(super) build: Option<BuildId>,
    /// The hashes of the client's bodies, for those of the task's functions that some worker has edited.
    pub(super) bodies: BTreeMap<KindId, u64>,
}

impl ClientNeeds {
    pub(super) fn is_empty(&self) -> bool {
        self.build.is_none() && self.bodies.is_empty()
    }

    /// True if this is the build to which the task is confined if possible.
    pub(super) fn prefers(&self, build: &Build) -> bool {
        build.info.as_ref().is_some_and(|info| Some(info.id) == self.build)
    }

    /// A function of the task for which this build has another body.
    pub(super) fn edited_in(&self, build: &Build) -> Option<KindId> {
        let info = build.info.as_ref()?;
        let edited = self.bodies.iter().find(|(function, hash)| info.has_other_body(**function, **hash));
        edited.map(|(function, _)| *function)
    }

    /// True if the worker has the task's bodies. A retiring worker starts no task, so it does not count. Otherwise the
    /// task would wait for that worker, whose running tasks may in turn wait for this one.
    pub(super) fn admits(&self, worker: &PoolWorker) -> bool {
        self.bodies.is_empty() || (!worker.is_retiring && self.edited_in(&worker.build).is_none())
    }
}

impl Scheduler {
    /// Gives a job that a client has opened or resumed the build of that client.
    pub(super) fn assign_client_build(&mut self, client: ClientId, job: JobId) {
        let Some(info) = self.client_builds.get(&client) else { return };
        let Some(job) = self.cluster.jobs.job_mut(job).filter(|job| job.build.is_none()) else { return };
        let differences = PoolDifferences::between(info, &self.cluster.pool_builds);
        job.build = Some(Box::new(JobBuild { info: Arc::clone(info), differences }));
    }
}

impl ClusterState {
    /// Applies the rules to the known tasks again. Call this after a worker has joined or left.
    pub(super) fn review_builds(&mut self) {
        let mut builds = PoolBuilds::default();
        for (_, worker) in self.pool.iter() {
            match &worker.build.info {
                Some(info) => drop(builds.announced.entry(info.id).or_insert_with(|| Arc::clone(info))),
                None => builds.has_unannounced = true,
            }
        }
        if builds != self.pool_builds {
            if builds.count() > 1 {
                self.build_changes.note_difference(self.now);
            }
            self.pool_builds = builds;
            self.refusals.postpone(self.now);
            for job in self.jobs.iter().map(|(id, _)| id).collect::<Vec<JobId>>() {
                self.review_job_build(job);
            }
        }
        self.relist_workers();
    }

    /// Begins or aborts the retirement of a worker.
    pub(super) fn set_retiring(&mut self, slot: PoolSlot, is_retiring: bool) {
        let changed_worker = self.pool.get(slot).filter(|worker| worker.is_retiring != is_retiring);
        let changed_build = changed_worker.map(|worker| Arc::clone(&worker.build));
        self.pool.set_retiring(slot, is_retiring);
        let Some(build) = changed_build else { return };
        if is_retiring {
            self.note_departure(&build);
        }
        self.relist_workers();
    }

    /// Compares a job's build with those of the workers, and moves its tasks to other classes if the outcome is new.
    fn review_job_build(&mut self, id: JobId) {
        let Some(build) = self.jobs.job_mut(id).and_then(|job| job.build.as_mut()) else { return };
        let differences = PoolDifferences::between(&build.info, &self.pool_builds);
        if differences == build.differences {
            return;
        }
        build.differences = differences;
        let Some((job, build)) = self.jobs.job(id).and_then(|job| Some((job, job.build.as_ref()?))) else { return };
        let mut affected = Vec::new();
        for (index, record) in job.iter() {
            let client = build.needs_of(self.kinds.id(record.kind), &record.payload);
            let needs = self.needs_of(record);
            if client != needs.client {
                affected.push((TaskId::new(id, index), BuildNeeds { client, ..needs }));
            }
        }
        if affected.is_empty() {
            return;
        }
        for (task, needs) in affected {
            self.change_needs(task, needs);
        }
        self.retry_unrunnable();
    }

    /// Updates the eligible workers of the classes that follow these rules, and places the affected tasks again.
    fn relist_workers(&mut self) {
        let changed = self.classes.relist_workers(&self.pool);
        if changed.is_empty() {
            return;
        }
        for class in changed {
            self.requeue_class(class);
        }
        self.drain_shared_queues();
        self.retry_unrunnable();
    }
}

//! Keeps the dependents of an output with parts consistent when its task gives another output the next time.
//!
//! Each dependent reads only its own part, so rows would be lost or doubled if some read the old output and others the
//! new one. Every execution therefore reports a fingerprint before its completion. If that differs from the recorded
//! one:
//!
//! | the execution | the task is exposed | effect |
//! |---|---|---|
//! | is the current attempt | no | The task and all its transitive dependents are [repeated](super::repetition). |
//! | is the current attempt | yes | The task fails. Finished dependents keep their outputs. |
//! | was cancelled, or its worker was away | either | Its output is discarded, and running dependents restart. |
//!
//! A task is *exposed* if a result that depends on it has left the scheduler's control: the program has received it, it
//! is kept under a name, or it was released without any dependent, and so may have been computed for its side effect.
//! If the client does not report what it receives, every result that it wanted counts.
//!
//! The client keeps the versions for the next scheduler, and workers report the fingerprints of the outputs that they
//! hold. If neither knows the fingerprint of an output that was used, the output is *unverified*: its recomputation
//! counts as a change if the dependents can be repeated, and otherwise causes a warning.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::fixed::FixedSet;
use crate::ids::{Attempt, ClientId, JobId, TaskId};
use crate::protocol::{
    ClientReply, OutputFingerprint, OutputVersion, Outputs, StaleAttempts, VersionReport, VersionUpdate,
};

use super::Scheduler;
use super::pool::PoolSlot;
use super::record::{SchedulerTask, StateData};

/// The maximum number of unknown tasks whose fingerprints are kept until their clients return.
const ORPHANS_MAX: usize = 1_000_000;

/// The fingerprints of all jobs. A job without any has no entry, and its tasks cost nothing here.
#[derive(Debug, Default)]
pub(super) struct FingerprintTable {
    pub(super) jobs: BTreeMap<JobId, JobFingerprints>,
    /// The reports about tasks that a client may still restore.
    orphans: BTreeMap<TaskId, SmallVec<OutputFingerprint, 1>>,
}

/// The entries of one job, by task index. All but `restored` are of known tasks.
#[derive(Debug, Default)]
pub(super) struct JobFingerprints {
    pub(super) versions: BTreeMap<u32, OutputVersion>,
    /// The number of times that a task's change has caused work to be repeated.
    pub(super) repetitions: BTreeMap<u32, u32>,
    pub(super) stale: BTreeMap<u32, StaleAttempts>,
    /// The exposed tasks. It contains the inputs of each of its tasks.
    pub(super) exposed: FixedSet<u32>,
    pub(super) unverified: FixedSet<u32>,
    /// True if the client reports the values that it receives.
    pub(super) has_receipts: bool,
    /// The client's versions, until the job is restored.
    restored: Vec<(u32, OutputVersion, bool)>,
}

impl FingerprintTable {
    /// True if this attempt's execution and output must not be used.
    pub(super) fn is_stale(&self, task: TaskId, attempt: Attempt) -> bool {
        self.jobs.get(&task.job).and_then(|job| job.stale.get(&task.index)).is_some_and(|stale| stale.contains(attempt))
    }

    fn fingerprint_of(&self, task: TaskId) -> Option<u64> {
        self.jobs.get(&task.job)?.versions.get(&task.index)?.fingerprint
    }

    pub(super) fn job_mut(&mut self, job: JobId) -> &mut JobFingerprints {
        self.jobs.entry(job).or_default()
    }
}

impl Scheduler {
    pub(super) fn on_fingerprint(&mut self, slot: PoolSlot, output: OutputFingerprint, effects: &mut Outputs) {
        let OutputFingerprint { task, attempt, fingerprint } = output;
        let Some(record) = self.cluster.jobs.get(task) else {
            if self.may_be_claimed(task) && self.fingerprints.orphans.len() < ORPHANS_MAX {
                let reports = self.fingerprints.orphans.entry(task).or_default();
                reports.retain(|report| report.attempt != attempt);
                reports.push(output);
            }
            return;
        };
        if !record.is_computable() || self.fingerprints.is_stale(task, attempt) {
            return;
        }
        let is_recomputed = !record.state.is_memory();
        let is_unverified = self.fingerprints.job_mut(task.job).unverified.remove(&task.index) && is_recomputed;
        match self.fingerprints.fingerprint_of(task) {
            Some(recorded) if recorded == fingerprint => {}
            Some(_) if self.cluster.is_current(slot, task, attempt) => self.repeat_or_fail(task, effects),
            Some(_) => self.discard_other_attempts(task, effects),
            None if is_unverified && self.repeat_unverified(task, effects) => {}
            None => self.record_fingerprint(task, fingerprint, effects),
        }
    }

    fn record_fingerprint(&mut self, task: TaskId, fingerprint: u64, effects: &mut Outputs) {
        let version = self.fingerprints.job_mut(task.job).versions.entry(task.index).or_default();
        version.fingerprint = Some(fingerprint);
        let update = VersionUpdate::Recorded { task, version: *version };
        self.send_version_update(task.job, update, effects);
    }

    pub(super) fn send_version_update(&self, job: JobId, update: VersionUpdate, effects: &mut Outputs) {
        if let Some(job) = self.cluster.jobs.job(job) {
            effects.send_to_client(job.client, ClientReply::Version(update));
        }
    }

    pub(super) fn on_version_report(
        &mut self,
        client: ClientId,
        job: JobId,
        report: VersionReport,
        effects: &mut Outputs,
    ) {
        let is_restoring = self.recovery.client_of(job) == Some(client);
        let has_entry = self.cluster.is_owned_by(client, job) && self.fingerprints.jobs.contains_key(&job);
        match report {
            _ if !is_restoring && !has_entry => {}
            VersionReport::Known(versions) => {
                let entry = self.fingerprints.job_mut(job);
                entry.has_receipts = true;
                if is_restoring && entry.restored.len() < ORPHANS_MAX {
                    entry.restored.extend(versions);
                }
            }
            VersionReport::Received(indices) => self.expose(job, indices),
            VersionReport::Conflict(index) => self.fail_with_dependents(TaskId::new(job, index), effects),
        }
    }

    /// Marks tasks and their transitive inputs as exposed.
    fn expose(&mut self, job_id: JobId, mut stack: Vec<u32>) {
        let (Some(job), Some(entry)) = (self.cluster.jobs.job(job_id), self.fingerprints.jobs.get_mut(&job_id)) else {
            return;
        };
        while let Some(index) = stack.pop() {
            if let Some(record) = job.get(index).filter(|_| entry.exposed.insert(index)) {
                stack.extend(record.inputs.iter().filter(|input| !entry.exposed.contains(input)));
            }
        }
    }

    /// Removes the entries of a task that is about to be forgotten.
    pub(super) fn forget_fingerprint(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(entry) = self.fingerprints.jobs.get(&task.job) else { return };
        let Some(record) = self.cluster.jobs.get(task) else { return };
        if record.state.is_memory() && !record.is_set && (record.dependents.is_empty() || !entry.has_receipts) {
            self.expose(task.job, vec![task.index]);
        }
        let entry = self.fingerprints.job_mut(task.job);
        entry.repetitions.remove(&task.index);
        entry.stale.remove(&task.index);
        entry.exposed.remove(&task.index);
        entry.unverified.remove(&task.index);
        let had_version = entry.versions.remove(&task.index).is_some();
        if entry.versions.is_empty() && entry.unverified.is_empty() && entry.restored.is_empty() {
            self.fingerprints.jobs.remove(&task.job);
        }
        if had_version {
            self.send_version_update(task.job, VersionUpdate::Forgotten { task }, effects);
        }
    }

    pub(super) fn drop_expired_fingerprints(&mut self) {
        if !self.is_in_grace_period() && self.recovery.is_idle() {
            self.fingerprints.orphans.clear();
        }
    }

    /// Compares the work that a restored job has adopted with the versions of its client and the reports of workers.
    /// The messages to clients from position `first_message` on announce that work.
    pub(super) fn restore_fingerprints(&mut self, job_id: JobId, first_message: usize, effects: &mut Outputs) {
        let restored = self.fingerprints.jobs.get_mut(&job_id).map(|entry| std::mem::take(&mut entry.restored));
        let (known, unknown): (Vec<_>, Vec<_>) = (restored.unwrap_or_default().into_iter())
            .partition(|(index, ..)| self.cluster.jobs.get(TaskId::new(job_id, *index)).is_some());
        if self.recovery.is_restoring(job_id) {
            self.fingerprints.jobs.entry(job_id).and_modify(|entry| entry.restored = unknown);
        } else {
            for (index, ..) in unknown {
                self.send_version_update(
                    job_id,
                    VersionUpdate::Forgotten { task: TaskId::new(job_id, index) },
                    effects,
                );
            }
        }
        for (index, version, is_exposed) in known {
            self.restore_version(TaskId::new(job_id, index), version, is_exposed, effects);
        }
        self.restore_stale_attempts(job_id, effects);
        let of_job = TaskId::new(job_id, 0)..=TaskId::new(job_id, u32::MAX);
        let jobs = &self.cluster.jobs;
        let reports = self.fingerprints.orphans.extract_if(of_job, |task, _| jobs.get(*task).is_some());
        for output in reports.flat_map(|(_, reports)| reports).collect::<Vec<_>>() {
            self.restore_report(output, effects);
        }
        self.mark_unverified(job_id);
        // The client has to know the versions before it hands a result to the program.
        let announcements = effects.to_clients.split_off(first_message);
        for (index, version) in self.fingerprints.jobs.get(&job_id).into_iter().flat_map(|entry| &entry.versions) {
            let update = VersionUpdate::Recorded { task: TaskId::new(job_id, *index), version: *version };
            self.send_version_update(job_id, update, effects);
        }
        effects.to_clients.extend(announcements);
    }

    fn restore_version(&mut self, task: TaskId, version: OutputVersion, is_exposed: bool, effects: &mut Outputs) {
        // No scheduler has issued such an attempt.
        if version.repeated_through > self.cluster.attempts.after {
            return;
        }
        let is_exposed = is_exposed && version.fingerprint.is_some();
        let recorded = self.fingerprints.job_mut(task.job).versions.entry(task.index).or_insert(version);
        // The tasks of the ledger may have been restored earlier, and only the client knows of their repetitions.
        recorded.repeated_through = recorded.repeated_through.max(version.repeated_through);
        let recorded = *recorded;
        if is_exposed {
            self.expose(task.job, vec![task.index]);
            if recorded != version {
                self.fail_with_dependents(task, effects);
            }
        }
    }

    fn restore_report(&mut self, output: OutputFingerprint, effects: &mut Outputs) {
        let OutputFingerprint { task, attempt, fingerprint } = output;
        match self.fingerprints.fingerprint_of(task) {
            _ if self.fingerprints.is_stale(task, attempt) => {}
            None => self.record_fingerprint(task, fingerprint, effects),
            Some(recorded) if recorded == fingerprint => {}
            // The adopted dependents may have read either output.
            Some(_) => self.repeat_or_fail_with_dependents(task, effects),
        }
    }

    /// Marks the outputs of which adopted work has read a part, and whose fingerprints nobody knows.
    fn mark_unverified(&mut self, job_id: JobId) {
        let Some(job) = self.cluster.jobs.job(job_id) else { return };
        if !job.iter().any(|(_, record)| record.part.is_some()) {
            return;
        }
        let (mut used, mut used_in_part) = (FixedSet::default(), FixedSet::default());
        for (index, record) in job.iter().collect::<Vec<_>>().into_iter().rev() {
            if has_work(record) || used.contains(&index) {
                used.extend(record.inputs.iter().copied());
                // All members of a set are read in part.
                let first_part_input = record.part.map_or(usize::MAX, |part| part.from as usize);
                let first_part_input = if record.is_set { 0 } else { first_part_input };
                used_in_part.extend(record.inputs.iter().skip(first_part_input).copied());
            }
        }
        used_in_part.retain(|index| job.get(*index).is_some_and(|record| !record.is_set));
        used_in_part.retain(|index| self.fingerprints.fingerprint_of(TaskId::new(job_id, *index)).is_none());
        if !used_in_part.is_empty() {
            self.fingerprints.job_mut(job_id).unverified.extend(used_in_part);
        }
    }

    pub(super) fn check_fingerprints(&self) {
        for (id, entry) in &self.fingerprints.jobs {
            let job = self.cluster.jobs.job(*id);
            assert!(job.is_some(), "{id:?} is closed, and has fingerprints");
            let record_of = |index: &u32| job.and_then(|job| job.get(*index));
            let indices = entry.versions.keys().chain(entry.repetitions.keys()).chain(entry.stale.keys());
            for index in indices.chain(&entry.exposed).chain(&entry.unverified) {
                assert!(
                    record_of(index).is_some(),
                    "task {index} is forgotten, and has an entry among the fingerprints"
                );
            }
            // Only a faulty worker reports attempts so high that the next one wraps around.
            for (index, stale) in entry.stale.iter().filter(|_| self.cluster.attempts.after < Attempt(u32::MAX / 2)) {
                let attempt = record_of(index).filter(|record| has_work(record)).map(|record| record.attempt);
                assert!(!attempt.is_some_and(|attempt| stale.contains(attempt)), "task {index} has a stale attempt");
            }
        }
    }
}

/// True if a worker computes or holds the task's output.
pub(super) fn has_work(record: &SchedulerTask) -> bool {
    !record.is_set && matches!(record.state, StateData::Processing { .. } | StateData::Memory { .. })
}

//! The messages by which a cluster notices that an output with parts differs when it is recomputed, and the client's
//! side of that protocol. `scheduler/fingerprints.rs` has the rules.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::failure::TaskFailure;
use crate::ids::{Attempt, TaskId};

/// The fingerprint of the output that one execution has produced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputFingerprint {
    /// The task.
    pub task: TaskId,
    /// The attempt.
    pub attempt: Attempt,
    /// Equal for outputs whose parts may be combined.
    pub fingerprint: u64,
}

/// The executions and copies of a task's output that must not be used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleAttempts {
    /// The last stale attempt. All earlier ones are stale too.
    pub through: Attempt,
    /// An earlier attempt that stays valid.
    pub except: Option<Attempt>,
}

impl StaleAttempts {
    /// True if this attempt is stale.
    pub fn contains(self, attempt: Attempt) -> bool {
        attempt <= self.through && Some(attempt) != self.except
    }
}

/// The valid version of an output with parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputVersion {
    /// `None` from a repetition until the task has run again.
    pub fingerprint: Option<u64>,
    /// The last attempt, of the task and of its dependents, before they were repeated; 0 if they never were.
    pub repeated_through: Attempt,
}

/// A message from the scheduler to the client of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum VersionUpdate {
    /// The client keeps this version for the next scheduler. Sent before any dependent finishes.
    Recorded { task: TaskId, version: OutputVersion },
    /// The task will not run again.
    Forgotten { task: TaskId },
    /// The wanted tasks with the indices `dependents` are repeated, because the output of `failure.task` has changed.
    /// If the program has received one of them, the client gives them all this failure instead.
    Repeating { failure: Box<TaskFailure>, dependents: Vec<u32> },
}

/// A message from a client to the scheduler, about the tasks of its job with these indices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionReport {
    /// The versions that the client knows, each with a flag that is true if the program may have received a dependent.
    /// Sent before the job is restored, and without versions to announce that the client reports what it receives.
    Known(Vec<(u32, OutputVersion, bool)>),
    /// The program has received the values of these tasks. Sent before they are released.
    Received(Vec<u32>),
    /// The answer to [`VersionUpdate::Repeating`] if it came too late. The changed task and its dependents fail.
    Conflict(u32),
}

#[derive(Debug)]
struct KnownVersion {
    version: OutputVersion,
    /// The number of receipts when the client learned of this version.
    receipts_before: u64,
    /// True if the scheduler has replaced this version too late. It is then kept.
    has_conflict: bool,
}

/// A client's record of its job's versions, and of the values that the program has received. It records nothing while
/// the job has no output with a fingerprint.
#[derive(Debug, Default)]
pub struct VersionLog {
    versions: BTreeMap<u32, KnownVersion>,
    /// A bit for each task index.
    received: Vec<u64>,
    receipts: u64,
    generation: u64,
}

impl VersionLog {
    /// True if no output of the job has a fingerprint.
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// A number that changes whenever outputs may have become stale. A value that was fetched under an earlier number
    /// must be fetched again.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Handles [`VersionUpdate::Recorded`], and returns the answer.
    pub fn record(&mut self, index: u32, version: OutputVersion) -> Option<VersionReport> {
        let is_first = self.is_empty();
        if self.versions.get(&index).is_none_or(|known| known.version != version && !known.has_conflict) {
            self.versions.insert(index, KnownVersion { version, receipts_before: self.receipts, has_conflict: false });
        }
        is_first.then(|| VersionReport::Known(Vec::new()))
    }

    /// Handles [`VersionUpdate::Forgotten`].
    pub fn forget(&mut self, index: u32) {
        self.versions.remove(&index);
    }

    /// Handles [`VersionUpdate::Repeating`], and returns the answer if there is a conflict.
    pub fn repeat(&mut self, index: u32, dependents: &[u32]) -> Option<VersionReport> {
        self.generation += 1;
        let had_conflict = self.versions.get(&index).is_some_and(|known| known.has_conflict);
        if !had_conflict && !dependents.iter().any(|dependent| self.is_received(*dependent)) {
            return None;
        }
        self.versions.entry(index).and_modify(|known| known.has_conflict = true);
        Some(VersionReport::Conflict(index))
    }

    /// Records that the program receives a task's value. Returns true if the scheduler has to be told.
    pub fn receive(&mut self, index: u32) -> bool {
        if self.is_empty() || self.is_received(index) {
            return false;
        }
        let word = index as usize / 64;
        self.received.resize(self.received.len().max(word + 1), 0);
        self.received[word] |= 1 << (index % 64);
        self.receipts += 1;
        true
    }

    /// True if [`VersionLog::receive`] has recorded this task.
    pub fn is_received(&self, index: u32) -> bool {
        self.received.get(index as usize / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
    }

    /// The messages for a new link. Reports may have been lost with the old one, and the client does not know the graph,
    /// so any value that was received after a version was recorded counts as its dependent.
    pub fn resume(&mut self) -> Vec<VersionReport> {
        const VERSIONS_MAX: usize = 16 * 1024;
        self.generation += 1;
        let versions: Vec<_> = (self.versions.iter())
            .map(|(index, known)| (*index, known.version, self.receipts > known.receipts_before))
            .collect();
        versions.chunks(VERSIONS_MAX).map(|versions| VersionReport::Known(versions.to_vec())).collect()
    }
}

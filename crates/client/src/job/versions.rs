//! Keeps the program from receiving results of two versions of an output with parts.
//!
//! Every value passes [`JobState::receive`] on its way to the program. The scheduler repeats the dependents of a changed
//! output only if none of them has been received.

use starling_core::ids::{JobId, TaskId};
use starling_core::protocol::{ClientMessage, VersionReport, VersionUpdate};
use starling_core::wire::ResultAt;
use starling_runtime::task::ClientError;

use super::writer::Queued;
use super::{FIRST_UNSENT_INDEX, IDS_MAX, JobClient, JobState};

impl JobClient {
    /// The number to read before fetching values, for [`JobClient::receive_all`].
    pub(crate) fn generation(&self) -> u64 {
        self.lock().versions.generation()
    }

    /// Records that the program receives these values. Returns false if they may be stale, and have to be fetched again.
    pub(crate) fn receive_all(&self, generation: u64, tasks: impl IntoIterator<Item = TaskId>) -> bool {
        let mut state = self.lock();
        let is_current = state.versions.generation() == generation;
        if is_current && !state.versions.is_empty() {
            tasks.into_iter().filter(|task| task.job == self.job).for_each(|task| state.receive(task));
            drop(state);
            self.queued.notify_one();
        }
        is_current
    }
}

impl JobState {
    /// Records that the program receives a value of the client's job. The caller wakes the writer.
    pub(super) fn receive(&mut self, task: TaskId) {
        if task.index >= FIRST_UNSENT_INDEX || !self.versions.receive(task.index) {
            return;
        }
        match self.queue.back_mut() {
            Some(Queued::Message(ClientMessage::Versions { report: VersionReport::Received(indices), .. }))
                if indices.len() < IDS_MAX =>
            {
                indices.push(task.index);
            }
            _ => self.send_version_report(task.job, Some(VersionReport::Received(vec![task.index]))),
        }
    }

    pub(super) fn on_version_update(&mut self, job: JobId, update: VersionUpdate) {
        let report = match update {
            VersionUpdate::Recorded { task, version } => self.versions.record(task.index, version),
            VersionUpdate::Forgotten { task } => return self.versions.forget(task.index),
            VersionUpdate::Repeating { failure, dependents } => {
                let conflict = self.versions.repeat(failure.task.index, &dependents);
                for index in dependents {
                    if conflict.is_some() {
                        self.conflicts.insert(index);
                        self.settle(index, Err(ClientError::Failed((*failure).clone())));
                    } else if let Some(entry) = self.tasks.get_mut(&index) {
                        entry.outcome.take_if(|outcome| outcome.is_ok());
                    }
                }
                conflict
            }
        };
        self.send_version_report(job, report);
    }

    fn send_version_report(&mut self, job: JobId, report: Option<VersionReport>) {
        self.queue.extend(report.map(|report| Queued::Message(ClientMessage::Versions { job, report })));
    }

    /// The messages for a new link. Inline results that the program has not received are dropped, because the client may
    /// have missed their repetition.
    pub(super) fn version_messages(&mut self, job: JobId) -> Vec<ClientMessage> {
        self.conflicts.clear();
        if self.versions.is_empty() {
            return Vec::new();
        }
        for (_, entry) in self.tasks.iter_mut().filter(|(index, _)| !self.versions.is_received(**index)) {
            entry.outcome.take_if(|outcome| matches!(outcome, Ok(ResultAt::Inline(_))));
        }
        self.versions.resume().into_iter().map(|report| ClientMessage::Versions { job, report }).collect()
    }
}

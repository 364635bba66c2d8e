//! Resumes a job after a reconnect.

use std::collections::HashSet;

use starling_core::failure::TaskFailure;
use starling_core::fixed::FixedMap;
use starling_core::ids::TaskId;
use starling_core::protocol::{ClientMessage, ClientReply};
use starling_core::wire::{FromClient, ResultAt};
use starling_runtime::task::ClientError;

use super::writer::Queued;
use super::{FIRST_UNSENT_INDEX, IDS_MAX, JobClient, JobState};

impl JobClient {
    /// Returns the first messages to send after resuming the job on a new link. `early_messages` arrived before the
    /// scheduler confirmed the resumption.
    pub(crate) fn resume(&self, early_messages: Vec<ClientReply>) -> Vec<ClientMessage> {
        let messages = {
            let mut state = self.lock();
            // On the new link these ids may belong to other workers.
            let previous = std::mem::take(&mut state.workers);
            state.missing_nodes.extend(previous.into_values().map(|info| info.node));
            state.forget_locations();
            state.last_span.forget();
            state.reset_resend_state(self.job);
            let mut messages: Vec<ClientMessage> = state.labels.take_all().into_iter().map(Into::into).collect();
            messages.extend(state.weight_message(self.job));
            if !self.is_viewer {
                messages.extend(state.version_messages(self.job));
                // The scheduler defers these until the job is restored. They must precede its cancellations.
                let lets_calls_finish = ClientMessage::LetCallsFinish { job: self.job, tasks: Vec::new() };
                messages.extend(state.lets_calls_finish.then_some(lets_calls_finish));
                messages.extend(state.write_messages(self.job));
                messages.extend(state.restore_messages(self.job).into_iter().map(Into::into));
                messages.extend(state.fire_and_forget_messages());
            }
            messages.extend(state.restore_detaching());
            messages.extend(state.watch_messages().into_iter().map(Into::into));
            state.requeue_requests();
            messages
        };
        self.handle(early_messages);
        messages
    }

    /// Compacts the replay log if it has grown large.
    pub(super) fn compact_replay_log(&self) {
        let mut state = self.lock();
        if state.replay_log.needs_compaction() {
            let inputs = state.inputs_of_queued();
            let JobState { replay_log, tasks, .. } = &mut *state;
            replay_log.compact(self.job, |index| tasks.contains_key(&index) || inputs.contains(&index));
            state.prune_writes();
        }
    }
}

impl JobState {
    /// Records that these tasks are cancelled.
    pub(super) fn mark_cancelled(&mut self, tasks: impl Iterator<Item = u32>) {
        for index in tasks {
            if self.tasks.get(&index).is_some_and(|entry| entry.outcome.is_none()) {
                self.cancelled.insert(index);
            }
        }
    }

    /// Clears the known output locations, which the scheduler will resend.
    fn forget_locations(&mut self) {
        let watched = self.watched.values_mut().map(|watched| &mut watched.entry);
        for entry in self.tasks.values_mut().chain(watched) {
            if matches!(entry.outcome, Some(Ok(ResultAt::Workers(_) | ResultAt::Try { .. }))) {
                entry.outcome = None;
            }
        }
    }

    /// The messages that restore the job's tasks, and that cancel those that were cancelled.
    fn restore_messages(&mut self, job: starling_core::ids::JobId) -> Vec<FromClient> {
        let inputs = self.inputs_of_queued();
        let failures: FixedMap<u32, TaskFailure> = self
            .tasks
            .iter()
            .filter_map(|(index, entry)| match entry.outcome.as_ref()?.as_ref().err()?.as_ref() {
                ClientError::Failed(failure) if *index < FIRST_UNSENT_INDEX => Some((*index, failure.clone())),
                _ => None,
            })
            .collect();
        let (tasks, forgotten) = (&self.tasks, &self.forgotten);
        let is_held = |index: u32| tasks.contains_key(&index) && !forgotten.contains(&index) || inputs.contains(&index);
        let mut messages = self.replay_log.restore(job, self.next_token + 1, is_held, &failures);
        self.next_token += messages.len() as u64;
        self.restoring = messages
            .iter()
            .filter_map(|message| match message {
                FromClient::Restore { token, .. } => Some(*token),
                _ => None,
            })
            .collect();
        let cancelled: Vec<TaskId> = self.cancelled.iter().map(|index| TaskId::new(job, *index)).collect();
        messages.extend(cancelled.chunks(IDS_MAX).map(|tasks| FromClient::Cancel { tasks: tasks.to_vec() }));
        messages
    }

    /// Requeues all pending requests, after the other messages.
    fn requeue_requests(&mut self) {
        let is_request = |queued: &Queued| match queued {
            Queued::Message(message) => self.pending_requests.values().any(|request| request.message == *message),
            _ => false,
        };
        let mut queue = std::mem::take(&mut self.queue);
        queue.retain(|queued| !is_request(queued));
        queue.extend(self.pending_requests.values().map(|request| Queued::Message(request.message.clone())));
        self.queue = queue;
    }

    fn inputs_of_queued(&self) -> HashSet<u32> {
        let specs = self.queue.iter().filter_map(|queued| match queued {
            Queued::Task(spec) => Some(spec),
            _ => None,
        });
        specs.flat_map(|spec| spec.inputs.iter().copied()).collect()
    }
}

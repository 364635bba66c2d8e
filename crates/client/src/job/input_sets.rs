//! Submits [input sets](INPUT_SET), and expands them for a scheduler of protocol 10.
//!
//! The replay log keeps the short form, so that a job can move between schedulers of both protocols.

use std::sync::Arc;

use bytes::Bytes;
use starling_core::ids::TaskId;
use starling_core::protocol::{INPUT_SET, INPUT_SET_NAME};
use starling_core::spec::{Amount, Requirements, TaskOptions, TaskSpec};
use starling_core::wire::FromClient;
use starling_runtime::task::{ClientError, Future};

use super::cross_job_inputs::PERSISTED_OUTPUT;
use super::replay_log::split_batches;
use super::writer::Queued;
use super::{JobClient, JobState};

impl JobClient {
    /// Queues a set of this client's tasks, and returns its id.
    pub(crate) fn submit_input_set<T>(&self, members: &[Future<T>], priority: i32) -> Result<TaskId, ClientError> {
        self.check_not_viewer(INPUT_SET_NAME)?;
        if members.is_empty() {
            return Err(ClientError::BadOptions {
                name: INPUT_SET_NAME,
                problem: "name at least one member".to_owned(),
            });
        }
        let mut state = self.lock();
        state.check_not_lost()?;
        let index_of = |member: &Future<T>| match member.is_of(self) {
            true => state.argument_error(member.task()).map_or(Ok(member.task().index), Err),
            false => Err(ClientError::ForeignFuture(member.task())),
        };
        let inputs = members.iter().map(index_of).collect::<Result<_, _>>()?;
        let task = TaskId::new(self.job, state.next_index());
        let options = TaskOptions { priority, ..TaskOptions::default() };
        state.queue.push_back(Queued::Task(TaskSpec { task, kind: INPUT_SET, payload: Bytes::new(), inputs, options }));
        drop(state);
        self.queued.notify_one();
        Ok(task)
    }
}

impl JobState {
    /// The messages that replace this one, if it has sets or joins and the scheduler speaks protocol 10. Only the last
    /// has the token.
    pub(super) fn expand_sets(&mut self, message: &FromClient) -> Option<Vec<FromClient>> {
        let (FromClient::Submit { tasks, .. } | FromClient::Restore { tasks, .. }) = message else { return None };
        if !self.is_scheduler_v10 || !self.set_expansion.applies_to(tasks) {
            return None;
        }
        let expanded = tasks.iter().map(|spec| self.set_expansion.expand(spec.clone()));
        let expanded = expanded.map(|spec| if spec.kind == INPUT_SET { placeholder_for(spec) } else { spec });
        let mut batches: Vec<Vec<TaskSpec>> = split_batches(expanded).collect();
        let mut last = message.clone();
        if let FromClient::Submit { tasks, .. } | FromClient::Restore { tasks, .. } = &mut last {
            *tasks = batches.pop()?;
        }
        let message_of = |tasks: Vec<TaskSpec>| match *message {
            FromClient::Restore { job, .. } => {
                FromClient::Restore { job, token: 0, tasks, values: Vec::new(), failed: Vec::new(), end: None }
            }
            _ => FromClient::Submit { job: tasks[0].task.job, token: 0, kinds: Vec::new(), tasks },
        };
        Some(batches.into_iter().map(message_of).chain([last]).collect())
    }
}

/// A task that takes the index of a set, and keeps its members for later joins. No worker can run it.
fn placeholder_for(mut set: TaskSpec) -> TaskSpec {
    let resources = [(INPUT_SET_NAME.to_owned(), Amount::whole(1))].into();
    set.options.requirements = Some(Arc::new(Requirements { resources, ..Requirements::default() }));
    TaskSpec { kind: PERSISTED_OUTPUT.kind(), ..set }
}

//! Submits [input sets](INPUT_SET).

use bytes::Bytes;
use starling_core::ids::TaskId;
use starling_core::protocol::{INPUT_SET, INPUT_SET_NAME};
use starling_core::spec::{TaskOptions, TaskSpec};
use starling_runtime::task::{ClientError, Future};

use super::JobClient;
use super::writer::Queued;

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

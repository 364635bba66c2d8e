//! Cross-job inputs: using an output of a detached job or data set (a persisted output) as a task argument.
//!
//! A task's inputs must belong to its own job, so a helper task without inputs copies the persisted output into the
//! client's job. The helper watches the persisted task like any client, waits without occupying a slot, and returns the
//! fetched output as its own. It runs near the persisted output if the location is known, and is recomputed if its copy
//! is lost. Each persisted output has at most one helper, created on first use and released with the output's futures.

use std::sync::Arc;

use starling_core::failure::FailureCause;
use starling_core::ids::TaskId;
use starling_core::spec::TaskSpec;
use starling_core::wire::ResultAt;
use starling_runtime::executor::block_on;
use starling_runtime::task::{Call, ClientError, Entries, Future, Linked, TaskArgs, TaskDef, inventory};
use starling_runtime::value::Value;

use super::writer::Queued;
use super::{JobClient, JobState, PersistedResults};
use crate::node_client::CurrentNode;

/// The maximum number of holders in the copy task's placement hint.
const HOLDERS_MAX: usize = 8;

pub(super) static PERSISTED_OUTPUT: TaskDef = TaskDef {
    name: "starling::kept_output",
    signature: "(task: TaskId) -> T",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(run), items: None },
};

inventory::submit! { Linked(&PERSISTED_OUTPUT) }

fn run(args: &mut TaskArgs) -> Result<Value, FailureCause> {
    let task: TaskId = args.owned(0)?;
    let fetch_error = |reason: String| FailureCause::Error {
        message: format!("the kept output {task} cannot be fetched: {reason}"),
        sources: Vec::new(),
    };
    let node = CurrentNode::get().ok_or_else(|| fetch_error("this thread does not run a task".to_owned()))?;
    let client = node.client().map_err(|error| fetch_error(error.to_string()))?;
    client.watch(&[task]).map_err(|error| fetch_error(error.to_string()))?;
    let kept: Future<()> = Future::new(task, Arc::new(PersistedResults(client)));
    block_on(kept.value()).map_err(|error| fetch_error(error.to_string()))
}

impl JobClient {
    /// The index of the task that copies this persisted output into the client's job. Queues the task if there is none.
    pub(super) fn copy_task_for(&self, state: &mut JobState, task: TaskId, priority: i32) -> Result<u32, ClientError> {
        state.check_not_lost()?;
        let Some(watched) = state.watched.get(&task) else { return Err(ClientError::ForeignFuture(task)) };
        let is_usable =
            |index: &u32| state.tasks.get(index).is_some_and(|entry| !matches!(entry.outcome, Some(Err(_))));
        if let Some(index) = watched.copy_task.filter(is_usable) {
            return Ok(index);
        }
        let (failed_copy, holders) = match &watched.entry.outcome {
            Some(Ok(ResultAt::Workers(holders) | ResultAt::Try { holders, .. })) => {
                (watched.copy_task, holders.as_slice())
            }
            _ => (watched.copy_task, &[][..]),
        };
        let preferred = holders.iter().filter_map(|holder| state.workers.get(holder)).take(HOLDERS_MAX);
        let preferred: Vec<String> = preferred.map(|info| info.node.hex()).collect();
        let call = Call::<()>::new(&PERSISTED_OUTPUT).arg::<TaskId>(task).priority(priority);
        let parts = call.workers(preferred).allow_other_workers().into_parts()?;
        let kind = self.known_kind(state, &PERSISTED_OUTPUT)?;
        let index = state.next_index();
        let (payload, options) = (parts.payload.into(), parts.options);
        let spec = TaskSpec { task: TaskId::new(self.job, index), kind, payload, inputs: Default::default(), options };
        state.queue.push_back(Queued::Task(spec));
        if let Some(failed_copy) = failed_copy {
            state.release_task(TaskId::new(self.job, failed_copy));
        }
        if let Some(watched) = state.watched.get_mut(&task) {
            watched.copy_task = Some(index);
        }
        Ok(index)
    }
}

//! A client's requests about its tasks that are [finishing their calls](crate::finishing).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use starling_client::Scope;
use starling_core::explain::Why;
use starling_core::ids::{NodeId, TaskId};
use starling_runtime::task::ClientError;

use super::Session;
use super::debugging::answers_of;
use crate::error::HostError;
use crate::finishing::CallDescription;
use crate::frame::{Frame, numbers};
use crate::requests::Request;
use crate::unneeded_calls::{self, UnneededCall};

/// A worker that does not answer in this time counts as finishing no call.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const EXAMINED_TASKS_MAX: usize = 512;
/// The start of the name of a node's job, which has the subtasks of that node's tasks.
const SUBTASK_JOB_PREFIX: &str = "tasks on ";

/// The workers that may be finishing calls of the client's job.
#[derive(Default)]
struct FinishingWorkers(tokio::sync::Mutex<BTreeSet<NodeId>>);

impl Session {
    /// Marks the tasks with the numbers in the frame's body. A scheduler of protocol 15 lets only these and their
    /// inputs finish their calls when they are released.
    pub(super) fn let_calls_finish(&self, frame: &Frame) -> Result<(), HostError> {
        self.cluster().let_calls_finish(&self.tasks_in(frame)?);
        Ok(())
    }

    /// Names the tasks with the numbers in the frame's body as writes, which is also for a scheduler of protocol 15.
    pub(super) fn let_writes_finish(&self, frame: &Frame) -> Result<(), HostError> {
        self.cluster().let_writes_finish(&self.tasks_in(frame)?);
        Ok(())
    }

    fn tasks_in(&self, frame: &Frame) -> Result<Vec<TaskId>, HostError> {
        let futures = numbers(&frame.body)?.into_iter().filter_map(|number| self.future(number).ok());
        Ok(futures.map(|future| future.task()).collect())
    }

    /// The descriptions of the calls of this client's job.
    pub(super) async fn finishing_calls(&self) -> Result<Value, String> {
        let calls = self.list_own_calls().await.map_err(|error| error.to_string())?;
        let describe = |UnneededCall { task, worker, description }| {
            let number = self.calls.lock().number_of(task);
            json!({"index": task.index, "number": number, "worker": worker.hex(), "call": description})
        };
        Ok(calls.into_iter().map(describe).collect())
    }

    /// Asks only the workers that the scheduler has named.
    async fn list_own_calls(&self) -> Result<Vec<UnneededCall>, ClientError> {
        let cluster = self.cluster();
        let workers = cluster.extension(FinishingWorkers::default);
        let mut nodes = workers.0.lock().await;
        nodes.extend(cluster.finishing_workers().await?);
        let request = Request::FinishingCalls { job: cluster.job() };
        let asked: Vec<NodeId> = nodes.iter().copied().collect();
        let answers: Vec<_> = asked
            .iter()
            .map(|node| tokio::time::timeout(ANSWER_TIMEOUT, answers_of(&cluster, Some(*node), &request)))
            .collect();
        let mut calls = Vec::new();
        for (node, answer) in asked.into_iter().zip(join_all(answers).await) {
            let described = answer.ok().and_then(|answer| serde_json::from_value(answer).ok());
            let described: Vec<(u32, CallDescription)> = described.unwrap_or_default();
            if described.is_empty() {
                nodes.remove(&node);
            }
            for (index, description) in described {
                calls.push(UnneededCall { task: TaskId::new(cluster.job(), index), worker: node, description });
            }
        }
        Ok(calls)
    }

    /// The calls of all jobs, each with whether its client has left. If this client `ends_cluster`, the tasks of all
    /// clients begin no further call.
    pub(super) async fn unneeded_calls(&self, is_closing: bool, ends_cluster: bool) -> Result<Value, ClientError> {
        let cluster = self.cluster();
        // The answer also shows that the scheduler has handled this client's earlier releases.
        let jobs = cluster.jobs().await?;
        let has_client = |job| jobs.iter().any(|summary| summary.job == job && summary.has_client);
        // A call that is finishing may wait for its subtasks, so these continue.
        let ending = jobs.iter().filter(|summary| ends_cluster && !summary.name.starts_with(SUBTASK_JOB_PREFIX));
        let ending_jobs = ending.map(|summary| summary.job).collect();
        let calls = unneeded_calls::list(&cluster, is_closing, ending_jobs).await.into_iter();
        let describe = |call: UnneededCall| json!({"job": call.task.job.0, "has_client": has_client(call.task.job), "call": call.description});
        Ok(calls.map(describe).collect())
    }

    /// Releases the tasks of a process whose task was killed, and kills their calls too.
    pub(crate) fn kill_subtasks(self: Arc<Session>) {
        let outputs = std::mem::take(&mut *self.outputs.lock());
        if outputs.is_empty() {
            return;
        }
        drop(outputs);
        self.runtime.clone().spawn(async move {
            // Without a scheduler, the calls finish.
            let calls = self.list_own_calls().await.unwrap_or_default();
            // The job has the subtasks of all the node's processes.
            let own = calls.into_iter().filter(|call| self.calls.lock().number_of(call.task).is_some()).collect();
            unneeded_calls::kill(&self.cluster(), own).await;
        });
    }

    /// The number of a worker's assigned tasks that have their inputs and need a slot, up to `limit`.
    pub(super) async fn count_ready_tasks(&self, worker: &str, limit: usize) -> Result<usize, ClientError> {
        let (cluster, mut count) = (self.cluster(), 0);
        let assigned = cluster.processing(Scope::All).await?.into_iter().filter(|(node, _)| node.hex() == worker);
        let tasks: Vec<TaskId> = assigned.flat_map(|(_, tasks)| tasks).map(|(task, _)| task).collect();
        for task in tasks.into_iter().take(EXAMINED_TASKS_MAX) {
            let why = cluster.explain_task(task).await?.why;
            count +=
                usize::from(matches!(why, Why::Processing { is_suspended: false, inputs, .. } if inputs.is_empty()));
            if count == limit {
                break;
            }
        }
        Ok(count)
    }
}

//! Finds the calls that workers are finishing, also those of jobs that the scheduler has forgotten.

use std::time::Duration;

use futures::future::join_all;
use starling_client::{Cluster, PythonHandler};
use starling_core::ids::{JobId, NodeId, TaskId};
use starling_link::question::protocol_of;

use crate::finishing::CallDescription;
use crate::interpreter::python_of;
use crate::requests::{Answer, Request};

/// The first protocol that has the requests of this module.
const FIRST_PROTOCOL: u32 = 16;
/// A worker that does not answer in this time counts as finishing no call.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// A Python call that still runs, although its task is not needed any longer.
#[derive(Debug)]
pub struct UnneededCall {
    pub(crate) task: TaskId,
    pub(crate) worker: NodeId,
    pub(crate) description: CallDescription,
}

impl UnneededCall {
    /// The job of the call's task.
    pub fn job(&self) -> JobId {
        self.task.job
    }

    /// The name of the function. It is empty if the call holds the GIL.
    pub fn function(&self) -> &str {
        &self.description.function
    }
}

/// The calls of all workers that answer in time. A viewer gets none.
pub async fn of_cluster(cluster: &Cluster) -> Vec<UnneededCall> {
    list(cluster, false, Vec::new()).await
}

/// As [`of_cluster`]. With `is_closing`, the workers expect all their running tasks to be unneeded. The
/// `ending_jobs` begin no further call.
pub(crate) async fn list(cluster: &Cluster, is_closing: bool, ending_jobs: Vec<JobId>) -> Vec<UnneededCall> {
    let request = Request::UnneededCalls { is_closing, ending_jobs };
    let list_at = async |worker| {
        let Answer::Returned { value, .. } = ask(cluster, worker, &request).await? else { return None };
        let calls: Vec<(TaskId, CallDescription)> = serde_json::from_slice(value.pieces().first()?).ok()?;
        Some(calls.into_iter().map(move |(task, description)| UnneededCall { task, worker, description }))
    };
    let mut workers = cluster.worker_infos();
    workers.retain(|worker| python_of(&worker.resources).is_some());
    let answers: Vec<_> = workers.into_iter().map(|worker| list_at(worker.node)).collect();
    join_all(answers).await.into_iter().flatten().flatten().collect()
}

/// Kills these calls, as far as their workers answer in time.
pub async fn kill(cluster: &Cluster, mut calls: Vec<UnneededCall>) {
    calls.sort_unstable_by_key(|call| call.worker);
    let mut requests = Vec::new();
    for of_worker in calls.chunk_by(|left, right| left.worker == right.worker) {
        let (worker, tasks) = (of_worker[0].worker, of_worker.iter().map(|call| call.task).collect());
        requests.push(async move { ask(cluster, worker, &Request::KillCalls { tasks }).await });
    }
    join_all(requests).await;
}

async fn ask(cluster: &Cluster, worker: NodeId, request: &Request) -> Option<Answer> {
    let answer = async {
        let mesh = cluster.mesh();
        if worker != mesh.node() && protocol_of(mesh, worker).await.ok()? < FIRST_PROTOCOL {
            return None;
        }
        postcard::from_bytes(&PythonHandler::ask(mesh, worker, request.encode()).await.ok()??).ok()
    };
    tokio::time::timeout(ANSWER_TIMEOUT, answer).await.ok()?
}

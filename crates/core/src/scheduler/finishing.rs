//! Lets the running tasks of a Python client finish their calls when nobody needs them any longer.
//!
//! Such a task is released and cancelled like any other, and the scheduler forgets it. Only its worker knows that it
//! still runs. That holds after a failure, a release, a cancellation and the loss of the client. Only the cancellation
//! of the whole job, or a request to stop its calls, kills them.

use std::collections::BTreeSet;

use crate::ids::{ClientId, JobId, NodeId, TaskId};
use crate::protocol::{ClientReply, Outputs, WorkerOrder};

use super::cluster_state::ClusterState;
use super::record::StateData;

/// The state of a job whose client has asked to let calls finish.
#[derive(Debug, Default)]
pub(super) struct FinishingCalls {
    /// The workers that were told to finish a call since the client last asked.
    unreported: BTreeSet<NodeId>,
}

impl ClusterState {
    pub(super) fn on_let_calls_finish(&mut self, client: ClientId, job_id: JobId) {
        if self.rules.finishes_unneeded_calls
            && let Some(job) = self.jobs.job_mut(job_id).filter(|job| job.client == client)
        {
            job.finishing.get_or_insert_default();
        }
    }

    pub(super) fn on_finishing_workers(&mut self, client: ClientId, token: u64, job: JobId, effects: &mut Outputs) {
        let job = self.jobs.job_mut(job).filter(|job| job.client == client);
        let calls = job.and_then(|job| job.finishing.as_mut());
        let nodes = calls.map(|calls| std::mem::take(&mut calls.unreported)).unwrap_or_default();
        effects.send_to_client(client, ClientReply::FinishingWorkers { token, nodes: nodes.into_iter().collect() });
    }

    /// Precedes the release or the cancellation of a task. It has no effect unless the task is on a worker.
    pub(super) fn let_call_finish(&mut self, task: TaskId, effects: &mut Outputs) {
        let Some(job) = self.jobs.job_mut(task.job).filter(|job| job.finishing.is_some()) else { return };
        let Some(record) = job.get(task.index) else { return };
        let StateData::Processing { worker, .. } = record.state else { return };
        let attempt = record.attempt;
        if let (Some(calls), Some(worker)) = (&mut job.finishing, self.pool.get(worker)) {
            calls.unreported.insert(worker.info.node);
            effects.send_to_worker(worker.id, WorkerOrder::LetCallFinish { task, attempt });
        }
    }

    /// Tells all workers, since an earlier leader may have let calls finish too.
    pub(super) fn stop_calls(&self, job: JobId, effects: &mut Outputs) {
        if self.rules.finishes_unneeded_calls {
            for (_, worker) in self.pool.iter() {
                effects.send_to_worker(worker.id, WorkerOrder::StopCalls { job });
            }
        }
    }
}

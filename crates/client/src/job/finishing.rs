//! Lets the running tasks of this job finish their calls after a failure or an interrupt.

use starling_core::ids::{NodeId, TaskId};
use starling_core::protocol::{ClientMessage, ClientReply};
use starling_runtime::task::ClientError;

use super::{IDS_MAX, JobClient};

impl JobClient {
    pub(crate) fn let_calls_finish(&self, tasks: &[TaskId]) {
        if self.is_viewer {
            return;
        }
        let message = |tasks: &[TaskId]| ClientMessage::LetCallsFinish { job: self.job, tasks: tasks.to_vec() };
        if !std::mem::replace(&mut self.lock().lets_calls_finish, true) {
            self.queue_messages([message(&[])]);
        }
        self.queue_messages(tasks.chunks(IDS_MAX).map(message));
    }

    pub(crate) fn stop_calls(&self) {
        self.queue_messages([ClientMessage::StopCalls { job: self.job }]);
    }

    pub(crate) async fn finishing_workers(&self) -> Result<Vec<NodeId>, ClientError> {
        match self.request(|token| ClientMessage::FinishingWorkers { token, job: self.job }).await? {
            ClientReply::FinishingWorkers { nodes, .. } => Ok(nodes),
            // A scheduler before protocol 14 lets no call finish.
            _ => Ok(Vec::new()),
        }
    }
}

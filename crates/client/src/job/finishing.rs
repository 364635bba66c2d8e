//! Lets the running tasks of this job finish their calls when they become unneeded. Only a scheduler of protocol 15
//! needs the marked tasks and the writes.

use starling_core::fixed::FixedSet;
use starling_core::ids::{JobId, NodeId, TaskId};
use starling_core::protocol::{ClientMessage, ClientReply};
use starling_runtime::task::ClientError;

use super::{IDS_MAX, JobClient, JobState};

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

    pub(crate) fn let_writes_finish(&self, tasks: &[TaskId]) {
        let own: Vec<TaskId> = tasks.iter().copied().filter(|task| task.job == self.job).collect();
        self.lock().writes.extend(own.iter().map(|task| task.index));
        self.queue_messages(write_messages(self.job, &own));
    }

    pub(crate) fn stop_calls(&self) {
        self.queue_messages([ClientMessage::StopCalls { job: self.job }]);
    }

    pub(crate) async fn finishing_workers(&self) -> Result<Vec<NodeId>, ClientError> {
        match self.request(|token| ClientMessage::FinishingWorkers { token, job: self.job }).await? {
            ClientReply::FinishingWorkers { nodes, .. } => Ok(nodes),
            _ => Err(super::requests::unexpected_reply()),
        }
    }
}

impl JobState {
    /// The messages that name the job's writes to a new scheduler.
    pub(super) fn write_messages(&self, job: JobId) -> Vec<ClientMessage> {
        let tasks: Vec<TaskId> = self.writes.iter().map(|index| TaskId::new(job, *index)).collect();
        write_messages(job, &tasks)
    }

    /// Forgets the writes that the replay log has dropped.
    pub(super) fn prune_writes(&mut self) {
        if self.writes.is_empty() {
            return;
        }
        let logged: FixedSet<u32> = self.replay_log.needed_tasks(|_| true).iter().map(|spec| spec.task.index).collect();
        let first_unlogged = self.replay_log.end();
        self.writes.retain(|index| *index >= first_unlogged || logged.contains(index));
    }
}

fn write_messages(job: JobId, tasks: &[TaskId]) -> Vec<ClientMessage> {
    tasks.chunks(IDS_MAX).map(|tasks| ClientMessage::LetWritesFinish { job, tasks: tasks.to_vec() }).collect()
}

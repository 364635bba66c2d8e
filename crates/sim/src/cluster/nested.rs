//! Running tasks that submit a nested task and wait for it.

use starling_core::ids::{ClientId, TaskId};

use super::{SimCluster, SimEvent};
use crate::node::{NodeAction, ThreadId};

/// A running task that waits for a nested task, which its client has submitted for it.
#[derive(Debug)]
pub(crate) struct WaitingParent {
    pub(super) node: usize,
    pub(super) incarnation: u32,
    pub(super) thread: ThreadId,
    pub(crate) task: TaskId,
    client: ClientId,
    pub(crate) nested_index: u32,
}

impl SimCluster {
    /// Submits a nested task through the running task's client, and suspends the running task until it finishes.
    pub(super) fn submit_nested_task(&mut self, node: usize, thread: ThreadId, task: TaskId) {
        let incarnation = self.nodes[node].incarnation;
        let client = self.clients.values_mut().find(|client| client.job() == Some(task.job));
        let submitted = client.and_then(|client| Some((client.id, client.submit_nested(&mut self.rng)?)));
        match submitted {
            Some((client, (nested_index, message))) => {
                self.report.count("nested");
                self.send_from_client(client, vec![message]);
                self.waiting_parents.push(WaitingParent { node, incarnation, thread, task, client, nested_index });
            }
            // Its client is gone, so nobody needs the task.
            None => self.resume_parent(node, incarnation, thread),
        }
    }

    /// Updates the waiting tasks of a client that has a new id.
    pub(crate) fn change_client_of_parents(&mut self, old: ClientId, new: ClientId) {
        self.waiting_parents.iter_mut().filter(|parent| parent.client == old).for_each(|parent| parent.client = new);
    }

    /// Resumes a waiting task, which finishes shortly afterwards.
    pub(super) fn resume_parent(&mut self, node: usize, incarnation: u32, thread: ThreadId) {
        let delay = self.rng.between(1, self.plan.delay_max_us);
        self.schedule(
            delay,
            SimEvent::NodeActs { node, incarnation, action: NodeAction::Wait { thread, waits: false } },
        );
        let delay = delay + self.rng.between(1, self.plan.run_max_us);
        self.schedule(delay, SimEvent::NodeActs { node, incarnation, action: NodeAction::Compute { thread } });
    }

    /// Resumes the tasks whose nested task has an outcome or was released by the client.
    pub(crate) fn wake_parents(&mut self) {
        let clients = &self.clients;
        let is_ready = |parent: &WaitingParent| {
            clients.get(&parent.client).is_none_or(|client| client.oracle.is_resolved(parent.nested_index))
        };
        let (ready, waiting) = std::mem::take(&mut self.waiting_parents).into_iter().partition(is_ready);
        self.waiting_parents = waiting;
        let ready: Vec<WaitingParent> = ready;
        for WaitingParent { node, incarnation, thread, .. } in ready {
            self.resume_parent(node, incarnation, thread);
        }
    }
}

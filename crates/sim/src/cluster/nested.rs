//! Running tasks that submit a nested task and wait for it.

use starling_core::ids::{ClientId, TaskId};

use super::{SimCluster, SimEvent};
use crate::node::{NodeAction, Thread};

/// A running task that waits for a nested task, which its client has submitted for it.
#[derive(Debug)]
pub(crate) struct WaitingParent {
    pub(super) node: usize,
    pub(super) life: u32,
    pub(super) thread: Thread,
    pub(crate) task: TaskId,
    client: ClientId,
    pub(crate) awaited: u32,
}

impl SimCluster {
    /// Has the client of a running task submit a nested task, for which the running task waits.
    pub(super) fn submit_nested_task(&mut self, node: usize, thread: Thread, task: TaskId) {
        let life = self.nodes[node].life;
        let client = self.clients.values_mut().find(|client| client.job() == Some(task.job));
        let submitted = client.and_then(|client| Some((client.id, client.submit_nested(&mut self.rng)?)));
        match submitted {
            Some((client, (awaited, message))) => {
                self.report.count("nested");
                self.client_says(client, vec![message]);
                self.waiting_parents.push(WaitingParent { node, life, thread, task, client, awaited });
            }
            // Its client is gone, so nobody needs the task.
            None => self.resume_parent(node, life, thread),
        }
    }

    /// Updates the waiting tasks of a client that has a new id.
    pub(crate) fn change_client_of_parents(&mut self, old: ClientId, new: ClientId) {
        self.waiting_parents.iter_mut().filter(|parent| parent.client == old).for_each(|parent| parent.client = new);
    }

    /// Continues a task that has waited. It ends a little later.
    pub(super) fn resume_parent(&mut self, node: usize, life: u32, thread: Thread) {
        let delay = self.rng.between(1, self.plan.delay_max_us);
        self.at(delay, SimEvent::NodeActs { node, life, action: NodeAction::Wait { thread, waits: false } });
        let delay = delay + self.rng.between(1, self.plan.run_max_us);
        self.at(delay, SimEvent::NodeActs { node, life, action: NodeAction::Compute { thread } });
    }

    /// Continues the tasks whose nested task has an outcome, or whose client no longer wants it.
    pub(crate) fn wake_parents(&mut self) {
        let clients = &self.clients;
        let is_over = |parent: &WaitingParent| {
            clients.get(&parent.client).is_none_or(|client| client.oracle.is_resolved(parent.awaited))
        };
        let (over, waiting) = std::mem::take(&mut self.waiting_parents).into_iter().partition(is_over);
        self.waiting_parents = waiting;
        let over: Vec<WaitingParent> = over;
        for WaitingParent { node, life, thread, .. } in over {
            self.resume_parent(node, life, thread);
        }
    }
}

//! Passes the traces of clients' tasks on to the workers. The state machine, its recordings and the ledger never see them.

use std::collections::{HashMap, VecDeque};

use starling_core::ids::{ClientId, JobId, TaskId, WorkerId};
use starling_core::protocol::{W3cContext, WorkerOrder};
use starling_core::wire::ToWorker;

/// The number of changes of the trace that are kept for a job. Tasks before those run without a trace.
const CHANGES_MAX: usize = 16_384;

#[derive(Default)]
pub(super) struct TaskTraces {
    /// At most one job for each connected client.
    jobs: HashMap<JobId, JobTraces>,
}

struct JobTraces {
    client: ClientId,
    /// By ascending index.
    changes: VecDeque<TraceChange>,
}

/// The trace of the tasks from an index on.
struct TraceChange {
    first_index: u32,
    context: Option<W3cContext>,
}

impl TaskTraces {
    pub(super) fn insert(&mut self, client: ClientId, first: TaskId, context: Option<W3cContext>) {
        if self.jobs.get(&first.job).is_none_or(|job| job.client != client) {
            self.remove_client(client);
            self.jobs.insert(first.job, JobTraces { client, changes: VecDeque::new() });
        }
        let Some(JobTraces { changes, .. }) = self.jobs.get_mut(&first.job) else { return };
        changes.truncate(changes.partition_point(|change| change.first_index < first.index));
        if changes.len() == CHANGES_MAX {
            changes.pop_front();
        }
        changes.push_back(TraceChange { first_index: first.index, context: context.map(W3cContext::bounded) });
    }

    /// Forgets a client's traces when its link ends, since the last changes may be lost with that.
    pub(super) fn remove_client(&mut self, client: ClientId) {
        self.jobs.retain(|_, job| job.client != client);
    }

    /// Puts the trace of each assigned task before its assignment.
    pub(super) fn add_to(&self, orders: &mut Vec<(WorkerId, WorkerOrder)>) {
        if self.jobs.is_empty() {
            return;
        }
        for (worker, order) in std::mem::take(orders) {
            if let WorkerOrder::Base(ToWorker::Compute(assignment)) = &order
                && let Some(context) = self.find(assignment.task)
            {
                orders.push((worker, WorkerOrder::Trace { task: assignment.task, context: Box::new(context.clone()) }));
            }
            orders.push((worker, order));
        }
    }

    fn find(&self, task: TaskId) -> Option<&W3cContext> {
        let changes = &self.jobs.get(&task.job)?.changes;
        let later = changes.partition_point(|change| change.first_index <= task.index);
        changes.get(later.checked_sub(1)?)?.context.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: ClientId = ClientId(1);

    fn task(index: u32) -> TaskId {
        TaskId::new(JobId(7), index)
    }

    fn context(number: u8) -> Option<W3cContext> {
        Some(W3cContext::new([number; 16], [number; 8], W3cContext::SAMPLED, String::new()))
    }

    #[test]
    fn a_task_has_the_trace_of_the_last_change_before_it() {
        let mut traces = TaskTraces::default();
        traces.insert(CLIENT, task(1), context(1));
        traces.insert(CLIENT, task(3), None);
        traces.insert(CLIENT, task(4), context(2));
        let found: Vec<_> = (0..6).map(|index| traces.find(task(index)).cloned()).collect();
        assert_eq!(found, [None, context(1), context(1), None, context(2), context(2)]);
    }

    #[test]
    fn a_client_keeps_a_bounded_number_of_traces_until_its_link_ends() {
        let mut traces = TaskTraces::default();
        traces.insert(CLIENT, TaskId::new(JobId(6), 0), context(1));
        (0..=CHANGES_MAX as u32).for_each(|index| traces.insert(CLIENT, task(index), context(1)));
        assert_eq!((traces.jobs.len(), traces.find(task(0)), traces.find(task(1)).cloned()), (1, None, context(1)));
        traces.remove_client(CLIENT);
        assert!(traces.jobs.is_empty());
    }
}

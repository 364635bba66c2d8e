//! Finds the tasks on which some others depend. The replay log has them all, since a new leader would need them.

use starling_core::fixed::FixedSet;
use starling_core::ids::TaskId;
use starling_core::protocol::INPUT_SET;

use super::JobClient;

/// A task whose output is wanted, or is needed for a wanted one.
#[derive(Debug)]
#[non_exhaustive]
pub struct Ancestor {
    /// The task.
    pub task: TaskId,
    /// The task's label, which is empty if it has none.
    pub label: String,
    /// True if the client knows that the task has finished, or that all its dependents among the ancestors have.
    pub is_finished: bool,
    /// The tasks whose outputs it takes.
    pub inputs: Vec<TaskId>,
}

impl JobClient {
    /// These tasks of the job and their transitive inputs, as far as they were sent. Scattered values and input sets never run,
    /// and are left out. Each task comes before its inputs.
    pub(crate) fn ancestors(&self, tasks: &[TaskId]) -> Vec<Ancestor> {
        let wanted: FixedSet<u32> = tasks.iter().map(|task| task.index).collect();
        let state = self.lock();
        let specs = state.replay_log.needed_tasks(|index| wanted.contains(&index));
        let mut awaited = wanted;
        let mut ancestors = Vec::with_capacity(specs.len());
        // In this order, each task comes before its inputs.
        for spec in specs.into_iter().rev() {
            let outcome = state.tasks.get(&spec.task.index).and_then(|entry| entry.outcome.as_ref());
            let is_finished = outcome.is_some_and(Result::is_ok) || !awaited.contains(&spec.task.index);
            if !is_finished {
                awaited.extend(&spec.inputs);
            }
            if spec.kind != INPUT_SET {
                let label = state.labels.text_of(spec.kind).unwrap_or_default().to_owned();
                let inputs = spec.inputs.iter().map(|index| TaskId::new(spec.task.job, *index)).collect();
                ancestors.push(Ancestor { task: spec.task, label, is_finished, inputs });
            }
        }
        ancestors
    }
}

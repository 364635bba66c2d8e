//! A DAG in compressed sparse row form, with edges in both directions. Tasks are numbered topologically from 0.

/// The fan-in above which a task's inputs are assumed to be small, since they all fit into one task.
const LARGE_FAN_IN: usize = 32;

/// The inputs and dependents of each task. Duplicate edges count once.
pub(super) struct Dag {
    inputs: AdjacencyLists,
    dependents: AdjacencyLists,
}

/// A list of tasks for each task.
struct AdjacencyLists {
    /// The beginning of each list in `tasks`, and the end of the last one.
    starts: Vec<usize>,
    tasks: Vec<u32>,
}

impl AdjacencyLists {
    fn of(&self, task: u32) -> &[u32] {
        &self.tasks[self.starts[task as usize]..self.starts[task as usize + 1]]
    }
}

impl Dag {
    /// Builds the graph from [`low_memory`](super::low_memory)'s arguments. An input that does not precede its
    /// dependent is invalid, and is ignored.
    pub(super) fn new<'a>(first: u32, len: usize, inputs_of: impl Fn(usize) -> &'a [u32]) -> Dag {
        let mut inputs = AdjacencyLists { starts: Vec::with_capacity(len + 1), tasks: Vec::new() };
        let mut last_dependent = vec![usize::MAX; len];
        let mut starts = vec![0; len + 1];
        for task in 0..len {
            inputs.starts.push(inputs.tasks.len());
            for input in inputs_of(task).iter().filter_map(|input| input.checked_sub(first)) {
                if (input as usize) < task && std::mem::replace(&mut last_dependent[input as usize], task) != task {
                    inputs.tasks.push(input);
                    starts[input as usize] += 1;
                }
            }
        }
        inputs.starts.push(inputs.tasks.len());
        // Turn the counts into end offsets. Filling the lists backwards then turns these into start offsets.
        for task in 0..len {
            starts[task + 1] += starts[task];
        }
        let mut tasks = vec![0; inputs.tasks.len()];
        for dependent in (0..len as u32).rev() {
            for &input in inputs.of(dependent) {
                starts[input as usize] -= 1;
                tasks[starts[input as usize]] = dependent;
            }
        }
        Dag { inputs, dependents: AdjacencyLists { starts, tasks } }
    }

    pub(super) fn tasks(&self) -> std::ops::Range<u32> {
        0..self.inputs.starts.len() as u32 - 1
    }

    pub(super) fn inputs(&self, task: u32) -> &[u32] {
        self.inputs.of(task)
    }

    pub(super) fn dependents(&self, task: u32) -> &[u32] {
        self.dependents.of(task)
    }

    /// True if some output has several dependents.
    pub(super) fn has_shared_outputs(&self) -> bool {
        self.tasks().any(|task| self.dependents(task).len() > 1)
    }

    /// The summed lifetime of all outputs except small ones, measured in tasks that run until an output's last use.
    pub(super) fn total_lifetime(&self, position_of: impl Fn(u32) -> u32) -> u64 {
        let lifetime = |task| {
            Some(self.dependents(task).iter().map(|dependent| position_of(*dependent)).max()? - position_of(task))
        };
        let is_small = |task| matches!(self.dependents(task), [only] if self.inputs(*only).len() > LARGE_FAN_IN);
        self.tasks().filter(|task| !is_small(*task)).filter_map(lifetime).map(u64::from).sum()
    }
}

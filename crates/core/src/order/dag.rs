//! A graph with its edges in both directions. Tasks are numbered from 0, each behind its inputs.

/// The number of inputs above which a task's inputs are taken to be small, since they all fit into one task.
const INPUTS_FEW: usize = 32;

/// The inputs and the users of each task. An input that a task names twice counts once.
pub(super) struct Dag {
    inputs: Lists,
    users: Lists,
}

/// A list of tasks for each task.
struct Lists {
    /// The beginning of each list in `tasks`, and the end of the last one.
    starts: Vec<usize>,
    tasks: Vec<u32>,
}

impl Lists {
    fn of(&self, task: u32) -> &[u32] {
        &self.tasks[self.starts[task as usize]..self.starts[task as usize + 1]]
    }
}

impl Dag {
    /// The graph of [`low_memory`](super::low_memory)'s arguments. An input that does not stand before its user breaks
    /// the graph's rules, and is ignored.
    pub(super) fn new<'a>(first: u32, len: usize, inputs_of: impl Fn(usize) -> &'a [u32]) -> Dag {
        let mut inputs = Lists { starts: Vec::with_capacity(len + 1), tasks: Vec::new() };
        let mut last_user = vec![usize::MAX; len];
        let mut starts = vec![0; len + 1];
        for at in 0..len {
            inputs.starts.push(inputs.tasks.len());
            for input in inputs_of(at).iter().filter_map(|input| input.checked_sub(first)) {
                if (input as usize) < at && std::mem::replace(&mut last_user[input as usize], at) != at {
                    inputs.tasks.push(input);
                    starts[input as usize] += 1;
                }
            }
        }
        inputs.starts.push(inputs.tasks.len());
        // The counts become the ends of the lists, and then their beginnings, as the lists are filled from behind.
        for at in 0..len {
            starts[at + 1] += starts[at];
        }
        let mut tasks = vec![0; inputs.tasks.len()];
        for user in (0..len as u32).rev() {
            for &input in inputs.of(user) {
                starts[input as usize] -= 1;
                tasks[starts[input as usize]] = user;
            }
        }
        Dag { inputs, users: Lists { starts, tasks } }
    }

    pub(super) fn tasks(&self) -> std::ops::Range<u32> {
        0..self.inputs.starts.len() as u32 - 1
    }

    pub(super) fn inputs(&self, task: u32) -> &[u32] {
        self.inputs.of(task)
    }

    pub(super) fn users(&self, task: u32) -> &[u32] {
        self.users.of(task)
    }

    /// True if some output has several users.
    pub(super) fn has_shared_outputs(&self) -> bool {
        self.tasks().any(|task| self.users(task).len() > 1)
    }

    /// The sum over all outputs, but for small ones, of the number of tasks that run until their last use.
    pub(super) fn waiting_time(&self, place_of: impl Fn(u32) -> u32) -> u64 {
        let waits = |task| Some(self.users(task).iter().map(|user| place_of(*user)).max()? - place_of(task));
        let is_small = |task| matches!(self.users(task), [only] if self.inputs(*only).len() > INPUTS_FEW);
        self.tasks().filter(|task| !is_small(*task)).filter_map(waits).map(u64::from).sum()
    }
}

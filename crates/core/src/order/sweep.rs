//! An order that finishes the uses of present outputs before it makes new ones.
//!
//! A task is *demanded* once it is a user of an output that should go soon, or an input of a demanded task whose turn
//! has come. It is always the turn of the demanded task with the least work left below it. If nothing is demanded, the
//! next task without users is. So the order sweeps along a stencil, and advances all reductions over an array together.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::dag::Dag;

/// The largest number of users that an output demands at once. The 27 neighbours in a stencil of three dimensions are
/// meant to free it. An output with more, such as an open file, is a setting that all of them share.
const USERS_MAX: u32 = 32;

/// The number of missing inputs up to which each finished input moves a task forward. A task with more is looked at
/// when their number has halved.
const MISSING_FEW: u32 = 32;

/// The users that a finished output demands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    /// All of them, unless they are more than [`USERS_MAX`]. Among equal tasks the earliest demand goes first.
    AllUsers,
    /// Only the one that frees it. Among equal tasks the latest demand goes first.
    LastUser,
}

#[derive(Clone, Copy, Debug, Default)]
struct TaskProgress {
    /// The number of tasks below this one, itself included. Those that two inputs share count twice.
    weight: u64,
    /// The sum of the weights of the missing inputs.
    work_left: u64,
    inputs_missing: u32,
    users_left: u32,
    /// The time of the first demand; 0 before it.
    demanded_at: i64,
    has_demanded_users: bool,
    place: Option<u32>,
}

/// The work left of a demanded task, its rank among equals, and the task. The least goes first.
type Turn = Reverse<(u64, i64, u32)>;

struct Sweep<'a> {
    dag: &'a Dag,
    demand: Demand,
    tasks: Vec<TaskProgress>,
    /// At least one turn for each demanded task without a place.
    turns: BinaryHeap<Turn>,
    /// For each task whose turn has come, its inputs that may be missing. The heaviest is the last.
    to_demand: Vec<Vec<u32>>,
    clock: i64,
    placed: u32,
}

/// Returns the place of each task.
pub(super) fn sweep(dag: &Dag, demand: Demand) -> Vec<u32> {
    let mut tasks: Vec<TaskProgress> = Vec::with_capacity(dag.tasks().len());
    // The first task below each task.
    let mut firsts: Vec<u32> = Vec::with_capacity(dag.tasks().len());
    for task in dag.tasks() {
        let inputs = dag.inputs(task);
        let work_left = inputs.iter().fold(0, |sum: u64, input| sum.saturating_add(tasks[*input as usize].weight));
        firsts.push(inputs.iter().map(|input| firsts[*input as usize]).min().unwrap_or(task));
        tasks.push(TaskProgress {
            weight: work_left.saturating_add(1),
            work_left,
            inputs_missing: inputs.len() as u32,
            users_left: dag.users(task).len() as u32,
            ..TaskProgress::default()
        });
    }
    let mut sinks: Vec<u32> = dag.tasks().filter(|task| dag.users(*task).is_empty()).collect();
    sinks.sort_by_key(|sink| firsts[*sink as usize]);
    let to_demand = vec![Vec::new(); tasks.len()];
    let mut sweep = Sweep { dag, demand, tasks, turns: BinaryHeap::new(), to_demand, clock: 0, placed: 0 };
    for sink in sinks {
        sweep.demand(sink, u64::MAX);
        sweep.take_turns();
    }
    sweep.tasks.iter().filter_map(|task| task.place).collect()
}

impl Sweep<'_> {
    fn take_turns(&mut self) {
        while let Some(&Reverse((work_left, _, task))) = self.turns.peek() {
            let progress = self.tasks[task as usize];
            if progress.place.is_some() {
                self.turns.pop();
            } else if let Some(input) = self.heaviest_missing_input(task) {
                self.demand(input, work_left);
            } else {
                self.turns.pop();
                self.place(task);
            }
        }
    }

    fn heaviest_missing_input(&mut self, task: u32) -> Option<u32> {
        let (tasks, inputs) = (&self.tasks, &mut self.to_demand[task as usize]);
        if tasks[task as usize].inputs_missing == 0 {
            return None;
        }
        if let [only] = self.dag.inputs(task) {
            return Some(*only);
        }
        if inputs.is_empty() {
            inputs.extend(self.dag.inputs(task));
            inputs.sort_unstable_by_key(|input| (tasks[*input as usize].weight, Reverse(*input)));
        }
        while inputs.pop_if(|input| tasks[*input as usize].place.is_some()).is_some() {}
        inputs.last().copied()
    }

    /// Gives a task a turn, which comes before all present ones with `work_left_max` or more.
    fn demand(&mut self, task: u32, work_left_max: u64) {
        self.clock += 1;
        let progress = &mut self.tasks[task as usize];
        if progress.demanded_at == 0 {
            progress.demanded_at = self.clock;
        }
        // A weight that has saturated says too little about the rest.
        let work_left = if progress.inputs_missing == 0 { 0 } else { progress.work_left.max(1) };
        let rank = match self.demand {
            _ if work_left == 0 || work_left >= work_left_max => -self.clock,
            Demand::AllUsers => progress.demanded_at,
            Demand::LastUser => -progress.demanded_at,
        };
        self.turns.push(Reverse((work_left.min(work_left_max), rank, task)));
    }

    fn place(&mut self, task: u32) {
        let dag = self.dag;
        self.tasks[task as usize].place = Some(self.placed);
        self.to_demand[task as usize] = Vec::new();
        self.placed += 1;
        for &input in dag.inputs(task) {
            self.tasks[input as usize].users_left -= 1;
            self.demand_users(input);
        }
        let weight = self.tasks[task as usize].weight;
        for &user in dag.users(task).iter().rev() {
            let progress = &mut self.tasks[user as usize];
            progress.inputs_missing -= 1;
            progress.work_left = progress.work_left.saturating_sub(weight);
            let is_nearer = progress.inputs_missing <= MISSING_FEW || progress.inputs_missing.is_power_of_two();
            if progress.demanded_at > 0 && is_nearer {
                self.demand(user, u64::MAX);
            }
        }
        self.demand_users(task);
    }

    fn demand_users(&mut self, output: u32) {
        let users_max = if self.demand == Demand::AllUsers { USERS_MAX } else { 1 };
        let progress = &mut self.tasks[output as usize];
        if progress.users_left > users_max || std::mem::replace(&mut progress.has_demanded_users, true) {
            return;
        }
        // Of the users that can run at once, the one that is demanded last goes first.
        for &user in self.dag.users(output).iter().rev() {
            if self.tasks[user as usize].demanded_at == 0 {
                self.demand(user, u64::MAX);
            }
        }
    }
}

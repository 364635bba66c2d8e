//! A greedy order that runs the dependents of live outputs before it creates new outputs.
//!
//! A task is *demanded* once it depends on an output that should be freed soon, or is an input of the demanded task
//! with the highest priority. That is always the one with the least work left in its subtree. If nothing is demanded,
//! the next sink is. The order thus sweeps along a stencil, and advances all reductions over an array together.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::dag::Dag;

/// The maximum number of dependents that an output demands together. It covers the 27 neighbours of a three-dimensional
/// stencil. An output with more, such as an open file, is treated as a shared constant.
const DEPENDENTS_MAX: u32 = 32;

/// The number of missing inputs up to which each finished input updates a task's priority. Above it, the priority is
/// updated whenever the number has halved.
const EAGER_UPDATE_MISSING_MAX: u32 = 32;

/// Which dependents a finished output demands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DemandPolicy {
    /// All of them, unless there are more than [`DEPENDENTS_MAX`]. Ties go to the earliest demand.
    AllDependents,
    /// Only the one that frees it. Ties go to the latest demand.
    LastDependent,
}

#[derive(Clone, Copy, Debug, Default)]
struct TaskProgress {
    /// The size of the task's subtree. Shared ancestors count twice.
    weight: u64,
    /// The sum of the weights of the missing inputs.
    work_left: u64,
    inputs_missing: u32,
    dependents_left: u32,
    /// The time of the first demand; 0 before it.
    demanded_at: i64,
    has_demanded_dependents: bool,
    position: Option<u32>,
}

/// A demanded task's remaining work, its tie-breaker, and the task. The smallest goes first.
type HeapEntry = Reverse<(u64, i64, u32)>;

struct Sweep<'a> {
    dag: &'a Dag,
    demand: DemandPolicy,
    tasks: Vec<TaskProgress>,
    /// At least one entry for each demanded task that has no position yet.
    heap: BinaryHeap<HeapEntry>,
    /// For each task that has reached the top of the heap, its possibly missing inputs, heaviest last.
    to_demand: Vec<Vec<u32>>,
    clock: i64,
    placed: u32,
}

/// Returns the position of each task.
pub(super) fn sweep(dag: &Dag, demand: DemandPolicy) -> Vec<u32> {
    let mut tasks: Vec<TaskProgress> = Vec::with_capacity(dag.tasks().len());
    // The lowest task number in each subtree.
    let mut subtree_min: Vec<u32> = Vec::with_capacity(dag.tasks().len());
    for task in dag.tasks() {
        let inputs = dag.inputs(task);
        let work_left = inputs.iter().fold(0, |sum: u64, input| sum.saturating_add(tasks[*input as usize].weight));
        subtree_min.push(inputs.iter().map(|input| subtree_min[*input as usize]).min().unwrap_or(task));
        tasks.push(TaskProgress {
            weight: work_left.saturating_add(1),
            work_left,
            inputs_missing: inputs.len() as u32,
            dependents_left: dag.dependents(task).len() as u32,
            ..TaskProgress::default()
        });
    }
    let mut sinks: Vec<u32> = dag.tasks().filter(|task| dag.dependents(*task).is_empty()).collect();
    sinks.sort_by_key(|sink| subtree_min[*sink as usize]);
    let to_demand = vec![Vec::new(); tasks.len()];
    let mut sweep = Sweep { dag, demand, tasks, heap: BinaryHeap::new(), to_demand, clock: 0, placed: 0 };
    for sink in sinks {
        sweep.demand(sink, u64::MAX);
        sweep.drain_heap();
    }
    sweep.tasks.iter().filter_map(|task| task.position).collect()
}

impl Sweep<'_> {
    fn drain_heap(&mut self) {
        while let Some(&Reverse((work_left, _, task))) = self.heap.peek() {
            let progress = self.tasks[task as usize];
            if progress.position.is_some() {
                self.heap.pop();
            } else if let Some(input) = self.heaviest_missing_input(task) {
                self.demand(input, work_left);
            } else {
                self.heap.pop();
                self.assign_position(task);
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
        while inputs.pop_if(|input| tasks[*input as usize].position.is_some()).is_some() {}
        inputs.last().copied()
    }

    /// Pushes a task onto the heap, ahead of all current entries with `work_left_max` or more.
    fn demand(&mut self, task: u32, work_left_max: u64) {
        self.clock += 1;
        let progress = &mut self.tasks[task as usize];
        if progress.demanded_at == 0 {
            progress.demanded_at = self.clock;
        }
        // A saturated weight is no longer reliable.
        let work_left = if progress.inputs_missing == 0 { 0 } else { progress.work_left.max(1) };
        let rank = match self.demand {
            _ if work_left == 0 || work_left >= work_left_max => -self.clock,
            DemandPolicy::AllDependents => progress.demanded_at,
            DemandPolicy::LastDependent => -progress.demanded_at,
        };
        self.heap.push(Reverse((work_left.min(work_left_max), rank, task)));
    }

    fn assign_position(&mut self, task: u32) {
        let dag = self.dag;
        self.tasks[task as usize].position = Some(self.placed);
        self.to_demand[task as usize] = Vec::new();
        self.placed += 1;
        for &input in dag.inputs(task) {
            self.tasks[input as usize].dependents_left -= 1;
            self.demand_dependents(input);
        }
        let weight = self.tasks[task as usize].weight;
        for &dependent in dag.dependents(task).iter().rev() {
            let progress = &mut self.tasks[dependent as usize];
            progress.inputs_missing -= 1;
            progress.work_left = progress.work_left.saturating_sub(weight);
            let needs_update =
                progress.inputs_missing <= EAGER_UPDATE_MISSING_MAX || progress.inputs_missing.is_power_of_two();
            if progress.demanded_at > 0 && needs_update {
                self.demand(dependent, u64::MAX);
            }
        }
        self.demand_dependents(task);
    }

    fn demand_dependents(&mut self, output: u32) {
        let dependents_max = if self.demand == DemandPolicy::AllDependents { DEPENDENTS_MAX } else { 1 };
        let progress = &mut self.tasks[output as usize];
        if progress.dependents_left > dependents_max || std::mem::replace(&mut progress.has_demanded_dependents, true) {
            return;
        }
        // Of the dependents that are ready, the one that is demanded last goes first.
        for &dependent in self.dag.dependents(output).iter().rev() {
            if self.tasks[dependent as usize].demanded_at == 0 {
                self.demand(dependent, u64::MAX);
            }
        }
    }
}

//! [`Chains`], the dependencies among a computation's unfinished tasks. The longest chain bounds the time left.

use starling_core::fixed::FixedMap;
use starling_core::ids::TaskId;

/// Further dependencies are left out. So many tasks mostly wait for threads, and not for each other.
const EDGES_MAX: usize = 200_000;

#[derive(Default)]
pub(super) struct Chains {
    /// The tasks and input sets that have inputs. Each comes after its inputs.
    dependents: Vec<Dependent>,
    edge_count: usize,
}

struct Dependent {
    task: TaskId,
    inputs: Box<[TaskId]>,
}

/// The longest chain that ends with a task.
#[derive(Clone, Copy)]
struct ChainEnd {
    length_us: u64,
    previous: Option<TaskId>,
}

impl Chains {
    pub(super) fn add(&mut self, task: TaskId, inputs: &[TaskId]) {
        if !inputs.is_empty() && self.edge_count + inputs.len() <= EDGES_MAX {
            self.edge_count += inputs.len();
            self.dependents.push(Dependent { task, inputs: inputs.into() });
        }
    }

    /// The tasks and input sets on the longest chain of at least two, from its end. `cost_us` is `None` for all but
    /// unfinished tasks. Forgets those that no longer wait for any.
    pub(super) fn find_longest(&mut self, cost_us: impl Fn(TaskId) -> Option<u64>) -> Vec<TaskId> {
        let mut ends: FixedMap<TaskId, ChainEnd> = FixedMap::default();
        let mut longest: Option<(u64, TaskId)> = None;
        self.dependents.retain(|Dependent { task, inputs }| {
            let length_us = |input: &TaskId| ends.get(input).map(|end| end.length_us).or_else(|| cost_us(*input));
            let awaited = inputs.iter().filter_map(|input| Some((length_us(input)?, *input)));
            let Some((before_us, previous)) = awaited.max() else { return false };
            let length_us = before_us.saturating_add(cost_us(*task).unwrap_or(0));
            ends.insert(*task, ChainEnd { length_us, previous: Some(previous) });
            longest = longest.max(Some((length_us, *task)));
            true
        });
        self.edge_count = self.dependents.iter().map(|dependent| dependent.inputs.len()).sum();
        std::iter::successors(longest.map(|(_, task)| task), |task| ends.get(task)?.previous).collect()
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::JobId;

    use super::*;

    fn task(index: u32) -> TaskId {
        TaskId::new(JobId(1), index)
    }

    #[test]
    fn the_longest_chain_is_the_costliest_and_passes_through_input_sets() {
        let mut chains = Chains::default();
        let (cheap, next_cheap, costly, set, last) = (task(0), task(1), task(2), task(3), task(4));
        chains.add(next_cheap, &[cheap]);
        chains.add(set, &[costly]);
        chains.add(last, &[next_cheap, set]);
        let cost_us = |task| (task != set).then_some(if task == costly { 10 } else { 1 });
        assert_eq!(chains.find_longest(cost_us), [last, set, costly]);
        let after_costly = |task| cost_us(task).filter(|_| task != costly);
        assert_eq!(chains.find_longest(after_costly), [last, next_cheap, cheap]);
    }

    #[test]
    fn finished_tasks_make_room_for_others() {
        let mut chains = Chains::default();
        chains.add(task(1), &vec![task(0); EDGES_MAX]);
        assert_eq!(chains.find_longest(|_| None), []);
        chains.add(task(3), &[task(2)]);
        assert_eq!(chains.find_longest(|_| Some(1)), [task(3), task(2)]);
    }
}

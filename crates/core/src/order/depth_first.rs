//! Depth-first ordering, which is the best order if no output has several dependents.
//!
//! Each branch is finished before the next one starts. The input with the largest subtree comes first, so that fewer
//! outputs are held in the meantime (Sethi-Ullman register allocation). Independent tasks keep their submission order.

use smallvec::SmallVec;

/// Returns each task's position in the order, counted from 0. Returns `None` if no task depends on another, because
/// then the submission order is as good as any.
///
/// Task number `task` has the index `first + at`, and `inputs(at)` are the indices of its inputs. Inputs below `first`
/// count as done. The cost is one pass over tasks and edges. Every input precedes its dependents.
pub fn depth_first<'a>(first: u32, len: usize, inputs: impl Fn(usize) -> &'a [u32]) -> Option<Vec<u32>> {
    let local_inputs =
        |task: usize| inputs(task).iter().filter_map(move |input| input.checked_sub(first).map(|input| input as usize));
    if (0..len).all(|task| local_inputs(task).next().is_none()) {
        return None;
    }
    // The size of each task's subtree. Shared ancestors are counted twice.
    let mut weights = vec![1_u32; len];
    // The lowest task number in each subtree.
    let mut subtree_min: Vec<usize> = (0..len).collect();
    let mut is_input = vec![false; len];
    for task in 0..len {
        // An input precedes its dependents, so its weight is known. Any other input is invalid and is ignored.
        for input in local_inputs(task).filter(|input| *input < task) {
            weights[task] = weights[task].saturating_add(weights[input]);
            subtree_min[task] = subtree_min[task].min(subtree_min[input]);
            is_input[input] = true;
        }
    }
    let mut sinks: Vec<usize> = (0..len).filter(|task| !is_input[*task]).collect();
    sinks.sort_by_key(|sink| subtree_min[*sink]);
    let mut positions = vec![UNVISITED; len];
    let mut next = 0;
    let mut stack: Vec<usize> = Vec::new();
    for sink in sinks {
        stack.push(sink);
        while let Some(&task) = stack.last() {
            match positions[task] {
                UNVISITED => {
                    positions[task] = IN_PROGRESS;
                    let mut unvisited_inputs: SmallVec<usize, 8> =
                        local_inputs(task).filter(|input| *input < task && positions[*input] == UNVISITED).collect();
                    // The task that is pushed last is placed first: the heaviest one, or of equals the one submitted
                    // first.
                    unvisited_inputs.sort_unstable_by_key(|input| (weights[*input], std::cmp::Reverse(*input)));
                    stack.extend(unvisited_inputs);
                }
                IN_PROGRESS => {
                    stack.pop();
                    positions[task] = next;
                    next += 1;
                }
                _ => {
                    stack.pop();
                }
            }
        }
    }
    Some(positions)
}

/// Marks an unvisited task. No position is this high, since no task has the highest index.
const UNVISITED: u32 = u32::MAX;
/// Marks a task whose inputs are being placed.
const IN_PROGRESS: u32 = u32::MAX - 1;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::tests::peak_live_outputs;
    use super::*;

    fn order(first: u32, graph: &[Vec<u32>]) -> Option<Vec<u32>> {
        depth_first(first, graph.len(), |task| graph[task].as_slice())
    }

    #[test]
    fn tasks_without_inputs_keep_their_order() {
        assert_eq!(order(0, &[vec![], vec![], vec![]]), None);
        // Inputs from before the submission are finished.
        assert_eq!(order(10, &[vec![3], vec![4, 9]]), None);
    }

    #[test]
    fn a_tree_that_was_submitted_level_by_level_runs_branch_by_branch() {
        // The tree has 8 leaves, then levels of 4, 2 and 1 tasks.
        let mut graph: Vec<Vec<u32>> = vec![vec![]; 8];
        graph.extend((0..4).map(|pair| vec![2 * pair, 2 * pair + 1]));
        graph.extend([vec![8, 9], vec![10, 11], vec![12, 13]]);
        let positions = order(0, &graph).unwrap();
        assert_eq!(positions, [0, 1, 3, 4, 7, 8, 10, 11, 2, 5, 9, 12, 6, 13, 14]);
        assert_eq!(peak_live_outputs(&graph, &positions), 4 + 1);
        let by_index: Vec<u32> = (0..15).collect();
        assert_eq!(peak_live_outputs(&graph, &by_index), 9);
    }

    #[test]
    fn the_heavier_input_comes_first() {
        // Task 4 takes task 0 and the chain of 1, 2 and 3.
        let positions = order(0, &[vec![], vec![], vec![1], vec![2], vec![0, 3]]).unwrap();
        assert_eq!(positions, [3, 0, 1, 2, 4]);
    }

    #[test]
    fn long_chain_does_not_overflow_the_stack() {
        let graph: Vec<Vec<u32>> = (0..1_000_000_u32).map(|task| task.checked_sub(1).into_iter().collect()).collect();
        assert_eq!(order(0, &graph).unwrap(), (0..1_000_000).collect::<Vec<u32>>());
    }

    proptest! {
        #[test]
        fn order_is_a_topological_permutation(
            seeds in proptest::collection::vec(proptest::collection::vec(any::<u32>(), 0..4), 1..60),
            first in 0..5_u32,
        ) {
            let graph: Vec<Vec<u32>> = seeds
                .iter()
                .zip(first..)
                .map(|(inputs, index)| inputs.iter().filter(|_| index > 0).map(|seed| seed % index).collect())
                .collect();
            if let Some(positions) = order(first, &graph) {
                let mut sorted = positions.clone();
                sorted.sort_unstable();
                prop_assert_eq!(sorted, (0..graph.len() as u32).collect::<Vec<_>>());
                for (task, inputs) in graph.iter().enumerate() {
                    for input in inputs.iter().filter_map(|input| input.checked_sub(first)) {
                        prop_assert!(positions[input as usize] < positions[task]);
                    }
                }
            } else {
                prop_assert!(graph.iter().flatten().all(|input| *input < first));
            }
        }
    }
}

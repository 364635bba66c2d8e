//! A task graph with string keys, validated on the client before submission.
//!
//! A [`TaskGraph`] holds tasks under user-defined keys, in any order. [`TaskGraph::lower`] numbers them in a
//! topological [order](crate::order), and the scheduler starts tasks in that order. Nothing here recurses, so chains
//! may be arbitrarily long.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::fixed::FixedMap;
use crate::ids::{JobId, KindId, TaskId};
use crate::order::low_memory;
use crate::spec::{TaskOptions, TaskSpec};

/// The reason why tasks do not form a graph.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum GraphError {
    /// Two tasks have the same key.
    #[error("the key {key} names two tasks: give each task a key of its own")]
    DuplicateKey {
        /// The key.
        key: String,
    },
    /// An input refers to an unknown key.
    #[error("task {key} has the input {input}, which is not a task of the graph: add it, or correct the name")]
    DanglingInput {
        /// The task's key.
        key: String,
        /// The input's key, or the index of an input that was not submitted earlier.
        input: String,
    },
    /// Tasks wait for each other in a cycle.
    #[error("the graph has a cycle: {}: remove one of these inputs", .keys.join(" -> "))]
    Cycle {
        /// The keys of the cycle in order, the first one repeated at the end.
        keys: Vec<String>,
    },
    /// A task's index does not continue those of its job.
    #[error("task {index} was sent where task {expected} was expected")]
    Gap {
        /// The index that was sent.
        index: u32,
        /// The index that was expected.
        expected: u32,
    },
    /// The job has no free index left.
    #[error("a job holds at most {} tasks: open another job for the rest", u32::MAX)]
    JobFull,
}

/// Tasks under keys, with the keys of their inputs.
///
/// ```
/// use bytes::Bytes;
/// use starling_core::graph::TaskGraph;
/// use starling_core::ids::{JobId, KindId};
/// use starling_core::spec::TaskOptions;
///
/// let mut graph = TaskGraph::new();
/// let options = TaskOptions::default();
/// graph.add("sum".into(), KindId(2), Bytes::new(), vec!["a".into(), "b".into()], options.clone())?;
/// graph.add("a".into(), KindId(1), Bytes::new(), vec![], options.clone())?;
/// graph.add("b".into(), KindId(1), Bytes::new(), vec![], options)?;
/// let lowered = graph.lower(JobId(0), 0)?;
/// assert_eq!(lowered.ids["sum"].index, 2);
/// assert_eq!(lowered.tasks[2].inputs.as_slice(), [0, 1]);
/// # Ok::<(), starling_core::graph::GraphError>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct TaskGraph {
    nodes: Vec<GraphNode>,
    by_key: FixedMap<String, u32>,
}

#[derive(Clone, Debug)]
struct GraphNode {
    kind: KindId,
    payload: Bytes,
    inputs: Vec<GraphInput>,
    options: TaskOptions,
}

/// An input of a graph's task.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum GraphInput {
    /// The output of the graph's task with this key.
    Key(String),
    /// The output of a task of the same job that was submitted earlier, given by its index.
    Submitted(u32),
}

/// A view of one task of a graph.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GraphTask<'a> {
    /// The task's key.
    pub key: &'a str,
    /// The task's function.
    pub kind: KindId,
    /// The task's inputs, in order.
    pub inputs: &'a [GraphInput],
}

/// A checked graph whose tasks are numbered.
#[derive(Clone, Debug, Default)]
pub struct Lowered {
    /// The tasks with dense indices, each one after its inputs.
    pub tasks: Vec<TaskSpec>,
    /// The id that the task of each key got.
    pub ids: FixedMap<String, TaskId>,
}

impl TaskGraph {
    /// Creates a graph without tasks.
    pub fn new() -> TaskGraph {
        TaskGraph::default()
    }

    /// The number of tasks.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// True if there are no tasks.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// True if a task has this key.
    pub fn contains(&self, key: &str) -> bool {
        self.by_key.contains_key(key)
    }

    /// The tasks in the order in which they were added.
    pub fn tasks(&self) -> Vec<GraphTask<'_>> {
        let mut keys = vec![""; self.nodes.len()];
        for (key, number) in &self.by_key {
            keys[*number as usize] = key;
        }
        let keyed_nodes = keys.into_iter().zip(&self.nodes);
        keyed_nodes.map(|(key, node)| GraphTask { key, kind: node.kind, inputs: &node.inputs }).collect()
    }

    /// Adds a task. Its inputs may be added later. After an error the graph is unchanged.
    pub fn add(
        &mut self,
        key: String,
        kind: KindId,
        payload: Bytes,
        inputs: Vec<String>,
        options: TaskOptions,
    ) -> Result<(), GraphError> {
        self.add_with(key, kind, payload, inputs.into_iter().map(GraphInput::Key).collect(), options)
    }

    /// Adds a task, as [`TaskGraph::add`] does. Its inputs may also be tasks that were submitted earlier.
    pub fn add_with(
        &mut self,
        key: String,
        kind: KindId,
        payload: Bytes,
        inputs: Vec<GraphInput>,
        options: TaskOptions,
    ) -> Result<(), GraphError> {
        let number =
            u32::try_from(self.nodes.len()).ok().filter(|number| *number < u32::MAX).ok_or(GraphError::JobFull)?;
        if self.by_key.contains_key(&key) {
            return Err(GraphError::DuplicateKey { key });
        }
        self.by_key.insert(key, number);
        self.nodes.push(GraphNode { kind, payload, inputs, options });
        Ok(())
    }

    /// Checks the graph and numbers its tasks from `first_index` on. Takes memory in proportion to the number of
    /// tasks and inputs, and hardly more time.
    pub fn lower(self, job: JobId, first_index: u32) -> Result<Lowered, GraphError> {
        if self.nodes.len() as u64 + u64::from(first_index) > u64::from(u32::MAX) {
            return Err(GraphError::JobFull);
        }
        let edges = self.edges(first_index)?;
        let order = improve_order(depth_first(&edges).map_err(|cycle| self.cycle_error(&cycle))?, &edges);
        let mut index_of = vec![0u32; self.nodes.len()];
        for (index, number) in (first_index..).zip(&order) {
            index_of[*number as usize] = index;
        }
        let ids =
            self.by_key.into_iter().map(|(key, number)| (key, TaskId::new(job, index_of[number as usize]))).collect();
        let mut nodes: Vec<Option<GraphNode>> = self.nodes.into_iter().map(Some).collect();
        let tasks = order
            .into_iter()
            .filter_map(|number| {
                let node = nodes[number as usize].take()?;
                let mut graph_inputs = edges[number as usize].iter().map(|input| index_of[*input as usize]);
                let index = |input: &GraphInput| match input {
                    GraphInput::Key(_) => graph_inputs.next(),
                    GraphInput::Submitted(index) => Some(*index),
                };
                let inputs = node.inputs.iter().filter_map(index).collect();
                let task = TaskId::new(job, index_of[number as usize]);
                Some(TaskSpec { task, kind: node.kind, payload: node.payload, inputs, options: node.options })
            })
            .collect();
        Ok(Lowered { tasks, ids })
    }

    /// Finds each task's inputs among the graph's tasks, as positions in `nodes`. Inputs that were submitted earlier
    /// are left out; their indices are below `first_index`.
    fn edges(&self, first_index: u32) -> Result<Vec<Edges>, GraphError> {
        let dangling =
            |number: usize, input: String| GraphError::DanglingInput { key: self.key_of(number as u32), input };
        let find = |number: usize, input: &GraphInput| match input {
            GraphInput::Key(key) => Some(self.by_key.get(key).copied().ok_or_else(|| dangling(number, key.clone()))),
            GraphInput::Submitted(index) if *index < first_index => None,
            GraphInput::Submitted(index) => Some(Err(dangling(number, index.to_string()))),
        };
        self.nodes
            .iter()
            .enumerate()
            .map(|(number, node)| node.inputs.iter().filter_map(|input| find(number, input)).collect())
            .collect()
    }

    /// Finds a task's key by searching all keys, which is slow and meant for errors.
    fn key_of(&self, number: u32) -> String {
        self.by_key.iter().find(|entry| *entry.1 == number).map(|entry| entry.0.clone()).unwrap_or_default()
    }

    fn cycle_error(&self, cycle: &[u32]) -> GraphError {
        let keys = cycle.iter().take(CYCLE_KEYS_MAX).map(|number| self.key_of(*number)).collect();
        GraphError::Cycle { keys }
    }
}

type Edges = SmallVec<u32, 3>;

/// The maximum number of keys in a cycle error.
const CYCLE_KEYS_MAX: usize = 100;

/// Improves a topological order, so that it needs less memory.
fn improve_order(order: Vec<u32>, edges: &[Edges]) -> Vec<u32> {
    let mut position_of = vec![0; order.len()];
    order.iter().zip(0..).for_each(|(number, position)| position_of[*number as usize] = position);
    let by_position = |number: &u32| edges[*number as usize].iter().map(|input| position_of[*input as usize]).collect();
    let inputs: Vec<Edges> = order.iter().map(by_position).collect();
    let Some(positions) = low_memory(0, order.len(), |position| &inputs[position]) else { return order };
    let mut improved = vec![0; order.len()];
    order.into_iter().zip(positions).for_each(|(number, position)| improved[position as usize] = number);
    improved
}

/// Sorts the nodes topologically, depth-first from the sinks. The error is a cycle in edge order, with its first node
/// repeated at the end.
fn depth_first(edges: &[Edges]) -> Result<Vec<u32>, Vec<u32>> {
    #[derive(Clone, Copy, PartialEq)]
    enum VisitState {
        New,
        Open,
        Done,
    }
    let mut is_input = vec![false; edges.len()];
    for input in edges.iter().flatten() {
        is_input[*input as usize] = true;
    }
    // A task on a cycle, and a task that only leads to one, may be reached from no sink. So the other tasks are
    // starting points as well.
    let sinks = (0..edges.len() as u32).filter(|number| !is_input[*number as usize]);
    let non_sinks = (0..edges.len() as u32).filter(|number| is_input[*number as usize]);
    let mut marks = vec![VisitState::New; edges.len()];
    let mut order = Vec::with_capacity(edges.len());
    // The path to the current number: each number with the position of its next edge to follow.
    let mut path: Vec<(u32, usize)> = Vec::new();
    for start in sinks.chain(non_sinks) {
        if marks[start as usize] != VisitState::New {
            continue;
        }
        marks[start as usize] = VisitState::Open;
        path.push((start, 0));
        while let Some((number, next)) = path.last_mut() {
            let Some(input) = edges[*number as usize].get(*next).copied() else {
                marks[*number as usize] = VisitState::Done;
                order.push(*number);
                path.pop();
                continue;
            };
            *next += 1;
            match marks[input as usize] {
                VisitState::Done => {}
                VisitState::New => {
                    marks[input as usize] = VisitState::Open;
                    path.push((input, 0));
                }
                VisitState::Open => {
                    let on_cycle = path.iter().map(|step| step.0).skip_while(|number| *number != input);
                    return Err(on_cycle.chain([input]).collect());
                }
            }
        }
    }
    Ok(order)
}

#[cfg(test)]
#[path = "graph_tests.rs"]
mod tests;

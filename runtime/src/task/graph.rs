//! Explicit task graphs with string keys, like Dask's dictionaries: built in any order, then validated and submitted.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use starling_core::graph::{GraphError, GraphInput, TaskGraph};
use starling_core::ids::KindId;
use starling_core::label::Label;

use super::TaskDef;
use super::args::Input;
use super::call::Call;
use super::delayed::{Delayed, DelayedCall, DelayedNode, short_name};
use super::future::{ClientError, FutureInner};
use super::graph_types::GraphTypes;
use crate::value::TaskOutput;

/// The output of the task of this name in the same [`Graph`], as an argument of another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key<T> {
    pub(super) name: String,
    value: PhantomData<fn() -> T>,
}

/// The output of the task `name`, a `T`, as an argument of another task of the same graph.
pub fn key<T>(name: impl Into<String>) -> Key<T> {
    Key { name: name.into(), value: PhantomData }
}

impl<T> Key<T> {
    /// The name of the task.
    pub fn name(&self) -> &str {
        &self.name
    }
}

/// Tasks with names. A task may take the outputs of others by [`key`], whatever the order in which they are added.
///
/// Use this for graphs that are already keyed by name, such as those of another program. If tasks are created in
/// dependency order, futures and [`Delayed`] calls are a type-safe alternative; a graph's tasks accept those too.
#[derive(Debug, Default)]
pub struct Graph {
    graph: TaskGraph,
    /// The functions of the tasks, by the ids that the tasks name.
    defs: BTreeMap<KindId, &'static TaskDef>,
    labels: BTreeMap<KindId, Label>,
    with_priority: Vec<String>,
    /// The submitted tasks whose outputs are inputs of the graph. They are held until the graph is submitted.
    futures: Vec<Arc<FutureInner>>,
    /// The delayed calls that are in the graph, by address, with their keys.
    delayed: HashMap<usize, (Arc<DelayedNode>, String)>,
    types: GraphTypes,
}

/// A graph without the types of its outputs, for the client.
pub struct GraphParts {
    /// The tasks.
    pub graph: TaskGraph,
    /// The functions of its tasks.
    pub defs: Vec<&'static TaskDef>,
    /// The labels that its tasks name in place of their functions.
    pub labels: Vec<Label>,
    /// The tasks whose priority the caller has set.
    pub with_priority: Vec<String>,
    /// The submitted tasks whose outputs are inputs of the graph. They have to be held until the graph's tasks are
    /// queued.
    pub futures: Vec<Arc<FutureInner>>,
}

impl Graph {
    /// A graph without tasks.
    pub fn new() -> Graph {
        Graph::default()
    }

    /// Adds a task, and those [`Delayed`] calls that it needs and the graph does not have. An error leaves the graph
    /// unchanged.
    ///
    /// # Errors
    /// [`GraphError::DuplicateKey`] if the name is taken; otherwise the error of the call, or of a delayed one that it
    /// needs.
    pub fn add<R: TaskOutput>(&mut self, name: impl Into<String>, call: Call<R>) -> Result<(), ClientError> {
        let (name, call) = (name.into(), DelayedCall::of(call)?);
        self.add_named(name.clone(), &call)?;
        self.types.add_output(name, R::TYPE);
        Ok(())
    }

    fn add_named(&mut self, name: String, call: &DelayedCall) -> Result<(), ClientError> {
        if self.graph.contains(&name) {
            return Err(GraphError::DuplicateKey { key: name }.into());
        }
        self.add_nodes(&call.inputs)?;
        self.add_call(name, call)
    }

    /// Adds a delayed call, and those that it needs and the graph does not have. Returns the key of its task, for
    /// further tasks of the graph and to ask for its output.
    ///
    /// # Errors
    /// If the call is invalid, or one that it needs.
    pub fn add_delayed<T: TaskOutput>(&mut self, delayed: &Delayed<T>) -> Result<Key<T>, ClientError> {
        let name = self.add_untyped_delayed(delayed)?;
        self.types.add_output(name.clone(), T::TYPE);
        Ok(key(name))
    }

    /// As [`Graph::add_delayed`], for a caller that knows the type. Returns the name of the task.
    #[doc(hidden)]
    pub fn add_untyped_delayed<T>(&mut self, delayed: &Delayed<T>) -> Result<String, ClientError> {
        self.add_nodes(&[Input::Delayed(Arc::clone(&delayed.node))])?;
        Ok(self.key_of(&delayed.node))
    }

    /// Takes the types of the outputs out of the graph.
    #[doc(hidden)]
    pub fn take_types(&mut self) -> GraphTypes {
        std::mem::take(&mut self.types)
    }

    /// The number of tasks.
    pub fn len(&self) -> usize {
        self.graph.len()
    }

    /// True if there are no tasks.
    pub fn is_empty(&self) -> bool {
        self.graph.is_empty()
    }

    /// The graph without the types of its outputs.
    pub fn into_parts(self) -> GraphParts {
        // Several labels may be of one function.
        let defs: BTreeMap<KindId, &'static TaskDef> = self.defs.into_values().map(|def| (def.kind(), def)).collect();
        GraphParts {
            graph: self.graph,
            defs: defs.into_values().collect(),
            labels: self.labels.into_values().collect(),
            with_priority: self.with_priority,
            futures: self.futures,
        }
    }

    /// Adds the missing delayed dependencies of these inputs, in no particular order. Iterative, since a chain may be
    /// arbitrarily long.
    fn add_nodes(&mut self, inputs: &[Input]) -> Result<(), ClientError> {
        let mut seen = HashSet::new();
        let mut missing: Vec<Arc<DelayedNode>> = Vec::new();
        let mut visit = |missing: &mut Vec<Arc<DelayedNode>>, inputs: &[Input]| {
            for input in inputs {
                if let Input::Delayed(node) = input
                    && !self.delayed.contains_key(&address(node))
                    && seen.insert(address(node))
                {
                    missing.push(Arc::clone(node));
                }
            }
        };
        visit(&mut missing, inputs);
        let mut index = 0;
        while let Some(node) = missing.get(index).cloned() {
            visit(&mut missing, &node.call()?.inputs);
            index += 1;
        }
        for node in &missing {
            let key = self.unique_key(&node.title());
            self.delayed.insert(address(node), (Arc::clone(node), key));
        }
        for node in missing {
            let key = self.key_of(&node);
            self.add_call(key, node.call()?)?;
        }
        Ok(())
    }

    /// A key that no task has, for a task without a given name.
    fn unique_key(&self, title: &str) -> String {
        (self.delayed.len()..)
            .map(|number| format!("{title}#{number}"))
            .find(|key| !self.graph.contains(key))
            .unwrap_or_default()
    }

    fn key_of(&self, node: &Arc<DelayedNode>) -> String {
        self.delayed.get(&address(node)).map(|(_, key)| key.clone()).unwrap_or_default()
    }

    fn add_call(&mut self, key: String, call: &DelayedCall) -> Result<(), ClientError> {
        let mut futures = Vec::new();
        let inputs = call.inputs.iter().map(|input| match input {
            Input::Key(name, _) => GraphInput::Key(name.clone()),
            Input::Delayed(node) => GraphInput::Key(self.key_of(node)),
            Input::Future(future) => {
                futures.push(Arc::clone(future));
                GraphInput::Submitted(future.task().index)
            }
        });
        let inputs = inputs.collect();
        let function = call.def.kind();
        let kind = call.label.as_deref().map_or(function, |label| Label::kind_of(function, label));
        let explicit_priority = call.has_priority.then(|| key.clone());
        self.graph.add_with(key, kind, Bytes::clone(&call.payload), inputs, call.options.clone())?;
        for input in &call.inputs {
            if let Input::Key(name, expected) = input {
                self.types.add_read(name, *expected);
            }
        }
        self.futures.extend(futures);
        self.with_priority.extend(explicit_priority);
        self.defs.insert(kind, call.def);
        if let Some(label) = &call.label {
            self.labels.entry(kind).or_insert_with(|| Label { function, text: label.as_ref().to_owned() });
        }
        Ok(())
    }
}

/// The address of a delayed call, which identifies the call for as long as it is held.
fn address(node: &Arc<DelayedNode>) -> usize {
    Arc::as_ptr(node).addr()
}

/// Access for drawings.
impl Graph {
    pub(super) fn tasks(&self) -> Vec<starling_core::graph::GraphTask<'_>> {
        self.graph.tasks()
    }

    /// The label with this id, or the function's name without its path.
    pub(super) fn name_of(&self, kind: KindId) -> &str {
        let function = || self.defs.get(&kind).map_or("", |def| short_name(def.name));
        self.labels.get(&kind).map_or_else(function, |label| label.text.as_str())
    }

    /// The titles of the tasks without a given name, by their keys.
    pub(super) fn titles(&self) -> HashMap<&str, String> {
        self.delayed.values().map(|(node, key)| (key.as_str(), node.title())).collect()
    }
}

impl From<GraphError> for ClientError {
    fn from(error: GraphError) -> ClientError {
        ClientError::Graph(error)
    }
}

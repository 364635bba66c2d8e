//! Lazy task graphs, like `dask.delayed`: calls build a graph, which runs when a result is requested.
//!
//! A [`Delayed`] holds its call and, through the arguments, all its dependencies. A shared dependency is computed once.
//! A call can only depend on earlier calls, so there are no cycles. Nothing here recurses, not even `Drop`, since a
//! chain may be arbitrarily long.

use std::fmt;
use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use parking_lot::Mutex;
use starling_core::spec::TaskOptions;

use super::TaskDef;
use super::args::Input;
use super::call::{Call, CallParts};
use super::draw::DrawError;
use super::future::{ClientError, Future};
use super::graph::Graph;
use crate::value::Data;

/// A client that takes graphs, such as a `Cluster`.
pub trait GraphClient: Sync {
    /// Submits a graph as a whole, and returns futures of the wanted outputs, in their order.
    fn submit_graph<T>(
        &self,
        graph: Graph,
        wanted: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<Vec<Future<T>>, ClientError>;
}

/// A call that is not submitted yet, whose output will be an `R`. It may be an argument of further calls, wherever a
/// [`Future`] may.
///
/// ```
/// # use starling_runtime::task::{Call, ClientError, Delayed, DrawError, GraphClient};
/// # async fn run(
/// #     cluster: impl GraphClient, load: fn(&str) -> Call<u64>, clean: fn(&Delayed<u64>) -> Call<u64>,
/// #     total: fn(Vec<Delayed<u64>>) -> Call<u64>,
/// # ) -> Result<(), Box<dyn std::error::Error>> {
/// let raw = load("a").delayed();
/// let parts = vec![clean(&raw).delayed(), clean(&raw).delayed().name("clean again")];
/// let sum = total(parts).delayed();
/// sum.visualize("sum.dot")?;
/// println!("{}", sum.compute(&cluster).await?); // `load` runs once
/// # Ok(())
/// # }
/// ```
pub struct Delayed<R> {
    pub(super) node: Arc<DelayedNode>,
    result: PhantomData<fn() -> R>,
}

/// A [`Delayed`] without the type of its output.
pub struct DelayedNode {
    call: Result<DelayedCall, Box<ClientError>>,
    name: Mutex<Option<Box<str>>>,
}

/// A call that may be submitted several times.
pub(super) struct DelayedCall {
    pub(super) def: &'static TaskDef,
    pub(super) payload: Bytes,
    pub(super) inputs: Vec<Input>,
    pub(super) options: TaskOptions,
    pub(super) has_priority: bool,
    pub(super) label: Option<Arc<str>>,
}

impl DelayedCall {
    pub(super) fn of<R>(call: Call<R>) -> Result<DelayedCall, ClientError> {
        call.into_parts().map(DelayedCall::from)
    }
}

impl From<CallParts> for DelayedCall {
    fn from(parts: CallParts) -> DelayedCall {
        let CallParts { def, payload, inputs, options, has_priority, label } = parts;
        DelayedCall { def, payload: payload.into(), inputs, options, has_priority, label }
    }
}

impl DelayedNode {
    pub(super) fn call(&self) -> Result<&DelayedCall, ClientError> {
        self.call.as_ref().map_err(|error| (**error).clone())
    }

    /// The display name: the given name, the label, or the function's name without its path.
    pub(super) fn title(&self) -> String {
        if let Some(name) = &*self.name.lock() {
            return name.to_string();
        }
        let title = |call: &DelayedCall| call.label.as_deref().unwrap_or_else(|| short_name(call.def.name)).to_owned();
        self.call.as_ref().map_or_else(|_| "a call that failed".to_owned(), title)
    }
}

/// A function's name without its path: `load` for `my_crate::load`.
pub(super) fn short_name(path: &str) -> &str {
    path.rsplit("::").next().unwrap_or(path)
}

impl Drop for DelayedNode {
    fn drop(&mut self) {
        let Ok(call) = &mut self.call else { return };
        let mut inputs = std::mem::take(&mut call.inputs);
        while let Some(input) = inputs.pop() {
            if let Input::Delayed(node) = input
                && let Some(mut last) = Arc::into_inner(node)
                && let Ok(call) = &mut last.call
            {
                inputs.append(&mut call.inputs);
            }
        }
    }
}

impl<R> Call<R> {
    /// Delays the call: it is submitted when its result is asked for.
    pub fn delayed(self) -> Delayed<R> {
        Delayed::new(DelayedCall::of(self))
    }
}

impl<R> Delayed<R> {
    fn new(call: Result<DelayedCall, ClientError>) -> Delayed<R> {
        let node = DelayedNode { call: call.map_err(Box::new), name: Mutex::default() };
        Delayed { node: Arc::new(node), result: PhantomData }
    }

    /// A delayed call of an `R`, made of the parts of a call.
    pub fn of_parts(parts: CallParts) -> Delayed<R> {
        Delayed::new(Ok(parts.into()))
    }

    /// Sets the name that visualizations show instead of the function's. Clones share it.
    pub fn name(self, name: impl Into<String>) -> Delayed<R> {
        *self.node.name.lock() = Some(name.into().into_boxed_str());
        self
    }

    /// Submits the call and its dependencies as one graph, and returns a future of its output. Each use recomputes
    /// everything. Does not block.
    ///
    /// # Errors
    /// If a call could not be encoded, an option of one is out of its bounds, the cluster does not have its task, or an
    /// argument is a future of another cluster. Nothing was submitted then.
    pub fn persist(&self, cluster: &impl GraphClient) -> Result<Future<R>, ClientError> {
        let mut futures = persist_all(cluster, [self])?;
        futures.pop().ok_or_else(|| ClientError::NoSuchKey(self.node.title()))
    }

    /// Submits the call and all calls that it needs as one graph, and waits for the output. Dropping the returned
    /// future cancels the tasks that still run.
    ///
    /// # Errors
    /// Those of [`persist`](Delayed::persist), and the failure of a task.
    pub async fn compute(&self, cluster: &impl GraphClient) -> Result<R, ClientError>
    where
        R: Data,
    {
        self.persist(cluster)?.result().await
    }

    /// Draws the call and all calls that it needs into this file: see [`Graph::visualize`].
    ///
    /// # Errors
    /// Those of [`Graph::visualize`], and the error of an invalid call.
    pub fn visualize(&self, path: impl AsRef<Path>) -> Result<(), DrawError> {
        self.graph()?.visualize(path)
    }

    /// The call and all calls that it needs as a string that Graphviz draws.
    ///
    /// # Errors
    /// If one of the calls is invalid.
    pub fn to_dot(&self) -> Result<String, ClientError> {
        Ok(self.graph()?.to_dot())
    }

    /// The call and all calls that it needs as a graph of its own.
    ///
    /// # Errors
    /// If one of the calls is invalid.
    pub fn graph(&self) -> Result<Graph, ClientError> {
        let mut graph = Graph::new();
        graph.add_untyped_delayed(self)?;
        Ok(graph)
    }
}

/// Submits these calls and all calls that they need as one graph, in which a shared call is computed once. Returns
/// futures of their outputs, in their order.
///
/// # Errors
/// Those of [`Delayed::persist`].
pub fn persist_all<'a, R: 'a>(
    cluster: &impl GraphClient,
    delayed: impl IntoIterator<Item = &'a Delayed<R>>,
) -> Result<Vec<Future<R>>, ClientError> {
    let mut graph = Graph::new();
    let add = |delayed: &Delayed<R>| graph.add_untyped_delayed(delayed);
    let keys = delayed.into_iter().map(add).collect::<Result<Vec<String>, ClientError>>()?;
    cluster.submit_graph(graph, keys)
}

/// Submits these calls as [`persist_all`] does, and waits for their outputs, in their order. The first failure ends the
/// wait, and cancels the tasks that still run.
///
/// ```
/// # use starling_runtime::task::{ClientError, Delayed, GraphClient, delayed};
/// # async fn run(cluster: impl GraphClient, low: Delayed<u64>, high: Delayed<u64>) -> Result<(), ClientError> {
/// let both: Vec<u64> = delayed::compute_all(&cluster, [&low, &high]).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// Those of [`Delayed::persist`], and the failure of a task.
pub async fn compute_all<R: Data>(
    cluster: &impl GraphClient,
    delayed: impl IntoIterator<Item = &Delayed<R>>,
) -> Result<Vec<R>, ClientError> {
    let futures = persist_all(cluster, delayed)?;
    try_join_all(futures.iter().map(Future::result)).await
}

impl<R> Clone for Delayed<R> {
    /// Returns the same call, which is computed once wherever both are needed.
    fn clone(&self) -> Delayed<R> {
        Delayed { node: Arc::clone(&self.node), result: PhantomData }
    }
}

impl<R> fmt::Debug for Delayed<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Delayed({})", self.node.title())
    }
}

impl fmt::Debug for DelayedNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DelayedNode({})", self.title())
    }
}

#[cfg(test)]
#[path = "delayed_tests.rs"]
mod tests;

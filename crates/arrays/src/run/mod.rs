//! Execution: plans the steps of an expression, and submits their tasks.
//!
//! ```text
//! nodes ---> steps (`plan`) ---> tasks (`submit`)
//!              \---> text (`crate::explain`)
//! ```
//!
//! Tasks are submitted depth-first from the result, each right after its dependencies. The scheduler prefers earlier
//! and ready tasks, so started work finishes first without explicit priorities. The client drops a future once its last
//! dependent is submitted, so both the cluster and the client keep only what is still needed.

mod plan;
mod splits;
mod submit;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use starling_client::Cluster;

pub(crate) use self::plan::{MergeLevel, Plan, PlanConfig, PlanStep, plan};

use self::submit::Submission;
use crate::error::ArrayError;
use crate::handle::AnyArray;
use crate::node::{Materialized, Node, id_of};

/// One computation, in which each array is computed at most once.
pub(crate) struct Run {
    cluster: Cluster,
    /// The materialized arrays by node id. The nodes are kept alive, so that their ids are not reused.
    held: Mutex<HashMap<usize, (Arc<Node>, Materialized)>>,
}

/// Submits the tasks of an array. Does not wait for them.
///
/// # Errors
/// If the expression is invalid, or an algorithm in it cannot submit its tasks.
pub(crate) async fn materialize(array: &AnyArray) -> Result<Materialized, ArrayError> {
    let node = array.node()?;
    Run::new(array.cluster()).materialize(node).await
}

/// Submits the tasks of several arrays, those of each cluster together. Does not wait for them.
///
/// # Errors
/// As [`materialize`].
pub(crate) async fn materialize_all(arrays: &[&AnyArray]) -> Result<Vec<Materialized>, ArrayError> {
    let mut all: Vec<Option<Materialized>> = vec![None; arrays.len()];
    while let Some(first) = all.iter().position(Option::is_none) {
        let own: Vec<usize> = (first..arrays.len()).filter(|at| arrays[*at].has_same_client(arrays[first])).collect();
        let nodes = own.iter().map(|at| arrays[*at].node()).collect::<Result<Vec<_>, _>>()?;
        let blocks = Run::new(arrays[first].cluster()).materialize_all(&nodes).await?;
        own.into_iter().zip(blocks).for_each(|(at, blocks)| all[at] = Some(blocks));
    }
    Ok(all.into_iter().flatten().collect())
}

impl PlanConfig {
    /// The configuration for a cluster as it is now.
    pub(crate) fn of(cluster: &Cluster) -> PlanConfig {
        // If no worker has a limit, everything fits.
        let memory = cluster.memory_per_thread().map(|nbytes| nbytes.saturating_mul(cluster.nthreads().into()));
        let cache_bytes = memory.map_or(usize::MAX, |nbytes| usize::try_from(nbytes / 4).unwrap_or(usize::MAX));
        PlanConfig { workers: cluster.workers(), saved_bytes: 64 << 10, reduced_bytes: 32 << 20, cache_bytes }
    }
}

impl Run {
    pub(crate) fn new(cluster: &Cluster) -> Run {
        Run { cluster: cluster.clone(), held: Mutex::default() }
    }

    /// Submits the tasks of a node, at most once per run, and returns its blocks without waiting for them.
    ///
    /// # Errors
    /// If the plan is not valid, or an algorithm within it cannot submit its tasks.
    pub(crate) async fn materialize(&self, node: &Arc<Node>) -> Result<Materialized, ArrayError> {
        let mut held = self.materialize_all(&[node]).await?;
        held.pop().ok_or_else(|| ArrayError::Data("an array has no blocks".to_owned()))
    }

    /// Plans and submits several nodes together: shared inputs are computed once, and reductions of the same input
    /// share a pass.
    ///
    /// # Errors
    /// As [`materialize`](Run::materialize).
    pub(crate) async fn materialize_all(&self, nodes: &[&Arc<Node>]) -> Result<Vec<Materialized>, ArrayError> {
        let plan = {
            let known = self.known();
            let held = |node: &Arc<Node>| known.get(&id_of(node)).map(|(_, held)| held.clone());
            plan(nodes, &held, PlanConfig::of(&self.cluster))?
        };
        let mut submission = Submission::new(&self.cluster, &plan);
        for (number, step) in plan.steps.iter().enumerate() {
            let PlanStep::Submitted { node, inputs, algorithm } = step else { continue };
            let mut blocks = Vec::with_capacity(inputs.len());
            for input in inputs {
                blocks.push(submission.materialize(*input).await?);
            }
            let outputs = algorithm.submit(&self.cluster, blocks).await?;
            let (found, expected) = (outputs.len(), node.grid.count());
            if found != expected {
                let name = algorithm.name();
                return Err(ArrayError::Data(format!("{name} has submitted {found} blocks instead of {expected}")));
            }
            let held = Materialized { dtype: node.dtype, grid: node.grid.clone(), blocks: outputs.into() };
            self.remember(node, &held);
            submission.hold(number, held);
        }
        let mut results = Vec::with_capacity(nodes.len());
        for (node, result) in nodes.iter().zip(&plan.results) {
            let held = submission.materialize(*result).await?;
            self.remember(node, &held);
            results.push(held);
        }
        Ok(results)
    }

    fn remember(&self, node: &Arc<Node>, held: &Materialized) {
        self.known().insert(id_of(node), (Arc::clone(node), held.clone()));
    }

    fn known(&self) -> MutexGuard<'_, HashMap<usize, (Arc<Node>, Materialized)>> {
        self.held.lock()
    }
}

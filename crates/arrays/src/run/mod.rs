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
use crate::node::{Materialized, Node, node_id};

/// One computation, in which each array is computed at most once.
pub(crate) struct Run {
    cluster: Cluster,
    /// The materialized arrays by node id. The nodes are kept alive, so that their ids are not reused.
    cache: Mutex<HashMap<usize, (Arc<Node>, Materialized)>>,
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
    let mut results: Vec<Option<Materialized>> = vec![None; arrays.len()];
    while let Some(first) = results.iter().position(Option::is_none) {
        let same_client: Vec<usize> =
            (first..arrays.len()).filter(|index| arrays[*index].has_same_client(arrays[first])).collect();
        let nodes = same_client.iter().map(|index| arrays[*index].node()).collect::<Result<Vec<_>, _>>()?;
        let blocks = Run::new(arrays[first].cluster()).materialize_all(&nodes).await?;
        same_client.into_iter().zip(blocks).for_each(|(index, blocks)| results[index] = Some(blocks));
    }
    Ok(results.into_iter().flatten().collect())
}

impl PlanConfig {
    /// The configuration for a cluster as it is now.
    pub(crate) fn of(cluster: &Cluster) -> PlanConfig {
        // If no worker has a limit, everything fits.
        let memory = cluster.memory_per_thread().map(|nbytes| nbytes.saturating_mul(cluster.nthreads().into()));
        let cache_bytes = memory.map_or(usize::MAX, |nbytes| usize::try_from(nbytes / 4).unwrap_or(usize::MAX));
        PlanConfig {
            workers: cluster.workers(),
            min_split_savings: 64 << 10,
            bytes_per_reduce_task: 32 << 20,
            cache_bytes,
        }
    }
}

impl Run {
    pub(crate) fn new(cluster: &Cluster) -> Run {
        Run { cluster: cluster.clone(), cache: Mutex::default() }
    }

    /// Submits the tasks of a node, at most once per run, and returns its blocks without waiting for them.
    ///
    /// # Errors
    /// If the plan is not valid, or an algorithm within it cannot submit its tasks.
    pub(crate) async fn materialize(&self, node: &Arc<Node>) -> Result<Materialized, ArrayError> {
        let mut materialized = self.materialize_all(&[node]).await?;
        materialized.pop().ok_or_else(|| ArrayError::Data("an array has no blocks".to_owned()))
    }

    /// Plans and submits several nodes together: shared inputs are computed once, and reductions of the same input
    /// share a pass.
    ///
    /// # Errors
    /// As [`materialize`](Run::materialize).
    pub(crate) async fn materialize_all(&self, nodes: &[&Arc<Node>]) -> Result<Vec<Materialized>, ArrayError> {
        let plan = {
            let cache = self.lock_cache();
            let lookup = |node: &Arc<Node>| cache.get(&node_id(node)).map(|(_, materialized)| materialized.clone());
            plan(nodes, &lookup, PlanConfig::of(&self.cluster))?
        };
        let mut submission = Submission::new(&self.cluster, &plan);
        for (step_index, step) in plan.steps.iter().enumerate() {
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
            let materialized = Materialized { dtype: node.dtype, grid: node.grid.clone(), blocks: outputs.into() };
            self.insert_cached(node, &materialized);
            submission.record_blocks(step_index, materialized);
        }
        let mut results = Vec::with_capacity(nodes.len());
        for (node, result) in nodes.iter().zip(&plan.results) {
            let materialized = submission.materialize(*result).await?;
            self.insert_cached(node, &materialized);
            results.push(materialized);
        }
        Ok(results)
    }

    fn insert_cached(&self, node: &Arc<Node>, materialized: &Materialized) {
        self.lock_cache().insert(node_id(node), (Arc::clone(node), materialized.clone()));
    }

    fn lock_cache(&self) -> MutexGuard<'_, HashMap<usize, (Arc<Node>, Materialized)>> {
        self.cache.lock()
    }
}

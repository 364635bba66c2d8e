//! Static task ordering that minimizes the number of live outputs, like `dask.order`.
//!
//! No single heuristic suits all graphs. Stencils and reductions over shared inputs need all dependents of an output to
//! run soon after it. A matrix product needs the opposite: its partial products would outnumber its inputs. So
//! [`low_memory`] computes an order of each kind, and picks the one with the shortest total output lifetime. Output
//! sizes are not known.
//!
//! - `depth_first`: the order for graphs in which no output has several dependents.
//! - `sweep`: the orders for all other graphs; `dag`: the adjacency lists.

mod dag;
mod depth_first;
mod sweep;
#[cfg(test)]
mod tests;

use self::dag::Dag;
pub use self::depth_first::depth_first;
use self::sweep::{DemandPolicy, sweep};

/// A new order must save at least `1 / GAIN_MIN_PART` of the total lifetime to replace the given one. The graph may be
/// a subgraph of one that is already ordered, where a locally better order can be globally worse.
const GAIN_MIN_DIVISOR: u64 = 8;

/// Returns each task's position in the order, counted from 0. Returns `None` if the tasks should keep their order.
///
/// Task number `task` has the index `first + at`, and `inputs(at)` are the indices of its inputs. Inputs below `first`
/// count as done. Every input precedes its dependents. The cost is O(E log E) for E tasks and edges.
///
/// ```
/// // Two sums over the same three blocks: 0, 1 and 2. Tasks 3 to 5 and 6 to 8 each take one block.
/// let graph: [&[u32]; 11] = [&[], &[], &[], &[0], &[1], &[2], &[0], &[1], &[2], &[3, 4, 5], &[6, 7, 8]];
/// let positions = starling_core::order::low_memory(0, graph.len(), |at| graph[at]).unwrap();
/// // Both dependents of the first block run before the second block is computed.
/// assert!(positions[3] < positions[1] && positions[6] < positions[1]);
/// ```
pub fn low_memory<'a>(first: u32, len: usize, inputs: impl Fn(usize) -> &'a [u32]) -> Option<Vec<u32>> {
    if (0..len).all(|task| inputs(task).iter().all(|input| *input < first)) {
        return None;
    }
    let dag = Dag::new(first, len, &inputs);
    let candidates = match dag.has_shared_outputs() {
        true => vec![sweep(&dag, DemandPolicy::AllDependents), sweep(&dag, DemandPolicy::LastDependent)],
        false => vec![depth_first(first, len, inputs)?],
    };
    let original_lifetime = dag.total_lifetime(|task| task);
    let scored =
        candidates.into_iter().map(|positions| (dag.total_lifetime(|task| positions[task as usize]), positions));
    let (lifetime, positions) = scored.min_by_key(|(lifetime, _)| *lifetime)?;
    (lifetime < original_lifetime - original_lifetime / GAIN_MIN_DIVISOR).then_some(positions)
}

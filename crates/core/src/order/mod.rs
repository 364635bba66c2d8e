//! The order in which the tasks of a graph should run, so that few outputs exist at a time.
//!
//! No single rule suits all graphs. Reductions over shared inputs and stencils need all users of an output to run soon
//! after it. A matrix product needs the opposite: its partial products would outnumber its inputs. So [`low_memory`]
//! makes an order of each kind, and takes the one in which outputs wait the least. The sizes of outputs are not known.
//!
//! - `depth_first`: the order for graphs in which no output has several users.
//! - `dag`: the edges in both directions; `sweep`: the orders for all other graphs.

mod dag;
mod depth_first;
mod sweep;
#[cfg(test)]
mod tests;

use self::dag::Dag;
pub use self::depth_first::depth_first;
use self::sweep::{Demand, sweep};

/// The part of the waiting time that an order has to save to replace the given one, as a divisor. The graph may be a
/// piece of a larger one that is ordered already, and look better in an order that is worse for the whole.
const GAIN_MIN_PART: u64 = 8;

/// Returns the place of each task in the order, counted from 0. Returns `None` if the tasks should keep their order.
///
/// Task number `at` has the index `first + at`, and `inputs(at)` are the indices of its inputs. Inputs below `first`
/// count as done. Every input gets a lower place than its users. The cost is O(E log E) for E tasks and edges.
///
/// ```
/// // Two sums over the same three blocks: 0, 1 and 2. Tasks 3 to 5 and 6 to 8 each take one block.
/// let graph: [&[u32]; 11] = [&[], &[], &[], &[0], &[1], &[2], &[0], &[1], &[2], &[3, 4, 5], &[6, 7, 8]];
/// let places = starling_core::order::low_memory(0, graph.len(), |at| graph[at]).unwrap();
/// // Both users of the first block run before the second block is made.
/// assert!(places[3] < places[1] && places[6] < places[1]);
/// ```
pub fn low_memory<'a>(first: u32, len: usize, inputs: impl Fn(usize) -> &'a [u32]) -> Option<Vec<u32>> {
    if (0..len).all(|at| inputs(at).iter().all(|input| *input < first)) {
        return None;
    }
    let dag = Dag::new(first, len, &inputs);
    let candidates = match dag.has_shared_outputs() {
        true => vec![sweep(&dag, Demand::AllUsers), sweep(&dag, Demand::LastUser)],
        false => vec![depth_first(first, len, inputs)?],
    };
    let given = dag.waiting_time(|task| task);
    let timed = candidates.into_iter().map(|places| (dag.waiting_time(|task| places[task as usize]), places));
    let (time, places) = timed.min_by_key(|(time, _)| *time)?;
    (time < given - given / GAIN_MIN_PART).then_some(places)
}

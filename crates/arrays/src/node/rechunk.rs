//! Builds rechunk and gather nodes, and merges them with their input where possible.

use std::sync::Arc;

use starling_kernels::Scalar;

use super::{Node, NodeKind};
use crate::axis_map::AxisMap;
use crate::grid::{Cuts, Grid};
use crate::sizes::whole_grid;
use crate::view::View;

/// Rechunks to `grid`, or returns the same node if it already has that grid.
pub(crate) fn rechunk_to(node: &Arc<Node>, grid: Grid) -> Arc<Node> {
    if node.grid == grid { Arc::clone(node) } else { Arc::new(rechunk_node(node, grid)) }
}

/// Rechunks so that each of `axes` is in one block. The other axes are split so that blocks do not grow, unless `axes`
/// alone exceed the largest input block.
pub(crate) fn rechunk_whole_axes(node: &Arc<Node>, axes: &[usize]) -> Arc<Node> {
    rechunk_to(node, whole_grid(&node.grid, axes))
}

/// Rechunks to `grid`. Generated arrays are produced directly in the new blocks.
pub(crate) fn rechunk_node(node: &Arc<Node>, grid: Grid) -> Node {
    let kind = match &node.kind {
        NodeKind::Full(value) => NodeKind::Full(*value),
        NodeKind::Index { axis } => NodeKind::Index { axis: *axis },
        NodeKind::Random { seed, distribution } => NodeKind::Random { seed: *seed, distribution: *distribution },
        NodeKind::View { input, view } => NodeKind::View { input: Arc::clone(input), view: view.clone() },
        NodeKind::Arranged { input, axes, fill } => {
            NodeKind::Arranged { input: Arc::clone(input), axes: axes.clone(), fill: *fill }
        }
        // Blocks that are not aligned to the stored chunks would read those several times.
        NodeKind::File(source) if is_aligned_to(&grid, &node.grid) => NodeKind::File(Arc::clone(source)),
        _ if node.grid == grid => NodeKind::View { input: Arc::clone(node), view: View::identity(&node.shape()) },
        _ => {
            let axes = vec![AxisMap::Same; grid.axes.len()];
            NodeKind::Arranged { input: Arc::clone(node), axes, fill: zero(node) }
        }
    };
    Node { dtype: node.dtype, grid, kind }
}

/// The input of a node that only rechunks it.
pub(crate) fn rechunk_input(node: &Node) -> Option<&Arc<Node>> {
    match &node.kind {
        NodeKind::Arranged { input, axes, .. } if axes.iter().all(|map| *map == AxisMap::Same) => Some(input),
        _ => None,
    }
}

/// Unwraps a node, or creates an equivalent one if it is shared.
pub(crate) fn into_owned_node(node: Arc<Node>) -> Node {
    Arc::try_unwrap(node).unwrap_or_else(|node| rechunk_node(&node, node.grid.clone()))
}

/// True if each block of `coarse` is a union of blocks of `fine`.
fn is_aligned_to(coarse: &Grid, fine: &Grid) -> bool {
    coarse.axes.iter().zip(&fine.axes).all(|(coarse, fine)| match (coarse, fine) {
        (Cuts::Regular { block: coarse_block, .. }, Cuts::Regular { block, .. }) => {
            coarse.count() == 1 || coarse_block.is_multiple_of(*block)
        }
        _ => (1..coarse.count()).all(|block_index| {
            let start = coarse.span(block_index).start;
            start == fine.len() || fine.span(fine.block_of(start)).start == start
        }),
    })
}

/// Gathers through the index maps `axes`, into the blocks of `grid`.
pub(crate) fn gather_node(node: &Arc<Node>, axes: Vec<AxisMap>, grid: Grid) -> Node {
    gather_with_fill(node, axes, zero(node), grid)
}

/// Gathers through the index maps `axes`, with `fill` for unmapped indices. A gather of a gather becomes one node,
/// unless both remap the same axis.
pub(crate) fn gather_with_fill(node: &Arc<Node>, axes: Vec<AxisMap>, fill: Scalar, grid: Grid) -> Node {
    if let NodeKind::Arranged { input, axes: inner, fill: inner_fill } = &node.kind
        && (fill == *inner_fill || !has_gaps(inner) || !has_gaps(&axes))
        && let Some(composed) = compose_maps(&axes, inner)
    {
        let fill = if has_gaps(inner) { *inner_fill } else { fill };
        return Node {
            dtype: node.dtype,
            grid,
            kind: NodeKind::Arranged { input: Arc::clone(input), axes: composed, fill },
        };
    }
    Node { dtype: node.dtype, grid, kind: NodeKind::Arranged { input: Arc::clone(node), axes, fill } }
}

/// True if some indices are unmapped.
fn has_gaps(axes: &[AxisMap]) -> bool {
    axes.iter().any(|map| matches!(map, AxisMap::Runs(runs) if runs.iter().any(|run| run.from.is_none())))
}

/// Composes the maps of each axis; `None` if both remap the same axis.
fn compose_maps(outer: &[AxisMap], inner: &[AxisMap]) -> Option<Vec<AxisMap>> {
    let composed = outer.iter().zip(inner).map(|maps| match maps {
        (AxisMap::Same, map) | (map, AxisMap::Same) => Some(map.clone()),
        _ => None,
    });
    composed.collect()
}

/// The placeholder fill value for maps without gaps.
fn zero(node: &Node) -> Scalar {
    Scalar::new(false).cast(node.dtype)
}

#[cfg(test)]
mod tests {
    use starling_kernels::DType;

    use super::*;

    #[test]
    fn blocks_do_not_grow_when_an_axis_is_made_whole() {
        let kind = NodeKind::Full(Scalar::new(0.0));
        let grid = Grid::regular(&[100, 90, 7], &[10, 12, 7]);
        let node = Arc::new(Node { dtype: DType::Float64, grid: grid.clone(), kind });
        let rechunked = rechunk_whole_axes(&node, &[0]);
        assert_eq!(rechunked.grid, Grid::regular(&[100, 90, 7], &[0, 2, 3]));
        assert!(rechunked.grid.largest() <= grid.largest());
        assert!(Arc::ptr_eq(&rechunk_whole_axes(&node, &[2]), &node));
        assert_eq!(rechunk_whole_axes(&node, &[0, 1, 2]).grid.count(), 1);
    }
}

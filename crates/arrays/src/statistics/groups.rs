//! Group-by reductions along an axis, such as the mean of each month over many years.
//!
//! Like other reductions, they are fused into the stage before them: each task reduces its blocks into a table of all
//! groups, and the tables are merged in a tree.

use std::sync::Arc;

use starling_kernels::reduce::Fold;
use starling_kernels::{Chunk, DType, Op, Reduction};

use crate::error::BuildError;
use crate::grid::{Cuts, Grid};
use crate::handle::{AnyArray, Array};
use crate::node::{Node, NodeKind};
use crate::sizes::{Blocks, limit_block_size, max_grown_len};
use crate::sorting::blocks::{only_input, with_axis_chunks};
use crate::types::{Number, Real};

/// Up to this many labels are sent to every task. More are chunked like the values.
const BROADCAST_LABELS_MAX: usize = 1 << 17;

/// Reductions by group.
impl AnyArray {
    /// The reduction of the elements of each group along `axis`, which gets the length `groups`. `labels` has the group
    /// of each index, from 0 on. Indices with a negative label are ignored.
    ///
    /// The mean of an empty group is NaN, and its sum 0. Its smallest and largest element are NaN as well, or
    /// fail the computation if the elements are integers.
    ///
    /// ```no_run
    /// # use starling_arrays::{AnyArray, Fold, Reduction};
    /// # fn run(temperature: AnyArray, month_of_day: Vec<i64>) {
    /// let mean_of_month = temperature.group_reduce(&month_of_day, 12, 0, Reduction::new(Fold::Mean));
    /// # }
    /// ```
    #[track_caller]
    pub fn group_reduce(
        &self,
        labels: impl AsRef<[i64]>,
        groups: usize,
        axis: isize,
        reduction: Reduction,
    ) -> AnyArray {
        let labels = labels.as_ref();
        let (shape, elements) = ([labels.len()], Chunk::new::<i64>(&[labels.len()], labels.to_vec()));
        let chunks = self.node().ok().and_then(|node| Some(node.grid.axes[node.axis(axis).ok()?].clone()));
        let blocks = chunks.filter(|chunks| chunks.len() == labels.len() && chunks.len() > BROADCAST_LABELS_MAX);
        let blocks = blocks.map_or(Blocks::Auto, |chunks| Grid { axes: [chunks].into_iter().collect() }.into());
        let label_array = AnyArray::from_chunk(self.cluster(), &shape, DType::Int64, elements, blocks);
        self.derive(&[&label_array], |node, label_array| {
            if let Some((index, label)) = (0_usize..).zip(labels).find(|(_, label)| **label >= groups as i64) {
                return Err(BuildError::Shape(format!(
                    "label {label} at index {index} has no group: there are {groups}, numbered from 0"
                )));
            }
            group_reduce_node(node, &only_input(label_array), groups, axis, reduction)
        })
    }

    /// As [`group_reduce`](AnyArray::group_reduce), with labels that the cluster has or computes: an array of integers
    /// with one axis. A label without a group fails the computation.
    ///
    /// ```no_run
    /// # use starling_arrays::{AnyArray, ArrayError, Fold, Reduction};
    /// # async fn run(shops: AnyArray, sales: AnyArray) -> Result<(), ArrayError> {
    /// let (shops, labels) = shops.unique_inverse().await?;
    /// let sales_per_shop = sales.group_reduce_by(&labels, shops.shape()[0], 0, Reduction::new(Fold::Sum));
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn group_reduce_by(&self, labels: &AnyArray, groups: usize, axis: isize, reduction: Reduction) -> AnyArray {
        self.derive(&[labels], |node, labels| group_reduce_node(node, &only_input(labels), groups, axis, reduction))
    }
}

macro_rules! group_reductions {
    ($bound:ident: $($(#[$doc:meta])* $name:ident $fold:ident => $result:ty;)*) => {
        impl<T: $bound> Array<T> {
            $($(#[$doc])*
            #[track_caller]
            pub fn $name(&self, labels: impl AsRef<[i64]>, groups: usize, axis: isize) -> Array<$result> {
                Array::from_untyped(self.untyped().group_reduce(labels, groups, axis, Reduction::new(Fold::$fold)))
            })*
        }
    };
}

group_reductions! { Number:
    /// The sum of the elements of each group along `axis`. See [`group_reduce`](AnyArray::group_reduce).
    group_sum Sum => T::Sum;
    /// The mean of the elements of each group along `axis`. See [`group_reduce`](AnyArray::group_reduce).
    ///
    /// ```no_run
    /// # use starling_arrays::Array;
    /// # fn run(temperature: Array<f32>, month_of_day: Vec<i64>) {
    /// let climate = temperature.group_mean(&month_of_day, 12, 0);
    /// # }
    /// ```
    group_mean Mean => T::Mean;
}

group_reductions! { Real:
    /// The smallest element of each group along `axis`. See [`group_reduce`](AnyArray::group_reduce).
    group_min Min => T;
    /// The largest element of each group along `axis`. See [`group_reduce`](AnyArray::group_reduce).
    group_max Max => T;
}

fn group_reduce_node(
    node: &Arc<Node>,
    labels: &Arc<Node>,
    groups: usize,
    axis: isize,
    reduction: Reduction,
) -> Result<Node, BuildError> {
    let axis = node.axis(axis)?;
    let (shape, chunks) = (labels.shape(), node.grid.axes[axis].clone());
    if shape.as_slice() != [chunks.len()] {
        let len = chunks.len();
        return Err(BuildError::Shape(format!(
            "labels of shape {shape:?} do not fit axis {axis}: pass one for each of its {len} indices"
        )));
    }
    let labels = match labels.dtype {
        DType::Int64 => Arc::clone(labels),
        other if other.is_integer() => Arc::new(Node::map(Op::Cast(DType::Int64), vec![Arc::clone(labels)])?),
        found => return Err(BuildError::DType { expected: DType::Int64, found }),
    };
    let dtype = reduction.result(node.dtype)?;
    // Each task has a table of all groups, so split the other axes if that table would be too large.
    let grid = with_axis_chunks(&node.grid, axis, Cuts::whole(groups));
    let grid = limit_block_size(grid, &[axis], max_grown_len(&node.grid, dtype));
    let axes = (0..grid.axes.len()).map(|other_axis| other_axis == axis).collect();
    Ok(Node { dtype, grid, kind: NodeKind::Grouped { inputs: [Arc::clone(node), labels], reduction, axes } })
}

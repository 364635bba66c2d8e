//! Maps from the indices of one axis to those of another array, as `take`, `pad` and `roll` make them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The indices of an array's elements along one axis of another array.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum AxisMap {
    /// Each element is at its own index.
    Same,
    /// Runs of indices, one behind the other, which fill the axis.
    Runs(Arc<[AxisRun]>),
    /// The index of each element.
    List(Arc<[usize]>),
}

/// A run of an [`AxisMap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct AxisRun {
    /// The number of elements.
    pub(crate) len: usize,
    /// The index of the first one, and the step to each further one (-1, 0 or 1); `None` if the elements are filled.
    pub(crate) from: Option<(usize, isize)>,
}

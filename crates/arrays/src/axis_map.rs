//! Index maps along one axis, which represent `take`, `pad` and `roll`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Maps each output index along one axis to an input index.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum AxisMap {
    /// The identity.
    Same,
    /// Consecutive runs of indices that cover the axis.
    Runs(Arc<[AxisRun]>),
    /// One input index per element.
    List(Arc<[usize]>),
}

/// A run of an [`AxisMap`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct AxisRun {
    /// The number of elements.
    pub(crate) len: usize,
    /// The first input index and the step (-1, 0 or 1); `None` if the run has the fill value.
    pub(crate) from: Option<(usize, isize)>,
}

//! The `axes` argument of reductions and similar methods.

use super::Node;
use crate::error::BuildError;

/// A set of axes: [`All`](Axes::All), one axis or a list. Negative numbers count from the last axis.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Axes {
    /// All axes, so that one value is left.
    All,
    /// The listed axes.
    These(Vec<isize>),
}

impl Axes {
    /// A mask that is true for each selected axis of the node.
    ///
    /// # Errors
    /// If an axis does not exist, or is named twice.
    pub(crate) fn mask(&self, node: &Node) -> Result<Vec<bool>, BuildError> {
        let Axes::These(axes) = self else { return Ok(vec![true; node.grid.axes.len()]) };
        let mut mask = vec![false; node.grid.axes.len()];
        for axis in axes {
            let resolved = node.axis(*axis)?;
            if std::mem::replace(&mut mask[resolved], true) {
                return Err(BuildError::Shape(format!("the axes {axes:?} name axis {resolved} twice")));
            }
        }
        Ok(mask)
    }
}

impl From<isize> for Axes {
    fn from(axis: isize) -> Axes {
        Axes::These(vec![axis])
    }
}

impl<const N: usize> From<[isize; N]> for Axes {
    fn from(axes: [isize; N]) -> Axes {
        Axes::These(axes.to_vec())
    }
}

impl From<&[isize]> for Axes {
    fn from(axes: &[isize]) -> Axes {
        Axes::These(axes.to_vec())
    }
}

impl From<Vec<isize>> for Axes {
    fn from(axes: Vec<isize>) -> Axes {
        Axes::These(axes)
    }
}

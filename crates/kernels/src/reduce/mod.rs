//! Reductions along axes. Each block yields a [`Partial`]; partials are merged in a tree, and the last is finalized.
//! Partials are accurate enough that the chunking does not matter.
//!
//! Elements are accumulated as `int64`, `uint64`, `float64` or `complex128`, whichever holds all values of their dtype.

mod extremes;
mod finish;
mod fold;
mod groups;
mod moments;
mod products;
mod sums;

use serde::{Deserialize, Serialize};

use crate::{Chunk, DType, KernelError, Kind};

pub use groups::grouped;

pub(crate) use fold::{BlockReduction, FOLDED_ROWS, TileSpan};

/// The aggregate function of a reduction.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Fold {
    /// The sum.
    Sum,
    /// The product.
    Prod,
    /// The smallest value.
    Min,
    /// The largest value.
    Max,
    /// True if an element is not 0.
    Any,
    /// True if no element is 0.
    All,
    /// The number of elements that are not 0.
    CountNonzero,
    /// The index of the smallest value, the first one if there are several.
    ArgMin,
    /// The index of the largest value, the first one if there are several.
    ArgMax,
    /// The mean.
    Mean,
    /// The variance.
    Var {
        /// NumPy's `ddof`: the divisor is `n - correction`. Use 1 for the sample variance.
        correction: f64,
    },
    /// The square root of the variance.
    Std {
        /// See [`Fold::Var`].
        correction: f64,
    },
}

/// An aggregate function and its NaN policy.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Reduction {
    /// The aggregate function.
    pub fold: Fold,
    /// True if NaN is skipped. Otherwise NaN propagates.
    pub skips_nan: bool,
}

/// The partial result of a reduction. The chunks have the result's shape, with reduced axes of length 1 (`keepdims`).
/// Their meaning depends on the reduction.
#[derive(Clone, Debug)]
pub struct Partial(pub Vec<Chunk>);

impl Reduction {
    /// A reduction that propagates NaN.
    pub fn new(fold: Fold) -> Reduction {
        Reduction { fold, skips_nan: false }
    }

    /// The name of the function in NumPy, such as `nanmean`.
    pub fn name(self) -> &'static str {
        let [name, nan_name] = match self.fold {
            Fold::Sum => ["sum", "nansum"],
            Fold::Prod => ["prod", "nanprod"],
            Fold::Min => ["min", "nanmin"],
            Fold::Max => ["max", "nanmax"],
            Fold::Any => ["any", "nanany"],
            Fold::All => ["all", "nanall"],
            Fold::CountNonzero => ["count_nonzero", "nancount_nonzero"],
            Fold::ArgMin => ["argmin", "nanargmin"],
            Fold::ArgMax => ["argmax", "nanargmax"],
            Fold::Mean => ["mean", "nanmean"],
            Fold::Var { .. } => ["var", "nanvar"],
            Fold::Std { .. } => ["std", "nanstd"],
        };
        if self.skips_nan { nan_name } else { name }
    }

    /// The type of the result for elements of type `dtype`.
    ///
    /// # Errors
    /// If the reduction does not support the type.
    pub fn result(self, dtype: DType) -> Result<DType, KernelError> {
        let kind = dtype.kind();
        match self.fold {
            Fold::Sum | Fold::Prod => Ok(match kind {
                Kind::Bool | Kind::Signed => DType::Int64,
                Kind::Unsigned => DType::UInt64,
                Kind::Float | Kind::Complex => dtype,
            }),
            Fold::Any | Fold::All => Ok(DType::Bool),
            Fold::CountNonzero => Ok(DType::Int64),
            Fold::Mean if dtype.is_inexact() => Ok(dtype),
            Fold::Var { .. } | Fold::Std { .. } if dtype.is_inexact() => Ok(dtype.part()),
            Fold::Mean | Fold::Var { .. } | Fold::Std { .. } => Ok(DType::Float64),
            _ if kind == Kind::Complex => Err(KernelError::NoReduction { reduction: self.name(), dtype }),
            Fold::Min | Fold::Max => Ok(dtype),
            Fold::ArgMin | Fold::ArgMax => Ok(DType::Int64),
        }
    }

    /// Merges partial results, which must be in block order.
    ///
    /// # Errors
    /// If there are no parts, or they do not have the same shape and reduction.
    pub fn merge(self, parts: &[&Partial]) -> Result<Partial, KernelError> {
        fold::merge(self, parts)
    }

    /// The result for elements of type `dtype`.
    ///
    /// # Errors
    /// If the input was empty and the reduction has no identity, or an integer overflows.
    pub fn finish(self, dtype: DType, partial: &Partial) -> Result<Chunk, KernelError> {
        finish::finish(self, dtype, partial)
    }
}

#[cfg(test)]
mod reduce_tests;

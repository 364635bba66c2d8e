//! Linear algebra: norms and, with the feature `linalg`, decompositions, solvers and determinants.
//!
//! Methods take matrices, and most also take stacks of matrices in the last two axes. A matrix that fits into a block
//! is one task. Larger matrices use a blocked algorithm where one is known to be equally accurate:
//!
//! | method | large matrices |
//! |---|---|
//! | `qr`, `svd`, `svdvals`, `pinv`, `lstsq`, `matrix_rank`, `cond` | blocks of whole rows, if one side is short |
//! | `solve`, `inv`, `det`, `slogdet`, `cholesky`, `solve_triangular` | blocks of whole columns |
//! | `svd_compressed` | any blocks: it only multiplies by the matrix |
//! | `eigh`, `eigvalsh` | none: up to 512 MiB, in one task |
//!
//! Convert integers with [`astype`](crate::Array::astype) first.

#[cfg(feature = "linalg")]
mod batched;
#[cfg(feature = "linalg")]
mod blocks;
#[cfg(feature = "linalg")]
mod decompositions;
#[cfg(feature = "linalg")]
mod equations;
#[cfg(feature = "linalg")]
mod factors;
mod norms;
#[cfg(feature = "linalg")]
mod panels;
#[cfg(feature = "linalg")]
mod tall;
#[cfg(test)]
#[cfg(feature = "linalg")]
mod tests;

pub use self::norms::MatrixNorm;

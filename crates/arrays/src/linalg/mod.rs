//! Linear algebra: norms, and with the feature `linalg` decompositions, equations and determinants.
//!
//! Methods take matrices, and most of them stacks of matrices along the last two axes. A matrix that fits into a block
//! is one task. Larger ones are computed in blocks where that is known to be as exact:
//!
//! | method | large matrices |
//! |---|---|
//! | `qr`, `svd`, `svdvals`, `pinv`, `lstsq`, `matrix_rank`, `cond` | blocks of whole rows, if one side is short |
//! | `solve`, `inv`, `det`, `slogdet`, `cholesky`, `solve_triangular` | blocks of whole columns |
//! | `svd_compressed` | any blocks: it only multiplies by the matrix |
//! | `eigh`, `eigvalsh` | none: up to 512 MiB, in one task |
//!
//! Integers are converted by [`astype`](crate::Array::astype) first.

#[cfg(feature = "linalg")]
mod blocks;
#[cfg(feature = "linalg")]
mod decompositions;
#[cfg(feature = "linalg")]
mod each;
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

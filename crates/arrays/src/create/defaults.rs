//! Array constructors on `Cluster` that use the default block size.

use std::borrow::Borrow;

use ndarray::{ArrayBase, Data, Dimension};
use starling_client::Cluster;
use starling_kernels::Element;

use crate::handle::Array;
use crate::random;
use crate::sizes::Blocks::Auto;
use crate::types::{Float, Real};

/// Creates arrays on a [`Cluster`], in blocks of about 32 MiB ([`Blocks::Auto`](crate::Blocks::Auto)). To choose the
/// blocks, use the functions of the same names in [`Array`] and [`random`], or call [`rechunk`](Array::rechunk), which
/// generates the elements directly in the new blocks.
///
/// ```no_run
/// use starling_arrays::NewArrays;
///
/// # fn run(cluster: starling_actors::Cluster) {
/// let angles = cluster.linspace(0.0, std::f64::consts::TAU, 361);
/// let noise = cluster.normal([20_000, 361], 0.0, 0.1, 7);
/// let waves = angles.sin() + noise;
/// # }
/// ```
pub trait NewArrays: Borrow<Cluster> {
    /// An array of local data. See [`from_ndarray`](Array::from_ndarray).
    #[track_caller]
    fn array<T: Element, S: Data<Elem = T>, D: Dimension>(&self, array: ArrayBase<S, D>) -> Array<T> {
        Array::from_ndarray(self.borrow(), array, Auto)
    }

    /// An array with `value` at every index.
    #[track_caller]
    fn full<T: Element>(&self, shape: impl AsRef<[usize]>, value: T) -> Array<T> {
        Array::full(self.borrow(), shape, value, Auto)
    }

    /// An array of zeros.
    #[track_caller]
    fn zeros<T: Element>(&self, shape: impl AsRef<[usize]>) -> Array<T> {
        Array::zeros(self.borrow(), shape, Auto)
    }

    /// An array of ones.
    #[track_caller]
    fn ones<T: Element>(&self, shape: impl AsRef<[usize]>) -> Array<T> {
        Array::ones(self.borrow(), shape, Auto)
    }

    /// The numbers `start`, `start + step` and so on up to `stop`, exclusive. See [`arange`](Array::arange).
    #[track_caller]
    fn arange<T: Real>(&self, start: T, stop: T, step: T) -> Array<T> {
        Array::arange(self.borrow(), start, stop, step, Auto)
    }

    /// `len` evenly spaced numbers from `start` to `stop`.
    #[track_caller]
    fn linspace<T: Float>(&self, start: T, stop: T, len: usize) -> Array<T> {
        Array::linspace(self.borrow(), start, stop, len, Auto)
    }

    /// A square matrix with ones on its main diagonal, and zeros elsewhere.
    #[track_caller]
    fn eye<T: Element>(&self, len: usize) -> Array<T> {
        Array::eye(self.borrow(), len, len, 0, Auto)
    }

    /// Uniform random numbers in `low..high`.
    #[track_caller]
    fn uniform(&self, shape: impl AsRef<[usize]>, low: f64, high: f64, seed: impl Into<Option<u64>>) -> Array<f64> {
        random::uniform(self.borrow(), shape, low, high, seed, Auto)
    }

    /// Random numbers of the normal distribution with this mean and standard deviation.
    #[track_caller]
    fn normal(
        &self,
        shape: impl AsRef<[usize]>,
        mean: f64,
        deviation: f64,
        seed: impl Into<Option<u64>>,
    ) -> Array<f64> {
        random::normal(self.borrow(), shape, mean, deviation, seed, Auto)
    }

    /// Uniform random integers in `low..high`.
    #[track_caller]
    fn integers(&self, shape: impl AsRef<[usize]>, low: i64, high: i64, seed: impl Into<Option<u64>>) -> Array<i64> {
        random::integers(self.borrow(), shape, low, high, seed, Auto)
    }
}

impl NewArrays for Cluster {}

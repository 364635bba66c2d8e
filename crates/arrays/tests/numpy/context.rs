//! Random blocks and layouts for the arrays of a test, from one seed.

use std::cell::RefCell;
use std::env;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use ndarray::{ArrayD, IxDyn, ShapeBuilder};
use starling_actors::Cluster;
use starling_arrays::{AnyArray, Array, ArrayError, Blocks, Chunk, Cuts, Element, Grid};
use starling_core::splitmix::SplitMix64;
use starling_kernels::with_element;

/// The environment variable that sets the seed, to reproduce a failure.
const SEED: &str = "STARLING_NUMPY_SEED";

/// The seed of this run.
pub(crate) fn seed() -> u64 {
    let from_env = env::var(SEED).ok().and_then(|seed| seed.parse().ok());
    let seed = from_env.unwrap_or_else(|| RandomState::new().hash_one(()));
    eprintln!("{SEED}={seed}");
    seed
}

/// The environment in which expressions are evaluated.
pub(crate) struct Context<'a> {
    pub(crate) cluster: &'a Cluster,
    /// A temporary directory for files.
    pub(crate) directory: &'a Path,
    state: RefCell<SplitMix64>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(cluster: &'a Cluster, directory: &'a Path, seed: u64) -> Context<'a> {
        Context { cluster, directory, state: RefCell::new(SplitMix64::new(seed)) }
    }

    /// A random number below `end`, by SplitMix64.
    pub(crate) fn below(&self, end: usize) -> usize {
        (self.state.borrow_mut().next_u64() % end.max(1) as u64) as usize
    }

    /// A random grid with a few blocks.
    pub(crate) fn blocks(&self, shape: &[usize]) -> Blocks {
        let max_splits = (3 / shape.len().max(1)).max(1);
        let axes = shape.iter().map(|len| {
            let splits = (0..self.below(max_splits + 1)).map(|_| self.below(*len));
            let mut ends: Vec<usize> = splits.filter(|end| *end > 0).collect();
            ends.push(*len);
            ends.sort_unstable();
            ends.dedup();
            let starts = std::iter::once(0).chain(ends.iter().copied());
            Cuts::of_lengths(starts.zip(&ends).map(|(start, end)| end - start).collect::<Vec<_>>())
        });
        Blocks::Grid(Grid { axes: axes.collect() })
    }

    /// An array of these elements: local in C or Fortran order, or already on the cluster.
    pub(crate) async fn array_from(&self, elements: &Chunk) -> Result<AnyArray, ArrayError> {
        let (shape, elements) = (IxDyn(elements.shape()), elements.to_contiguous());
        let array = with_element!(elements.dtype(), T => {
            let stored = elements.elements::<T>().unwrap().iter();
            let in_order = stored.map(|stored| <T as Element>::of_stored(*stored)).collect::<Vec<T>>();
            let mut array = ArrayD::<T>::from_shape_vec(shape.clone(), in_order).unwrap();
            if self.below(2) == 0 {
                let mut columns = ArrayD::<T>::default(shape.f());
                columns.assign(&array);
                array = columns;
            }
            let blocks = self.blocks(array.shape());
            Array::<T>::from_ndarray(self.cluster, array, blocks).untyped().clone()
        });
        if self.below(4) == 0 { array.persist().await } else { Ok(array) }
    }
}

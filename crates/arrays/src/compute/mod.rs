//! `compute` and `persist`: computing arrays into this process, or into the workers' memory.

mod arguments;
mod gather;
mod outputs;
mod published;
#[cfg(test)]
mod tests;

use ndarray::ArrayD;
use starling_client::Retries;
use starling_kernels::{Chunk, Element};
use starling_runtime::task::{Future, Wait, wait};
use starling_runtime::value::Value;

pub use self::arguments::{ArrayTypes, IntoArrays, TypeTuple};

use self::gather::{Assembler, BlockStream, check_allocatable, fetch_and_assemble};
use crate::error::ArrayError;
use crate::handle::{AnyArray, Array};
use crate::node::NodeKind;
use crate::run::{materialize, materialize_all};

/// Computes arrays together, and assembles a result from the blocks of each.
async fn compute_with_retries<R: Send + 'static>(arrays: &[(&AnyArray, Assembler<R>)]) -> Result<Vec<R>, ArrayError> {
    let mut retries = Retries::default();
    loop {
        match compute_once(arrays).await {
            Err(ArrayError::Client(error)) if retries.should_retry(&error) => {}
            outcome => return outcome,
        }
    }
}

async fn compute_once<R: Send + 'static>(arrays: &[(&AnyArray, Assembler<R>)]) -> Result<Vec<R>, ArrayError> {
    for (array, _) in arrays {
        array.check()?;
        check_allocatable(array)?;
    }
    let plans: Vec<&AnyArray> = arrays.iter().map(|(array, _)| *array).collect();
    let mut results = Vec::with_capacity(arrays.len());
    for ((array, assemble), materialized) in arrays.iter().zip(materialize_all(&plans).await?) {
        results.push(fetch_and_assemble(array.cluster(), materialized, *assemble).await?);
    }
    Ok(results)
}

/// Computes an array, and fetches all of its elements.
pub(crate) async fn chunk_of(array: &AnyArray) -> Result<Chunk, ArrayError> {
    Ok(chunks_of(&[array]).await?.remove(0))
}

/// Computes arrays together, and fetches all of their elements.
pub(crate) async fn chunks_of(arrays: &[&AnyArray]) -> Result<Vec<Chunk>, ArrayError> {
    let assemble: Assembler<Chunk> = BlockStream::chunk;
    let arrays: Vec<_> = arrays.iter().map(|array| (*array, assemble)).collect();
    compute_with_retries(&arrays).await
}

/// Computes arrays together: a list of one type, or a tuple of any types. Values that several arrays of a cluster need
/// are computed only once. The results are in the order of the arrays.
///
/// ```no_run
/// use starling_arrays::{All, Array, ArrayError, compute_all};
///
/// # async fn run(x: Array<f64>) -> Result<(), ArrayError> {
/// let statistics = compute_all([&x.mean(All), &x.std(All), &x.max(All)]).await?;
/// let (largest, positions) = compute_all((&x.max(0), &x.argmax(0))).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// As [`Array::compute`].
pub async fn compute_all<T: ArrayTypes>(arrays: impl IntoArrays<T>) -> Result<T::Results, ArrayError> {
    let requests = arrays.into_arrays();
    let arrays: Vec<_> = requests.iter().map(|request| (&request.array, request.assemble)).collect();
    Ok(T::results(compute_with_retries(&arrays).await?))
}

impl AnyArray {
    /// Computes the array, and fetches all of its elements.
    ///
    /// # Errors
    /// As [`Array::compute`].
    pub async fn compute_chunk(&self) -> Result<Chunk, ArrayError> {
        chunk_of(self).await
    }

    /// Computes the elements once and keeps them on the workers until the last clone of the returned array is dropped.
    /// See [`Array::persist`].
    ///
    /// # Errors
    /// As [`Array::persist`].
    pub async fn persist(&self) -> Result<AnyArray, ArrayError> {
        let materialized = materialize(self).await?;
        Ok(AnyArray::new(
            self.cluster(),
            materialized.dtype,
            materialized.grid.clone(),
            NodeKind::Materialized(materialized),
        ))
    }

    /// Waits for the blocks of a [persisted](Array::persist) array, as [`wait`](fn@starling_runtime::task::wait) does
    /// for futures: with a progress bar, with a timeout, or until the first failure. Fetches no elements. If a block
    /// fails, using the array reports why.
    ///
    /// ```no_run
    /// # async fn run(x: starling_arrays::Array<f64>) -> Result<(), starling_arrays::ArrayError> {
    /// let roots = x.sqrt().persist().await?;
    /// roots.wait()?.progress().await; // a bar on stderr, if that is a terminal
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The first error in the expression. [`ArrayError::Data`] if the array is not persisted.
    pub fn wait(&self) -> Result<Wait<Value>, ArrayError> {
        let NodeKind::Materialized(materialized) = &self.node()?.kind else {
            let problem = "this array is not persisted: persist it, and wait for the array that this returns";
            return Err(ArrayError::Data(problem.to_owned()));
        };
        let blocks: Vec<Future<Value>> = materialized.blocks.iter().map(Future::untyped).collect();
        Ok(wait(&blocks))
    }
}

impl<T: Element> Array<T> {
    /// Computes the array and fetches it. Each block is copied into the result as soon as it arrives.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, ArrayError, Blocks};
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), ArrayError> {
    /// let x = Array::linspace(&cluster, 0.0, 1.0, 1_000_000, Blocks::Auto);
    /// let y: ndarray::ArrayD<f64> = x.sin().compute().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The first error in the expression, the failure of a task, or the loss of the cluster. [`ArrayError::Data`] if
    /// the elements do not fit into this process.
    pub async fn compute(&self) -> Result<ArrayD<T>, ArrayError> {
        let assemble: Assembler<ArrayD<T>> = BlockStream::array::<T>;
        Ok(compute_with_retries(&[(self.untyped(), assemble)]).await?.remove(0))
    }

    /// Computes an array that has a single element, such as a sum over [`All`](crate::All) axes.
    ///
    /// ```no_run
    /// use starling_arrays::{All, Array, ArrayError};
    ///
    /// # async fn run(x: Array<f64>) -> Result<(), ArrayError> {
    /// let mean: f64 = x.mean(All).value().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`compute`](Array::compute). [`ArrayError::Data`] if the array has another number of elements.
    pub async fn value(&self) -> Result<T, ArrayError> {
        self.check()?;
        let shape = self.shape();
        if shape.iter().any(|len| *len != 1) {
            return Err(ArrayError::Data(format!(
                "an array of shape {shape:?} is not a scalar: reduce it over All axes, or compute it"
            )));
        }
        let chunk = chunk_of(self).await?;
        Ok(chunk.get(&vec![0; shape.len()])?.get())
    }

    /// Computes the elements once and keeps them on the workers until the last clone of the returned array is dropped.
    /// Returns as soon as the tasks are submitted. [`wait`](AnyArray::wait) waits for them, and using the array returns
    /// their error.
    ///
    /// If a worker is lost, its elements are computed again. Elements of [`from_ndarray`](Array::from_ndarray) are the
    /// exception: they are lost, and each use of the returned array fails with `FailureCause::DataLost`. Then call
    /// `persist` again on the original array.
    ///
    /// ```no_run
    /// use starling_arrays::{All, Array, ArrayError};
    ///
    /// # async fn run(x: Array<f64>) -> Result<(), ArrayError> {
    /// let roots = x.sqrt().persist().await?;
    /// println!("{} to {}", roots.min(All).value().await?, roots.max(All).value().await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The first error in the expression, or the loss of the cluster.
    pub async fn persist(&self) -> Result<Array<T>, ArrayError> {
        Ok(Array::from_untyped(self.untyped().persist().await?))
    }
}

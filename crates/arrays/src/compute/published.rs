//! Published arrays, which the cluster keeps under a name.
//!
//! A published array is a data set that consists of a [`Head`], followed by the blocks.

use serde::{Deserialize, Serialize};
use starling_client::Cluster;
use starling_kernels::{DType, Element};
use starling_macros::task;
use starling_runtime::task::{ClientError, Future};
use starling_runtime::value::Value;

use crate::block::AnyBlock;
use crate::create::held_block;
use crate::error::ArrayError;
use crate::grid::{Cuts, Grid};
use crate::handle::{AnyArray, Array};
use crate::node::{Materialized, NodeKind};
use crate::run::materialize;

/// The metadata of a published array.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Head {
    dtype: DType,
    grid: Grid,
}

/// Holds the head of a published array.
#[task(crate = starling_runtime, json = false)]
pub(crate) fn head(head: Head) -> Head {
    head
}

/// Validates and rebuilds block boundaries that came from another node; `None` if they are not ascending.
fn validate_cuts(chunks: &Cuts) -> Option<Cuts> {
    match chunks {
        Cuts::Regular { len, block } => Some(Cuts::regular(*len, *block)),
        Cuts::Irregular(starts) => {
            let lengths = starts.windows(2).map(|pair| pair[1].checked_sub(pair[0]));
            lengths.collect::<Option<Vec<usize>>>().map(Cuts::of_lengths)
        }
    }
}

impl AnyArray {
    /// Publishes the array under a name. The cluster keeps its elements, with everything that is needed to compute them
    /// again, until [`Cluster::unpublish`]. They outlive this client. Any client gets the array by
    /// [`Array::open`]. Resolves when the cluster has recorded that; the tasks need not have run by then.
    ///
    /// Elements of [`from_ndarray`](Array::from_ndarray) last only as long as the workers that hold them.
    ///
    /// ```no_run
    /// use starling_arrays::{Array, ArrayError};
    ///
    /// # async fn run(x: Array<f64>, cluster: starling_actors::Cluster) -> Result<(), ArrayError> {
    /// x.publish("temperature").await?;
    /// let same = Array::<f64>::open(&cluster, "temperature").await?; // another client, another day
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The first error in the expression, and the errors of [`Cluster::publish`], as when the name is taken.
    pub async fn publish(&self, name: impl Into<String>) -> Result<(), ArrayError> {
        let (name, cluster) = (name.into(), self.cluster());
        let Materialized { dtype, grid, blocks } = materialize(self).await?;
        let head = cluster.submit(head::task(Head { dtype, grid })).untyped();
        let with_head = |blocks: &[Future<AnyBlock>]| -> Vec<Future<Value>> {
            std::iter::once(head.clone()).chain(blocks.iter().map(Future::untyped)).collect()
        };
        match cluster.publish(name.clone(), &with_head(&blocks)).await {
            Err(ClientError::ForeignFuture(_)) => {
                // Blocks of another data set or job are copied into this client's.
                let copies = cluster.submit_all(blocks.iter().cloned().map(held_block::task)).await;
                Ok(cluster.publish(name, &with_head(&copies)).await?)
            }
            published => Ok(published?),
        }
    }

    /// The array that was [published](AnyArray::publish) under this name.
    ///
    /// # Errors
    /// [`ClientError::NoSuchDataSet`] if there is none. [`ArrayError::Data`] if the data set is not an array.
    pub async fn open(cluster: &Cluster, name: impl Into<String>) -> Result<AnyArray, ArrayError> {
        let name = name.into();
        let futures = cluster.data_set::<AnyBlock>(name.as_str()).await?;
        let not_an_array =
            || ArrayError::Data(format!("the dataset {name} is not an array: get its parts with Cluster::data_set"));
        let (first, blocks) = futures.split_first().ok_or_else(not_an_array)?;
        let head = first.untyped().value().await?.get::<Head>().map_err(|_| not_an_array())?;
        let axes = head.grid.axes.iter().map(validate_cuts).collect::<Option<_>>().ok_or_else(not_an_array)?;
        let (dtype, grid) = (head.dtype, Grid { axes });
        let count = grid.axes.iter().try_fold(1_usize, |count, chunks| count.checked_mul(chunks.count()));
        if count != Some(blocks.len()) {
            return Err(not_an_array());
        }
        let materialized = Materialized { dtype, grid: grid.clone(), blocks: blocks.into() };
        Ok(AnyArray::new(cluster, dtype, grid, NodeKind::Materialized(materialized)))
    }
}

impl<T: Element> Array<T> {
    /// The array that was [published](AnyArray::publish) under this name.
    ///
    /// # Errors
    /// As [`AnyArray::open`]. [`ArrayError::Data`] also if the elements have another type.
    pub async fn open(cluster: &Cluster, name: impl Into<String>) -> Result<Array<T>, ArrayError> {
        let name = name.into();
        let array = AnyArray::open(cluster, name.as_str()).await?;
        if array.dtype() != T::DTYPE {
            let (found, expected) = (array.dtype(), T::DTYPE);
            return Err(ArrayError::Data(format!(
                "the array {name} has elements of {found}, not {expected}: open it with AnyArray::open, and convert \
                 it with astype"
            )));
        }
        Ok(Array::from_untyped(array))
    }
}

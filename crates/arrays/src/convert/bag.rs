//! Conversions between arrays and bags.

use starling_bag::Bag;
use starling_core::failure::FailureCause;
use starling_kernels::copy::{AxisTarget, Piece, assemble};
use starling_kernels::{Chunk, DType, Dims, Element, Scalar, with_element};
use starling_macros::task;
use starling_runtime::task::items::{Buckets, ItemBlock};
use starling_runtime::value::Data;

use super::concatenate_blocks;
use crate::block::{AnyBlock, Block};
use crate::error::ArrayError;
use crate::handle::Array;
use crate::run::materialize;

fn codec_error(cause: FailureCause) -> ArrayError {
    ArrayError::Data(cause.to_string())
}

impl<T: Element + Data> Array<T> {
    /// The items of a bag as a one-dimensional array, in the bag's order. Each partition becomes a block.
    ///
    /// The bag is computed now, and the workers keep the elements until the array is dropped.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// use starling_arrays::Array;
    /// use starling_bag::Bag;
    ///
    /// # async fn run(cluster: starling_actors::Cluster) -> Result<(), starling_arrays::ArrayError> {
    /// let lengths = Bag::read_text(&cluster, "logs/*.txt").map(task!(|line: String| line.len() as u64));
    /// let lengths = Array::from_bag(&lengths).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the bag cannot be computed.
    pub async fn from_bag(bag: &Bag<T>) -> Result<Array<T>, ArrayError> {
        let items = bag.outputs().await?;
        let calls = items.into_iter().map(|items| block_of_items::task(items, T::DTYPE));
        let blocks = bag.cluster().submit_all(calls).await;
        Ok(Array::from_untyped(concatenate_blocks(bag.cluster(), T::DTYPE, Some(Dims::new()), blocks).await?))
    }

    /// The elements of a one-dimensional array as the items of a bag, in their order. Each block becomes a partition.
    ///
    /// The array is computed once, and the workers keep the items until the bag is dropped. The call returns as soon as
    /// the tasks are submitted; their errors show when the bag is used.
    ///
    /// ```no_run
    /// # async fn run(labels: starling_arrays::Array<i64>) -> Result<(), Box<dyn std::error::Error>> {
    /// let frequencies = labels.to_bag().await?.frequencies().collect().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the array is not one-dimensional, or its expression is invalid.
    pub async fn to_bag(&self) -> Result<Bag<T>, ArrayError> {
        self.check()?;
        if self.ndim() != 1 {
            let shape = self.shape();
            let reason = format!("the shape is {shape:?}, and a bag has one axis: reshape the array to one axis first");
            return Err(ArrayError::Data(reason));
        }
        let materialized = materialize(self.untyped()).await?;
        let items = self.cluster().submit_all(materialized.blocks.iter().cloned().map(items_of_block::task)).await;
        Ok(Bag::of_outputs(self.cluster(), items))
    }
}

impl<T: Element> Array<T> {
    /// Concatenates the blocks in a bag along their first axis. All other axes must be equal. Otherwise as
    /// [`from_bag`](Array::from_bag).
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// use starling_arrays::{Array, Block};
    /// use starling_bag::Bag;
    ///
    /// # async fn run(names: Bag<String>) -> Result<(), starling_arrays::ArrayError> {
    /// let images: Bag<Block<u8>> = names.map(task!(|name: String| -> Block<u8> { decoded(&name) }));
    /// let images = Array::from_bag_of_blocks(&images).await?;
    /// # Ok(())
    /// # }
    /// # fn decoded(_: &str) -> Block<u8> { ndarray::Array3::zeros((1, 64, 64)).into() }
    /// ```
    ///
    /// # Errors
    /// If the bag cannot be computed, or its blocks have incompatible shapes.
    pub async fn from_bag_of_blocks(bag: &Bag<Block<T>>) -> Result<Array<T>, ArrayError> {
        let items = bag.outputs().await?;
        let calls = items.into_iter().map(|items| join_blocks::task(items, T::DTYPE));
        let blocks = bag.cluster().submit_all(calls).await;
        Ok(Array::from_untyped(concatenate_blocks(bag.cluster(), T::DTYPE, None, blocks).await?))
    }

    /// A bag whose items are the array's blocks, in C order. Each is a partition of its own. Otherwise as
    /// [`to_bag`](Array::to_bag).
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// use starling_arrays::Block;
    ///
    /// # async fn run(array: starling_arrays::Array<f64>) -> Result<(), Box<dyn std::error::Error>> {
    /// let blocks = array.to_bag_of_blocks().await?;
    /// let shapes = blocks.map(task!(|block: Block<f64>| block.shape().to_vec())).collect().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the array has an invalid expression.
    pub async fn to_bag_of_blocks(&self) -> Result<Bag<Block<T>>, ArrayError> {
        let materialized = materialize(self.untyped()).await?;
        let items = self.cluster().submit_all(materialized.blocks.iter().cloned().map(item_of_block::task)).await;
        Ok(Bag::of_outputs(self.cluster(), items))
    }
}

/// The items of a partition as a block.
#[task(crate = starling_runtime, json = false)]
fn block_of_items(items: &Buckets, dtype: DType) -> Result<AnyBlock, ArrayError> {
    let chunk = with_element!(dtype, T => {
        let mut elements = Vec::new();
        for bucket in &items.0 {
            let items = bucket.items.decode::<T>().map_err(codec_error)?;
            elements.extend(items.into_iter().map(<T as Element>::to_stored));
        }
        Chunk::new::<T>(&[elements.len()], elements)
    });
    Ok(AnyBlock(chunk?))
}

/// The elements of a block as the items of a partition.
#[task(crate = starling_runtime, json = false)]
fn items_of_block(block: &AnyBlock) -> Result<Buckets, ArrayError> {
    let chunk = block.0.to_contiguous();
    let items = with_element!(chunk.dtype(), T => {
        let elements = chunk.elements::<T>().unwrap_or_default();
        ItemBlock::of(elements.iter().map(|element| <T as Element>::of_stored(*element)))
    });
    items.map(Buckets::one).map_err(codec_error)
}

/// The block as the only item of a partition.
#[task(crate = starling_runtime, json = false)]
fn item_of_block(block: &AnyBlock) -> Result<Buckets, ArrayError> {
    ItemBlock::of([block]).map(Buckets::one).map_err(codec_error)
}

/// Concatenates the blocks in a partition along their first axis.
#[task(crate = starling_runtime, json = false)]
fn join_blocks(items: &Buckets, dtype: DType) -> Result<AnyBlock, ArrayError> {
    let mut shape = Dims::new();
    let mut pieces = Vec::new();
    for bucket in &items.0 {
        for AnyBlock(chunk) in bucket.items.decode::<AnyBlock>().map_err(codec_error)? {
            if chunk.dtype() != dtype || chunk.shape().is_empty() {
                return Err(ArrayError::Data(format!(
                    "a block has {} in the shape {:?}, but needs {dtype} and at least one axis",
                    chunk.dtype(),
                    chunk.shape()
                )));
            }
            if shape.is_empty() {
                shape = chunk.shape().into();
                shape[0] = 0;
            }
            if chunk.shape()[1..] != shape[1..] {
                return Err(ArrayError::Data(format!(
                    "blocks of the shapes {:?} and {:?} cannot be joined: all axes but the first must be equal",
                    chunk.shape(),
                    pieces.last().map_or(&[][..], |piece: &Piece| piece.chunk.shape())
                )));
            }
            let mut to = vec![AxisTarget::From(0); shape.len()];
            to[0] = AxisTarget::From(shape[0]);
            shape[0] += chunk.shape()[0];
            pieces.push(Piece { chunk, to });
        }
    }
    if shape.is_empty() {
        shape.push(0);
    }
    Ok(AnyBlock(assemble(dtype, &shape, Scalar::new(false).cast(dtype), &pieces)?))
}

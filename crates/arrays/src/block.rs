//! Blocks, the values that array tasks exchange, and their conversion to and from ndarray.

use std::any::Any;
use std::fmt;
use std::marker::PhantomData;

use ndarray::{ArrayBase, ArrayD, ArrayViewD, Data, Dimension, IxDyn};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use starling_kernels::{Chunk, DType, Dims, Element, KernelError};
use starling_runtime::size;
use starling_runtime::value::Buffer;

/// One block whose dtype is known at run time. It has the same encoding as [`Block`].
///
/// The elements are sent out of band, without a copy. For a view, only its own elements are sent.
#[derive(Clone, Debug, PartialEq)]
pub struct AnyBlock(pub Chunk);

impl AnyBlock {
    /// The fingerprint of an output whose parts are cut from this block.
    pub(crate) fn fingerprint(&self) -> u64 {
        let bytes = self.0.to_bytes();
        match self.0.dtype().part() {
            DType::Float64 => starling_runtime::fingerprint::of_f64_bytes(&bytes),
            DType::Float32 => starling_runtime::fingerprint::of_f32_bytes(&bytes),
            _ => starling_runtime::fingerprint::of_bytes(&bytes),
        }
    }
}

impl Serialize for AnyBlock {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if size::is_counting() {
            return size::count(serializer, self.0.nbytes() as u64);
        }
        (self.0.dtype(), Dims::from(self.0.shape()), Buffer(self.0.to_bytes())).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for AnyBlock {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<AnyBlock, D::Error> {
        let (dtype, shape, data): (DType, Dims, Buffer) = Deserialize::deserialize(deserializer)?;
        Chunk::of_bytes(dtype, &shape, data.0).map(AnyBlock).map_err(de::Error::custom)
    }
}

/// The elements of one block, for the closures of [`map_blocks`](crate::Array::map_blocks) and for your own tasks.
/// Cloning shares the elements.
pub struct Block<T> {
    /// A contiguous chunk of dtype `T`.
    chunk: Chunk,
    element: PhantomData<fn() -> T>,
}

impl<T: Element> Block<T> {
    /// Wraps a chunk; `None` if its elements have another type.
    pub(crate) fn of(chunk: &Chunk) -> Option<Block<T>> {
        (chunk.dtype() == T::DTYPE).then(|| Block { chunk: chunk.to_contiguous(), element: PhantomData })
    }

    /// The length of each axis.
    pub fn shape(&self) -> &[usize] {
        self.chunk.shape()
    }

    /// The chunk with the elements.
    pub fn chunk(&self) -> &Chunk {
        &self.chunk
    }

    /// A copy of the elements. It is the only way to read those of a `Block<bool>`, which has no [`view`](Block::view).
    pub fn to_ndarray(&self) -> ArrayD<T> {
        let elements = self.chunk.elements::<T>().unwrap_or_default().iter().map(|stored| T::of_stored(*stored));
        ArrayD::from_shape_vec(IxDyn(self.shape()), elements.collect())
            .unwrap_or_else(|error| unreachable!("a block has as many elements as its shape says: {error}"))
    }
}

impl<T: Element<Stored = T>> Block<T> {
    /// The elements, as a view that shares them.
    pub fn view(&self) -> ArrayViewD<'_, T> {
        let elements = self.chunk.elements::<T>().unwrap_or_default();
        ArrayViewD::from_shape(IxDyn(self.shape()), elements)
            .unwrap_or_else(|error| unreachable!("a block has as many elements as its shape says: {error}"))
    }

    /// The elements in C order.
    pub fn as_slice(&self) -> &[T] {
        self.chunk.elements::<T>().unwrap_or_default()
    }
}

impl<T> Clone for Block<T> {
    fn clone(&self) -> Block<T> {
        Block { chunk: self.chunk.clone(), element: PhantomData }
    }
}

impl<T> fmt::Debug for Block<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Block({} {:?})", self.chunk.dtype(), self.chunk.shape())
    }
}

/// Takes ownership of the elements. Copies them only if they are not in C order.
impl<T: Element, D: Dimension> From<ndarray::Array<T, D>> for Block<T> {
    fn from(array: ndarray::Array<T, D>) -> Block<T> {
        let chunk = chunk_of_array(array)
            .unwrap_or_else(|error| unreachable!("an ndarray has as many elements as its shape says: {error}"));
        Block { chunk, element: PhantomData }
    }
}

impl<T> Serialize for Block<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        AnyBlock(self.chunk.clone()).serialize(serializer).map_err(ser::Error::custom)
    }
}

impl<'de, T: Element> Deserialize<'de> for Block<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Block<T>, D::Error> {
        let AnyBlock(chunk) = AnyBlock::deserialize(deserializer)?;
        Block::of(&chunk)
            .ok_or_else(|| de::Error::custom(format!("the block has elements of {}, not {}", chunk.dtype(), T::DTYPE)))
    }
}

/// Converts an ndarray to a chunk. Copies only if the array is borrowed or not in C order.
pub(crate) fn chunk_of_array<T: Element, S: Data<Elem = T>, D: Dimension>(
    array: ArrayBase<S, D>,
) -> Result<Chunk, KernelError> {
    let shape: Dims = array.shape().into();
    Chunk::new::<T>(&shape, convert_elements(elements(array), T::to_stored))
}

/// The elements in C order.
fn elements<S: Data<Elem = T>, D: Dimension, T: Clone>(array: ArrayBase<S, D>) -> Vec<T> {
    if !array.is_standard_layout() {
        return array.iter().cloned().collect();
    }
    let count = array.len();
    let (mut elements, start) = array.into_owned().into_raw_vec_and_offset();
    // The buffer of a sliced array may hold additional elements.
    elements.drain(..start.unwrap_or_default());
    elements.truncate(count);
    elements
}

/// Converts the elements, or returns the vector untouched if `A` and `B` are the same type.
pub(crate) fn convert_elements<A: 'static, B: 'static>(elements: Vec<A>, convert: fn(A) -> B) -> Vec<B> {
    let mut elements = Some(elements);
    if let Some(same) = (&mut elements as &mut dyn Any).downcast_mut::<Option<Vec<B>>>() {
        return same.take().unwrap_or_default();
    }
    elements.into_iter().flatten().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use starling_runtime::value::{Encoded, Value};

    use super::*;

    #[test]
    fn an_any_block_decodes_as_a_typed_block_without_a_copy() {
        let array = ndarray::arr2(&[[1.5, 2.0], [3.0, 4.0]]);
        let block = Block::from(array.clone());
        let encoded = Encoded::of(&AnyBlock(block.chunk().clone())).unwrap();
        let decoded: Block<f64> = encoded.decode().unwrap();
        assert_eq!(decoded.view(), array.into_dyn());
        assert_eq!(decoded.as_slice().as_ptr(), block.as_slice().as_ptr());
        assert!(encoded.decode::<Block<i64>>().is_err());
        assert_eq!(Value::live(AnyBlock(block.chunk().clone())).nbytes().unwrap(), 32);
    }

    #[test]
    fn a_transposed_ndarray_keeps_its_elements() {
        let array = ndarray::arr2(&[[1, 2, 3], [4, 5, 6]]).reversed_axes();
        assert_eq!(Block::from(array).as_slice(), [1, 4, 2, 5, 3, 6]);
    }

    #[test]
    fn booleans_round_trip_through_ndarray() {
        let mask = ndarray::arr2(&[[true, false], [false, false], [true, true]]);
        assert_eq!(Block::from(mask.clone()).to_ndarray(), mask.into_dyn());
    }
}

//! `Chunk`: a strided n-dimensional view of a shared buffer, like NumPy's `ndarray`.

use std::fmt;
use std::iter::repeat_n;

use bytemuck::Pod;
use bytes::Bytes;
use smallvec::SmallVec;

use crate::copy::contiguous;
use crate::{DType, Element, KernelError, Scalar, with_element};

/// A length, start or index for each axis.
pub type Dims = SmallVec<usize, 4>;

/// The stride of each axis, in elements.
pub type Strides = SmallVec<isize, 4>;

/// An n-dimensional array of one dtype. Cloning, slicing, transposing and broadcasting share the buffer. The element at
/// `index` is at `offset + sum(index * strides)`; a broadcast axis has stride 0.
#[derive(Clone)]
pub struct Chunk {
    dtype: DType,
    shape: Dims,
    strides: Strides,
    /// The offset of the first element, in elements.
    offset: usize,
    /// The buffer, aligned for the dtype.
    data: Bytes,
}

/// Adapts a `Vec` for [`Bytes::from_owner`], which avoids a copy.
struct VecOwner<T>(Vec<T>);

impl<T: Pod> AsRef<[u8]> for VecOwner<T> {
    fn as_ref(&self) -> &[u8] {
        bytemuck::cast_slice(&self.0)
    }
}

/// The strides of a C-contiguous array of this shape.
pub fn dense_strides(shape: &[usize]) -> Strides {
    let mut strides = Strides::from_iter(repeat_n(1, shape.len()));
    for axis in (1..shape.len()).rev() {
        strides[axis - 1] = strides[axis] * shape[axis].max(1) as isize;
    }
    strides
}

impl Chunk {
    /// Wraps elements in C order, without copying them.
    ///
    /// # Errors
    /// If the number of elements does not match the shape.
    pub fn new<T: Element>(shape: &[usize], elements: Vec<T::Stored>) -> Result<Chunk, KernelError> {
        let expected = shape.iter().product::<usize>();
        if elements.len() != expected {
            return Err(KernelError::Length { shape: shape.into(), found: elements.len() });
        }
        Ok(Chunk {
            dtype: T::DTYPE,
            shape: shape.into(),
            strides: dense_strides(shape),
            offset: 0,
            data: Bytes::from_owner(VecOwner(elements)),
        })
    }

    /// Wraps raw bytes in C order and native byte order. Copies them only if they are misaligned.
    ///
    /// # Errors
    /// If the number of bytes does not match the shape, or a `bool` is neither 0 nor 1.
    pub fn of_bytes(dtype: DType, shape: &[usize], data: Bytes) -> Result<Chunk, KernelError> {
        let count = shape.iter().try_fold(1_usize, |count, len| count.checked_mul(*len));
        if count.and_then(|count| count.checked_mul(dtype.nbytes())) != Some(data.len()) {
            return Err(KernelError::Length { shape: shape.into(), found: data.len() / dtype.nbytes() });
        }
        if dtype == DType::Bool && data.iter().any(|byte| *byte > 1) {
            return Err(KernelError::NotBool);
        }
        let data = with_element!(dtype, T => {
            type Stored = <T as Element>::Stored;
            match bytemuck::try_cast_slice::<u8, Stored>(&data) {
                Ok(_) => data,
                Err(_) => Bytes::from_owner(VecOwner(bytemuck::pod_collect_to_vec::<u8, Stored>(&data))),
            }
        });
        Ok(Chunk { dtype, shape: shape.into(), strides: dense_strides(shape), offset: 0, data })
    }

    /// A chunk filled with `value`, stored as one broadcast element.
    pub fn full(shape: &[usize], value: Scalar) -> Chunk {
        let data = with_element!(value.dtype(), T => Bytes::from_owner(VecOwner(vec![value.get::<T>().to_stored()])));
        let strides = Strides::from_iter(repeat_n(0, shape.len()));
        Chunk { dtype: value.dtype(), shape: shape.into(), strides, offset: 0, data }
    }

    /// The type of the elements.
    pub fn dtype(&self) -> DType {
        self.dtype
    }

    /// The length of each axis.
    pub fn shape(&self) -> &[usize] {
        &self.shape
    }

    /// The stride of each axis, in elements.
    pub fn strides(&self) -> &[isize] {
        &self.strides
    }

    /// The position of the first element in [`buffer`](Chunk::buffer).
    pub fn offset(&self) -> usize {
        self.offset
    }

    /// The number of elements.
    pub fn len(&self) -> usize {
        self.shape.iter().product()
    }

    /// True if there are no elements.
    pub fn is_empty(&self) -> bool {
        self.shape.contains(&0)
    }

    /// The size of a contiguous copy, in bytes.
    pub fn nbytes(&self) -> usize {
        self.len() * self.dtype.nbytes()
    }

    /// True if the chunk is C-contiguous.
    pub fn is_contiguous(&self) -> bool {
        let dense = dense_strides(&self.shape);
        self.is_empty()
            || self
                .shape
                .iter()
                .zip(&self.strides)
                .zip(dense)
                .all(|((len, stride), dense)| *len == 1 || *stride == dense)
    }

    /// The entire underlying buffer, including elements outside this view.
    ///
    /// # Errors
    /// If the elements have another type.
    pub fn buffer<T: Element>(&self) -> Result<&[T::Stored], KernelError> {
        if self.dtype != T::DTYPE {
            return Err(KernelError::DType { expected: T::DTYPE, found: self.dtype });
        }
        bytemuck::try_cast_slice(&self.data).map_err(|_| KernelError::Misaligned)
    }

    /// The elements as a slice; `None` if the chunk is not C-contiguous or has another dtype.
    pub fn elements<T: Element>(&self) -> Option<&[T::Stored]> {
        if !self.is_contiguous() {
            return None;
        }
        if self.is_empty() {
            return (self.dtype == T::DTYPE).then_some(&[]);
        }
        self.buffer::<T>().ok()?.get(self.offset..self.offset + self.len())
    }

    /// A C-contiguous chunk with the same elements. Copies only if necessary.
    pub fn to_contiguous(&self) -> Chunk {
        if self.is_contiguous() { self.clone() } else { contiguous(self) }
    }

    /// The raw bytes in C order. Copies only if the chunk is not contiguous.
    pub fn to_bytes(&self) -> Bytes {
        let contiguous_chunk = self.to_contiguous();
        if contiguous_chunk.is_empty() {
            return Bytes::new();
        }
        let from = contiguous_chunk.offset * contiguous_chunk.dtype.nbytes();
        contiguous_chunk.data.slice(from..from + contiguous_chunk.nbytes())
    }

    /// The element at `index`, which has one index per axis.
    ///
    /// # Errors
    /// If the index is out of bounds.
    pub fn get(&self, index: &[usize]) -> Result<Scalar, KernelError> {
        let is_in_bounds =
            index.len() == self.shape.len() && index.iter().zip(&self.shape).all(|(position, len)| position < len);
        if !is_in_bounds {
            return Err(KernelError::Place { place: index.into(), shape: self.shape.clone() });
        }
        let steps = index.iter().zip(&self.strides).map(|(position, stride)| *position as isize * stride);
        let element_offset = self.offset.wrapping_add_signed(steps.sum());
        with_element!(self.dtype, T => {
            let stored = self.buffer::<T>()?.get(element_offset).copied().ok_or(KernelError::Misaligned)?;
            Ok(Scalar::new(<T as Element>::of_stored(stored)))
        })
    }

    /// Slices an axis: `len` elements at `start`, `start + step` and so on.
    ///
    /// # Errors
    /// If the slice is out of bounds.
    pub fn select(&self, axis: usize, start: usize, step: isize, len: usize) -> Result<Chunk, KernelError> {
        let axis_len = self.axis_len(axis)?;
        let last = start.checked_add_signed(step.saturating_mul(len.saturating_sub(1) as isize));
        if len > 0 && (start >= axis_len || last.is_none_or(|last| last >= axis_len)) {
            return Err(KernelError::Select { axis, start, step, len, whole: axis_len });
        }
        let mut view = self.clone();
        view.shape[axis] = len;
        if len > 0 {
            view.offset = view.offset.wrapping_add_signed(start as isize * self.strides[axis]);
            view.strides[axis] = self.strides[axis].wrapping_mul(step);
        }
        Ok(view)
    }

    /// Transposes the chunk: axis `n` of the result is axis `order[n]` of this chunk.
    ///
    /// # Errors
    /// If `order` is not a permutation of the axes.
    pub fn permuted(&self, order: &[usize]) -> Result<Chunk, KernelError> {
        let mut sorted: Dims = order.into();
        sorted.sort_unstable();
        if !sorted.iter().copied().eq(0..self.shape.len()) {
            return Err(KernelError::Axes { order: order.into(), axes: self.shape.len() });
        }
        let mut view = self.clone();
        view.shape = order.iter().map(|axis| self.shape[*axis]).collect();
        view.strides = order.iter().map(|axis| self.strides[*axis]).collect();
        Ok(view)
    }

    /// Inserts an axis of length 1 at position `axis`, like NumPy's `expand_dims`.
    ///
    /// # Errors
    /// If `axis` exceeds the number of axes.
    pub fn with_axis(&self, axis: usize) -> Result<Chunk, KernelError> {
        if axis > self.shape.len() {
            return Err(KernelError::Axis { axis, axes: self.shape.len() });
        }
        let mut view = self.clone();
        view.shape.insert(axis, 1);
        view.strides.insert(axis, 0);
        Ok(view)
    }

    /// Selects one index along an axis, and drops that axis.
    ///
    /// # Errors
    /// If the axis or the index is out of bounds.
    pub fn at(&self, axis: usize, index: usize) -> Result<Chunk, KernelError> {
        let mut view = self.select(axis, index, 1, 1)?;
        view.shape.remove(axis);
        view.strides.remove(axis);
        Ok(view)
    }

    /// Broadcasts to `shape` by NumPy's rules.
    ///
    /// # Errors
    /// If the shapes are incompatible.
    pub fn broadcast(&self, shape: &[usize]) -> Result<Chunk, KernelError> {
        let mismatch = || KernelError::Broadcast { from: self.shape.clone(), to: shape.into() };
        let added = shape.len().checked_sub(self.shape.len()).ok_or_else(mismatch)?;
        let mut strides = Strides::from_iter(repeat_n(0, shape.len()));
        for (axis, len) in self.shape.iter().enumerate() {
            if *len == shape[added + axis] {
                strides[added + axis] = self.strides[axis];
            } else if *len != 1 {
                return Err(mismatch());
            }
        }
        Ok(Chunk { shape: shape.into(), strides, ..self.clone() })
    }

    /// Reshapes in C order. Copies only if the chunk is not contiguous.
    ///
    /// # Errors
    /// If the shapes have different numbers of elements.
    pub fn reshaped(&self, shape: &[usize]) -> Result<Chunk, KernelError> {
        if shape.iter().product::<usize>() != self.len() {
            return Err(KernelError::Length { shape: shape.into(), found: self.len() });
        }
        let contiguous_chunk = self.to_contiguous();
        Ok(Chunk { shape: shape.into(), strides: dense_strides(shape), ..contiguous_chunk })
    }

    fn axis_len(&self, axis: usize) -> Result<usize, KernelError> {
        self.shape.get(axis).copied().ok_or(KernelError::Axis { axis, axes: self.shape.len() })
    }
}

/// Chunks are equal if they have the same type, shape and elements. NaN differs from itself.
impl PartialEq for Chunk {
    fn eq(&self, other: &Chunk) -> bool {
        if self.dtype != other.dtype || self.shape != other.shape {
            return false;
        }
        let (this, other) = (self.to_contiguous(), other.to_contiguous());
        with_element!(self.dtype, T => this.elements::<T>() == other.elements::<T>())
    }
}

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chunk({} {:?})", self.dtype, self.shape)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers(shape: &[usize]) -> Chunk {
        Chunk::new::<i64>(shape, (0..shape.iter().product::<usize>() as i64).collect()).unwrap()
    }

    fn elements(chunk: &Chunk) -> Vec<i64> {
        chunk.to_contiguous().elements::<i64>().unwrap().to_vec()
    }

    #[test]
    fn views_share_memory_and_select_the_right_elements() {
        let chunk = numbers(&[3, 4]);
        assert_eq!(elements(&chunk.select(1, 3, -2, 2).unwrap()), [3, 1, 7, 5, 11, 9]);
        assert_eq!(elements(&chunk.permuted(&[1, 0]).unwrap()), [0, 4, 8, 1, 5, 9, 2, 6, 10, 3, 7, 11]);
        assert_eq!(elements(&chunk.at(0, 1).unwrap()), [4, 5, 6, 7]);
        assert_eq!(elements(&chunk.at(0, 1).unwrap().broadcast(&[2, 4]).unwrap()), [4, 5, 6, 7, 4, 5, 6, 7]);
        assert_eq!(elements(&chunk.select(0, 3, 1, 0).unwrap()), [0_i64; 0]);
        assert_eq!(chunk.permuted(&[1, 0]).unwrap().get(&[3, 2]).unwrap(), Scalar::new(11_i64));
        assert_eq!(elements(&chunk.permuted(&[1, 0]).unwrap().reshaped(&[12]).unwrap())[..3], [0, 4, 8]);
    }

    #[test]
    fn invalid_arguments_are_errors() {
        let chunk = numbers(&[3, 4]);
        assert!(chunk.select(0, 2, 1, 2).is_err());
        assert!(chunk.select(0, 0, -1, 2).is_err());
        assert!(chunk.select(2, 0, 1, 1).is_err());
        assert!(chunk.permuted(&[0, 0]).is_err());
        assert!(chunk.broadcast(&[3, 3, 5]).is_err());
        assert!(chunk.reshaped(&[5]).is_err());
        assert!(Chunk::of_bytes(DType::Bool, &[2], Bytes::from_static(&[1, 2])).is_err());
        assert!(Chunk::of_bytes(DType::Float64, &[usize::MAX, 8], Bytes::new()).is_err());
    }

    #[test]
    fn bytes_round_trip_at_any_alignment() {
        let chunk = numbers(&[5]);
        let bytes = chunk.select(0, 1, 1, 3).unwrap().to_bytes();
        assert_eq!(elements(&Chunk::of_bytes(DType::Int64, &[3], bytes.clone()).unwrap()), [1, 2, 3]);
        let shifted = Bytes::from([&[0], &bytes[..]].concat()).slice(1..);
        assert_eq!(elements(&Chunk::of_bytes(DType::Int64, &[3], shifted).unwrap()), [1, 2, 3]);
    }
}

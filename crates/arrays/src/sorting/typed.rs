//! Typed wrappers on `Array<T>` for the sorting and searching methods.

use futures::future::BoxFuture;
use starling_kernels::Element;

use crate::error::ArrayError;
use crate::handle::Array;
use crate::typed_methods::{typed, typed_result};

typed! {
    sort(axis: isize);
    sort_descending(axis: isize);
    topk(k: usize, axis: isize);
}

typed_result! { Element:
    argsort(axis: isize) => i64;
    argsort_descending(axis: isize) => i64;
    search_sorted(values: &Array<T>) => i64;
    search_sorted_right(values: &Array<T>) => i64;
    isin(elements: &Array<T>) => bool;
}

/// Boolean indexing and unique values.
impl<T: Element> Array<T> {
    /// NumPy's `x[mask]`: the elements where `mask` is true, flattened in C order. The mask has the shape of the array.
    /// Resolves when the elements are counted; they stay on the workers.
    ///
    /// ```no_run
    /// # use starling_arrays::{Array, ArrayError};
    /// # async fn run(x: Array<f64>) -> Result<(), ArrayError> {
    /// let positive = x.compress(&x.greater(0.0)).await?;
    /// println!("{} of them", positive.shape()[0]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`AnyArray::compress`](crate::AnyArray::compress).
    #[track_caller]
    pub fn compress(&self, mask: &Array<bool>) -> BoxFuture<'static, Result<Array<T>, ArrayError>> {
        let future = self.untyped().compress(mask);
        Box::pin(async move { future.await.map(Array::from_untyped) })
    }

    /// [`compress_along`](crate::AnyArray::compress_along) for elements of a known type.
    ///
    /// # Errors
    /// As [`AnyArray::compress_along`](crate::AnyArray::compress_along).
    #[track_caller]
    pub fn compress_along(&self, mask: &Array<bool>, axis: isize) -> BoxFuture<'static, Result<Array<T>, ArrayError>> {
        let future = self.untyped().compress_along(mask, axis);
        Box::pin(async move { future.await.map(Array::from_untyped) })
    }

    /// [`argwhere`](crate::AnyArray::argwhere) as an array of known type.
    ///
    /// # Errors
    /// As [`AnyArray::argwhere`](crate::AnyArray::argwhere).
    pub async fn argwhere(&self) -> Result<Array<i64>, ArrayError> {
        self.untyped().argwhere().await.map(Array::from_untyped)
    }

    /// [`nonzero`](crate::AnyArray::nonzero) as arrays of known type.
    ///
    /// # Errors
    /// As [`AnyArray::nonzero`](crate::AnyArray::nonzero).
    pub async fn nonzero(&self) -> Result<Vec<Array<i64>>, ArrayError> {
        Ok(self.untyped().nonzero().await?.into_iter().map(Array::from_untyped).collect())
    }

    /// [`unique_values`](crate::AnyArray::unique_values) for elements of a known type.
    ///
    /// # Errors
    /// As [`AnyArray::unique_values`](crate::AnyArray::unique_values).
    pub async fn unique_values(&self) -> Result<Array<T>, ArrayError> {
        self.untyped().unique_values().await.map(Array::from_untyped)
    }

    /// [`unique_counts`](crate::AnyArray::unique_counts) for elements of a known type.
    ///
    /// # Errors
    /// As [`AnyArray::unique_counts`](crate::AnyArray::unique_counts).
    pub async fn unique_counts(&self) -> Result<(Array<T>, Array<i64>), ArrayError> {
        let (values, counts) = self.untyped().unique_counts().await?;
        Ok((Array::from_untyped(values), Array::from_untyped(counts)))
    }

    /// [`unique_inverse`](crate::AnyArray::unique_inverse) for elements of a known type.
    ///
    /// # Errors
    /// As [`AnyArray::unique_inverse`](crate::AnyArray::unique_inverse).
    pub async fn unique_inverse(&self) -> Result<(Array<T>, Array<i64>), ArrayError> {
        let (values, indices) = self.untyped().unique_inverse().await?;
        Ok((Array::from_untyped(values), Array::from_untyped(indices)))
    }
}

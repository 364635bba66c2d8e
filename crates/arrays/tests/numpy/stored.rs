//! Arrays as JSON metadata with out-of-band data: the format of `messages.py`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_arrays::{Chunk, DType};

use crate::comparison::Tolerance;

/// An array whose data is in a shared buffer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredArray {
    dtype: DType,
    shape: Vec<usize>,
    /// The offset of the first byte.
    start: usize,
}

impl StoredArray {
    /// Appends an array's data to the buffer.
    pub(crate) fn add(chunk: &Chunk, elements: &mut Vec<u8>) -> StoredArray {
        let start = elements.len();
        elements.extend_from_slice(&chunk.to_bytes());
        StoredArray { dtype: chunk.dtype(), shape: chunk.shape().to_vec(), start }
    }

    pub(crate) fn chunk(&self, elements: &Bytes) -> Chunk {
        let nbytes = self.shape.iter().product::<usize>() * self.dtype.nbytes();
        Chunk::of_bytes(self.dtype, &self.shape, elements.slice(self.start..self.start + nbytes)).unwrap()
    }
}

/// The tolerance for a result, in the format of `tolerances.py`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StoredTolerance {
    Ulps(u32),
    Within(StoredArray),
}

impl StoredTolerance {
    pub(crate) fn tolerance(&self, elements: &Bytes) -> Tolerance {
        match self {
            StoredTolerance::Ulps(ulps) => Tolerance::Ulps((*ulps).into()),
            StoredTolerance::Within(differences) => {
                Tolerance::Within(differences.chunk(elements).elements::<f64>().unwrap().to_vec())
            }
        }
    }
}

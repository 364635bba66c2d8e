//! Reads a region from a Zarr array.

use std::iter::repeat_n;
use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use starling_files::blobs;
use starling_files::plain::{is_url, shown_url};
use starling_kernels::{Chunk, DType, Dims};
use zarrs::array::{Array as StoredArray, ArrayBytes, ArrayMetadata, ArrayShardedExt, ArraySubset, CodecOptions};
use zarrs::plugin::ExtensionName;

use super::fill_value::with_complex_default;
use super::metadata::{ZarrNode, inspect_directory};
use super::store::ZarrStorage;
use super::variable::ZarrVariable;
use crate::error::ArrayError;
use crate::formats::errors::{as_chunk, file_error};
use crate::grid::Spans;
use crate::sizes::auto_len;

/// A Zarr array.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ZarrSource {
    /// The path or URL, without a slash at the end.
    root: String,
    /// The array's metadata, as returned by [`inspect_directory`].
    metadata: String,
    pub(crate) dtype: DType,
    pub(crate) shape: Dims,
}

/// Options that make `zarrs` run on the calling thread only.
pub(crate) fn single_threaded_options() -> CodecOptions {
    CodecOptions::default().with_concurrent_target(1).with_chunk_concurrent_minimum(1)
}

/// Creates a `zarrs` array from its metadata.
pub(crate) fn stored_array(
    store: &Arc<ZarrStorage>,
    root: &str,
    metadata: &str,
) -> Result<StoredArray<ZarrStorage>, ArrayError> {
    let array_metadata = || {
        let metadata: Value = serde_json::from_str(metadata)?;
        Ok(if metadata["zarr_format"] == 2 {
            ArrayMetadata::V2(serde_json::from_value(with_complex_default(metadata))?)
        } else {
            ArrayMetadata::V3(serde_json::from_value(metadata)?)
        })
    };
    let array_metadata = array_metadata().map_err(|error: serde_json::Error| unsupported_error(root, &error))?;
    StoredArray::new_with_metadata(Arc::clone(store), "/", array_metadata)
        .map_err(|error| unsupported_error(root, &error))
}

/// An error about an array that this program cannot read.
fn unsupported_error(root: &str, error: &dyn std::error::Error) -> ArrayError {
    file_error(
        root,
        format!(
            "the array cannot be read: {error}; write it again without that: the supported codecs are blosc, gzip, \
             zlib, zstd, crc32c, sharding_indexed and transpose"
        ),
    )
}

impl ZarrSource {
    /// Opens the array at a path or URL. Returns it with the shape of its stored chunks.
    pub(crate) fn open(root: &str) -> Result<(ZarrSource, Dims), ArrayError> {
        let metadata = match inspect_directory(root)? {
            ZarrNode::Array(metadata) => metadata,
            ZarrNode::Group(_) => return Err(file_error(root, group_error_message(root))),
            ZarrNode::Nothing => return Err(ArrayError::Missing { path: shown_url(root) }),
        };
        let store = Arc::new(ZarrStorage::new(root));
        // This reads the metadata again, and rejects unknown fields marked `must_understand`.
        let array = StoredArray::open(Arc::clone(&store), "/").map_err(|error| unsupported_error(root, &error))?;
        let dtype = DType::named(&array.data_type().name_v3().unwrap_or_default()).ok_or_else(|| {
            let supported = DType::ALL.map(DType::name).join(", ");
            let reason = format!("elements of type {} cannot be read: write them as {supported}", array.data_type());
            file_error(root, reason)
        })?;
        let lengths = array.shape().iter().map(|len| usize::try_from(*len).ok());
        let shape: Dims = lengths
            .collect::<Option<_>>()
            .ok_or_else(|| file_error(root, "the array is too large for this machine"))?;
        let chunk = chunk_shape(&array, dtype, &shape);
        Ok((ZarrSource { root: root.to_owned(), metadata, dtype, shape }, chunk))
    }

    /// The array as a variable with these attributes, which are JSON.
    pub(crate) fn variable(&self, attributes: &str) -> serde_json::Result<ZarrVariable> {
        Ok(ZarrVariable::new(&serde_json::from_str(&self.metadata)?, &self.shape, serde_json::from_str(attributes)?))
    }

    /// The path or URL.
    pub(crate) fn path(&self) -> &str {
        &self.root
    }

    /// Reads a non-empty region that is within bounds. Missing chunks have the fill value.
    pub(crate) fn read(&self, spans: &Spans) -> Result<Chunk, ArrayError> {
        let store = Arc::new(ZarrStorage::new(&self.root));
        let array = stored_array(&store, &self.root, &self.metadata)?;
        let subset = ArraySubset::from(spans.iter().map(|span| span.start as u64..(span.start + span.len) as u64));
        let result = array.retrieve_array_subset_opt::<ArrayBytes<'static>>(&subset, &single_threaded_options());
        let result = result.and_then(|bytes| Ok(bytes.into_fixed()?));
        let last_path = store.last_path();
        // If the array was deleted, its chunks must not be mistaken for missing ones.
        if result.is_err() || store.has_missing_files() || !is_url(&self.root) {
            self.check()?;
        }
        let bytes = result.map_err(|error| {
            file_error(
                &last_path,
                format!("the chunk is damaged or cannot be read: {error}; copy it again, or write the array again"),
            )
        })?;
        let lens: Dims = spans.iter().map(|span| span.len).collect();
        as_chunk(&last_path, self.dtype, &lens, Bytes::from(bytes.into_owned()))
    }

    /// Fails if the array is not there any more, or was replaced.
    fn check(&self) -> Result<(), ArrayError> {
        let reason = match inspect_directory(&self.root)? {
            ZarrNode::Array(metadata) if metadata == self.metadata => return Ok(()),
            ZarrNode::Nothing => {
                "the array is not here: it was removed, or this worker does not see it under this path, as all must"
            }
            _ => "the array was replaced since it was opened: open it again",
        };
        Err(file_error(&self.root, reason))
    }
}

/// The shape of the read unit: the chunks, or the subchunks of very large shards.
fn chunk_shape(array: &StoredArray<ZarrStorage>, dtype: DType, shape: &[usize]) -> Dims {
    let lengths = |chunk: Vec<NonZeroU64>| -> Dims { chunk.iter().map(|len| len.get() as usize).collect() };
    let Ok(chunk) = array.chunk_shape(&vec![0; shape.len()]).map(lengths) else {
        return Dims::from_iter(repeat_n(0, shape.len()));
    };
    let count = chunk.iter().fold(1_usize, |count, len| count.saturating_mul(*len));
    if count <= auto_len(dtype) || !array.is_sharded() {
        return chunk;
    }
    array.effective_subchunk_shape().map_or(chunk, lengths)
}

/// The message for opening a group as an array, which lists the group's members.
fn group_error_message(root: &str) -> String {
    let mut names = blobs::names(root).unwrap_or_default();
    names.retain(|name| name.ends_with('/') && !name.starts_with('.'));
    names.sort_unstable();
    names.truncate(20);
    let names: Vec<&str> = names.iter().map(|name| name.trim_end_matches('/')).collect();
    let member_list = if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
    format!("this is a group: add the name of one of its arrays to the path{member_list}")
}

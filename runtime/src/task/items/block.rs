//! Blocks of encoded items: the format in which collection tasks exchange partitions.
//!
//! Items can be counted, taken, compared and shuffled without knowing their type: postcard's encoding is canonical if
//! the item's `Serialize` is (a `HashMap`'s is not), and a pair is encoded as the concatenation of its elements.
//!
//! Iterating over a block or building one unwinds the task if it was cancelled.

use serde::{Deserialize, Serialize};
use starling_codec::{Check, Place, try_by_position};
use starling_core::failure::FailureCause;

use crate::deep;
use crate::executor::Cancellation;
use crate::size::Refused;
use crate::value::{Buffer, CodecError, Data};

/// The offending attribute is not known at run time.
const SERDE_ATTRIBUTE_HINT: &str = "items of bags are sent without the names of fields and variants, so remove serde's \
                                    `skip_serializing_if`, `skip_deserializing`, `flatten`, `tag` or `untagged` from the \
                                    type, or a variant's `skip`";

/// A sequence of encoded items.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemBlock {
    count: u64,
    /// The length of each item: four bytes, little-endian.
    lens: Buffer,
    /// The concatenated items.
    bytes: Buffer,
}

impl ItemBlock {
    /// Encodes these items.
    pub fn of<T: Serialize>(items: impl IntoIterator<Item = T>) -> Result<ItemBlock, FailureCause> {
        let mut builder = BlockBuilder::default();
        for item in items {
            builder.push_value(&item)?;
        }
        Ok(builder.finish())
    }

    /// As [`of`](ItemBlock::of), and refuses an item that its type would misread.
    pub fn checked<T: Data>(items: impl IntoIterator<Item = T>) -> Result<ItemBlock, FailureCause> {
        let mut builder = BlockBuilder::default();
        for item in items {
            builder.push_checked(&item)?;
        }
        Ok(builder.finish())
    }

    /// The number of items.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The size in bytes.
    pub fn nbytes(&self) -> u64 {
        (self.lens.len() + self.bytes.len()) as u64
    }

    /// The encoded items, in order. Fails if the block is inconsistent, as one from a faulty peer may be.
    pub fn items(&self) -> Result<Items<'_>, FailureCause> {
        let total: u64 = lens(&self.lens).map(|len| len as u64).sum();
        if self.count.checked_mul(4) != Some(self.lens.len() as u64) || total != self.bytes.len() as u64 {
            return Err(FailureCause::Codec { message: format!("a block of {} items is damaged", self.count) });
        }
        Ok(Items { lens: &self.lens, bytes: &self.bytes, cancellation: Cancellation::current() })
    }

    /// Decodes the items.
    pub fn decode<T: for<'de> Deserialize<'de>>(&self) -> Result<Vec<T>, FailureCause> {
        self.items()?.map(decode).collect()
    }
}

fn lens(bytes: &[u8]) -> impl Iterator<Item = usize> + '_ {
    bytes.as_chunks().0.iter().map(|len| u32::from_le_bytes(*len) as usize)
}

/// Decodes an item.
pub fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Result<T, FailureCause> {
    let name = std::any::type_name::<T>();
    let decoded = deep::with_retry(|| deep::from_bytes(bytes)).map_err(|error| FailureCause::Codec {
        message: format!("a value of type {name} cannot be decoded: {error}"),
    })?;
    decoded.map_err(|error| {
        let message = match error {
            postcard::Error::WontImplement => format!(
                "{name} cannot travel between tasks (self-describing types such as serde_json::Value cannot): map it to a \
                 struct in the same stage"
            ),
            error => format!("{} bytes are not a valid {name}: {error}; {SERDE_ATTRIBUTE_HINT}", bytes.len()),
        };
        FailureCause::Codec { message }
    })
}

/// Appends the encoding of `value` to `bytes`.
pub fn encode_to<T: Serialize + ?Sized>(value: &T, bytes: &mut Vec<u8>) -> Result<(), FailureCause> {
    let failed = |error: &dyn std::fmt::Display| FailureCause::Codec {
        message: format!("a value of type {} cannot be encoded: {error}", std::any::type_name::<T>()),
    };
    deep::with_retry(|| deep::append(value, bytes)).map_err(|error| failed(&error))?.map_err(|error| failed(&error))
}

/// As [`encode_to`], for an item that will be read as a `T`. Refuses one that would be misread.
#[inline]
pub fn try_encode_item<T: Data, V: Serialize + ?Sized>(item: &V, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
    let (start, type_name) = (bytes.len(), std::any::type_name::<T>());
    let attempt = || {
        bytes.truncate(start);
        try_by_position::<T, _>(&item, Place::Item, |check: &mut Check| deep::append_checked(item, check, bytes))
    };
    match deep::with_retry(attempt) {
        Ok(Ok(Some(()))) => Ok(()),
        Ok(Ok(None)) => Err(misread_error(type_name)),
        Ok(Err(source)) => Err(CodecError::Encode { type_name, source }),
        Err(source) => Err(CodecError::TooDeep { type_name, source }),
    }
}

/// As [`try_encode_item`], within a task.
#[inline]
pub(super) fn encode_item<T: Data, V: Serialize + ?Sized>(item: &V, bytes: &mut Vec<u8>) -> Result<(), FailureCause> {
    try_encode_item::<T, V>(item, bytes).map_err(|error| FailureCause::Codec { message: error.to_string() })
}

/// The failure of an item that its type would misread.
pub(super) fn misread_item(type_name: &'static str) -> FailureCause {
    FailureCause::Codec { message: misread_error(type_name).to_string() }
}

fn misread_error(type_name: &'static str) -> CodecError {
    CodecError::NoEncoding { type_name, source: Refused(SERDE_ATTRIBUTE_HINT.to_owned()) }
}

/// An iterator over the encoded items of a block.
#[derive(Clone)]
pub struct Items<'a> {
    lens: &'a [u8],
    bytes: &'a [u8],
    cancellation: Cancellation,
}

impl<'a> Iterator for Items<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.cancellation.stop_if_cancelled();
        let (len, lens) = self.lens.split_first_chunk::<4>()?;
        let (item, bytes) = self.bytes.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        self.lens = lens;
        self.bytes = bytes;
        Some(item)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.lens.len() / 4, Some(self.lens.len() / 4))
    }
}

impl ExactSizeIterator for Items<'_> {}

/// A block under construction.
#[derive(Debug)]
pub struct BlockBuilder {
    count: u64,
    lens: Vec<u8>,
    bytes: Vec<u8>,
    cancellation: Cancellation,
}

impl Default for BlockBuilder {
    fn default() -> BlockBuilder {
        BlockBuilder { count: 0, lens: Vec::new(), bytes: Vec::new(), cancellation: Cancellation::current() }
    }
}

impl BlockBuilder {
    /// The number of items so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Appends an encoded item.
    pub fn push(&mut self, item: &[u8]) -> Result<(), FailureCause> {
        self.bytes.extend_from_slice(item);
        self.finish_item(item.len())
    }

    /// Appends a pair of encoded values as one item.
    pub fn push_pair(&mut self, first: &[u8], second: &[u8]) -> Result<(), FailureCause> {
        self.bytes.extend_from_slice(first);
        self.bytes.extend_from_slice(second);
        self.finish_item(first.len() + second.len())
    }

    /// Appends an item whose parts are encoded.
    pub fn push_parts(&mut self, parts: &[&[u8]]) -> Result<(), FailureCause> {
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.finish_item(parts.iter().map(|part| part.len()).sum())
    }

    /// Encodes an item and appends it.
    pub fn push_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), FailureCause> {
        let start = self.bytes.len();
        encode_to(value, &mut self.bytes)?;
        self.finish_item(self.bytes.len() - start)
    }

    /// As [`push_value`](BlockBuilder::push_value), and refuses an item that its type would misread.
    pub fn push_checked<T: Data>(&mut self, item: &T) -> Result<(), FailureCause> {
        let start = self.bytes.len();
        encode_item::<T, T>(item, &mut self.bytes)?;
        self.finish_item(self.bytes.len() - start)
    }

    fn finish_item(&mut self, len: usize) -> Result<(), FailureCause> {
        self.cancellation.stop_if_cancelled();
        let len = u32::try_from(len).map_err(|_| FailureCause::Codec {
            message: format!("an item of {len} bytes is too large: the limit is 4 GiB"),
        })?;
        self.lens.extend_from_slice(&len.to_le_bytes());
        self.count += 1;
        Ok(())
    }

    /// The finished block.
    pub fn finish(self) -> ItemBlock {
        ItemBlock { count: self.count, lens: self.lens.into(), bytes: self.bytes.into() }
    }
}

/// The items that one task passes to another, optionally with their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// The items' keys, encoded, in the items' order.
    pub keys: Option<ItemBlock>,
    /// The items. In a grouping, each item is the aggregate for its key.
    pub items: ItemBlock,
}

impl Bucket {
    /// The number of items.
    pub fn count(&self) -> u64 {
        self.items.count()
    }

    /// Keys and items together. Fails if there are no keys, or not as many as items.
    pub fn pairs(&self) -> Result<impl Iterator<Item = (&[u8], &[u8])>, FailureCause> {
        let keys = self.keys.as_ref().ok_or_else(|| FailureCause::Codec { message: "a bucket has no keys".into() })?;
        if keys.count() != self.items.count() {
            return Err(FailureCause::Codec { message: "a bucket's numbers of keys and items differ".into() });
        }
        Ok(keys.items()?.zip(self.items.items()?))
    }
}

/// The output of a collection task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Buckets(pub Vec<Bucket>);

impl Buckets {
    /// One bucket of items without keys.
    pub fn one(items: ItemBlock) -> Buckets {
        Buckets(vec![Bucket { keys: None, items }])
    }
}

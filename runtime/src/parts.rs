//! Partitioned task outputs for shuffles: one value with numbered parts that other tasks fetch individually.
//!
//! A shuffle from M tasks to N tasks creates M of these values instead of M*N separate ones. A task that requests a
//! part ([`Call::part`](crate::task::Call::part)) receives only that part of remote inputs. It receives local inputs
//! in full, unless memory is short.
//!
//! Each part is encoded separately. A part can therefore be extracted from an encoded value without knowing its type
//! and without copying, and only the requested part of a live (deserialized) value is ever encoded.
//!
//! ```text
//! encoding:   magic, number of parts, then for each part that is present: its number, head and buffers
//! ```

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use crate::size;
use crate::value::{self, Buffer, CodecError, Data, Encoded, Value};

/// The magic bytes that start an encoded [`Parts`]. They are long and random enough not to start any other encoding.
const MAGIC: [u8; 16] = *b"\xc8\x1f\x9a\x03starling\xe6\x52\x0d\xb7";

/// A partitioned value, some of whose parts may be absent. Cloning shares the parts.
///
/// ```
/// # use starling_runtime::parts::Parts;
/// let parts = Parts::live([vec![1_u32], vec![2, 3]]);
/// let second = parts.only(1);
/// assert_eq!((second.len(), second.get::<Vec<u32>>(0)?), (2, None));
/// assert_eq!(*second.get::<Vec<u32>>(1)?.unwrap(), [2, 3]);
/// # Ok::<(), starling_runtime::value::CodecError>(())
/// ```
#[derive(Clone, Default)]
pub struct Parts {
    /// The number of parts, absent ones included.
    len: u32,
    /// The parts that are present, with their numbers, in order.
    present: Vec<(u32, Value)>,
    /// Reported when a task returns this value, and not encoded.
    fingerprint: Option<u64>,
}

impl Parts {
    /// A value of these parts, numbered from 0.
    pub fn new(parts: Vec<Value>) -> Parts {
        Parts { len: parts.len() as u32, present: (0..).zip(parts).collect(), fingerprint: None }
    }

    /// A value of these live parts, numbered from 0.
    pub fn live<T: Data>(parts: impl IntoIterator<Item = T>) -> Parts {
        Parts::new(parts.into_iter().map(Value::live).collect())
    }

    /// A value of `len` parts, of which only the given ones are present. Out-of-range part numbers are ignored, and for
    /// a duplicate number the first part wins.
    ///
    /// ```
    /// # use starling_runtime::parts::Parts;
    /// # use starling_runtime::value::Value;
    /// let parts = Parts::sparse(1_000, vec![(7, Value::live("seven".to_owned())), (3, Value::live(3_u8))]);
    /// assert_eq!((parts.len(), parts.here().count()), (1_000, 2));
    /// assert_eq!(*parts.get::<String>(7)?.unwrap(), "seven");
    /// # Ok::<(), starling_runtime::value::CodecError>(())
    /// ```
    pub fn sparse(len: u32, mut parts: Vec<(u32, Value)>) -> Parts {
        parts.retain(|part| part.0 < len);
        parts.sort_by_key(|part| part.0);
        parts.dedup_by_key(|part| part.0);
        Parts { len, present: parts, fingerprint: None }
    }

    /// This value with a fingerprint, which protects a task's dependents if the task is not deterministic.
    ///
    /// If the task runs again, as after the loss of a worker, and returns another fingerprint, all its dependents run
    /// again too, or fail if the program has already received one. So the fingerprint must differ if rows have moved
    /// between parts, and should ignore harmless differences, such as the order of rows within a part. A value without
    /// a fingerprint is taken to be the same each time.
    #[must_use]
    pub fn with_fingerprint(self, fingerprint: u64) -> Parts {
        Parts { fingerprint: Some(fingerprint), ..self }
    }

    /// The number of parts, absent ones included.
    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// True if there are no parts at all, not even absent ones.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The parts that are present, with their numbers, in order.
    pub fn here(&self) -> impl Iterator<Item = (usize, &Value)> {
        self.present.iter().map(|(number, part)| (*number as usize, part))
    }

    /// The part with this number, live or encoded; `None` if it is absent or does not exist.
    pub fn value(&self, number: usize) -> Option<&Value> {
        let number = u32::try_from(number).ok()?;
        let index = self.present.binary_search_by_key(&number, |part| part.0).ok()?;
        self.present.get(index).map(|part| &part.1)
    }

    /// The part with this number, shared if it is live, decoded if it is encoded; `None` if it is absent or does not
    /// exist.
    ///
    /// # Errors
    /// If the part is not a `T`.
    pub fn get<T: Data>(&self, number: usize) -> Result<Option<Arc<T>>, CodecError> {
        self.value(number).map(Value::get).transpose()
    }

    /// The approximate size of a part in bytes; 0 if it is absent.
    ///
    /// # Errors
    /// If the part cannot be encoded.
    pub fn nbytes_of(&self, number: usize) -> Result<u64, CodecError> {
        self.value(number).map_or(Ok(0), Value::nbytes)
    }

    /// This value with all other parts absent. Copies nothing.
    pub fn only(&self, number: usize) -> Parts {
        let present = self.value(number).map(|part| (number as u32, part.clone()));
        Parts { len: self.len, present: present.into_iter().collect(), fingerprint: None }
    }

    /// The parts of a value, if it is live and has any.
    pub(crate) fn of(value: &Value) -> Option<Arc<Parts>> {
        let Value::Live(live) = value else { return None };
        Arc::clone(live).into_any().downcast().ok()
    }

    /// The approximate size in bytes of all parts that are present.
    fn nbytes(&self) -> Result<u64, CodecError> {
        self.present.iter().try_fold(0_u64, |sum, (_, part)| Ok(sum.saturating_add(part.nbytes()?)))
    }
}

impl fmt::Debug for Parts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Parts({} of {})", self.present.len(), self.len)
    }
}

/// An encoded part: its number, head and buffers.
type EncodedPart = (u32, Buffer, Vec<Buffer>);

impl Serialize for Parts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if size::is_counting() {
            return size::count(serializer, self.nbytes().map_err(ser::Error::custom)?);
        }
        if value::is_length_only() {
            let nbytes = self.nbytes().map_err(ser::Error::custom)?;
            return serializer.collect_map([("parts", self.len.into()), ("bytes", nbytes)]);
        }
        let entries = self.present.iter().map(|(number, part)| {
            let Encoded { head, buffers } = part.encode()?;
            Ok((*number, Buffer(head), buffers.into_iter().map(Buffer).collect()))
        });
        let entries: Vec<EncodedPart> = entries.collect::<Result<_, CodecError>>().map_err(ser::Error::custom)?;
        (MAGIC, self.len, entries).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Parts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Parts, D::Error> {
        if deserializer.is_human_readable() {
            return Err(de::Error::custom("a value in parts cannot be written as text: pass the output of a task"));
        }
        let (magic, len, entries): ([u8; 16], u32, Vec<EncodedPart>) = Deserialize::deserialize(deserializer)?;
        if magic != MAGIC {
            return Err(de::Error::custom("the bytes do not encode a value in parts"));
        }
        if !entries.is_sorted_by(|a, b| a.0 < b.0) || entries.last().is_some_and(|last| last.0 >= len) {
            return Err(de::Error::custom("the parts are not numbered in order"));
        }
        let present = entries.into_iter().map(|(number, head, buffers)| {
            let buffers = buffers.into_iter().map(|buffer| buffer.0).collect();
            (number, Value::Encoded(Encoded { head: head.0, buffers }))
        });
        Ok(Parts { len, present: present.collect(), fingerprint: None })
    }
}

/// The buffer indices of each part in an encoded [`Parts`], for extracting one part without reading the others.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PartsLayout {
    pub(crate) len: u32,
    /// For each part that is present: its number, and the numbers of the buffers that hold its head and its buffers.
    pub(crate) entries: Vec<(u32, u32, Vec<u32>)>,
}

impl PartsLayout {
    /// Reads the layout from the head of an encoding; `None` if another type was encoded.
    pub(crate) fn of(head: &[u8]) -> Option<PartsLayout> {
        if !head.starts_with(&MAGIC) {
            return None;
        }
        let (len, entries) = postcard::from_bytes(head.get(MAGIC.len()..)?).ok()?;
        Some(PartsLayout { len, entries })
    }

    /// The numbers of the buffers that hold a part; empty if the part is absent.
    fn buffers_of(&self, number: u32) -> Vec<u32> {
        let entry = self.entries.iter().find(|entry| entry.0 == number);
        entry.map_or_else(Vec::new, |(_, head, buffers)| [*head].into_iter().chain(buffers.iter().copied()).collect())
    }
}

/// The encoding of a value of `len` parts with only this one, made from the buffers that hold the part.
pub(crate) fn encode_only(len: u32, number: u32, buffers: Vec<Bytes>) -> Result<Encoded, CodecError> {
    let mut buffers = buffers.into_iter();
    let part = buffers.next().map(|head| (number, Value::Encoded(Encoded { head, buffers: buffers.collect() })));
    Encoded::of(&Parts { len, present: part.into_iter().collect(), fingerprint: None })
}

/// The fingerprint of a task's output, if it has parts and the task has set one.
pub(crate) fn fingerprint_of(value: &Value) -> Option<u64> {
    Parts::of(value)?.fingerprint
}

/// Encodes one part of a partitioned value. Any other value is encoded in full, so that a task sees the same input
/// whether it is local or remote.
pub(crate) fn encode_part(value: &Value, number: u32) -> Result<Encoded, CodecError> {
    match value {
        Value::Live(live) => match Arc::clone(live).into_any().downcast::<Parts>() {
            Ok(parts) => Encoded::of(&parts.only(number as usize)),
            Err(_) => live.encode(),
        },
        Value::Encoded(encoded) => {
            let Some(layout) = PartsLayout::of(&encoded.head) else { return Ok(encoded.clone()) };
            let buffers = layout.buffers_of(number).into_iter();
            let buffers: Option<Vec<Bytes>> =
                buffers.map(|number| encoded.buffers.get(number as usize).cloned()).collect();
            // If a buffer is missing, the whole damaged encoding is passed on, and decoding it fails.
            buffers.map_or_else(|| Ok(encoded.clone()), |buffers| encode_only(layout.len, number, buffers))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Chunk {
        name: String,
        data: Buffer,
    }

    fn chunk(number: u8) -> Chunk {
        Chunk { name: format!("chunk {number}"), data: vec![number; 100_000].into() }
    }

    fn chunks() -> Parts {
        Parts::live((0..4).map(chunk))
    }

    #[test]
    fn parts_round_trip_without_copying() {
        let parts = chunks();
        let encoded = Encoded::of(&parts).unwrap();
        let decoded: Parts = encoded.decode().unwrap();
        assert_eq!((decoded.len(), decoded.here().map(|part| part.0).collect::<Vec<_>>()), (4, vec![0, 1, 2, 3]));
        for number in 0..4 {
            let (live, copy) = (parts.get::<Chunk>(number).unwrap(), decoded.get::<Chunk>(number).unwrap());
            assert_eq!(live, copy);
            assert_eq!(live.unwrap().data.as_ptr(), copy.unwrap().data.as_ptr());
        }
        assert!(decoded.get::<Chunk>(4).unwrap().is_none());
        assert_eq!(Encoded::of(&decoded).unwrap(), encoded);
    }

    #[test]
    fn a_part_is_extracted_from_live_and_encoded_values() {
        let parts = chunks();
        let live = Value::live(parts.clone());
        let encoded = Value::Encoded(live.encode().unwrap());
        for number in 0..5 {
            let part = encode_part(&live, number).unwrap();
            assert_eq!(encode_part(&encoded, number).unwrap(), part);
            let decoded: Parts = part.decode().unwrap();
            assert_eq!(decoded.len(), 4);
            for other in 0..5 {
                let expected = (other == number && other < 4).then(|| Arc::new(chunk(other as u8)));
                assert_eq!(decoded.get::<Chunk>(other as usize).unwrap(), expected);
            }
            // Extracting the same part again changes nothing, and extracting another one leaves no part.
            assert_eq!(encode_part(&Value::Encoded(part.clone()), number).unwrap(), part);
            assert!(
                encode_part(&Value::Encoded(part.clone()), 7).unwrap().decode::<Parts>().unwrap().present.is_empty()
            );
            assert!(part.nbytes() < 100_200, "{}", part.nbytes());
        }
        let extracted = encode_part(&encoded, 2).unwrap().decode::<Parts>().unwrap().get::<Chunk>(2).unwrap().unwrap();
        assert_eq!(extracted.data.as_ptr(), parts.get::<Chunk>(2).unwrap().unwrap().data.as_ptr());
    }

    #[test]
    fn parts_may_be_of_different_types() {
        let parts = Parts::new(vec![Value::live(7_u8), Value::live("seven".to_owned())]);
        let decoded: Parts = Encoded::of(&parts).unwrap().decode().unwrap();
        assert_eq!(*decoded.get::<u8>(0).unwrap().unwrap(), 7);
        assert_eq!(*decoded.get::<String>(1).unwrap().unwrap(), "seven");
        assert!(parts.get::<u64>(0).is_err());
    }

    #[test]
    fn sparse_parts_round_trip() {
        let input = [(5, chunk(5)), (9, chunk(9)), (2, chunk(2)), (5, chunk(7))];
        let parts = Parts::sparse(9, input.map(|(number, part)| (number, Value::live(part))).into());
        let decoded: Parts = Encoded::of(&parts).unwrap().decode().unwrap();
        assert_eq!((decoded.len(), decoded.here().map(|part| part.0).collect::<Vec<_>>()), (9, vec![2, 5]));
        let extracted = encode_part(&Value::live(parts), 5).unwrap().decode::<Parts>().unwrap();
        assert_eq!((*extracted.get::<Chunk>(5).unwrap().unwrap()).clone(), chunk(5));
        assert!(extracted.value(2).is_none());
    }

    #[test]
    fn an_unpartitioned_value_is_returned_in_full() {
        let chunk = Value::live(chunk(1));
        let full = chunk.encode().unwrap();
        assert_eq!(encode_part(&chunk, 3).unwrap(), full);
        assert_eq!(encode_part(&Value::Encoded(full.clone()), 3).unwrap(), full);
    }

    static ENCODED: AtomicUsize = AtomicUsize::new(0);

    /// Counts how often it is encoded, and reports a made-up size.
    #[derive(Clone)]
    struct CountsEncodings;

    impl Serialize for CountsEncodings {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            if size::is_counting() {
                return size::count(serializer, 1_000);
            }
            ENCODED.fetch_add(1, Ordering::Relaxed);
            ().serialize(serializer)
        }
    }

    impl<'de> Deserialize<'de> for CountsEncodings {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<CountsEncodings, D::Error> {
            <()>::deserialize(deserializer).map(|()| CountsEncodings)
        }
    }

    #[test]
    fn only_the_requested_part_is_encoded_and_sizing_encodes_none() {
        let parts = Value::live(Parts::live(vec![CountsEncodings; 100]));
        assert_eq!(parts.nbytes().unwrap(), 100_000);
        // The parts are also counted inside another value, and beyond the sampled elements of a sequence.
        assert_eq!(
            Value::live((1_u64, vec![Parts::live(vec![CountsEncodings; 3]); 200])).nbytes().unwrap(),
            8 + 1 + 600_000
        );
        assert_eq!(ENCODED.load(Ordering::Relaxed), 0);
        encode_part(&parts, 17).unwrap();
        assert_eq!(ENCODED.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn the_size_is_that_of_the_parts_whether_live_or_encoded() {
        let parts = chunks();
        assert_eq!(parts.nbytes_of(9).unwrap(), 0);
        let sum: u64 = (0..4).map(|number| parts.nbytes_of(number).unwrap()).sum();
        let live = Value::live(parts);
        assert_eq!(live.nbytes().unwrap(), sum);
        let encoded = live.encode().unwrap().nbytes();
        assert!(encoded.abs_diff(sum) < 200, "{encoded} for {sum}");
        let reloaded = Encoded::of(&chunks()).unwrap().decode::<Parts>().unwrap();
        assert!(Value::live(reloaded).nbytes().unwrap().abs_diff(sum) < 200);
    }

    #[test]
    fn an_invalid_encoding_is_rejected() {
        for bad in [
            Encoded::of(&(MAGIC, 1_u32, vec![(1_u32, Buffer::default(), Vec::<Buffer>::new())])),
            Encoded::of(&(MAGIC, 3_u32, vec![(1_u32, Buffer::default(), Vec::<Buffer>::new()); 2])),
            Encoded::of(&([7_u8; 16], 0_u32, Vec::<EncodedPart>::new())),
        ] {
            assert!(bad.unwrap().decode::<Parts>().is_err());
        }
        let mut extracted = Encoded::of(&chunks()).unwrap();
        extracted.buffers.truncate(3);
        assert!(extracted.decode::<Parts>().is_err());
        let input = encode_part(&Value::Encoded(extracted.clone()), 3).unwrap();
        assert_eq!(input, extracted);
    }

    #[test]
    fn outside_of_an_encoding_parts_are_plain_bytes() {
        let bytes = postcard::to_stdvec(&chunks()).unwrap();
        let decoded: Parts = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(*decoded.get::<Chunk>(3).unwrap().unwrap(), chunk(3));
    }
}

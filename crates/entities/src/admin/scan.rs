//! Reads the states of a type without activating its entities: [`Scan`].

use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::panic::catch_unwind;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};

use super::wire::{AdminRequest, AdminResponse, StoredRow};
use super::{AdminError, Encoded, EntityAdmin};
use crate::entity::{Durable, StoredState};
use crate::record::Record;
use crate::registry::decode_state;

/// The largest number of parts of a scan.
const PARTS_MAX: usize = 10_000;
/// The number of keys that are sampled for each part, at least.
const SAMPLES_PER_PART: usize = 16;

/// A range of keys, in the order of their bytes. The default has all keys. It can be sent to a task, which passes it to
/// [`Scan::within`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// Included.
    pub(crate) start: Vec<u8>,
    /// Excluded. UTF-8 never has the byte 255, so that is above all keys.
    pub(crate) end: Vec<u8>,
}

impl KeyRange {
    /// The rest of the range after a key in it.
    pub(crate) fn after(&self, key: &str) -> KeyRange {
        KeyRange { start: successor(key), end: self.end.clone() }
    }
}

impl Default for KeyRange {
    fn default() -> KeyRange {
        KeyRange { start: Vec::new(), end: vec![u8::MAX] }
    }
}

impl fmt::Debug for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"..\"{}\"", self.start.escape_ascii(), self.end.escape_ascii())
    }
}

/// The smallest key after this one.
fn successor(key: &str) -> Vec<u8> {
    [key.as_bytes(), &[0]].concat()
}

/// Decodes the state in a record. `None` if the record has none.
pub(super) type Decode<T> = fn(Record) -> Result<Option<T>, String>;

/// A stream of the keys and states of one type, in the order of the keys' bytes. It holds one page of about 256 KiB.
///
/// Each state is a committed one, and is at least as recent as every answer that was received before the scan began. An
/// entity that has a state throughout the scan appears exactly once. **The scan is not a snapshot:** two states may be
/// from different moments, and what is on its way in a post is in neither.
///
/// After [`AdminError::State`], the stream continues with the next entity. Any other error ends it.
#[must_use = "a scan reads nothing until it is polled"]
pub struct Scan<T> {
    admin: EntityAdmin,
    type_name: String,
    range: KeyRange,
    decode: Decode<T>,
    /// `None` before the first poll.
    rows: Option<BoxStream<'static, Result<StoredRow, AdminError>>>,
}

impl EntityAdmin {
    /// Scans the entities of type `E` that have a stored state. States of earlier versions are
    /// [migrated](Durable::migrate) in memory, and stay stored as they are.
    pub fn scan<E: Durable>(&self) -> Scan<E> {
        self.scan_with(E::NAME, decode_record::<E>)
    }

    /// As [`scan`](EntityAdmin::scan), for a type that this program need not have. Each state comes with its
    /// [version](Durable::VERSION).
    pub fn scan_encoded(&self, type_name: &str) -> Scan<(u32, Encoded)> {
        self.scan_with(type_name, |record| Ok(Encoded::state_of(&record)))
    }

    fn scan_with<T>(&self, type_name: &str, decode: Decode<T>) -> Scan<T> {
        Scan { admin: self.clone(), type_name: type_name.to_owned(), range: KeyRange::default(), decode, rows: None }
    }
}

impl<T> Scan<T> {
    /// Limits the scan to the keys that start with this text.
    pub fn prefix(self, prefix: &str) -> Scan<T> {
        self.within(KeyRange { start: prefix.into(), end: [prefix.as_bytes(), &[u8::MAX]].concat() })
    }

    /// Limits the scan to a range of keys, such as `"a".."n"` or `"n"..`.
    pub fn range<K: AsRef<str>>(self, range: impl RangeBounds<K>) -> Scan<T> {
        let all = KeyRange::default();
        let start = match range.start_bound().map(K::as_ref) {
            Bound::Included(key) => key.into(),
            Bound::Excluded(key) => successor(key),
            Bound::Unbounded => all.start,
        };
        let end = match range.end_bound().map(K::as_ref) {
            Bound::Included(key) => successor(key),
            Bound::Excluded(key) => key.into(),
            Bound::Unbounded => all.end,
        };
        self.within(KeyRange { start, end })
    }

    /// Limits the scan to a part from [`split`](Scan::split). Like the other limits, it restarts a scan that has begun.
    pub fn within(self, range: KeyRange) -> Scan<T> {
        let range = KeyRange { start: self.range.start.max(range.start), end: self.range.end.min(range.end) };
        Scan { range, rows: None, ..self }
    }

    /// Divides the scan into at most `parts` ranges with about the same number of entities, for tasks that scan in
    /// parallel. Together they cover all keys of the scan, including those that are created later.
    ///
    /// # Errors
    /// If no leader answers.
    pub async fn split(self, parts: usize) -> Result<Vec<KeyRange>, AdminError> {
        let parts = parts.clamp(1, PARTS_MAX);
        let (mut samples, mut stride) = (Vec::new(), 1);
        let mut rows = self.read_rows(false).enumerate();
        while let Some((index, row)) = rows.next().await {
            let (key, _) = row?;
            if index % stride == 0 {
                samples.push(key);
            }
            if samples.len() == 2 * parts * SAMPLES_PER_PART {
                samples = samples.into_iter().step_by(2).collect();
                stride *= 2;
            }
        }
        let parts = parts.min(samples.len());
        let inner = (1..parts).map(|part| samples[part * samples.len() / parts].as_bytes().to_vec());
        let bounds: Vec<_> = std::iter::once(self.range.start).chain(inner).chain([self.range.end]).collect();
        Ok(bounds.windows(2).map(|pair| KeyRange { start: pair[0].clone(), end: pair[1].clone() }).collect())
    }

    fn read_rows(&self, has_records: bool) -> BoxStream<'static, Result<StoredRow, AdminError>> {
        let (admin, type_name) = (self.admin.clone(), self.type_name.clone());
        let pages = stream::try_unfold(Some(self.range.clone()), move |rest| {
            let request = rest.map(|range| AdminRequest::Scan { type_name: type_name.clone(), range, has_records });
            let admin = admin.clone();
            async move {
                let Some(request) = request else { return Ok(None) };
                let AdminResponse::Scanned(page) = admin.ask_until_answered(&request).await? else {
                    return Err(AdminError::Interrupted);
                };
                Ok(Some((stream::iter(page.rows).map(Ok), page.rest)))
            }
        });
        pages.try_flatten().boxed()
    }
}

impl<T> Stream for Scan<T> {
    type Item = Result<(String, T), AdminError>;

    fn poll_next(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let scan = self.get_mut();
        let mut rows = scan.rows.take().unwrap_or_else(|| scan.read_rows(true));
        let mut decode = |row: Result<StoredRow, AdminError>| {
            let (key, record) = row?;
            Ok(decode_row(&scan.type_name, &key, record, scan.decode)?.map(|state| (key, state)))
        };
        let item = loop {
            match rows.poll_next_unpin(task).map(|row| row.map(&mut decode).map(Result::transpose)) {
                // The record has no state.
                Poll::Ready(Some(None)) => {}
                item => break item.map(Option::flatten),
            }
        };
        scan.rows = Some(rows);
        item
    }
}

impl<T> fmt::Debug for Scan<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan").field("type_name", &self.type_name).field("range", &self.range).finish_non_exhaustive()
    }
}

/// The state in the row of an entity, if it has one.
pub(super) fn decode_row<T>(
    type_name: &str,
    key: &str,
    row: Option<Bytes>,
    decode: Decode<T>,
) -> Result<Option<T>, AdminError> {
    let state = row.map_or(Ok(None), |row| Record::decode(&row).and_then(decode));
    state.map_err(|reason| AdminError::State { type_name: type_name.to_owned(), key: key.to_owned(), reason })
}

/// The state as the entity would load it: with those kept fields of other programs that fit this one.
pub(super) fn decode_record<E: Durable>(record: Record) -> Result<Option<E>, String> {
    let Record { state: Some((version, stored)), unknown_fields, .. } = record else { return Ok(None) };
    let decode = |bytes: &[u8]| {
        catch_unwind(|| decode_state::<E>(StoredState { version, bytes }))
            .unwrap_or_else(|_| Err("decoding or migrating it has panicked".to_owned()))
    };
    match decode(&unknown_fields.merge_into(&stored)) {
        Err(_) if !unknown_fields.is_empty() => {
            decode(&unknown_fields.loadable(&stored, |bytes| decode(bytes).is_ok()).merge_into(&stored)).map(Some)
        }
        state => state.map(Some),
    }
}

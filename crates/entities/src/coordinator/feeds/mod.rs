//! The leader's side of [change feeds](crate::ChangeFeed).
//!
//! The entry that commits a record also writes a *mark* for each feed of its type. A mark has only the entity's key and a
//! stamp, and the next change replaces it. A consumer gets the current records of marked keys, and its acknowledgement
//! removes the marks whose stamps have not changed since. A new feed first walks through all records: its *backfill*.
//!
//! | key | value, in postcard's encoding |
//! |---|---|
//! | `f`, the feed's id | [`Feed`] |
//! | `c`, the feed's id, a byte 1, an entity's key | the stamp |
//!
//! - This module has the feeds in memory, and does no I/O. `reading`: batches and lags. `changing`: jobs of the writer.

mod changing;
pub(super) mod reading;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::ids::Term;
use starling_quorum::{Row, TableWrite};

pub(super) use self::changing::delete_removed;
use crate::admin::feeds::FeedInfo;
use crate::admin::scan::KeyRange;
use crate::admin::wire::{FeedName, Refusal};
use crate::ids::Epoch;
use crate::mail::encode_row;
use crate::record::split_record_key;

/// The keys of all feeds are between these two.
pub(super) const FEED_KEYS: (&[u8], &[u8]) = (b"f", b"g");

/// The row of a feed.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Feed {
    /// Never used again, so the marks of a removed feed cannot reach a new one with its name.
    id: Epoch,
    name: FeedName,
    /// The cluster in which the consumer has last started over. A restored cluster is another one.
    cluster: Term,
    /// Identifies the backfill, so that an acknowledgement from before it has no effect.
    generation: Epoch,
    /// The consumer that has opened the feed last.
    consumer: Epoch,
    /// The keys that the backfill has yet to deliver.
    backfill: Option<KeyRange>,
    /// True while its marks are being deleted.
    is_removed: bool,
    /// The marks that the next batch starts with. Batches go round, so that busy keys cannot starve later ones.
    #[serde(skip)]
    next_marks: KeyRange,
    /// The number of entities to deliver, at the last count.
    #[serde(skip)]
    pending: u64,
}

/// The feeds of one term.
pub(super) struct Feeds {
    cluster: Term,
    last_stamp: Epoch,
    feeds: BTreeMap<Epoch, Feed>,
}

impl Feed {
    /// What the keys of its marks start with.
    fn mark_prefix(&self) -> Vec<u8> {
        // The last byte leaves room for a key just below the prefix.
        [&b"c"[..], &u128::from(self.id).to_be_bytes(), &[1]].concat()
    }

    fn mark_key(&self, entity_key: &[u8]) -> Bytes {
        let mut key = self.mark_prefix();
        key.extend_from_slice(entity_key);
        key.into()
    }

    fn row_key(&self) -> Bytes {
        [FEED_KEYS.0, &u128::from(self.id).to_be_bytes()].concat().into()
    }

    fn write(&self) -> TableWrite {
        (self.row_key(), encode_row(self))
    }

    fn info(&self) -> FeedInfo {
        FeedInfo { type_name: self.name.type_name.clone(), name: self.name.name.clone(), pending: self.pending }
    }
}

impl Feeds {
    pub(super) fn new(cluster: Term, term: Term) -> Feeds {
        Feeds { cluster, last_stamp: Epoch { term: term.0, number: 0 }, feeds: BTreeMap::new() }
    }

    /// Adds stored rows. Without the row of a feed, its changes would be lost.
    pub(super) fn load(&mut self, rows: &[Row]) -> Result<(), postcard::Error> {
        for (_, row) in rows {
            let feed: Feed = postcard::from_bytes(row)?;
            self.feeds.insert(feed.id, feed);
        }
        Ok(())
    }

    /// A value that is greater than all earlier ones of the cluster.
    fn next_stamp(&mut self) -> Epoch {
        self.last_stamp.number += 1;
        self.last_stamp
    }

    fn active(&self) -> impl Iterator<Item = &Feed> {
        self.feeds.values().filter(|feed| !feed.is_removed)
    }

    fn find(&mut self, name: &FeedName) -> Result<&mut Feed, Refusal> {
        let found = self.feeds.values_mut().find(|feed| feed.name == *name && !feed.is_removed);
        found.ok_or_else(|| Refusal(format!("{name} was removed")))
    }

    /// The feeds with their last counts.
    pub(super) fn list(&self) -> Vec<FeedInfo> {
        self.active().map(Feed::info).collect()
    }

    /// Adds the marks for the records among the rows of an entry, and returns whether there are any.
    pub(super) fn add_marks(&mut self, rows: &mut Vec<TableWrite>) -> bool {
        if self.feeds.is_empty() {
            return false;
        }
        let (stamp, mut marks) = (encode_row(&self.next_stamp()), Vec::new());
        for (type_name, key) in rows.iter().filter_map(|(row_key, _)| split_record_key(row_key)) {
            let feeds = self.active().filter(|feed| feed.name.type_name.as_bytes() == type_name);
            marks.extend(feeds.map(|feed| (feed.mark_key(key), stamp.clone())));
        }
        let has_marks = !marks.is_empty();
        rows.append(&mut marks);
        has_marks
    }
}

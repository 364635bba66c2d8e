//! Opens, acknowledges and removes feeds. The writer does that between two rounds, so no mark changes meanwhile.

use starling_quorum::{TableError, TableWrite};

use super::{Feed, Feeds};
use crate::admin::scan::KeyRange;
use crate::admin::wire::{Delivered, FeedName, FeedReceipt, Refusal};
use crate::coordinator::Coordinator;
use crate::coordinator::post_office::first_rows;
use crate::ids::{Epoch, KEY_BYTES_MAX, NAME_BYTES_MAX};
use crate::mail::encode_row;

/// The largest number of feeds of one type, each of which adds a row to every write, and of the whole cluster.
const TYPE_FEEDS_MAX: usize = 8;
const FEEDS_MAX: usize = 1_024;

impl Feeds {
    /// Creates a feed unless it exists, and gives it to a new consumer.
    pub(in crate::coordinator) fn open(
        &mut self,
        name: FeedName,
        writes: &mut Vec<TableWrite>,
    ) -> Result<Epoch, Refusal> {
        let (cluster, stamp) = (self.cluster, self.next_stamp());
        if self.find(&name).is_err() {
            self.check_room_for(&name)?;
            let feed = Feed {
                id: stamp,
                name: name.clone(),
                cluster,
                generation: stamp,
                consumer: stamp,
                backfill: Some(KeyRange::default()),
                is_removed: false,
                next_marks: KeyRange::default(),
                pending: 0,
            };
            self.feeds.insert(stamp, feed);
        }
        let feed = self.find(&name)?;
        if feed.cluster != cluster {
            (feed.cluster, feed.generation, feed.backfill) = (cluster, stamp, Some(KeyRange::default()));
        }
        feed.consumer = stamp;
        writes.push(feed.write());
        Ok(stamp)
    }

    fn check_room_for(&self, name: &FeedName) -> Result<(), Refusal> {
        if name.name.is_empty() || name.name.len().max(name.type_name.len()) > NAME_BYTES_MAX {
            return Err(Refusal(format!("the name of a feed has 1 to {NAME_BYTES_MAX} bytes")));
        }
        let of_type = self.active().filter(|feed| feed.name.type_name == name.type_name).count();
        if of_type >= TYPE_FEEDS_MAX || self.feeds.len() >= FEEDS_MAX {
            return Err(Refusal(format!(
                "a type has at most {TYPE_FEEDS_MAX} feeds, and a cluster {FEEDS_MAX}: remove one that is not in use"
            )));
        }
        Ok(())
    }

    /// Returns whether there was such a feed. Its marks are [deleted later](delete_removed).
    pub(in crate::coordinator) fn remove(&mut self, name: &FeedName, writes: &mut Vec<TableWrite>) -> bool {
        let Ok(feed) = self.find(name) else { return false };
        feed.is_removed = true;
        writes.push(feed.write());
        true
    }
}

impl Coordinator {
    /// Acknowledges a batch. Returns false if another consumer has opened the feed.
    pub(in crate::coordinator) async fn acknowledge(
        &self,
        receipt: FeedReceipt,
        writes: &mut Vec<TableWrite>,
    ) -> Result<bool, Refusal> {
        let FeedReceipt { name, consumer, generation, keys, delivered } = receipt;
        if keys.iter().any(|key| key.len() > KEY_BYTES_MAX) {
            return Err(Refusal(format!("a key has at most {KEY_BYTES_MAX} bytes")));
        }
        let (found, stamp) = {
            let feeds = &mut self.state.lock().feeds;
            (feeds.find(&name).cloned(), feeds.next_stamp())
        };
        let Some(mut feed) = found.ok().filter(|feed| feed.cluster == self.founded) else {
            // The feed was removed or restored, which the consumer learns with its next batch.
            return Ok(true);
        };
        let mark_keys: Vec<_> = keys.iter().map(|key| feed.mark_key(key.as_bytes())).collect();
        if feed.consumer != consumer || feed.generation != generation {
            // It may have overwritten later states in the projection, so its successor gets these entities again.
            writes.extend(mark_keys.into_iter().map(|key| (key, encode_row(&stamp))));
            return Ok(feed.consumer == consumer);
        }
        match delivered {
            Delivered::Backfill { range, rest } if feed.backfill.as_ref() == Some(&range) => {
                feed.backfill = rest;
                writes.push(feed.write());
            }
            // The acknowledgement is a repeat.
            Delivered::Backfill { .. } => {}
            Delivered::Marks { stamps, rest } => {
                let current = self.quorum.read_table(mark_keys.clone(), usize::MAX).await?;
                let marks = mark_keys.into_iter().zip(stamps).zip(current);
                let unchanged = marks.filter(|((_, stamp), current)| current.as_ref() == Some(stamp));
                writes.extend(unchanged.map(|((key, _), _)| (key, None)));
                feed.next_marks = rest.unwrap_or_default();
            }
        }
        let mut state = self.state.lock();
        let stored = state.feeds.find(&name)?;
        (stored.backfill, stored.next_marks) = (feed.backfill, feed.next_marks);
        Ok(true)
    }
}

/// The writes that delete a page of the marks of a removed feed, and at last its row.
pub(in crate::coordinator) async fn delete_removed(coordinator: &Coordinator) -> Result<Vec<TableWrite>, TableError> {
    let removed = coordinator.state.lock().feeds.feeds.values().find(|feed| feed.is_removed).cloned();
    let Some(feed) = removed else { return Ok(Vec::new()) };
    let (prefix, end) = (feed.mark_prefix(), feed.mark_key(&[u8::MAX]));
    let (marks, _) = first_rows(&coordinator.quorum, prefix[..prefix.len() - 1].to_vec().into(), end).await?;
    if marks.is_empty() {
        coordinator.state.lock().feeds.feeds.remove(&feed.id);
        return Ok(vec![(feed.row_key(), None)]);
    }
    Ok(marks.into_iter().map(|(key, _)| (key, None)).collect())
}

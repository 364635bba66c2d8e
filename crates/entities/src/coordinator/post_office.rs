//! The leader's side of [mail](crate::mail): it numbers and counts the rows, reads inboxes, and wakes their entities.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use starling_quorum::{Quorum, Row, TableError, TableWrite};
use tokio::time::sleep;

use super::Coordinator;
use crate::ids::{EntityId, MessageId, hash};
use crate::mail::{
    COUNTS_KEY, INBOXES, LETTERS_MAX, MailChange, MailCounts, Origin, Post, dead_letter_key, encode_row, id_in,
    inbox_key, parse_inbox_key,
};
use crate::wire::{FromCoordinator, InboxPage, MailState};

/// The interval at which entities with posts are woken again.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// The size of the rows that are read at a time, and the largest number of posts in a page.
const PAGE_BYTES: usize = 64 * 1024;
const PAGE_POSTS_MAX: usize = 64;

/// The mail of one term.
pub(super) struct PostOffice {
    last_id: MessageId,
    counts: MailCounts,
    /// The counts in the table, if it has that row.
    stored_counts: Option<MailCounts>,
    /// The receivers of the posts that are being committed.
    receivers: HashSet<EntityId>,
    /// The time at which the oldest post of the last scan was stored.
    pub(super) oldest_post_ms: Option<u64>,
}

impl PostOffice {
    pub(super) fn new(term: u64) -> PostOffice {
        let last_id = MessageId { sender: term, sequence: 0 };
        PostOffice {
            last_id,
            counts: MailCounts::default(),
            stored_counts: None,
            receivers: HashSet::new(),
            oldest_post_ms: None,
        }
    }

    pub(super) fn load(&mut self, row: &[u8]) {
        self.stored_counts = postcard::from_bytes(row).ok();
        self.counts = self.stored_counts.unwrap_or_default();
    }

    /// No post or dead letter has a later id.
    pub(super) fn last_id(&self) -> MessageId {
        self.last_id
    }

    pub(super) fn counts(&self) -> MailCounts {
        self.counts
    }

    pub(super) fn state(&self) -> MailState {
        if self.counts.posts + self.counts.dead_letters >= LETTERS_MAX { MailState::Full } else { MailState::Open }
    }

    fn next_id(&mut self) -> MessageId {
        self.last_id.sequence += 1;
        self.last_id
    }

    /// The write that removes a dead letter, which must exist.
    pub(super) fn remove_dead_letter(&mut self, id: MessageId) -> TableWrite {
        self.counts.dead_letters = self.counts.dead_letters.saturating_sub(1);
        (dead_letter_key(id), None)
    }

    pub(super) fn has_changes(&self) -> bool {
        Some(self.counts) != self.stored_counts
    }

    /// The write of the counts, if they have changed.
    pub(super) fn take_write(&mut self) -> Option<TableWrite> {
        let counts = self.has_changes().then_some(self.counts)?;
        self.stored_counts = Some(counts);
        Some((Bytes::from_static(COUNTS_KEY), encode_row(&counts)))
    }

    /// The entities that have got posts since the last call.
    pub(super) fn take_receivers(&mut self) -> HashSet<EntityId> {
        std::mem::take(&mut self.receivers)
    }
}

/// A page of rows between two keys, which is empty only if there are none. Deleted rows can fill a page of the table.
pub(crate) async fn first_rows(
    quorum: &Quorum,
    mut after: Bytes,
    end: Bytes,
) -> Result<(Vec<Row>, Option<Bytes>), TableError> {
    loop {
        match quorum.scan_table(after, end.clone(), PAGE_BYTES).await? {
            (rows, Some(limit)) if rows.is_empty() => after = limit,
            page => return Ok(page),
        }
    }
}

/// The first posts of an entity after an id. After an error the page is empty, and the entity is woken again.
pub(super) async fn read_inbox(quorum: &Quorum, type_name: &str, key: &str, after: MessageId) -> InboxPage {
    let (after, end) = (inbox_key(type_name, key, after), inbox_key(type_name, key, MessageId::MAX));
    let scanned = first_rows(quorum, after, end).await;
    let (rows, limit) = scanned.inspect_err(|error| tracing::error!(%error, "posts are delayed")).unwrap_or_default();
    let decode = |(key, value): &(Bytes, Bytes)| Some((id_in(key)?, Post::decode(value)?));
    let posts: Vec<_> = rows.iter().take(PAGE_POSTS_MAX).map_while(decode).collect();
    let has_more = (limit.is_some() || rows.len() > PAGE_POSTS_MAX) && !posts.is_empty();
    InboxPage { posts, has_more }
}

/// Wakes the entities that have posts, in case their shards have moved or a retry is due, and finds the oldest
/// post. Never returns.
pub(super) async fn run(coordinator: &Coordinator) {
    loop {
        sleep(SCAN_INTERVAL).await;
        let has_posts = coordinator.state.lock().mail.counts().posts > 0;
        let mut after = has_posts.then_some(Bytes::from_static(INBOXES.0));
        let mut oldest: Option<Bytes> = None;
        while let Some(start) = after.take()
            && let Ok((keys, limit)) =
                coordinator.quorum.scan_table_keys(start, Bytes::from_static(INBOXES.1), PAGE_BYTES).await
        {
            let mut receivers: Vec<EntityId> = keys.iter().filter_map(|key| parse_inbox_key(key)).collect();
            receivers.dedup();
            oldest = keys.into_iter().chain(oldest).min_by_key(|key| id_in(key));
            // The rest of the last inbox is skipped.
            let last_end = receivers.last().map(|last| inbox_key(&last.type_name, &last.key, MessageId::MAX));
            after = limit.map(|limit| limit.max(last_end.unwrap_or_default()));
            coordinator.state.lock().wake_receivers(receivers);
            tokio::task::coop::consume_budget().await;
        }
        let oldest_post_ms = stored_ms_of(&coordinator.quorum, oldest).await;
        coordinator.state.lock().mail.oldest_post_ms = oldest_post_ms;
    }
}

/// The time at which the post with this key was stored, unless it is gone.
async fn stored_ms_of(quorum: &Quorum, key: Option<Bytes>) -> Option<u64> {
    let row = quorum.read_table(vec![key?], 0).await.ok()?.pop()??;
    Some(Post::decode(&row)?.origin?.stored_ms)
}

impl super::State {
    /// Adds the writes for a change of the entity with this type and key.
    pub(super) fn write_mail(
        &mut self,
        (type_name, key): (&str, &str),
        change: &MailChange,
        rows: &mut Vec<TableWrite>,
    ) {
        let id = self.mail.next_id();
        match change {
            MailChange::Post(receiver, content) => {
                self.mail.counts.posts += 1;
                self.mail.receivers.insert(receiver.clone());
                let sender = u64::from(hash(type_name)) << 32 | u64::from(hash(key));
                let origin = Some(Origin { sender, stored_ms: self.now_ms().unwrap_or(0) });
                let post = Post { content: content.clone(), stored_in: self.placement.version(), origin };
                rows.push((inbox_key(&receiver.type_name, &receiver.key, id), post.encode()));
            }
            MailChange::Consume(consumed) => {
                self.mail.counts.posts = self.mail.counts.posts.saturating_sub(1);
                rows.push((inbox_key(type_name, key, *consumed), None));
            }
            MailChange::SetAside(letter) => {
                self.mail.counts.dead_letters += 1;
                rows.push((dead_letter_key(id), encode_row(letter)));
            }
            MailChange::StoreKey(key_id, stored) => rows.extend(self.keys.store(*key_id, stored, id)),
        }
    }

    pub(super) fn wake_receivers(&self, receivers: impl IntoIterator<Item = EntityId>) {
        for entity in receivers {
            if let Some(peer) = self.owner_of(&entity) {
                peer.outbox.push(&FromCoordinator::Mail(entity));
            }
        }
    }
}

//! Reads the batches of feeds, and counts what their consumers have yet to get. It runs beside the writer.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use starling_quorum::TableError;
use tokio::time::{Instant, sleep, timeout_at};

use super::Feed;
use crate::admin::feeds::FeedInfo;
use crate::admin::scan::KeyRange;
use crate::admin::wire::{Delivered, FeedName, FeedPage, FeedRead, FeedReceipt, Refusal, ScanPage, StoredRow};
use crate::coordinator::Coordinator;
use crate::ids::Epoch;
use crate::record::record_key;

/// The longest wait for a change, after which the consumer asks again.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// The size of the marks of a batch, and of its records.
const MARK_BYTES: usize = 64 * 1024;
const RECORD_BYTES: usize = 256 * 1024;
/// The shortest pause between two counts for the metrics, and its least multiple of the time for one count.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
const COUNT_PAUSE_FACTOR: u32 = 20;

impl Coordinator {
    /// Waits for a while for the next batch of a feed.
    pub(in crate::coordinator) async fn read_feed(
        &self,
        name: &FeedName,
        consumer: Epoch,
    ) -> Result<FeedRead, Refusal> {
        let deadline = Instant::now() + POLL_TIMEOUT;
        loop {
            let mut changed = pin!(self.feeds_changed.notified());
            changed.as_mut().enable();
            let found = self.state.lock().feeds.find(name).cloned();
            let feed = match found {
                Ok(feed) if feed.cluster == self.founded => feed,
                Err(refusal) if consumer.term > self.founded.0 => return Err(refusal),
                // The backup has the feed, or the consumer has opened it before this cluster was founded.
                _ => return Ok(FeedRead::Restored),
            };
            if feed.consumer != consumer {
                return Ok(FeedRead::TakenOver);
            }
            if let Some(page) = self.read_batch(&feed).await? {
                return Ok(FeedRead::Page(page));
            }
            if timeout_at(deadline, changed).await.is_err() {
                return Ok(FeedRead::Unchanged);
            }
        }
    }

    async fn read_batch(&self, feed: &Feed) -> Result<Option<FeedPage>, TableError> {
        let (rows, delivered) = match &feed.backfill {
            Some(range) => {
                let page = self.read_page(&record_key(&feed.name.type_name, ""), range, RECORD_BYTES).await?;
                (page.rows, Delivered::Backfill { range: range.clone(), rest: page.rest })
            }
            None => match self.read_marked(feed).await? {
                Some(marked) => marked,
                None => return Ok(None),
            },
        };
        let (keys, records) = rows.into_iter().unzip();
        let Feed { name, consumer, generation, .. } = feed.clone();
        Ok(Some(FeedPage { records, receipt: FeedReceipt { name, consumer, generation, keys, delivered } }))
    }

    /// The records of the next marks. They are read after the marks, and so are at least as recent.
    async fn read_marked(&self, feed: &Feed) -> Result<Option<(Vec<StoredRow>, Delivered)>, TableError> {
        let mut page = self.first_marks(feed, feed.next_marks.clone()).await?;
        if page.rows.is_empty() && feed.next_marks != KeyRange::default() {
            page = self.first_marks(feed, KeyRange::default()).await?;
        }
        let ScanPage { rows: mut marks, mut rest } = page;
        if marks.is_empty() {
            return Ok(None);
        }
        let keys = marks.iter().map(|(key, _)| record_key(&feed.name.type_name, key)).collect();
        let records = self.read_records(keys, RECORD_BYTES).await?;
        if records.len() < marks.len() {
            marks.truncate(records.len());
            rest = marks.last().map(|(last, _)| KeyRange::default().after(last));
        }
        let (keys, stamps): (Vec<String>, Vec<Option<Bytes>>) = marks.into_iter().unzip();
        let delivered = Delivered::Marks { stamps: stamps.into_iter().flatten().collect(), rest };
        Ok(Some((keys.into_iter().zip(records).collect(), delivered)))
    }

    /// A page of the marks in a range, which is empty only if there are none.
    async fn first_marks(&self, feed: &Feed, mut range: KeyRange) -> Result<ScanPage, TableError> {
        loop {
            match self.read_page(&feed.mark_prefix(), &range, MARK_BYTES).await? {
                ScanPage { rows, rest: Some(rest) } if rows.is_empty() => range = rest,
                page => return Ok(page),
            }
        }
    }

    /// Counts the entities that each feed has yet to deliver.
    pub(in crate::coordinator) async fn count_pending(&self) -> Result<Vec<FeedInfo>, TableError> {
        let feeds: Vec<Feed> = self.state.lock().feeds.active().cloned().collect();
        for feed in feeds {
            let marks = self.count_rows(&feed.mark_prefix(), Some(KeyRange::default())).await?;
            let records = self.count_rows(&record_key(&feed.name.type_name, ""), feed.backfill).await?;
            self.state.lock().feeds.feeds.entry(feed.id).and_modify(|feed| feed.pending = marks + records);
        }
        Ok(self.state.lock().feeds.list())
    }

    async fn count_rows(&self, prefix: &[u8], mut rest: Option<KeyRange>) -> Result<u64, TableError> {
        let mut count = 0;
        while let Some(range) = rest {
            let page = self.read_page(prefix, &range, RECORD_BYTES).await?;
            (count, rest) = (count + page.rows.len() as u64, page.rest);
            tokio::task::coop::consume_budget().await;
        }
        Ok(count)
    }
}

/// Keeps the lags for the metrics current. Never returns.
pub(in crate::coordinator) async fn count_lags(coordinator: &Coordinator) {
    loop {
        let started = Instant::now();
        if let Err(error) = coordinator.count_pending().await {
            tracing::warn!(%error, "the lag of a change feed is not known");
        }
        sleep(COUNT_INTERVAL.max(started.elapsed() * COUNT_PAUSE_FACTOR)).await;
    }
}

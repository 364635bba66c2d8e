//! The messages of an operator's connection to the leader. It has one request, and a backup has many responses.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::protocol::EntityOverview;
use starling_quorum::TableError;
use starling_quorum::backup::BackupPart;

use super::Backlog;
use super::feeds::FeedInfo;
use super::scan::KeyRange;
use crate::gate::Feature;
use crate::ids::{EntityId, Epoch, MessageId};
use crate::mail::StoredDeadLetter;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum AdminRequest {
    Overview,
    /// Asks for the keys of a type after this one. After the empty key, it asks for that one too.
    Keys(EntityId),
    Show(EntityId),
    Delete(EntityId),
    DeadLetters {
        after: MessageId,
    },
    RemoveDeadLetter {
        id: MessageId,
        must_retry: bool,
    },
    AcceptVersion {
        type_name: String,
        version: u32,
    },
    Backup,
    OverviewWithVersions,
    /// Retries a page of the dead letters after an id. Without `until`, the leader chooses its latest id for that.
    RetryDeadLetters {
        type_name: Option<String>,
        after: MessageId,
        until: Option<MessageId>,
    },
    /// This and the following variants need protocol 16.
    Backlog,
    Scan {
        type_name: String,
        range: KeyRange,
        has_records: bool,
    },
    Feeds,
    OpenFeed(FeedName),
    /// Has the consumer that [`AdminResponse::FeedOpened`] has named.
    ReadFeed(FeedName, Epoch),
    AcknowledgeFeed(FeedReceipt),
    RemoveFeed(FeedName),
}

impl AdminRequest {
    /// The feature that a request belongs to, if a leader of release 0.5.0 does not know it.
    pub(crate) fn new_feature(&self) -> Option<&'static str> {
        use AdminRequest::{AcknowledgeFeed, Feeds, OpenFeed, ReadFeed, RemoveFeed};
        match self {
            AdminRequest::Backlog => Some("reports of the backlog"),
            AdminRequest::Scan { .. } => Some("scans"),
            Feeds | OpenFeed(_) | ReadFeed(..) | AcknowledgeFeed(_) | RemoveFeed(_) => {
                Some(Feature::ChangeFeeds.name())
            }
            _ => None,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AdminResponse {
    Overview(EntityOverview),
    /// A page, and the key after which more may follow.
    Keys(Vec<String>, Option<String>),
    Record(Option<Bytes>),
    /// False if there was nothing to change.
    Done(bool),
    /// A page, and the id after which more may follow.
    DeadLetters(Vec<(MessageId, StoredDeadLetter)>, Option<MessageId>),
    Backup(BackupPart),
    /// Has the stored version of each type, too.
    OverviewWithVersions(EntityOverview, Vec<u32>),
    /// The counts of a page, and the id after which more may follow.
    Retried {
        retried: u64,
        skipped: u64,
        next: Option<MessageId>,
        until: MessageId,
    },
    Backlog(Backlog),
    Scanned(ScanPage),
    Feeds(Vec<FeedInfo>),
    /// Identifies the feed's new consumer.
    FeedOpened(Epoch),
    FeedRead(FeedRead),
}

/// An entity's key, and its record if it has one.
pub(crate) type StoredRow = (String, Option<Bytes>);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ScanPage {
    pub(crate) rows: Vec<StoredRow>,
    /// The keys among which more rows may follow.
    pub(crate) rest: Option<KeyRange>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FeedName {
    pub(crate) type_name: String,
    pub(crate) name: String,
}

impl fmt::Display for FeedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the feed {:?} of the type {:?}", self.name, self.type_name)
    }
}

#[derive(Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "there is one for each round trip")]
pub(crate) enum FeedRead {
    Page(FeedPage),
    /// Nothing has changed for a while.
    Unchanged,
    /// The cluster was restored from a backup, so the consumer must open the feed again.
    Restored,
    /// Another consumer has opened the feed.
    TakenOver,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct FeedPage {
    /// The record for each key of the receipt.
    pub(crate) records: Vec<Option<Bytes>>,
    pub(crate) receipt: FeedReceipt,
}

/// Describes a batch, and is sent back to acknowledge it. So any later leader can take the acknowledgement.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct FeedReceipt {
    pub(crate) name: FeedName,
    pub(crate) consumer: Epoch,
    pub(crate) generation: Epoch,
    pub(crate) keys: Vec<String>,
    pub(crate) delivered: Delivered,
}

/// Where a batch comes from, and the keys with which the next one starts.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Delivered {
    /// The first records in `range`.
    Backfill { range: KeyRange, rest: Option<KeyRange> },
    /// The marks of the keys, which had these stamps.
    Marks { stamps: Vec<Bytes>, rest: Option<KeyRange> },
}

/// The reason why the leader has not carried out a request.
#[derive(Serialize, Deserialize)]
pub(crate) struct Refusal(pub(crate) String);

impl From<TableError> for Refusal {
    fn from(error: TableError) -> Refusal {
        Refusal(error.to_string())
    }
}

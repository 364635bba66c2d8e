//! The messages of an operator's connection to the leader. It has one request, and a backup has many responses.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::protocol::EntityOverview;
use starling_quorum::backup::BackupPart;

use crate::ids::{EntityId, MessageId};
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
}

/// The reason why the leader has not carried out a request.
#[derive(Serialize, Deserialize)]
pub(crate) struct Refusal(pub(crate) String);

//! The messages between nodes. A frame is a sequence of items in postcard's encoding. New variants go at the end.

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};
use starling_core::ids::NodeId;
use starling_core::protocol::{EntityLoad, W3cContext};

use crate::clock::ClockSkew;
use crate::error::EntityError;
use crate::gate::{Feature, Verdict};
use crate::ids::{EntityId, Epoch, MessageId};
use crate::mail::{MailChange, Origin, Post};
use crate::receipts::Outcome;
use crate::roster::Roster;

/// Decodes the next item of a frame. `None` if the frame is malformed.
pub(crate) fn take_item<'a, T: Deserialize<'a>>(frame: &mut &'a [u8]) -> Option<T> {
    let (item, rest) = postcard::take_from_bytes(frame).ok()?;
    *frame = rest;
    Some(item)
}

/// An item from a router to a host.
#[derive(Serialize, Deserialize)]
pub(crate) enum ToHost<'a> {
    #[serde(borrow)]
    Request(Request<'a>),
    Probe(Probe),
    /// Withdraws the call from the first entity of the cycle to the second, if it is still in the mailbox.
    BreakCycle {
        call: MessageId,
        cycle: Vec<EntityId>,
    },
    Publish {
        topic: &'a str,
        payload: Bytes,
    },
    /// Gives the trace context of the next request.
    Trace(W3cContext),
}

/// A message to an entity.
#[derive(Serialize, Deserialize)]
pub(crate) struct Request<'a> {
    pub(crate) type_name: &'a str,
    pub(crate) key: &'a str,
    /// A host ignores requests of another epoch. The router resends them when it learns the next one.
    pub(crate) epoch: Epoch,
    pub(crate) id: MessageId,
    /// The sender's lowest sequence number for this entity that still needs an answer.
    pub(crate) first_unanswered: u64,
    pub(crate) timeout_ms: u32,
    /// True if another copy may still arrive, or an earlier one may have crashed its host. The receipt is then stored
    /// even if the state does not change.
    pub(crate) is_resent: bool,
    pub(crate) message: &'a str,
    #[serde(serialize_with = "serialize_bytes")]
    pub(crate) payload: &'a [u8],
}

/// Serde would write a slice byte by byte.
fn serialize_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// Follows the calls for which handlers wait, to find a cycle.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Probe {
    /// The call from the first entity of the path to the second.
    pub(crate) origin: MessageId,
    /// Counts the probes of that call.
    pub(crate) round: u32,
    /// The call to the last entity of the path.
    pub(crate) last_call: MessageId,
    pub(crate) path: Vec<EntityId>,
}

/// An item from a host to a router.
#[derive(Serialize, Deserialize)]
pub(crate) enum ToRouter<'a> {
    /// The outcome of a request that was handled, now or earlier.
    Answer(#[serde(borrow)] RequestId<'a>, Outcome),
    /// This copy of a request was not handled. An earlier copy may have been.
    Rejection(RequestId<'a>, EntityError),
    /// The entity makes progress, so the router's tells from this one on get new deadlines. Needs protocol 16.
    Progress(RequestId<'a>),
}

/// Identifies the request to which a host responds.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct RequestId<'a> {
    pub(crate) type_name: &'a str,
    pub(crate) key: &'a str,
    pub(crate) sequence: u64,
    /// Once a request was resent to the next owner, only that one's response counts: it may apply what the former owner
    /// has declined.
    pub(crate) epoch: Epoch,
}

/// An item from a node to the coordinator.
#[derive(Serialize, Deserialize)]
pub(crate) enum ToCoordinator {
    /// The first item of a session.
    Join(Join),
    /// Asks for a lease, which starts at this time of the node's own clock.
    Ping {
        sent_us: u64,
    },
    /// The node has drained this shard.
    Released(Fence),
    /// The node wants no shards any more.
    Leave,
    /// Batches are committed and answered in order. Before protocol 16, only one is in flight at a time.
    Batch(Batch),
    /// Replaces the node's topic filter. Only one is in flight at a time.
    Subscribe(Bytes),
    /// The node has applied the topic filters of this version.
    FiltersSeen(u64),
    /// A batch with mail, which [`FromCoordinator::MailBatchDoneWithOrigins`] answers.
    MailBatch(Batch, BatchMail),
    /// The load of each type of the [`Join`].
    Loads(Vec<EntityLoad>),
    /// The number of the node's process, right after the [`Join`].
    Process(u64),
    Clock(ClockReport),
    Handover(Handover),
    /// All calls that the node has sent before [`FromCoordinator::HoldCalls`] are answered, and it runs no handler.
    CallsAnswered,
    /// Asks whether the cluster can have a feature. This and the following variants need protocol 16.
    Require(Feature),
    /// A batch that also looks up the idempotency keys with these ids. [`FromCoordinator::FoundKeys`] precedes its answer.
    KeyBatch(Batch, BatchMail, Vec<MessageId>),
    /// The index of a type and a shard, for each shard that has a slow handler. It replaces the last report.
    BusyShards(Vec<(u32, u8)>),
    /// The node has started to drain this shard for a [`Handover`].
    Draining(Fence),
}

/// The answer to [`FromCoordinator::Clock`].
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ClockReport {
    /// The `sent_us` of that message.
    pub(crate) asked_us: u64,
    pub(crate) wall_ms: u64,
    /// The cluster's time, if the node knows it.
    pub(crate) cluster_ms: Option<u64>,
}

/// A node has drained a shard, since some of its entities need a host of another version.
#[derive(Serialize, Deserialize)]
pub(crate) struct Handover {
    pub(crate) fence: Fence,
    pub(crate) version: u32,
    pub(crate) keys: Vec<String>,
    /// True if handlers had to be cancelled.
    pub(crate) has_long_handlers: bool,
}

/// The entities that a host of a later version may migrate in a shard that it has borrowed.
#[derive(Serialize, Deserialize)]
pub(crate) enum Loan {
    Keys(Vec<String>),
    Shard,
}

/// The types that a node can host, and the shards that it still holds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Join {
    /// The name of each type, and the version of its state; 0 for a volatile type.
    pub(crate) types: Vec<(String, u32)>,
    /// Shards of volatile types, whose entities would lose their state in a move.
    pub(crate) claims: Vec<Fence>,
}

/// A shard and the epoch in which the sender owns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fence {
    /// An index into [`Join::types`].
    pub(crate) type_index: u32,
    pub(crate) shard: u8,
    pub(crate) epoch: Epoch,
}

/// A host's reads and writes. A fence without either only checks that the host still owns the shard.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) fences: Vec<Fence>,
    /// The index of a fence, and a key.
    pub(crate) loads: Vec<(u32, String)>,
    pub(crate) writes: Vec<Write>,
}

/// The mail of a [`Batch`].
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct BatchMail {
    /// The index of a write, and a change that is committed with it.
    pub(crate) changes: Vec<(u32, MailChange)>,
    /// The index of a fence, a key, and the id after which its inbox is read.
    pub(crate) reads: Vec<(u32, String, MessageId)>,
}

/// The next posts of an entity.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct InboxPage {
    pub(crate) posts: Vec<(MessageId, Post)>,
    pub(crate) has_more: bool,
}

/// Whether a cluster takes posts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MailState {
    /// A leader of 0.5.0 has this state until it has asked all nodes for their protocols. It accepts posts meanwhile.
    Unsupported,
    #[default]
    Open,
    Full,
}

/// Replaces or deletes the record of an entity.
#[derive(Serialize, Deserialize)]
pub(crate) struct Write {
    /// An index into [`Batch::fences`].
    pub(crate) fence: u32,
    pub(crate) key: String,
    pub(crate) record: Option<Bytes>,
    /// The time at which the entity was to be woken, and at which it is now.
    pub(crate) old_due_ms: Option<u64>,
    pub(crate) new_due_ms: Option<u64>,
}

impl Write {
    /// An upper bound of the size of its rows: the record, and two keys in the index of due times.
    pub(crate) fn bytes(&self, type_name: &str) -> usize {
        3 * (16 + type_name.len() + self.key.len()) + self.record.as_ref().map_or(0, Bytes::len)
    }
}

/// An item from the coordinator to a node.
#[derive(Serialize, Deserialize)]
pub(crate) enum FromCoordinator {
    /// The routes that have changed. The first item of a session has all. No epoch is later than `version`.
    Routes {
        version: Epoch,
        types: Vec<TypeRoutes>,
    },
    /// The topic filters that have changed, or at first all. An empty filter removes the node.
    Filters {
        version: u64,
        filters: Vec<(NodeId, Bytes)>,
    },
    /// Grants the lease of a ping.
    Pong {
        sent_us: u64,
        disk_full: Option<String>,
    },
    BatchDone(BatchDone),
    /// Every node with a lease has the filter of the last [`ToCoordinator::Subscribe`].
    Subscribed,
    /// The entity has a reminder that is due at the cluster's time `now_ms`.
    Wake {
        entity: EntityId,
        now_ms: u64,
    },
    /// Never sent. It keeps the indices of the following variants.
    MailBatchDone(BatchDone, Vec<InboxPage>),
    /// The entity has posts.
    Mail(EntityId),
    MailState(MailState),
    /// Has the pages of the first reads, and the origin of each of their posts. The host repeats the other reads.
    MailBatchDoneWithOrigins(BatchDone, Vec<InboxPage>, Vec<Option<Origin>>),
    /// The cluster's time after the ping of `ping_us`. `sent_us` is by the coordinator's monotonic clock.
    Clock {
        ping_us: u64,
        sent_us: u64,
        now_ms: Option<u64>,
        skews: Vec<ClockSkew>,
    },
    Roster(Roster),
    /// The shard that the next routes give to the node in this epoch is borrowed.
    Loan(Epoch, Loan),
    /// Whether the node should hold back posts, reminders and the calls that no handler makes, since the leader is about
    /// to stop.
    HoldCalls(bool),
    /// Answers [`ToCoordinator::Require`].
    Verdict(Feature, Verdict),
    FoundKeys(FoundKeys),
}

/// The idempotency keys that a batch has looked up.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct FoundKeys {
    /// The rows of the first keys, or the reason why one cannot be read. The host repeats the other lookups.
    pub(crate) rows: Vec<Result<Option<Bytes>, String>>,
    /// The size of all keys of the cluster.
    pub(crate) total_bytes: u64,
}

/// The owners of all shards of a type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TypeRoutes {
    pub(crate) name: String,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) shards: Vec<Option<ShardRoute>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardRoute {
    /// An index into [`TypeRoutes::nodes`].
    pub(crate) node: u32,
    pub(crate) epoch: Epoch,
    /// True if the owner must release the shard. Routers hold its messages back meanwhile.
    pub(crate) is_draining: bool,
}

/// The answer to a [`Batch`]. The writes under all current fences are committed.
#[derive(Serialize, Deserialize)]
pub(crate) struct BatchDone {
    /// For each fence, whether it was current.
    pub(crate) is_current: Vec<bool>,
    /// The records of the first loads. The host repeats the others.
    pub(crate) loaded: Result<Vec<Option<Bytes>>, EntityError>,
}

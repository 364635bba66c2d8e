//! The wire protocol of remote actors. On a link, one side sends to actors and the other side hosts them. A frame is a
//! sequence of items. The payload of a message or an answer must stay the last field of its item, since the
//! [send queue](crate::flow::send_queue) appends it.

use serde::{Deserialize, Serialize};
use starling_core::directory::Incarnation;
use starling_core::protocol::W3cContext;
use starling_runtime::mesh::{Access, LinkTerms};

use crate::protocol::end_reason::EndReason;
use crate::protocol::trace_context::TraceContext;

/// Who may send messages to actors, and who may answer them.
pub(crate) const LINK_TERMS: LinkTerms = LinkTerms::new("sending messages to actors", Access::Client, Access::Client);
/// The largest size of an encoded message or result, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The largest length of a name, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
/// The largest number of unhandled messages from one node to one actor on another. The sender then waits.
pub(crate) const WINDOW: u32 = 4096;
/// The number of handled messages after which credit is returned. It is a fraction of the window, so that a sender
/// with a full window does not wait for messages that are already handled.
pub(crate) const CREDIT_BATCH: u32 = 512;
/// The largest number of unanswered barriers from one node to one actor on another.
pub(crate) const BARRIERS_MAX: usize = 1024;
/// The largest number of actors that are bound on one link at a time.
pub(crate) const TARGETS_MAX: usize = 65_536;
/// The largest number of message types on one link.
pub(crate) const MESSAGES_MAX: usize = 4_096;
/// The largest total size of the layouts of one link's message types, in bytes.
pub(crate) const LAYOUTS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A random id for one registration of an actor. A message with a stale id is not delivered.
pub(crate) type ActorId = u64;

/// An item from the sending side.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToHost<'a> {
    /// Gives this message type the next number, counted from 0.
    Define { name: &'a str, version: u32, schema: u64 },
    /// Gives this actor the next number, counted from 0.
    Bind { actor: ActorId },
    /// Delivers a message without an answer.
    Tell {
        target: u32,
        message: u32,
        #[serde(with = "serde_bytes_ref")]
        payload: &'a [u8],
    },
    /// Delivers a message and requests the answer.
    Ask {
        target: u32,
        message: u32,
        ask: u32,
        #[serde(with = "serde_bytes_ref")]
        payload: &'a [u8],
    },
    /// Requests an answer once all earlier tells are handled.
    Mark { target: u32, ask: u32 },
    /// Requests a report when the actor is gone.
    Watch { target: u32 },
    /// Asks for the actor of the receiving node that holds this name.
    WhoIs { ask: u32, name: &'a str },
    /// Asks for the actors of the receiving node that are in this group.
    Group { ask: u32, name: &'a str },
    /// Stores this snapshot of a spawned actor, unless a later one is there.
    StoreSnapshot {
        ask: u32,
        name: &'a str,
        version: Version,
        #[serde(with = "serde_bytes_ref")]
        state: &'a [u8],
    },
    /// Asks for the stored snapshot of this actor. `spec` restricts it to one spec.
    LatestSnapshot { ask: u32, name: &'a str, spec: Option<u64> },
    /// Deletes the snapshot of this actor with this spec.
    DropSnapshot { ask: u32, name: &'a str, spec: u64 },
    /// Gives the encoded layout of the message type that was defined last.
    Layout {
        #[serde(with = "serde_bytes_ref")]
        layout: &'a [u8],
    },
    /// Gives the trace context of the next `Tell` or `Ask`.
    Trace(TraceContext),
    /// Requests an answer once the handlers of all earlier messages have started, and permits one more message beyond
    /// the window.
    Barrier { target: u32, ask: u32 },
    /// Asks what the handlers of the receiving node [wait for](crate::deadlock).
    Waits { ask: u32 },
    /// Asks for the receiving node's [`ClaimState`] of this name, if it has one.
    Claim { ask: u32, name: &'a str },
    /// Answers [`ToSender::Closing`]: no further tell to this actor follows.
    Closed { target: u32 },
    /// As [`ToHost::Trace`], with flags and a `tracestate`.
    FullTrace(W3cContext),
    /// Says that no further message to this number follows, and that no report about it is needed. Since protocol 16.
    Unbind { target: u32 },
}

/// How far an actor has got with its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ClaimState {
    /// It has asked for the name, and has no answer yet.
    Pending,
    /// It waits for the outcome of a claim that has priority.
    Yielding,
    Won,
}

/// The version of a spawned actor's snapshot. Of two versions with the same spec the later one is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    /// The id of the spec that the actor was spawned from.
    pub spec: u64,
    /// The incarnation of the actor.
    pub incarnation: Incarnation,
    /// The number of the snapshot within the incarnation.
    pub number: u64,
}

/// An item from the hosting side.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ToSender<'a> {
    /// The answer to a request.
    Reply {
        ask: u32,
        #[serde(with = "serde_bytes_ref")]
        payload: &'a [u8],
    },
    /// The reason why a request has no answer.
    NoReply { ask: u32, why: NoReply },
    /// The number of messages that were handled since the last report.
    Credit { target: u32, messages: u32 },
    /// The number of messages that were not handled and will not be.
    Undelivered { target: u32, messages: u32, why: NoReply },
    /// Never sent. It keeps the index of the next variant.
    Gone { target: u32 },
    /// The actor has ended.
    Ended { target: u32, reason: EndReason },
    /// The actor takes only the messages that were sent before [`ToHost::Closed`]. `is_moving` is true if the cluster
    /// will start it elsewhere.
    Closing { target: u32, is_moving: bool },
    /// The [counted bytes](crate::flow::byte_window) that were settled since the last report.
    SettledBytes { target: u32, bytes: u64 },
}

/// The reason why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NoReply {
    /// The actor has stopped or has dropped the request.
    Stopped,
    /// The message was not handled, since the actor is gone or takes no more messages.
    NoActor,
    /// The actor does not accept the message. It accepts these versions of it.
    UnknownMessage { known: Vec<u32> },
    /// The message could not be decoded.
    Decode(String),
    /// The answer could not be encoded. After the prefix `STATE_NOT_STORED`, the actor's state could not.
    Encode(String),
    /// The answer is larger than [`MESSAGE_BYTES_MAX`].
    TooLarge { size: u64 },
}

/// An actor that the reporting node hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ActorInfo {
    pub(crate) actor: ActorId,
    /// The path of the actor's type.
    pub(crate) type_name: String,
}

mod serde_bytes_ref {
    use std::fmt;

    use serde::de::{Error, Visitor};
    use serde::{Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &&[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<&'de [u8], D::Error> {
        struct Borrowed;
        impl<'de> Visitor<'de> for Borrowed {
            type Value = &'de [u8];

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_borrowed_bytes<E: Error>(self, bytes: &'de [u8]) -> Result<&'de [u8], E> {
                Ok(bytes)
            }
        }
        deserializer.deserialize_bytes(Borrowed)
    }
}

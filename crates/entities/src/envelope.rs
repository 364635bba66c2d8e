//! What travels with a message: [`Envelope`].
//!
//! A payload is the CBOR of the message, followed by the envelope in postcard's encoding. Release 0.5.0 sends no
//! envelope and ignores one, so calls, posts and dead letters have the same layout in both protocols.

use bytes::Bytes;
use postcard::experimental::serialized_size;
use serde::{Deserialize, Serialize};
use starling_codec::{DefaultFields, MessageDigest, cbor};

use crate::ids::{EntityId, MessageId};

/// What the receiver needs to know about a message. The default stands for a message without an envelope.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// The `VERSION` of the receiver's type in the sender's program. It is 0 if it is unrecorded or the type is volatile.
    pub(crate) version: u32,
    /// The fields of the message that a receiver may ignore.
    pub(crate) defaults: DefaultFields,
    /// The id that the handler sees, if it is not the id of the call or of the post.
    pub(crate) id: Option<MessageId>,
    pub(crate) delivery: Delivery,
}

/// How a message was sent. New variants go at the end.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Delivery {
    /// A post without options, or a message without an envelope.
    #[default]
    Plain,
    /// The sender waits for the answer until its deadline.
    Send,
    /// The deadline is this long after the entity's last progress.
    Tell {
        timeout_ms: u32,
    },
    /// As `Send`, with an idempotency key. [`Envelope::id`] derives from the key.
    Keyed(Box<MessageDigest>),
    Post(Box<PostOptions>),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PostOptions {
    /// The time, from the commit of the post, for which it is retried.
    pub(crate) retry_ms: Option<u64>,
    pub(crate) return_address: Option<ReturnAddress>,
}

/// Where the [outcome](crate::PostOutcome) of a post goes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReturnAddress {
    pub(crate) entity: EntityId,
    /// The name under which that entity's type has registered the outcome.
    pub(crate) message: String,
    /// True if the receiver answers with a `Result`, and the outcome has the content of its `Ok`.
    pub(crate) unwraps_result: bool,
}

/// An encoded message that has no envelope yet.
pub struct EncodedMessage {
    pub(crate) cbor: Bytes,
    pub(crate) defaults: DefaultFields,
}

impl EncodedMessage {
    /// The payload for a receiver that has this `VERSION` in the sender's program.
    pub(crate) fn seal(self, version: u32, id: Option<MessageId>, delivery: Delivery) -> Bytes {
        Envelope { version, defaults: self.defaults, id, delivery }.seal(&self.cbor)
    }
}

impl Envelope {
    /// The payload of a message with this envelope.
    pub(crate) fn seal(&self, message: &[u8]) -> Bytes {
        const ENCODABLE: &str = "an envelope has only known lengths";
        // With spare capacity, the conversion to `Bytes` would allocate again.
        let mut payload = Vec::with_capacity(message.len() + serialized_size(self).expect(ENCODABLE));
        payload.extend_from_slice(message);
        postcard::to_extend(self, payload).expect(ENCODABLE).into()
    }

    /// Splits a payload into the message and its envelope.
    pub(crate) fn open(payload: &[u8]) -> (&[u8], Envelope) {
        let (message, trailer) = payload.split_at(cbor::item_length(payload).unwrap_or(payload.len()));
        (message, postcard::from_bytes(trailer).unwrap_or_default())
    }

    /// The id of the idempotency key, and the digest of the message.
    pub(crate) fn idempotency_key(&self) -> Option<(MessageId, MessageDigest)> {
        if let Delivery::Keyed(digest) = &self.delivery { Some((self.id?, **digest)) } else { None }
    }

    pub(crate) fn post_options(&self) -> Option<&PostOptions> {
        if let Delivery::Post(options) = &self.delivery { Some(options) } else { None }
    }

    pub(crate) fn return_address(&self) -> Option<&ReturnAddress> {
        self.post_options()?.return_address.as_ref()
    }
}

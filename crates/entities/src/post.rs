//! Posts with options, and their outcomes: [`PostBuilder`] and [`PostOutcome`].

use std::marker::PhantomData;
use std::time::Duration;

use ciborium::Value;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::clock::millis;
use crate::codec;
use crate::context::Context;
use crate::entity::{Accepts, Durable};
use crate::envelope::{Delivery, EncodedMessage, PostOptions, ReturnAddress};
use crate::error::EntityError;
use crate::gate::Feature;
use crate::ids::EntityId;
use crate::mail::{Content, MAIL_BYTES_MAX, MailChange, POST_BYTES_MAX};
use crate::receipts::Outcome;

/// A post from an entity of type `E`, with the message `M` and the answer `A`. [`Context::prepare_post`] creates it.
#[must_use = "nothing is posted until `send` is called"]
pub struct PostBuilder<'a, E, M, A> {
    context: &'a mut Context<E>,
    post: Result<PreparedPost, EntityError>,
    options: Option<PostOptions>,
    types: PhantomData<fn(M) -> A>,
}

pub(crate) struct PreparedPost {
    pub(crate) receiver: EntityId,
    /// The `VERSION` of the receiver's type.
    pub(crate) version: u32,
    pub(crate) name: &'static str,
    pub(crate) message: EncodedMessage,
}

/// The end of a post with the message `M`, which is posted to its sender if that has called
/// [`report_outcome`](PostBuilder::report_outcome).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostOutcome<M, R = ()> {
    /// The key of the entity that has received the post.
    pub key: String,
    /// The message of the post.
    pub message: M,
    /// The answer of the receiver's handler, or the final failure.
    pub result: Result<R, PostFailure>,
}

/// The final failure of a post. Its handler may have run, so its effects outside of the cluster are unknown. The post is
/// never delivered again, not even from the dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[error("the post has failed: {reason}")]
#[non_exhaustive]
pub struct PostFailure {
    /// The error of the last attempt.
    pub reason: String,
}

/// An answer that arrives as `R` in a [`PostOutcome`]: `R` itself, or a `Result<R, _>`, whose `Err` fails the post.
#[diagnostic::on_unimplemented(message = "the receiver answers with `{Self}`, but the `PostOutcome` expects `{R}`")]
pub trait PostReply<R> {
    #[doc(hidden)]
    const IS_RESULT: bool;
}

impl<R> PostReply<R> for R {
    const IS_RESULT: bool = false;
}

impl<R, E> PostReply<R> for Result<R, E> {
    const IS_RESULT: bool = true;
}

impl<'a, E: Durable, M, A> PostBuilder<'a, E, M, A> {
    pub(crate) fn new(context: &'a mut Context<E>, post: Result<PreparedPost, EntityError>) -> Self {
        PostBuilder { context, post, options: None, types: PhantomData }
    }

    /// Retries the post for this time, counted from its commit, instead of the receiver's
    /// [`POST_RETRY_TIMEOUT`](Durable::POST_RETRY_TIMEOUT). The post is tried at least once, and a running attempt is not
    /// cancelled.
    pub fn retry_for(mut self, time: Duration) -> Self {
        self.options.get_or_insert_default().retry_ms = Some(millis(time));
        self
    }

    /// Asks for the receiver's answer, or for the final failure. This entity gets it exactly once, as a post of a
    /// [`PostOutcome<M, R>`], which must be among its messages.
    pub fn report_outcome<R>(mut self) -> Self
    where
        E: Accepts<PostOutcome<M, R>>,
        A: PostReply<R>,
    {
        self.options.get_or_insert_default().return_address = Some(ReturnAddress {
            entity: self.context.invocation.run.entity(),
            message: <E as Accepts<PostOutcome<M, R>>>::MESSAGE.to_owned(),
            unwraps_result: A::IS_RESULT,
        });
        self
    }

    /// Adds the post to the handler's change.
    ///
    /// If the post has options while a node of release 0.5.0 is in the cluster, the handler's change is undone, and its
    /// message fails with [`EntityError::Unsupported`].
    ///
    /// # Errors
    /// As [`Context::post`].
    pub fn send(self) -> Result<(), EntityError> {
        let PreparedPost { receiver, version, name, message } = self.post?;
        let invocation = &mut self.context.invocation;
        let message_bytes = message.cbor.len();
        let has_options = self.options.is_some();
        let delivery = self.options.map_or(Delivery::Plain, |options| Delivery::Post(Box::new(options)));
        let content = Content::Message { name: name.to_owned(), payload: message.seal(version, None, delivery) };
        let post = MailChange::Post(receiver, content);
        let post_bytes = invocation.post_bytes + post.bytes(0);
        if message_bytes > POST_BYTES_MAX || post_bytes > MAIL_BYTES_MAX {
            return Err(EntityError::Message(format!(
                "a post has at most {POST_BYTES_MAX} bytes, and those between two commits {MAIL_BYTES_MAX} together"
            )));
        }
        invocation.post_bytes = post_bytes;
        invocation.posts.push(post);
        if has_options {
            invocation.required_feature = Some(Feature::PostOptions);
        }
        Ok(())
    }
}

/// The post that reports the outcome of a message to the entity with this key. The receiver knows neither type.
pub(crate) fn report(address: &ReturnAddress, key: &str, message: &[u8], outcome: &Outcome) -> MailChange {
    let answer = outcome.as_ref().map_err(ToString::to_string).and_then(|answer| match address.unwraps_result {
        true => codec::decode::<Result<Value, Value>>(answer)?.map_err(|error| format!("{error:?}")),
        false => codec::decode(answer),
    });
    let outcome = PostOutcome {
        key: key.to_owned(),
        message: codec::decode(message).unwrap_or(Value::Null),
        result: answer.map_err(|reason| PostFailure { reason }),
    };
    let payload = codec::encode(&outcome).expect("values that were decoded from CBOR can be encoded again");
    MailChange::Post(address.entity.clone(), Content::Message { name: address.message.clone(), payload })
}

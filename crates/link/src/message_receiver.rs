//! Receives messages over a control link. Each frame has many messages, and all frames have the same term.

use std::marker::PhantomData;

use bytes::{Buf, Bytes};
use serde::de::DeserializeOwned;
use starling_core::ids::{NodeId, Term};
use starling_runtime::mesh::{Budget, LinkReceiver, Offence};

/// The largest number of messages that are decoded at once.
const DECODED_MAX: usize = 256;

/// The length of the prefix that identifies a repeated frame. This many repeated bytes cost one request of rate limit.
const PREFIX_BYTES: usize = 64;

/// Reads the messages of a link. A peer that keeps repeating a frame is throttled.
pub struct MessageReceiver<M> {
    frames: LinkReceiver,
    term: Term,
    /// The bytes of the last frame that are not decoded yet.
    rest: Bytes,
    /// The length and the first bytes of the last frame.
    last_frame: (usize, [u8; PREFIX_BYTES]),
    message_type: PhantomData<fn() -> M>,
}

/// The errors of a frame that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("node {peer} sent a frame that cannot be read: {source}")]
    Undecodable { peer: NodeId, source: postcard::Error },
    #[error("node {peer} sent a frame of term {}, on a link of term {}", .frame_term.number(), .term.number())]
    WrongTerm { peer: NodeId, frame_term: Term, term: Term },
}

impl<M: DeserializeOwned> MessageReceiver<M> {
    /// Creates a receiver for messages of this term. A frame of another term comes from a former scheduler, or was
    /// meant for one.
    pub fn new(frames: LinkReceiver, term: Term) -> MessageReceiver<M> {
        MessageReceiver {
            frames,
            term,
            rest: Bytes::new(),
            last_frame: (0, [0; PREFIX_BYTES]),
            message_type: PhantomData,
        }
    }

    /// Returns the next messages, or `None` when the link is closed. A bad frame is reported to the peer's account.
    /// Cancel safe.
    pub async fn recv(&mut self, peer: NodeId) -> Result<Option<Vec<M>>, FrameError> {
        self.decode_next(peer).await.inspect_err(|error| {
            let offence =
                if matches!(error, FrameError::Undecodable { .. }) { Offence::Malformed } else { Offence::Refused };
            self.frames.account().report(offence, error);
        })
    }

    async fn decode_next(&mut self, peer: NodeId) -> Result<Option<Vec<M>>, FrameError> {
        if self.rest.is_empty() {
            let Some(frame) = self.frames.recv().await else { return Ok(None) };
            self.rest = strip_term(&frame, self.term, peer)?;
            if self.is_repeated(&frame) {
                self.frames.account().spend(Budget::Requests, 1 + frame.len() / PREFIX_BYTES).await;
            }
        }
        take_messages(&mut self.rest, peer).map(Some)
    }

    /// True if a frame looks like the previous one. That is rare for a correct peer: messages start with ids and
    /// tokens.
    fn is_repeated(&mut self, frame: &[u8]) -> bool {
        let (mut prefix, length) = ([0; PREFIX_BYTES], frame.len().min(PREFIX_BYTES));
        prefix[..length].copy_from_slice(&frame[..length]);
        std::mem::replace(&mut self.last_frame, (frame.len(), prefix)) == self.last_frame
    }
}

/// The encoded messages of a frame, which must be of this term.
pub(crate) fn strip_term(frame: &Bytes, term: Term, peer: NodeId) -> Result<Bytes, FrameError> {
    let (frame_term, messages) =
        postcard::take_from_bytes::<Term>(frame).map_err(|source| FrameError::Undecodable { peer, source })?;
    if frame_term != term {
        return Err(FrameError::WrongTerm { peer, frame_term, term });
    }
    Ok(frame.slice_ref(messages))
}

/// Decodes and removes up to [`DECODED_MAX`] messages.
pub(crate) fn take_messages<M: DeserializeOwned>(encoded: &mut Bytes, peer: NodeId) -> Result<Vec<M>, FrameError> {
    let mut messages = Vec::with_capacity(DECODED_MAX.min(encoded.len()));
    let mut rest: &[u8] = encoded;
    while !rest.is_empty() && messages.len() < DECODED_MAX {
        let (message, remaining) =
            postcard::take_from_bytes(rest).map_err(|source| FrameError::Undecodable { peer, source })?;
        messages.push(message);
        rest = remaining;
    }
    encoded.advance(encoded.len() - rest.len());
    Ok(messages)
}

/// Returns the next messages, or `None` when the link is closed or has sent a bad frame.
pub async fn next_messages<M: DeserializeOwned>(messages: &mut MessageReceiver<M>, peer: NodeId) -> Option<Vec<M>> {
    messages.recv(peer).await.ok()?
}

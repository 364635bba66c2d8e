//! The encoding of a link's messages, which depends on the protocol that both ends speak.

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::protocol::{Envelope, V11, V12};
use starling_runtime::message::append;

/// Appends a message to a frame. Appends nothing if the peer's protocol lacks the message.
pub struct Encoding<M>(pub(crate) fn(M, &mut Vec<u8>) -> postcard::Result<()>);

/// Decodes the first message of a buffer, and returns it with the remaining bytes.
pub struct Decoding<M>(pub(crate) Decode<M>);

type Decode<M> = fn(&[u8]) -> postcard::Result<(M, &[u8])>;

impl<M: Serialize> Encoding<M> {
    /// The encoding of a type that is the same in all protocols.
    pub fn plain() -> Encoding<M> {
        Encoding(|message, frame| append(&message, frame))
    }
}

impl<M: Envelope<V10: Serialize> + Serialize> Encoding<M> {
    /// The encoding of an envelope on a link of this protocol.
    pub fn for_protocol(protocol: u32) -> Encoding<M> {
        match protocol {
            V12.. => Encoding::plain(),
            V11 => Encoding(|message, frame| if message.is_in_v11() { append(&message, frame) } else { Ok(()) }),
            _ => Encoding(|message, frame| message.into_v10().map_or(Ok(()), |message| append(&message, frame))),
        }
    }
}

impl<M: DeserializeOwned> Decoding<M> {
    /// The decoding of a type that is the same in all protocols.
    pub fn plain() -> Decoding<M> {
        Decoding(|bytes| postcard::take_from_bytes(bytes))
    }
}

impl<M: Envelope<V10: DeserializeOwned> + DeserializeOwned> Decoding<M> {
    /// The decoding of an envelope on a link of this protocol.
    pub fn for_protocol(protocol: u32) -> Decoding<M> {
        if protocol >= V11 {
            return Decoding::plain();
        }
        Decoding(|bytes| postcard::take_from_bytes(bytes).map(|(message, rest)| (M::from_v10(message), rest)))
    }

    /// Reads the first message of these bytes.
    pub fn first(&self, bytes: &[u8]) -> postcard::Result<M> {
        (self.0)(bytes).map(|(message, _)| message)
    }
}

#[cfg(test)]
mod tests {
    use starling_core::ids::{Attempt, JobId, TaskId};
    use starling_core::protocol::{ClientMessage, WorkerMessage};
    use starling_core::wire::FromClient;

    use super::*;

    fn encoded(message: ClientMessage, protocol: u32) -> Vec<u8> {
        let mut frame = Vec::new();
        (Encoding::for_protocol(protocol).0)(message, &mut frame).unwrap();
        frame
    }

    #[test]
    fn a_peer_of_protocol_11_gets_no_later_message() {
        let lengths = [V11, V12].map(|protocol| {
            let message = WorkerMessage::FailedStep { task: TaskId::new(JobId(1), 2), attempt: Attempt(3), step: 4 };
            let mut frame = Vec::new();
            Encoding::for_protocol(protocol).0(message, &mut frame).unwrap();
            frame.len()
        });
        assert_eq!(lengths, [0, 6]);
    }

    #[test]
    fn a_peer_of_protocol_10_gets_the_released_bytes_or_none() {
        let cancel = ClientMessage::CancelAnyJob { token: 1, job: JobId(2) };
        assert_eq!(encoded(cancel.clone(), 10), postcard::to_stdvec(&FromClient::cancel_any_job(1, JobId(2))).unwrap());
        for protocol in [10, V11] {
            assert_eq!(Decoding::for_protocol(protocol).first(&encoded(cancel.clone(), protocol)), Ok(cancel.clone()));
        }
        let fire_and_forget = ClientMessage::FireAndForget { tasks: Vec::new() };
        assert!(encoded(fire_and_forget.clone(), 10).is_empty() && !encoded(fire_and_forget, V11).is_empty());
    }
}

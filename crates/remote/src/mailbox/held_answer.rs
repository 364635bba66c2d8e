//! The outcome of a handler, while it waits for a snapshot.

use starling_codec::EncodeError;
use starling_core::directory::STATE_NOT_STORED;
use tokio::sync::oneshot;

use crate::mailbox::receipt::{Receipt, Reply};
use crate::protocol::wire::NoReply;

/// An outcome that the sender has not learned yet. Its message still counts in the sender's window. Dropping it reports
/// that the actor has ended without an answer.
pub(crate) enum HeldAnswer {
    Tell(Receipt),
    Local(Receipt, Box<dyn LocalAnswer>),
    Remote(Reply, Result<Vec<u8>, EncodeError>),
}

/// A handler's result, with the channel to its caller on this node.
pub(crate) trait LocalAnswer: Send {
    fn send(self: Box<Self>);
    fn is_abandoned(&self) -> bool;
}

impl<R: Send> LocalAnswer for (oneshot::Sender<R>, R) {
    fn send(self: Box<Self>) {
        let (result_tx, result) = *self;
        // The caller may have stopped waiting.
        drop(result_tx.send(result));
    }

    fn is_abandoned(&self) -> bool {
        self.0.is_closed()
    }
}

impl HeldAnswer {
    pub(crate) fn is_tell(&self) -> bool {
        matches!(self, HeldAnswer::Tell(_))
    }

    /// Returns whether the caller is known to have stopped waiting.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(self, HeldAnswer::Local(_, answer) if answer.is_abandoned())
    }

    /// Passes the outcome on to the sender.
    pub(crate) fn release(self) {
        match self {
            HeldAnswer::Tell(receipt) => receipt.settle(),
            HeldAnswer::Local(receipt, answer) => {
                receipt.settle();
                answer.send();
            }
            HeldAnswer::Remote(reply, encoded) => reply.settle(encoded),
        }
    }

    /// Reports that the actor's state could not be stored. A caller on this node reads the problem from the gate.
    pub(crate) fn fail(self, problem: &str) {
        if let HeldAnswer::Remote(reply, _) = self {
            reply.refuse(NoReply::Encode(format!("{STATE_NOT_STORED}{problem}")));
        }
    }
}

//! Delivery receipts and reply handles. Both report a loss when dropped, so no message disappears from a mailbox
//! unnoticed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_codec::{EncodeError, Names};

use crate::deadlock::graph::Origin;
use crate::flow::send_queue::{SendQueue, Urgency};
use crate::mailbox::metrics::Sample;
use crate::mailbox::snapshot_gate::SnapshotGate;
use crate::mailbox::status::HostedStatus;
use crate::protocol::wire::{MESSAGE_BYTES_MAX, NoReply, ToSender};

/// Flow control callbacks: notified when a message is handled, or dropped unhandled.
pub(crate) trait FlowControl: Send + Sync {
    /// The status of the actor that the messages are for.
    fn status(&self) -> &HostedStatus;
    fn origin(&self) -> Origin;
    /// The message is a request whose asynchronous handler has started.
    fn started(&self) {}
    fn handled(&self);
    fn dropped(&self);
}

/// The receipt of a message in an actor's mailbox. Dropping it reports that the actor stopped or panicked before it
/// handled the message.
pub(crate) struct Receipt(Option<Arc<dyn FlowControl>>);

impl Receipt {
    pub(crate) fn new(flow: Arc<dyn FlowControl>) -> Receipt {
        Receipt(Some(flow))
    }

    /// The receipt of a running handler whose message has never had a permit. It counts in the mailbox depth.
    pub(crate) fn without_permit(flow: Arc<dyn FlowControl>) -> Receipt {
        flow.status().released.fetch_add(1, Ordering::Relaxed);
        Receipt::new(Arc::new(ReleasedFlow(flow)))
    }

    /// Drops the receipt without a report.
    pub(crate) fn forget(mut self) {
        self.0 = None;
    }

    pub(crate) fn status(&self) -> Option<&HostedStatus> {
        self.0.as_deref().map(FlowControl::status)
    }

    pub(crate) fn origin(&self) -> Option<Origin> {
        self.0.as_deref().map(FlowControl::origin)
    }

    pub(crate) fn started(&self) {
        self.0.iter().for_each(|flow| flow.started());
    }

    /// Returns the message's permit before its handler has ended. It still counts in the mailbox depth.
    pub(crate) fn release_permit(&mut self) {
        if let Some(flow) = self.0.take() {
            flow.status().released.fetch_add(1, Ordering::Relaxed);
            flow.handled();
            self.0 = Some(Arc::new(ReleasedFlow(flow)));
        }
    }

    /// Reports the end of the handler, whose start is `sample` if it was timed.
    pub(crate) fn handled(mut self, sample: Option<Sample>) {
        if let Some(flow) = self.0.take() {
            flow.status().stats.finish(sample);
            flow.handled();
        }
    }

    /// The first half of [`handled`](Receipt::handled), on the actor's thread.
    pub(crate) fn finish_handler(&self, sample: Option<Sample>) {
        if let Some(status) = self.status() {
            status.stats.finish(sample);
        }
    }

    /// The second half of [`handled`](Receipt::handled), on any thread.
    pub(crate) fn settle(mut self) {
        if let Some(flow) = self.0.take() {
            flow.handled();
        }
    }

    /// The gate at which the outcome of the message must wait for a snapshot, if there is one.
    pub(crate) fn holding_gate(&self) -> Option<Arc<SnapshotGate>> {
        self.status()?.holding_gate().cloned()
    }
}

impl Drop for Receipt {
    fn drop(&mut self) {
        if let Some(flow) = self.0.take() {
            flow.dropped();
        }
    }
}

/// The flow of a message whose permit has been returned.
struct ReleasedFlow(Arc<dyn FlowControl>);

impl FlowControl for ReleasedFlow {
    fn status(&self) -> &HostedStatus {
        self.0.status()
    }

    fn origin(&self) -> Origin {
        self.0.origin()
    }

    fn handled(&self) {
        self.status().released.fetch_sub(1, Ordering::Relaxed);
    }

    fn dropped(&self) {
        self.handled();
    }
}

/// The reply handle of a remote request. Dropping it reports that there will be no reply.
pub(crate) struct Reply {
    ask: u32,
    send_queue: Option<Arc<SendQueue>>,
    receipt: Option<Receipt>,
    /// True if the sender's type of the answer may have other fields.
    pub(crate) is_by_name: bool,
}

impl Reply {
    pub(crate) fn new(ask: u32, send_queue: Arc<SendQueue>, receipt: Option<Receipt>) -> Reply {
        Reply { ask, send_queue: Some(send_queue), receipt, is_by_name: false }
    }

    pub(crate) fn receipt(&self) -> Option<&Receipt> {
        self.receipt.as_ref()
    }

    /// Encodes a handler's result.
    pub(crate) fn encode<R: Serialize + DeserializeOwned>(&self, result: &R) -> Result<Vec<u8>, EncodeError> {
        let mut payload = Vec::new();
        starling_codec::append(result, Names::for_opt_in(self.is_by_name), &mut payload).map(|()| payload)
    }

    /// Takes the request out of its window, and sends its handler's result.
    pub(crate) fn settle(mut self, encoded: Result<Vec<u8>, EncodeError>) {
        if let Some(receipt) = self.receipt.take() {
            receipt.settle();
        }
        self.send_encoded(encoded);
    }

    pub(crate) fn send<R: Serialize>(self, result: &R) {
        self.send_encoded(postcard::to_stdvec(result).map_err(EncodeError::from));
    }

    fn send_encoded(mut self, encoded: Result<Vec<u8>, EncodeError>) {
        let Some(send_queue) = self.send_queue.take() else { return };
        let ask = self.ask;
        // After the link is closed nobody waits for the answer.
        let _ = match encoded {
            Ok(mut payload) if payload.len() <= MESSAGE_BYTES_MAX => {
                send_queue.queue_with_payload(Urgency::Now, &ToSender::Reply { ask, payload: &[] }, &mut payload)
            }
            Ok(payload) => {
                let why = NoReply::TooLarge { size: payload.len() as u64 };
                send_queue.queue(&ToSender::NoReply { ask, why })
            }
            Err(error) => send_queue.queue(&ToSender::NoReply { ask, why: NoReply::Encode(error.to_string()) }),
        };
    }

    pub(crate) fn refuse(mut self, why: NoReply) {
        self.send_refusal(why);
    }

    fn send_refusal(&mut self, why: NoReply) {
        // The request leaves the window before the sender can use its permit again.
        self.receipt = None;
        if let Some(send_queue) = self.send_queue.take() {
            // After the link is closed nobody waits for the answer.
            let _ = send_queue.queue(&ToSender::NoReply { ask: self.ask, why });
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.send_refusal(NoReply::Stopped);
    }
}

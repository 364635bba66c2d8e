//! The host's flow control for the messages of one link to one actor.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use starling_core::ids::NodeId;

use crate::deadlock::graph::Origin;
use crate::flow::byte_window::{REPORT_BYTES, counted_bytes};
use crate::flow::send_queue::SendQueue;
use crate::flow::tells::TellBatch;
use crate::mailbox::receipt::{FlowControl, Receipt};
use crate::mailbox::status::HostedStatus;
use crate::protocol::wire::{CREDIT_BATCH, NoReply, ToSender};

/// The messages of this link that the actor has not handled yet.
pub(crate) struct LinkFlow {
    sender: NodeId,
    pub(crate) target: u32,
    status: Arc<HostedStatus>,
    send_queue: Arc<SendQueue>,
    pub(crate) unhandled: AtomicU32,
    /// The number of unanswered flush markers, which count in the window, too.
    pub(crate) flush_markers: AtomicU32,
    /// The number of handled messages not yet credited to the sender.
    uncredited: AtomicU32,
    /// The settled bytes of large messages that the sender has not heard of.
    unreported_bytes: AtomicU64,
    /// True once a tell has arrived.
    pub(crate) carries_tells: AtomicBool,
    /// True once the [gate](crate::hosting::draining) is closed.
    is_gated: AtomicBool,
}

impl FlowControl for TellBatch<Arc<LinkFlow>> {
    fn status(&self) -> &HostedStatus {
        &self.flow.status
    }

    fn origin(&self) -> Origin {
        Origin::Tell { link: Some(self.flow.sender), address: 0, batch: self.number }
    }

    fn handled(&self) {
        // A drain sends the last credit as soon as it sees nothing unhandled.
        let uncredited = self.flow.uncredited.fetch_add(1, Ordering::Relaxed) + 1;
        self.flow.unhandled.fetch_sub(1, Ordering::Release);
        if uncredited >= CREDIT_BATCH {
            self.flow.send_credit();
        }
    }

    fn dropped(&self) {
        self.flow.unhandled.fetch_sub(1, Ordering::Relaxed);
        self.flow.report_undelivered(NoReply::Stopped);
    }
}

impl LinkFlow {
    pub(crate) fn new(sender: NodeId, target: u32, status: Arc<HostedStatus>, send_queue: Arc<SendQueue>) -> LinkFlow {
        LinkFlow {
            sender,
            target,
            status,
            send_queue,
            unhandled: AtomicU32::new(0),
            flush_markers: AtomicU32::new(0),
            uncredited: AtomicU32::new(0),
            unreported_bytes: AtomicU64::new(0),
            carries_tells: AtomicBool::new(false),
            is_gated: AtomicBool::new(false),
        }
    }

    /// The receipt of a message with this payload, which reports to `flow`.
    pub(crate) fn receipt(self: &Arc<LinkFlow>, flow: Arc<dyn FlowControl>, payload: &[u8]) -> Receipt {
        let bytes = counted_bytes(payload).into();
        if bytes == 0 {
            return Receipt::new(flow);
        }
        Receipt::new(Arc::new(LargeMessage { flow, link: self.clone(), bytes: AtomicU64::new(bytes) }))
    }

    /// Asks the sender to stop. If it cannot be asked, the gate closes at once.
    pub(crate) fn announce_closing(&self, is_moving: bool) {
        let closing = ToSender::Closing { target: self.target, is_moving };
        if self.send_queue.queue_now(&closing).is_err() {
            self.close_gate();
        }
    }

    pub(crate) fn close_gate(&self) {
        self.is_gated.store(true, Ordering::Release);
    }

    pub(crate) fn is_gated(&self) -> bool {
        self.is_gated.load(Ordering::Acquire)
    }

    pub(crate) fn unhandled(&self) -> u64 {
        self.unhandled.load(Ordering::Acquire).into()
    }

    pub(crate) fn send_credit(&self) {
        let messages = self.uncredited.swap(0, Ordering::Relaxed);
        if messages > 0 {
            // After the link is closed no sender waits for credit.
            let _ = self.send_queue.queue(&ToSender::Credit { target: self.target, messages });
        }
    }

    /// Reports a message that was refused before it reached the actor.
    pub(crate) fn report_refused(&self, receipt: Receipt, why: NoReply) {
        receipt.forget();
        self.unhandled.fetch_sub(1, Ordering::Relaxed);
        self.report_undelivered(why);
    }

    fn report_undelivered(&self, why: NoReply) {
        // The sender of a closed link counts all its messages as lost.
        let _ = self.send_queue.queue(&ToSender::Undelivered { target: self.target, messages: 1, why });
    }
}

/// Flow control for a request. It counts in the window, and its reply reports the outcome.
impl FlowControl for LinkFlow {
    fn status(&self) -> &HostedStatus {
        &self.status
    }

    fn origin(&self) -> Origin {
        Origin::Ask { link: Some(self.sender) }
    }

    fn handled(&self) {
        self.unhandled.fetch_sub(1, Ordering::Relaxed);
    }

    fn dropped(&self) {
        self.handled();
    }
}

/// The flow of a message whose bytes are counted. They are settled at the latest when it is dropped.
struct LargeMessage {
    flow: Arc<dyn FlowControl>,
    link: Arc<LinkFlow>,
    /// 0 once they are settled.
    bytes: AtomicU64,
}

impl FlowControl for LargeMessage {
    fn status(&self) -> &HostedStatus {
        self.flow.status()
    }

    fn origin(&self) -> Origin {
        self.flow.origin()
    }

    fn started(&self) {
        self.settle_bytes();
    }

    fn handled(&self) {
        self.flow.handled();
    }

    fn dropped(&self) {
        self.flow.dropped();
    }
}

impl Drop for LargeMessage {
    fn drop(&mut self) {
        self.settle_bytes();
    }
}

impl LargeMessage {
    fn settle_bytes(&self) {
        let settled = self.bytes.swap(0, Ordering::Relaxed);
        let LinkFlow { target, send_queue, unreported_bytes, .. } = &*self.link;
        if unreported_bytes.fetch_add(settled, Ordering::Relaxed) + settled >= REPORT_BYTES {
            let bytes = unreported_bytes.swap(0, Ordering::Relaxed);
            // After the link is closed no sender waits for room.
            let _ = send_queue.queue(&ToSender::SettledBytes { target: *target, bytes });
        }
    }
}

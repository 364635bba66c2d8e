//! The fast path to an actor of the sender's own node, for a message that has nothing to wait for.
//!
//! It runs the handler of an idle [inline actor](crate::mailbox::inline) in the caller, and otherwise queues the message.
//! In any other situation, such as an earlier call that waits, a full window or a lost tell, it declines and leaves the
//! message to [`sending`](super::sending).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout_at;

use crate::deadlock::graph::WaitKind;
use crate::error::RemoteError;
use crate::flow::deadline::deadline_after;
use crate::flow::send_order::Place;
use crate::hosting::hosted::HostedActor;
use crate::mailbox::delivery::{Delivered, ReplyChannel};
use crate::mailbox::inline::{CallOutcome, Caller, InlineCall, PendingAnswer};
use crate::mailbox::receipt::Receipt;
use crate::protocol::message::RemoteMessage;
use crate::routing::route::{Address, Purpose};
use crate::routing::sending::FindEnqueue;

impl Address {
    /// Leaves the message in `message` if it declines.
    pub(super) fn try_ask_locally<M: RemoteMessage>(
        &self,
        message: &mut Option<M>,
        find: FindEnqueue,
        inline: Option<InlineCall<M>>,
    ) -> CallOutcome<M::Result> {
        let Ok(order) = self.send_order() else { return CallOutcome::Declined };
        let Some(hosted) = self.local_holder().filter(|hosted| self.may_send_to(hosted, &mut order.begin_call()))
        else {
            return CallOutcome::Declined;
        };
        if let Some(inline) = inline {
            let outcome = call_inline(&hosted, inline, message, Purpose::Ask);
            if !matches!(outcome, CallOutcome::Declined) {
                return outcome;
            }
        }
        // A spawned actor may return a request, which must then go to its successor.
        let Some(enqueue) = find(&hosted).filter(|_| !hosted.is_spawned()) else { return CallOutcome::Declined };
        let Some(request) = message.take_if(|_| hosted.local.try_acquire()) else { return CallOutcome::Declined };
        let ((answer_tx, answer_rx), trace) = (oneshot::channel(), self.trace::<M>());
        let channel = ReplyChannel::LocalAsk(Receipt::new(hosted.local.clone()), answer_tx);
        enqueue(&*hosted.addr, &mut Some(Delivered::new(request, channel, trace.clone())));
        CallOutcome::Pending(PendingAnswer { actor: hosted.id, answer_rx, _trace: trace })
    }

    /// Leaves the message in `message` if it declines.
    pub(super) fn try_tell_locally<M: RemoteMessage>(
        &self,
        message: &mut Option<M>,
        find: FindEnqueue,
        inline: Option<InlineCall<M>>,
        place: &mut Place<'_>,
    ) {
        let Some(hosted) = self.local_holder().filter(|hosted| self.may_send_to(hosted, place)) else { return };
        if let Some(inline) = inline
            && matches!(call_inline(&hosted, inline, message, Purpose::Tell), CallOutcome::Failed)
        {
            self.note_lost_tell();
        }
        if message.is_some()
            && let Some(enqueue) = find(&hosted)
            && let Some(message) = message.take_if(|_| hosted.local.try_acquire())
        {
            self.tell_local(&hosted, enqueue, message);
        }
    }

    /// Returns whether there is no lost tell to report, and no earlier call that a message to this actor could overtake.
    #[inline]
    fn may_send_to(&self, hosted: &HostedActor, place: &mut Place<'_>) -> bool {
        !self.has_lost_tells() && place.take_turn(hosted.id).is_ok()
    }

    pub(super) async fn wait_for_answer<R>(
        self: Arc<Self>,
        mut answer: PendingAnswer<R>,
        deadline: Duration,
    ) -> Result<R, RemoteError> {
        let actors = self.actors()?;
        let _wait = actors.waits().note_wait((actors.node(), answer.actor), WaitKind::Answer);
        match timeout_at(deadline_after(deadline), &mut answer.answer_rx).await {
            Ok(answer) => answer.map_err(|_| self.stopped_error()),
            Err(_) => Err(RemoteError::Deadline { actor: self.label(), deadline }),
        }
    }
}

#[inline]
fn call_inline<M: RemoteMessage>(
    hosted: &HostedActor,
    inline: InlineCall<M>,
    message: &mut Option<M>,
    purpose: Purpose,
) -> CallOutcome<M::Result> {
    let share_flow = || hosted.local.clone() as _;
    let caller = Caller { flow: &*hosted.local, share_flow: &share_flow, is_tell: purpose == Purpose::Tell };
    inline.run(&*hosted.addr, message, caller)
}

//! Tries to run the handler of an [inline actor](crate::mailbox::inline) in its caller, before a message is sent.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::task::coop::poll_proceed;
use tokio::time::timeout_at;

use crate::deadlock::graph::WaitKind;
use crate::error::RemoteError;
use crate::flow::deadline::deadline_after;
use crate::flow::send_order::Place;
use crate::hosting::hosted::HostedActor;
use crate::mailbox::inline::{CallOutcome, Caller, InlineCall, is_in_turn};
use crate::protocol::message::RemoteMessage;
use crate::routing::route::{Address, Purpose, Route};
use crate::routing::sending::FindEnqueue;

type Answer<M> = Result<<M as actix::Message>::Result, RemoteError>;

/// The future of a `send`.
#[must_use = "the message is sent when this is awaited"]
pub struct AnswerFuture<M: RemoteMessage>(Stage<M>);

enum Stage<M: RemoteMessage> {
    Unsent(Request<M>, InlineCall<M>),
    /// The handler has run in the caller, which may have to yield first. `None` once the answer is returned.
    Answered(Option<Answer<M>>),
    Waiting(BoxFuture<'static, Answer<M>>),
}

struct Request<M> {
    address: Arc<Address>,
    message: M,
    deadline: Duration,
    find: FindEnqueue,
}

impl<M: RemoteMessage> AnswerFuture<M> {
    #[inline]
    pub(crate) fn new(
        address: Arc<Address>,
        message: M,
        deadline: Duration,
        find: FindEnqueue,
        inline: Option<InlineCall<M>>,
    ) -> AnswerFuture<M> {
        let request = Request { address, message, deadline, find };
        AnswerFuture(match inline {
            Some(inline) => Stage::Unsent(request, inline),
            None => request.send_to_mailbox(),
        })
    }
}

/// Neither the message nor the answer is ever pinned.
impl<M: RemoteMessage> Unpin for AnswerFuture<M> {}

impl<M: RemoteMessage> Future for AnswerFuture<M> {
    type Output = Answer<M>;

    #[inline]
    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Answer<M>> {
        let stage = &mut self.get_mut().0;
        if matches!(stage, Stage::Unsent(..))
            && let Stage::Unsent(request, inline) = std::mem::replace(stage, Stage::Answered(None))
        {
            *stage = request.call_or_send(inline);
        }
        match stage {
            Stage::Waiting(answer) => answer.poll_unpin(task),
            Stage::Answered(answer) => {
                ready!(poll_after_inline_call(task));
                Poll::Ready(answer.take().expect("a future is not polled after its end"))
            }
            Stage::Unsent(..) => unreachable!("the request has just been sent"),
        }
    }
}

impl<M: RemoteMessage> Request<M> {
    fn send_to_mailbox(self) -> Stage<M> {
        Stage::Waiting(Box::pin(async move { self.address.ask(self.message, self.deadline, self.find).await }))
    }

    fn call_or_send(self, inline: InlineCall<M>) -> Stage<M> {
        let Request { address, message, deadline, find } = self;
        let mut message = Some(message);
        let outcome = address
            .send_order()
            .and_then(|order| address.call_inline(inline, &mut message, Purpose::Ask, &mut order.begin_call()));
        match (outcome, message) {
            (Ok(CallOutcome::Answered(answer)), _) => Stage::Answered(Some(Ok(answer))),
            (Ok(CallOutcome::Declined), Some(message)) => {
                Request { address, message, deadline, find }.send_to_mailbox()
            }
            (Ok(CallOutcome::Pending(answer_rx, trace)), _) => Stage::Waiting(Box::pin(async move {
                let _trace = trace;
                address.wait_for_handler(answer_rx, deadline).await
            })),
            (Ok(CallOutcome::Failed | CallOutcome::Declined), _) => Stage::Answered(Some(Err(address.stopped_error()))),
            (Err(error), _) => Stage::Answered(Some(Err(error))),
        }
    }
}

/// Makes a loop of inline calls yield now and then. That happens after the handler, so that no later message can overtake
/// this one. Within a turn, the turn's own budget does this.
#[inline]
fn poll_after_inline_call(task: &mut Context<'_>) -> Poll<()> {
    if !is_in_turn() {
        ready!(poll_proceed(task)).made_progress();
    }
    Poll::Ready(())
}

impl Address {
    /// Returns whether the handler has run. Otherwise the message is still in `message`.
    pub(super) fn tell_inline<M: RemoteMessage>(
        &self,
        inline: InlineCall<M>,
        message: &mut Option<M>,
        place: &mut Place<'_>,
    ) -> Result<bool, RemoteError> {
        if matches!(self.call_inline(inline, message, Purpose::Tell, place)?, CallOutcome::Failed) {
            self.note_lost_tell();
        }
        Ok(message.is_none())
    }

    fn call_inline<M: RemoteMessage>(
        &self,
        inline: InlineCall<M>,
        message: &mut Option<M>,
        purpose: Purpose,
        place: &mut Place<'_>,
    ) -> Result<CallOutcome<M::Result>, RemoteError> {
        let Some(hosted) = self.find_inline_holder() else { return Ok(CallOutcome::Declined) };
        self.check_lost_tells()?;
        // Earlier calls may wait for room in the window, or return from the name's last holder.
        if place.take_turn(hosted.id).is_err() {
            return Ok(CallOutcome::Declined);
        }
        let caller =
            Caller { flow: &*hosted.local, share_flow: &|| hosted.local.clone(), is_tell: purpose == Purpose::Tell };
        Ok(inline.run(&*hosted.addr, message, caller))
    }

    /// The actor, if it is on this node and takes messages. For the first one, this writes to no memory that callers share.
    #[inline]
    fn find_inline_holder(&self) -> Option<Cow<'_, Arc<HostedActor>>> {
        if let Some(hosted) = self.inline_holder.get().filter(|hosted| hosted.is_reachable()) {
            return Some(Cow::Borrowed(hosted));
        }
        let Ok(Route::Local(hosted)) = self.current_route(Purpose::Ask) else { return None };
        if hosted.is_inline {
            self.inline_holder.get_or_init(|| hosted.clone());
        }
        Some(Cow::Owned(hosted))
    }

    /// Waits for an asynchronous handler that has begun in this caller.
    async fn wait_for_handler<R>(&self, answer_rx: oneshot::Receiver<R>, deadline: Duration) -> Result<R, RemoteError> {
        let _wait = self.actors()?.waits().note_wait(self.location(), WaitKind::Answer);
        match timeout_at(deadline_after(deadline), answer_rx).await {
            Ok(answer) => answer.map_err(|_| self.stopped_error()),
            Err(_) => Err(RemoteError::Deadline { actor: self.label(), deadline }),
        }
    }
}

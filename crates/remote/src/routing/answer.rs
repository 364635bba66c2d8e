//! The future of a `send`: [`AnswerFuture`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::task::coop::poll_proceed;

use crate::error::RemoteError;
use crate::mailbox::inline::{CallOutcome, InlineCall, is_in_turn};
use crate::protocol::message::RemoteMessage;
use crate::routing::route::Address;
use crate::routing::sending::FindEnqueue;

type Answer<M> = Result<<M as actix::Message>::Result, RemoteError>;

/// The future of a `send`.
#[must_use = "the message is sent when this is awaited"]
pub struct AnswerFuture<M: RemoteMessage>(Stage<M>);

enum Stage<M: RemoteMessage> {
    Unsent(Request<M>),
    /// The handler has run in the caller, which may have to yield first. `None` once the answer is returned.
    Answered(Option<Answer<M>>),
    Waiting(BoxFuture<'static, Answer<M>>),
}

struct Request<M: RemoteMessage> {
    address: Arc<Address>,
    message: M,
    deadline: Duration,
    find: FindEnqueue,
    inline: Option<InlineCall<M>>,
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
        AnswerFuture(Stage::Unsent(Request { address, message, deadline, find, inline }))
    }
}

/// Neither the message nor the answer is ever pinned.
impl<M: RemoteMessage> Unpin for AnswerFuture<M> {}

impl<M: RemoteMessage> Future for AnswerFuture<M> {
    type Output = Answer<M>;

    #[inline]
    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<Answer<M>> {
        let stage = &mut self.get_mut().0;
        if matches!(stage, Stage::Unsent(_))
            && let Stage::Unsent(request) = std::mem::replace(stage, Stage::Answered(None))
        {
            *stage = request.send();
        }
        match stage {
            Stage::Waiting(answer) => answer.poll_unpin(task),
            Stage::Answered(answer) => {
                ready!(poll_after_inline_call(task));
                Poll::Ready(answer.take().expect("a future is not polled after its end"))
            }
            Stage::Unsent(_) => unreachable!("the request has just been sent"),
        }
    }
}

impl<M: RemoteMessage> Request<M> {
    fn send(self) -> Stage<M> {
        let Request { address, message, deadline, find, inline } = self;
        let mut message = Some(message);
        match (address.try_ask_locally(&mut message, find, inline), message) {
            (CallOutcome::Answered(answer), _) => Stage::Answered(Some(Ok(answer))),
            (CallOutcome::Pending(answer), _) => Stage::Waiting(Box::pin(address.wait_for_answer(answer, deadline))),
            (CallOutcome::Declined, Some(message)) => {
                Stage::Waiting(Box::pin(async move { address.ask(message, deadline, find).await }))
            }
            (CallOutcome::Failed | CallOutcome::Declined, _) => Stage::Answered(Some(Err(address.stopped_error()))),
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

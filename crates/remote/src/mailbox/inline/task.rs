//! The tokio task of an inline actor. It lasts as long as the actor, and is not polled while callers run that.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use actix::ActorState;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, yield_now};

use super::context::{InlineActor, InlineContext};
use super::instance::{HandlerTime, Instance};
use super::mailbox::Mailbox;
use super::turn::{exhaust_budget, spend_budget, spend_microseconds, take_turn};
use crate::mailbox::pausing::ActorLease;
use crate::mailbox::status::HostedStatus;
use crate::protocol::end_reason::EndReason;

/// The receiving end of an inline actor's mailbox. Dropping it closes the mailbox, and ends the actor.
pub struct InlineReceiver<A: InlineActor> {
    mailbox: Arc<Mailbox<A>>,
    /// The actor, while it is not in its slot for lack of a start, or because it is ending.
    instance: Option<Box<Instance<A>>>,
    /// The futures of the running handlers. Their senders' windows, or their callers, bound the number.
    futures: FuturesUnordered<BoxFuture<'static, ()>>,
}

/// An inline actor that takes no more messages. Dropping this calls its `stopped`, and reports its end.
pub struct InlineEnd {
    /// The payload of the panic that has ended the actor.
    pub panic: Option<Box<dyn Any + Send>>,
    _receiver: Box<dyn Send>,
}

impl<A: InlineActor> InlineReceiver<A> {
    pub(super) fn new(mailbox: Arc<Mailbox<A>>) -> InlineReceiver<A> {
        InlineReceiver { mailbox, instance: None, futures: FuturesUnordered::new() }
    }

    /// Starts an actor that is hosted with this mailbox. It ends by itself, with the loss of its name, or once `stop` has
    /// completed. The output of `stop` is kept until its `stopped` has run.
    pub fn start(
        mut self,
        actor: A,
        lease: ActorLease,
        runtime: &Handle,
        stop: impl Future<Output: Send + 'static> + Send + 'static,
    ) -> JoinHandle<InlineEnd> {
        let status = lease.status.unwrap_or_default();
        let context = InlineContext {
            state: ActorState::Running,
            status: status.clone(),
            mailbox: self.mailbox.clone(),
            handler_time: HandlerTime::UNKNOWN,
            observer: None,
        };
        self.mailbox.runtime.get_or_init(|| runtime.clone());
        self.instance = Some(Box::new(Instance { actor, context, panic: None }));
        runtime.spawn(async move {
            status.actor_task.note_current_inline();
            if let Some(mut instance) = self.instance.take() {
                instance.run(A::started);
                self.mailbox.put_back(instance);
            }
            let stop_output = tokio::select! {
                biased;
                output = stop => Some(output),
                () = self.serve(&status) => None,
            };
            let panic = self.take_last_snapshot(&status).await;
            InlineEnd { panic, _receiver: Box::new((self, stop_output)) }
        })
    }

    /// Runs until the actor has ended, or must end.
    async fn serve(&mut self, status: &HostedStatus) {
        while poll_fn(|task| self.poll_turn(status, task)).await {
            yield_now().await;
            if !status.may_take_message() {
                Box::pin(status.wait_until(HostedStatus::may_take_message)).await;
            }
        }
    }

    /// Handles envelopes, and polls the futures of handlers. Is ready with true if there is more to do after a pause.
    fn poll_turn(&mut self, status: &HostedStatus, task: &mut Context<'_>) -> Poll<bool> {
        status.observer_waker.register(task.waker());
        if status.must_end() {
            status.set_end_reason(EndReason::NodeShutdown);
            return Poll::Ready(false);
        }
        take_turn(|| self.handle_envelopes(status));
        let has_more = self.mailbox.register_task(task.waker(), &mut self.futures);
        // A caller's thread may complete a future and end the actor at any time. That future must be polled once more.
        let (is_open, holds_lease) = (self.mailbox.is_open(), status.holds_lease());
        while holds_lease && self.futures.poll_next_unpin(task) == Poll::Ready(Some(())) {}
        let is_paused = !holds_lease && !status.is_cut.load(Ordering::Acquire);
        if !is_open {
            Poll::Ready(false)
        } else if has_more || is_paused {
            Poll::Ready(true)
        } else {
            Poll::Pending
        }
    }

    fn handle_envelopes(&self, status: &HostedStatus) {
        let Some((mut instance, envelope)) = self.mailbox.take_next() else { return };
        let mut next = Some(envelope);
        while let Some(envelope) = next {
            if !instance.context.handler_time.is_fast() {
                exhaust_budget();
            }
            spend_microseconds(instance.context.handler_time.microseconds());
            instance.run(envelope);
            let may_continue = !instance.has_ended() && status.may_take_message() && spend_budget();
            next = if may_continue { self.mailbox.pop() } else { None };
        }
        self.mailbox.put_back(instance);
    }

    /// Waits for a handler that a caller runs. Returns the payload of the actor's panic, if there was one.
    async fn take_last_snapshot(&mut self, status: &HostedStatus) -> Option<Box<dyn Any + Send>> {
        let instance = poll_fn(|task| self.mailbox.take_for_end(task.waker()).map_or(Poll::Pending, Poll::Ready)).await;
        let instance = self.instance.insert(instance);
        // An actor that has stopped itself has taken its last snapshot before its `stopping`.
        if !instance.has_ended()
            && let Some(gate) = status.snapshot_gate.get()
        {
            instance.run(|actor, _| gate.take_snapshot(actor));
        }
        instance.panic.take()
    }
}

impl<A: InlineActor> Drop for InlineReceiver<A> {
    fn drop(&mut self) {
        let futures = std::mem::take(&mut self.futures);
        let instance = self.mailbox.close().or_else(|| self.instance.take());
        // The panic hook has reported a panic.
        drop(catch_unwind(AssertUnwindSafe(|| drop(futures))));
        if let Some(instance) = instance {
            instance.finish();
        }
    }
}

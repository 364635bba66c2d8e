//! The three ways to send a message, for addresses and recipients: wait for the answer, for capacity, or not at all.

use std::any::type_name;
use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use starling_codec::Names;
use starling_context::Trace;
use starling_core::directory::STATE_NOT_STORED;
use tokio::sync::{TryAcquireError, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::actors::scope;
use crate::deadlock::caller::is_mailbox_blocked;
use crate::deadlock::graph::WaitKind;
use crate::error::{Refused, RemoteError};
use crate::flow::deadline::deadline_after;
use crate::flow::send_order::Place;
use crate::hosting::hosted::HostedActor;
use crate::links::peer::{LinkLost, NotSent, RemoteTarget, ReplyResult};
use crate::mailbox::delivery::{Delivered, ReplyChannel};
use crate::mailbox::dispatch::EnqueueFn;
use crate::mailbox::inline::{InlineCall, is_in_turn};
use crate::mailbox::receipt::Receipt;
use crate::mailbox::spans::trace_message;
use crate::protocol::message::RemoteMessage;
use crate::protocol::message_type::MessageType;
use crate::protocol::wire::{MESSAGE_BYTES_MAX, NoReply, WINDOW};
use crate::routing::route::{Address, LOOKUP_RETRY_INTERVAL, Purpose, Route};
use crate::routing::turns::pause_before_retry;

/// The default time limit for an answer.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Finds the function that puts a message into a local actor's mailbox. `None` if the actor does not accept it.
pub(crate) type FindEnqueue = fn(&HostedActor) -> Option<EnqueueFn>;

impl Address {
    pub(crate) async fn tell<M: RemoteMessage>(
        &self,
        message: M,
        find: FindEnqueue,
        inline: Option<InlineCall<M>>,
    ) -> Result<(), RemoteError> {
        let (mut message, mut place) = (Some(message), self.send_order()?.begin_call());
        // A loop of tells must yield now and then. That happens first, so that a cancelled tell has not been handled.
        poll_fn(|task| place.poll_budget(task, is_in_turn)).await;
        self.try_tell_locally(&mut message, find, inline, &mut place);
        if message.is_none() {
            return Ok(());
        }
        let (mut expires_at, mut is_moving) = (None, false);
        loop {
            let outcome = self.limit_if_atomic(pin!(self.tell_once(&mut message, find, &mut place))).await;
            let Err(error) = outcome else { return Ok(()) };
            is_moving |= self.is_moving();
            let is_between_holders = match error {
                // The directory still names a holder that is gone.
                RemoteError::Stopped { .. } | RemoteError::NodeLost { .. } => self.name.is_some(),
                RemoteError::NotHeld { .. } => is_moving,
                _ => false,
            };
            let is_first_retry = expires_at.is_none();
            if !is_between_holders
                || Instant::now() >= *expires_at.get_or_insert_with(|| deadline_after(DEFAULT_TIMEOUT))
            {
                return Err(error);
            }
            pause_before_retry(&mut place, &error, is_first_retry).await;
        }
    }

    /// Gives a wait the default deadline of a `send` if the caller is an atomic handler. That may be waiting for its own
    /// mailbox, directly or through other actors, and would never end.
    pub(super) async fn limit_if_atomic(
        &self,
        wait: Pin<&mut impl Future<Output = Result<(), RemoteError>>>,
    ) -> Result<(), RemoteError> {
        if !is_mailbox_blocked() {
            return wait.await;
        }
        let outcome = Box::pin(timeout(DEFAULT_TIMEOUT, wait)).await;
        outcome.unwrap_or_else(|_| Err(RemoteError::Deadline { actor: self.label(), deadline: DEFAULT_TIMEOUT }))
    }

    /// After an error, the message was not sent and is still in `message`.
    async fn tell_once<M: RemoteMessage>(
        &self,
        message: &mut Option<M>,
        find: FindEnqueue,
        place: &mut Place<'_>,
    ) -> Result<(), RemoteError> {
        let waits = self.actors()?.waits();
        match self.route_in_turn(Purpose::Tell, place).await? {
            Route::Local(hosted) => {
                let enqueue = find(&hosted).ok_or_else(|| self.unknown_message_error::<M>(Vec::new()))?;
                place.keep_during_backpressure(pin!(hosted.acquire(waits))).await;
                message.take().into_iter().for_each(|message| self.tell_local(&hosted, enqueue, message));
            }
            Route::Remote(target) => {
                if target.is_congested() {
                    place.keep_during_backpressure(Box::pin(target.wait_until_uncongested())).await;
                }
                let permit = place.keep_during_backpressure(pin!(target.acquire(waits))).await;
                let permit = permit.ok_or_else(|| self.link_error(&target))?;
                let send = |payload: &mut Vec<u8>| self.tell_remote::<M>(&target, payload);
                let attempt = try_send(&target, message.as_ref().ok_or_else(|| self.stopped_error())?, send)?;
                match attempt {
                    Attempt::Sent(outcome) => outcome?,
                    Attempt::NoRoom(mut payload) => {
                        place.keep_during_backpressure(Box::pin(target.wait_for_room(waits, &payload))).await;
                        send(&mut payload)?;
                    }
                }
                permit.forget();
            }
        }
        Ok(())
    }

    pub(crate) fn do_send<M: RemoteMessage>(self: &Arc<Self>, message: M, find: FindEnqueue) -> Result<(), Refused<M>> {
        let mut message = Some(message);
        if let Ok(order) = self.send_order() {
            self.try_tell_locally(&mut message, find, None, &mut order.begin_call());
        }
        let Some(message) = message else { return Ok(()) };
        let full_error = || RemoteError::Full { actor: self.label(), window: WINDOW };
        let queued = match self.try_route() {
            // The message would overtake its sender's calls that have waited for this holder.
            Ok(_) if self.send_order().is_ok_and(|order| order.is_rerouting_own_calls()) => Err(full_error()),
            Ok(Route::Local(hosted)) => match find(&hosted) {
                Some(enqueue) if hosted.local.try_acquire() => {
                    self.tell_local(&hosted, enqueue, message);
                    return Ok(());
                }
                Some(_) => Err(full_error()),
                None => Err(self.unknown_message_error::<M>(Vec::new())),
            },
            Ok(Route::Remote(target)) => match target.window.try_acquire() {
                Ok(_) if target.is_congested() => Err(full_error()),
                Ok(permit) => {
                    let send = |payload: &mut Vec<u8>| {
                        if target.bytes.try_admit(payload) {
                            self.tell_remote::<M>(&target, payload)
                        } else {
                            Err(full_error())
                        }
                    };
                    with_encoded(&message, send).flatten().map(|()| permit.forget())
                }
                Err(TryAcquireError::NoPermits) => Err(full_error()),
                Err(TryAcquireError::Closed) => Err(self.link_error(&target)),
            },
            Err(error) => Err(error),
        };
        queued.map_err(|error| Refused { message, error })
    }

    /// The caller has acquired a permit of the actor's window.
    pub(super) fn tell_local<M: RemoteMessage>(&self, hosted: &HostedActor, enqueue: EnqueueFn, message: M) {
        let channel = ReplyChannel::Tell(self.local_receipt(hosted));
        enqueue(&*hosted.addr, &mut Some(Delivered::new(message, channel, self.trace::<M>())));
    }

    /// The caller has acquired a permit of the actor's window, and room for the payload.
    fn tell_remote<M: RemoteMessage>(&self, target: &RemoteTarget, payload: &mut Vec<u8>) -> Result<(), RemoteError> {
        target.tell(&MessageType::of::<M>(), payload, self.trace::<M>().as_ref()).map_err(
            |not_sent| match not_sent {
                NotSent::LinkLost(lost) => self.node_lost_error(lost),
                NotSent::Closing => self.stopped_error(),
            },
        )?;
        self.take_pending_start();
        Ok(())
    }

    pub(super) fn trace<M: RemoteMessage>(&self) -> Option<Trace> {
        trace_message(self.name.as_deref(), M::DEF.name)
    }

    pub(crate) async fn ask<M: RemoteMessage>(
        &self,
        message: M,
        deadline: Duration,
        find: FindEnqueue,
    ) -> Result<M::Result, RemoteError> {
        let expires_at = deadline_after(deadline);
        let mut message = Some(message);
        // The span lasts until the answer.
        let trace = self.trace::<M>();
        let mut place = self.send_order()?.begin_call();
        let mut is_first_retry = true;
        loop {
            let attempt = self.ask_once(&mut message, find, trace.as_ref(), &mut place);
            let error = match timeout_at(expires_at, attempt).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => error,
                Err(_) => return Err(RemoteError::Deadline { actor: self.label(), deadline }),
            };
            let is_between_holders = match error {
                RemoteError::Stopped { .. } | RemoteError::NodeLost { .. } => self.name.is_some(),
                RemoteError::NotHeld { .. } => self.name.is_some() && !self.is_on_demand,
                _ => false,
            };
            if !is_between_holders || message.is_none() || Instant::now() + LOOKUP_RETRY_INTERVAL >= expires_at {
                return Err(error);
            }
            // The message was not handled, so the name's next holder gets it.
            place.note_returned();
            pause_before_retry(&mut place, &error, std::mem::take(&mut is_first_retry)).await;
        }
    }

    /// Sends the message and waits for the answer. Takes the message out of `message` once it may have reached the
    /// actor.
    pub(crate) async fn ask_once<M: RemoteMessage>(
        &self,
        message: &mut Option<M>,
        find: FindEnqueue,
        trace: Option<&Trace>,
        place: &mut Place<'_>,
    ) -> Result<M::Result, RemoteError> {
        let waits = self.actors()?.waits();
        match self.route_in_turn(Purpose::Ask, place).await? {
            Route::Local(hosted) => {
                let enqueue = find(&hosted).ok_or_else(|| self.unknown_message_error::<M>(Vec::new()))?;
                place.keep_during_backpressure(pin!(hosted.acquire(waits))).await;
                let receipt = Receipt::new(hosted.local.clone());
                let Some(request) = message.take() else { return Err(self.stopped_error()) };
                let (reply_tx, reply_rx) = oneshot::channel();
                let (return_tx, return_rx) = hosted.is_spawned().then(oneshot::channel).unzip();
                let channel = ReplyChannel::LocalAsk(receipt, reply_tx);
                enqueue(&*hosted.addr, &mut Some(Delivered::returnable(request, channel, trace.cloned(), return_tx)));
                place.note_sent();
                let actors = self.actors()?;
                let _wait = actors.waits().note_wait((actors.node(), hosted.id), WaitKind::Answer);
                let gate = hosted.is_spawned().then(|| hosted.status.holding_gate().cloned()).flatten();
                drop(hosted);
                reply_rx.await.map_err(|_| {
                    *message = return_rx.and_then(|mut return_rx| return_rx.try_recv().ok());
                    match gate.as_ref().and_then(|gate| gate.reason_for_undoing()) {
                        Some(problem) if message.is_none() => self.not_stored_error(problem),
                        _ => self.stopped_error(),
                    }
                })
            }
            Route::Remote(target) => {
                let permit = place.keep_during_backpressure(pin!(target.acquire(waits))).await;
                let permit = permit.ok_or_else(|| self.link_error(&target))?;
                let Some(request) = message.take() else { return Err(self.stopped_error()) };
                let send = |payload: &mut Vec<u8>| target.ask(&MessageType::of::<M>(), payload, trace);
                let attempt = try_send(&target, &request, send)?;
                let sent = match attempt {
                    Attempt::Sent(sent) => sent,
                    Attempt::NoRoom(mut payload) => {
                        place.keep_during_backpressure(Box::pin(target.wait_for_room(waits, &payload))).await;
                        send(&mut payload)
                    }
                };
                let reply_rx = match sent {
                    Ok(reply_rx) => reply_rx,
                    Err(lost) => {
                        *message = Some(request);
                        return Err(self.node_lost_error(lost));
                    }
                };
                permit.forget();
                place.note_sent();
                let _wait = waits.note_wait(target.location(), WaitKind::Answer);
                let Ok(answer) = target.peer().poller.wait(reply_rx).await else {
                    if !target.peer().was_open() {
                        *message = Some(request);
                    }
                    return Err(self.link_error(&target));
                };
                if answer == Err(NoReply::NoActor) {
                    *message = Some(request);
                } else {
                    self.note_reached(&target, answer.is_ok());
                }
                self.decode_answer::<M>(answer)
            }
        }
    }

    /// Addresses inside the answer belong to the same node as this address.
    fn decode_answer<M: RemoteMessage>(&self, answer: ReplyResult) -> Result<M::Result, RemoteError> {
        let decode_error = |message| RemoteError::Decode { type_name: type_name::<M>(), message };
        match answer {
            Ok(payload) => scope(self.actors()?, || starling_codec::decode(&payload))
                .map_err(|error| decode_error(error.to_string())),
            Err(NoReply::Stopped | NoReply::NoActor) => Err(self.stopped_error()),
            Err(NoReply::UnknownMessage { known }) => Err(self.unknown_message_error::<M>(known)),
            Err(NoReply::Decode(message)) => Err(decode_error(message)),
            Err(NoReply::Encode(ref message)) if let Some(problem) = message.strip_prefix(STATE_NOT_STORED) => {
                Err(self.not_stored_error(problem))
            }
            Err(NoReply::Encode(message)) => Err(RemoteError::Encode { type_name: type_name::<M::Result>(), message }),
            Err(NoReply::TooLarge { size }) => Err(RemoteError::TooLarge { size, max: MESSAGE_BYTES_MAX as u64 }),
        }
    }

    fn not_stored_error(&self, problem: &str) -> RemoteError {
        RemoteError::NotStored { actor: self.label(), problem: problem.to_owned() }
    }

    fn unknown_message_error<M: RemoteMessage>(&self, known: Vec<u32>) -> RemoteError {
        RemoteError::UnknownMessage { actor: self.label(), message: M::DEF.name, version: M::DEF.version, known }
    }

    fn link_error(&self, target: &RemoteTarget) -> RemoteError {
        let lost = target.peer().lost().unwrap_or_else(LinkLost::closed);
        self.check_lost_tells().err().unwrap_or_else(|| self.node_lost_error(lost))
    }
}

/// The outcome of [`try_send`].
enum Attempt<R> {
    Sent(R),
    /// The actor's byte window has no room for this payload.
    NoRoom(Vec<u8>),
}

/// Encodes a message, and passes the bytes to `send` if the actor's byte window admits them.
fn try_send<M: RemoteMessage, R>(
    target: &RemoteTarget,
    message: &M,
    send: impl FnOnce(&mut Vec<u8>) -> R,
) -> Result<Attempt<R>, RemoteError> {
    with_encoded(message, |payload| {
        if target.bytes.try_admit(payload) {
            Attempt::Sent(send(payload))
        } else {
            Attempt::NoRoom(std::mem::take(payload))
        }
    })
}

/// Encodes a message and passes the bytes to `send`, unless they exceed the limit.
fn with_encoded<M: RemoteMessage, R>(message: &M, send: impl FnOnce(&mut Vec<u8>) -> R) -> Result<R, RemoteError> {
    thread_local! {
        /// A buffer that all messages of this thread reuse.
        static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    }
    /// Larger buffers are freed after use.
    const SCRATCH_BYTES_MAX: usize = 64 * 1024;

    // A message's `Serialize` may send other messages, so the buffer is taken out meanwhile.
    let mut buffer = SCRATCH.take();
    buffer.clear();
    starling_codec::append(message, Names::for_opt_in(M::IS_BY_NAME), &mut buffer)
        .map_err(|error| RemoteError::Encode { type_name: type_name::<M>(), message: error.to_string() })?;
    if buffer.len() > MESSAGE_BYTES_MAX {
        return Err(RemoteError::TooLarge { size: buffer.len() as u64, max: MESSAGE_BYTES_MAX as u64 });
    }
    let sent = send(&mut buffer);
    if buffer.capacity() <= SCRATCH_BYTES_MAX {
        SCRATCH.set(buffer);
    }
    Ok(sent)
}

//! The queue of a running entity, and the calls in it.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::future::AbortHandle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::run::Call;
use crate::error::EntityError;
use crate::ids::MessageId;
use crate::node::EntityNode;
use crate::outbox::Outbox;
use crate::receipts::Outcome;
use crate::registry::HandlerFn;
use crate::router;
use crate::wire::{RequestId, ToRouter};

/// The bounds of one mailbox. Each sending node may fill a sixteenth of the first, and an eighth of the second.
const MAILBOX_MESSAGES_MAX: usize = 16_384;
const MAILBOX_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The queue of a running entity. Dropping it cancels the entity's task.
pub(super) struct Mailbox {
    calls: VecDeque<IncomingCall>,
    /// The size of `calls`.
    bytes: usize,
    /// The cluster's time, if reminders are due.
    pub(super) wake_ms: Option<u64>,
    /// True if the inbox may have posts. The entity clears it when it reads the inbox.
    pub(super) has_mail: bool,
    /// The kind of work that is looked for first.
    turn: usize,
    /// The call that is being handled.
    current: Option<MessageId>,
    task: Option<AbortHandle>,
}

pub(super) struct IncomingCall {
    pub(super) call: Call,
    pub(super) is_resent: bool,
    /// An error if this program does not know the message. A later version may.
    pub(super) handler: Result<HandlerFn, Box<EntityError>>,
    pub(super) _permit: OwnedSemaphorePermit,
}

impl std::ops::Deref for IncomingCall {
    type Target = Call;

    fn deref(&self) -> &Call {
        &self.call
    }
}

/// The next thing that an entity handles.
pub(super) enum Work {
    Call(IncomingCall),
    Reminders { now_ms: u64 },
    Mail,
}

/// The router that waits for a call.
#[derive(Clone)]
pub(crate) enum ReplyTo {
    Local,
    Remote(Arc<Outbox>),
}

impl ReplyTo {
    pub(super) fn answer(&self, node: &EntityNode, request: RequestId<'_>, outcome: Outcome) {
        match self {
            ReplyTo::Local => router::answer(node, request, outcome),
            ReplyTo::Remote(outbox) => outbox.push(&ToRouter::Answer(request, outcome)),
        }
    }

    pub(super) fn reject(&self, node: &EntityNode, request: RequestId<'_>, error: EntityError) {
        match self {
            ReplyTo::Local => router::reject(node, request, error),
            ReplyTo::Remote(outbox) => outbox.push(&ToRouter::Rejection(request, error)),
        }
    }
}

impl Mailbox {
    pub(super) fn new(task: AbortHandle) -> Mailbox {
        Mailbox {
            calls: VecDeque::with_capacity(1),
            bytes: 0,
            wake_ms: None,
            has_mail: false,
            turn: 0,
            current: None,
            task: Some(task),
        }
    }

    pub(super) fn push(&mut self, call: IncomingCall, now: Instant) -> Result<(), EntityError> {
        self.drop_expired(now);
        if self.calls.len() >= MAILBOX_MESSAGES_MAX || self.bytes >= MAILBOX_BYTES_MAX {
            return Err(EntityError::Full);
        }
        self.bytes += call.payload.len();
        self.calls.push_back(call);
        Ok(())
    }

    /// Returns whether a call is queued or being handled.
    pub(super) fn contains(&self, id: MessageId) -> bool {
        self.current == Some(id) || self.calls.iter().any(|call| call.id == id)
    }

    /// Lets the task end by itself.
    pub(super) fn detach_task(&mut self) {
        self.task = None;
    }

    pub(super) fn pop(&mut self, now: Instant) -> Option<Work> {
        self.drop_expired(now);
        self.current = None;
        // The kinds take turns with one handler each: a slow periodic reminder is always due, and posts may never end.
        (0..3).find_map(|_| {
            self.turn = (self.turn + 1) % 3;
            match self.turn {
                1 => self.pop_call(),
                2 => self.wake_ms.take().map(|now_ms| Work::Reminders { now_ms }),
                _ => self.has_mail.then_some(Work::Mail),
            }
        })
    }

    fn pop_call(&mut self) -> Option<Work> {
        let call = self.calls.pop_front()?;
        self.bytes -= call.payload.len();
        self.current = Some(call.id);
        Some(Work::Call(call))
    }

    /// Removes and returns the calls that match.
    pub(super) fn extract(&mut self, matches: impl Fn(&IncomingCall) -> bool) -> VecDeque<IncomingCall> {
        let extracted: VecDeque<_>;
        (extracted, self.calls) = std::mem::take(&mut self.calls).into_iter().partition(matches);
        self.bytes -= extracted.iter().map(|call| call.payload.len()).sum::<usize>();
        extracted
    }

    /// Drops the oldest calls as far as their senders have given them up.
    fn drop_expired(&mut self, now: Instant) {
        while let Some(call) = self.calls.pop_front_if(|call| call.deadline <= now) {
            self.bytes -= call.payload.len();
        }
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

//! The queue of a running entity, and the calls in it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::future::AbortHandle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::run::Call;
use crate::entity_ref::DEADLINE_MAX;
use crate::envelope::Delivery;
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
/// The shortest time between two extensions of the queued tells.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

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
    /// The time at which the tells were last extended.
    extended_at: Instant,
    task: Option<AbortHandle>,
}

pub(super) struct IncomingCall {
    pub(super) call: Call,
    pub(super) is_resent: bool,
    pub(super) received_at: Instant,
    /// True if another call was queued when this one was taken.
    pub(super) has_successor: bool,
    /// An error if this program does not know the message. A later version may.
    pub(super) handler: Result<HandlerFn, Box<EntityError>>,
    /// Its share of the node's capacity, and of its shard's count of calls.
    pub(super) _reservation: (OwnedSemaphorePermit, Arc<()>),
}

/// The queued tells of one sender, whose deadlines were extended.
pub(super) struct WaitingTells {
    pub(super) first: MessageId,
    pub(super) latest_deadline: Instant,
    pub(super) reply_to: ReplyTo,
}

impl std::ops::Deref for IncomingCall {
    type Target = Call;

    fn deref(&self) -> &Call {
        &self.call
    }
}

/// The next thing that an entity handles.
#[expect(clippy::large_enum_variant, reason = "most work is a call, and a box would cost an allocation for each")]
pub(super) enum Work {
    Call(IncomingCall),
    Reminders {
        now_ms: u64,
    },
    Mail,
    /// The senders of these tells must learn that the entity makes progress.
    Progress(Vec<WaitingTells>),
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

    pub(super) fn report_progress(&self, node: &EntityNode, first: RequestId<'_>) {
        match self {
            ReplyTo::Local => router::deadlines::extend_tells(node, first),
            ReplyTo::Remote(outbox) => outbox.push(&ToRouter::Progress(first)),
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
    pub(super) fn new(task: AbortHandle, now: Instant) -> Mailbox {
        Mailbox {
            calls: VecDeque::with_capacity(1),
            bytes: 0,
            wake_ms: None,
            has_mail: false,
            turn: 0,
            current: None,
            extended_at: now,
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

    pub(super) fn has_work(&self) -> bool {
        !self.calls.is_empty() || self.wake_ms.is_some() || self.has_mail
    }

    /// Takes the next work. Reminders and posts are left out unless `starts_background_work` allows them.
    pub(super) fn pop(&mut self, now: Instant, starts_background_work: impl Fn() -> bool) -> Option<Work> {
        self.drop_expired(now);
        self.current = None;
        if now.saturating_duration_since(self.extended_at) >= PROGRESS_INTERVAL {
            let waiting = self.extend_tells(now);
            if !waiting.is_empty() {
                return Some(Work::Progress(waiting));
            }
        }
        if (self.wake_ms.is_some() || self.has_mail) && !starts_background_work() {
            (self.wake_ms, self.has_mail) = (None, false);
        }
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
        let mut call = self.calls.pop_front()?;
        call.has_successor = !self.calls.is_empty();
        self.bytes -= call.payload.len();
        self.current = Some(call.id);
        Some(Work::Call(call))
    }

    /// Lets the timeouts of the queued tells start again, since the entity makes progress.
    pub(super) fn extend_tells(&mut self, now: Instant) -> Vec<WaitingTells> {
        self.extended_at = now;
        let mut senders: Vec<WaitingTells> = Vec::new();
        // The last call of a sender has its current connection.
        for IncomingCall { call, .. } in self.calls.iter_mut().rev().filter(|call| call.deadline > now) {
            let Delivery::Tell { timeout_ms } = call.envelope.delivery else { continue };
            call.deadline = now + Duration::from_millis(timeout_ms.into()).min(DEADLINE_MAX);
            match senders.iter_mut().find(|waiting| waiting.first.sender == call.id.sender) {
                Some(waiting) => {
                    waiting.first = waiting.first.min(call.id);
                    waiting.latest_deadline = waiting.latest_deadline.max(call.deadline);
                }
                None => senders.push(WaitingTells {
                    first: call.id,
                    latest_deadline: call.deadline,
                    reply_to: call.reply_to.clone(),
                }),
            }
        }
        senders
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

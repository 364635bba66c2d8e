//! Decides when a failed post is tried again, and which posts wait for it. It does no I/O.
//!
//! The post stays in its inbox meanwhile. The coordinator wakes each entity with posts twice a second, so a retry needs
//! no timer, and survives passivation and failovers.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use crate::ids::MessageId;
use crate::mail::Origin;

const DELAY_MIN_MS: u64 = 250;
const DELAY_MAX_MS: u64 = 60_000;
/// The largest number of an entity's posts that are being retried. All its other posts then wait.
const RETRIES_MAX: usize = 4_096;

/// The failed posts of one entity. They are committed with its state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retries(Vec<Retry>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Retry {
    post: MessageId,
    /// The start of the time for its retries.
    pub(crate) since_ms: u64,
    due_ms: u64,
}

impl Retries {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn find(&self, post: MessageId) -> Option<Retry> {
        self.0.iter().find(|retry| retry.post == post).copied()
    }

    /// Schedules the next attempt of a post that is retried for `timeout_ms` from `since_ms`. False if that is over.
    pub(crate) fn schedule(&mut self, post: MessageId, since_ms: u64, timeout_ms: u64, now_ms: u64) -> bool {
        self.remove(post);
        let since_ms = since_ms.min(now_ms);
        let elapsed_ms = now_ms - since_ms;
        if elapsed_ms >= timeout_ms {
            return false;
        }
        // The delays grow by half each time, and the last attempt is at the end of the time.
        let delay_ms = (elapsed_ms / 2).clamp(DELAY_MIN_MS, DELAY_MAX_MS).min(timeout_ms - elapsed_ms);
        self.0.push(Retry { post, since_ms, due_ms: now_ms.saturating_add(delay_ms) });
        true
    }

    pub(crate) fn remove(&mut self, post: MessageId) {
        self.0.retain(|retry| retry.post != post);
    }
}

/// The senders whose posts wait, during one pass through an inbox.
#[derive(Default)]
pub(crate) struct HeldSenders {
    senders: HashSet<u64>,
    /// True once a post waits whose sender is not known.
    holds_all: bool,
    /// The earliest retry for which a post waits.
    first_due_ms: Option<u64>,
}

impl HeldSenders {
    /// Returns whether the next post of the inbox may be handled now. If not, its sender's later posts wait too.
    pub(crate) fn admit(&mut self, post: MessageId, origin: Option<Origin>, retries: &Retries, now_ms: u64) -> bool {
        let is_held = match origin {
            Some(origin) => self.senders.contains(&origin.sender),
            None => !self.senders.is_empty(),
        };
        if is_held || self.holds_all {
            self.holds_all |= origin.is_none();
            return false;
        }
        match retries.find(post) {
            Some(retry) if !is_due(retry.due_ms, now_ms) => self.hold(origin, retry),
            None if retries.0.len() >= RETRIES_MAX && !self.senders.is_empty() => self.holds_all = true,
            _ => return true,
        }
        false
    }

    /// Lets the later posts of a sender wait for a retry.
    pub(crate) fn hold(&mut self, origin: Option<Origin>, retry: Retry) {
        self.senders.extend(origin.map(|origin| origin.sender));
        self.holds_all |= origin.is_none();
        self.first_due_ms = Some(self.first_due_ms.unwrap_or(u64::MAX).min(retry.due_ms));
    }

    pub(crate) fn has_due_retry(&self, now_ms: u64) -> bool {
        self.first_due_ms.is_some_and(|due_ms| is_due(due_ms, now_ms))
    }
}

/// A retry that is much further away than any delay was scheduled before the clock was set back.
fn is_due(due_ms: u64, now_ms: u64) -> bool {
    due_ms <= now_ms || due_ms - now_ms > 2 * DELAY_MAX_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Which posts of these senders are handled while the first one waits for its retry.
    fn admitted(senders: &[Option<u64>]) -> Vec<bool> {
        let id = |sequence| MessageId { sender: 1, sequence };
        let mut retries = Retries::default();
        assert!(retries.schedule(id(0), 0, 1_000, 0));
        let mut held = HeldSenders::default();
        let origins = senders.iter().map(|sender| sender.map(|sender| Origin { sender, stored_ms: 0 }));
        (0..).zip(origins).map(|(number, origin)| held.admit(id(number), origin, &retries, 0)).collect()
    }

    #[test]
    fn a_post_without_a_stored_sender_neither_overtakes_nor_is_overtaken() {
        assert_eq!(admitted(&[Some(1), Some(2), Some(1), None, Some(2)]), [false, true, false, false, false]);
        assert_eq!(admitted(&[None, Some(2)]), [false, false]);
    }
}

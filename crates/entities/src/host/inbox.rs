//! An entity's position in its inbox. It does no I/O.
//!
//! The entity reads the inbox page by page, and skips the posts that wait for a [retry](crate::retries). When a retry is
//! due, it starts another pass from the beginning.

use std::collections::VecDeque;

use crate::ids::{Epoch, MessageId};
use crate::mail::{Origin, Post};
use crate::retries::{HeldSenders, Retries};
use crate::wire::InboxPage;

/// The number of an activation's first posts whose attempts are [marked](crate::suspicions). Each crash leaves fewer
/// posts before the one that has caused it, so that becomes one of them.
const MARKED_POSTS: usize = 64;
/// The largest number of senders whose last dead letter is remembered.
const FAILED_SENDERS_MAX: usize = 4_096;

/// What an entity in memory knows of its inbox.
#[derive(Default)]
pub(super) struct Inbox {
    /// The last post that this pass has handled or skipped. A handled one keeps its row until that is committed.
    pub(super) cursor: MessageId,
    /// The last post that any earlier pass has reached.
    furthest: MessageId,
    /// The posts after the cursor that have been read.
    page: VecDeque<(MessageId, Post)>,
    has_more_pages: bool,
    pub(super) held: HeldSenders,
    /// The number of posts that this activation has tried for the first time.
    first_attempts: usize,
    failed_senders: VecDeque<FailedSender>,
    /// True if the next post has been reported as undeliverable.
    pub(super) is_blocked: bool,
}

/// A sender whose posts have waited for retries that ended in a dead letter.
struct FailedSender {
    sender: Option<u64>,
    since_ms: u64,
    until_ms: u64,
}

impl Inbox {
    pub(super) fn needs_page(&self) -> bool {
        self.page.is_empty()
    }

    pub(super) fn has_more(&self) -> bool {
        !self.page.is_empty() || self.has_more_pages
    }

    /// Starts another pass if a retry is due, and returns whether it has. Each pass first gets further than those before
    /// it, so that retries and new posts both make progress.
    pub(super) fn rewind_if_due(&mut self, now_ms: u64) -> bool {
        let must_rewind = self.held.has_due_retry(now_ms) && (!self.has_more_pages || self.cursor > self.furthest);
        if must_rewind {
            self.furthest = self.furthest.max(std::mem::take(&mut self.cursor));
            self.held = HeldSenders::default();
        }
        must_rewind
    }

    pub(super) fn set_page(&mut self, page: InboxPage) {
        self.page = page.posts.into();
        self.has_more_pages = page.has_more;
    }

    /// Takes the page's next post that need not wait. The caller moves the cursor once it is done with it.
    pub(super) fn next_post(&mut self, retries: &Retries, now_ms: u64) -> Option<(MessageId, Post)> {
        while let Some((id, post)) = self.page.pop_front() {
            if self.page.is_empty() {
                // An idle entity keeps no buffer.
                self.page.shrink_to_fit();
            }
            if self.held.admit(id, post.origin, retries, now_ms) {
                return Some((id, post));
            }
            self.cursor = id;
        }
        None
    }

    /// Counts an attempt in this epoch, and returns whether a former owner may have died in one.
    pub(super) fn begin_attempt(&mut self, post: &Post, has_failed: bool, epoch: Epoch) -> bool {
        if self.is_blocked {
            return false;
        }
        self.first_attempts += usize::from(!has_failed);
        post.stored_in < epoch && (has_failed || self.first_attempts <= MARKED_POSTS)
    }

    /// Notes that the retries of a post have ended without success.
    pub(super) fn note_dead_letter(&mut self, origin: Option<Origin>, since_ms: u64, now_ms: u64) {
        let sender = origin.map(|origin| origin.sender);
        self.failed_senders.retain(|failed| failed.sender != sender);
        self.failed_senders.truncate(FAILED_SENDERS_MAX - 1);
        self.failed_senders.push_front(FailedSender { sender, since_ms, until_ms: now_ms });
    }

    /// The time since which a post has waited behind one that became a dead letter. It counts as time of its own
    /// retries, or else a program that panics to refuse posts would get through only one of them a minute.
    pub(super) fn waiting_since_ms(&self, origin: Option<Origin>) -> Option<u64> {
        let sender = origin.map(|origin| origin.sender);
        let failed = self.failed_senders.iter().find(|failed| failed.sender == sender)?;
        let stored_ms = origin.map_or(0, |origin| origin.stored_ms);
        (stored_ms < failed.until_ms).then_some(stored_ms.max(failed.since_ms))
    }
}

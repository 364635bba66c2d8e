//! Lets a running entity handle its posts, one in each turn.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::activation::{Activation, Runner};
use super::committer::Waiter;
use super::ending::{Ending, LOST_HANDLER};
use super::inbox::Inbox;
use super::run::Cause;
use crate::envelope::Envelope;
use crate::error::EntityError;
use crate::ids::MessageId;
use crate::mail::{Content, MailChange, Post};
use crate::record::Reminder;
use crate::wire::InboxPage;

impl Runner {
    /// Handles the next post. `None` if the shard has moved meanwhile.
    pub(super) async fn handle_mail(&self, activation: &mut Activation) -> Option<()> {
        let (host, mut inbox) = (&self.node.host, activation.inbox.take().unwrap_or_default());
        if inbox.needs_page() {
            if inbox.rewind_if_due(self.node.now_ms()) {
                // The rows of handled posts must be gone before they are read again.
                self.wait_for_commit(activation).await?;
            }
            // This read covers all posts of which the entity has been told.
            self.with_mailbox(|mailbox| mailbox.has_mail = false)?;
            inbox.set_page(host.committer.read_inbox(&self.ownership, &self.key, inbox.cursor).await?);
        }
        let next = inbox.next_post(&activation.record.lock().record.retries, self.node.now_ms());
        if let Some((id, post)) = next
            && !host.with_shard(&self.ownership, |shard| shard.is_draining)?
        {
            self.handle_post(activation, &mut inbox, id, post).await;
        }
        let has_more = inbox.has_more();
        activation.inbox = Some(inbox);
        self.with_mailbox(|mailbox| mailbox.has_mail |= has_more)
    }

    async fn handle_post(&self, activation: &mut Activation, inbox: &mut Inbox, id: MessageId, post: Post) {
        let retry = activation.record.lock().record.retries.find(id);
        let may_be_retry = inbox.begin_attempt(&post, retry.is_some(), self.ownership.fence.epoch);
        let Content::Message { name, payload } = post.content else {
            inbox.cursor = id;
            return self.restore_reminder(activation, id, post.content).await;
        };
        let failing_since_ms = retry.map(|retry| retry.since_ms).or_else(|| inbox.waiting_since_ms(post.origin));
        let handler = self.definition.handler(&name).map(|handler| handler.run);
        let (message, envelope) = Envelope::open(&payload);
        let (payload, stored_ms) = (payload.slice_ref(message), post.origin.map(|origin| origin.stored_ms));
        let run = self.new_run(activation, Cause::Post { id, name, payload, envelope, stored_ms, failing_since_ms });
        let ending = if activation.record.lock().record.committed_posts.contains(&id) {
            // Only its outcome is left to report.
            run.has_committed.store(true, Ordering::Relaxed);
            run.finish(Err(EntityError::Invalid(LOST_HANDLER.to_owned())), true).await
        } else if let Some(ending) = run.check_key(true).await {
            ending
        } else {
            self.execute(activation, &run, handler, may_be_retry).await
        };
        match ending {
            Ending::Handled | Ending::HandedOver => {}
            Ending::Retried(retry) => inbox.held.hold(post.origin, retry),
            Ending::Failed => {
                if let Some(retry) = retry {
                    inbox.note_dead_letter(post.origin, retry.since_ms, self.node.now_ms());
                }
            }
            Ending::Blocked(error) => {
                if !std::mem::replace(&mut inbox.is_blocked, true) {
                    let entity = self.node.entity_id(self.ownership.type_index(), Arc::clone(&self.key));
                    tracing::warn!(%entity, %error, "posts wait until their entity can be loaded");
                }
                return inbox.set_page(InboxPage::default());
            }
        }
        inbox.cursor = id;
        inbox.is_blocked = false;
    }

    /// Sets a reminder that an operator has retried. One that the entity has set since then takes precedence.
    async fn restore_reminder(&self, activation: &mut Activation, id: MessageId, content: Content) {
        {
            let mut pending = activation.record.lock();
            if let Content::Reminder { name, period_ms } = content
                && pending.record.reminders.iter().all(|reminder| reminder.name != name)
            {
                pending.record.reminders.push(Reminder::new(name, self.node.now_ms(), period_ms));
            }
            pending.add_mail(MailChange::Consume(id), self.definition.name, &self.key);
        }
        self.node.host.committer.commit(&self.ownership, &self.key, &activation.record, Waiter::Nobody).await;
    }
}

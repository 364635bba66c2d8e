//! Extends the deadlines of tells, and fails the calls whose deadlines have passed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Call, Completion, RouterShard};
use crate::error::EntityError;
use crate::ids::shard_of;
use crate::node::EntityNode;
use crate::wire::RequestId;

/// The longest move of a shard that tells outlast. Nothing extends their receipts meanwhile.
const MOVE_TIME_MAX: Duration = Duration::from_secs(300);

impl Call {
    /// Lets the timeout of a tell start again.
    pub(super) fn extend_if_tell(&mut self, now: Instant) {
        if matches!(self.completion, Completion::Tell { .. }) {
            self.deadline = now + self.content.timeout;
        }
    }
}

/// Extends the tells from `first` on, since their entity makes progress. The host no longer has the earlier ones queued.
pub(crate) fn extend_tells(node: &EntityNode, first: RequestId<'_>) {
    let Some(type_index) = node.find_type(first.type_name) else { return };
    let (mut shard, now) = (node.router.shard(type_index, shard_of(first.key)).lock(), Instant::now());
    let Some(queue) = shard.queues.get_mut(first.key) else { return };
    let queued = queue.calls.iter_mut().filter(|call| call.sequence >= first.sequence && call.epoch == first.epoch);
    queued.for_each(|call| call.extend_if_tell(now));
}

/// Fails the calls whose deadline has passed, and all unsent ones if the leader refuses this node.
pub(super) fn expire_calls(node: &EntityNode, shard: &mut RouterShard, now: Instant, refusal: Option<&str>) {
    let is_over = |call: &Call| call.deadline <= now || (call.attempts == 0 && refusal.is_some());
    let RouterShard { route, link, queues, draining_since } = shard;
    let is_moving = draining_since.is_some_and(|since| now - since < MOVE_TIME_MAX) && node.session.has_lease();
    if is_moving {
        queues.values_mut().flat_map(|queue| &mut queue.calls).for_each(|call| call.extend_if_tell(now));
    }
    let describe_entity = |call: &Call, has_answered: bool| {
        let entity = node.entity_id(call.content.type_index, Arc::clone(&call.content.key));
        if is_moving {
            return format!("{entity} is moving to another node, and waits for the running handlers of its shard");
        }
        let Some((owner, _)) = *route else {
            return format!(
                "no node hosts {entity}: start this program in a role other than `scheduler`; while the type's VERSION \
                 changes, the command `entities` shows for which node it waits"
            );
        };
        let state = match &*link {
            Some(link) if !link.is_connected() => "which cannot be reached",
            _ if has_answered => "and is overloaded: it has answered other calls meanwhile",
            _ => {
                "and has answered no call of this node meanwhile: a handler is slow, is stuck or waits for this caller, \
                 or other nodes keep the entity busy"
            }
        };
        format!("{entity} is on node {owner}, {state}")
    };
    queues.retain(|_, queue| {
        if queue.calls.iter().any(is_over) {
            let (expired, pending) = std::mem::take(&mut queue.calls).into_iter().partition(is_over);
            queue.calls = pending;
            for call in expired {
                let has_answered = queue.answered_at.is_some_and(|time| time + call.content.timeout > call.deadline);
                let cause = node.session.problem().unwrap_or_else(|| describe_entity(&call, has_answered));
                let error = match refusal {
                    _ if call.attempts > 0 => EntityError::Deadline { timeout: call.content.timeout, cause },
                    Some(reason) => EntityError::Unsupported(reason.to_owned()),
                    None => EntityError::Unavailable(cause),
                };
                call.expire(node, error, now);
            }
        }
        !queue.is_unused()
    });
}

//! Removes idle entities from memory. It writes nothing, and the next message loads the entity again.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Shard, Slot, SlotState, drop_on_handler_thread};
use crate::node::EntityNode;

const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// Passivates the entities that have been idle for too long, and the least recently used ones above the limits.
pub(crate) async fn run(node: Arc<EntityNode>) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        let now = Instant::now();
        node.host.runs.log_stuck(now);
        let mut removed = Vec::new();
        for shard in &node.host.shards {
            if let Some(shard) = &mut *shard.lock() {
                let idle_timeout = node.types[shard.ownership.type_index()].idle_timeout;
                while oldest_use(shard, now).is_some_and(|last_used| now - last_used >= idle_timeout) {
                    removed.extend(remove_oldest(shard, now));
                }
            }
            tokio::task::coop::consume_budget().await;
        }
        enforce_limits(&node, now, &mut removed).await;
        if !removed.is_empty() {
            drop_on_handler_thread(&node, removed);
        }
    }
}

async fn enforce_limits(node: &EntityNode, now: Instant, removed: &mut Vec<Slot>) {
    let (mut stats, (active_max, bytes_max)) = (node.host.stats(), *node.host.limits.lock());
    if stats.active <= active_max && stats.bytes <= bytes_max {
        return;
    }
    let candidate = |index: usize| Some(Reverse((oldest_use(node.host.shards[index].lock().as_ref()?, now)?, index)));
    let mut candidates: BinaryHeap<_> = (0..node.host.shards.len()).filter_map(candidate).collect();
    while stats.active > active_max || stats.bytes > bytes_max {
        let Some(Reverse((_, index))) = candidates.pop() else { return };
        if let Some(slot) = node.host.shards[index].lock().as_mut().and_then(|shard| remove_oldest(shard, now)) {
            (stats.active, stats.bytes) = (stats.active.saturating_sub(1), stats.bytes.saturating_sub(slot.bytes));
            removed.push(slot);
        }
        candidates.extend(candidate(index));
        tokio::task::coop::consume_budget().await;
    }
}

/// The last use of the least recently used entity, if that was before this sweep.
fn oldest_use(shard: &Shard, now: Instant) -> Option<Instant> {
    shard.entities.peek_lru().map(|(_, slot)| slot.last_used).filter(|last_used| *last_used < now)
}

/// Removes the least recently used entity. One that is busy counts as used now.
fn remove_oldest(shard: &mut Shard, now: Instant) -> Option<Slot> {
    let (key, mut slot) = shard.entities.pop_lru()?;
    match &mut slot.state {
        SlotState::Idle(Some(activation)) if activation.is_committed() => {
            shard.bytes -= slot.bytes;
            return Some(slot);
        }
        SlotState::Idle(_) => {}
        SlotState::Running(mailbox) => drop(mailbox.extract(|call| call.deadline <= now)),
    }
    slot.last_used = now;
    shard.entities.put(key, slot);
    None
}

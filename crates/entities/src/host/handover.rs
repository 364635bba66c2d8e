//! Moves a shard between two versions of its type, while a rollout has hosts of both.
//!
//! The earlier version hosts the type, so that it can be rolled back. It lends a shard to the later version for a message
//! that it does not know, or for a state that it cannot read. The borrower serves only those entities, and hands the
//! shard back for any other. So no entity is migrated because of its neighbours.
//!
//! A move would cancel long handlers again and again. So a shard that has one stays with the later version.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep_until;

use super::{Ownership, Shard, drain};
use crate::gate;
use crate::node::EntityNode;
use crate::wire::{Handover, Loan, ToCoordinator};

/// The least time for which a node keeps a shard, which bounds the rate of its moves.
const TENURE_MIN: Duration = Duration::from_millis(200);
/// The largest number of entities for which a shard is handed over at a time.
pub(crate) const KEYS_MAX: usize = 256;

/// The version whose host must serve an entity, if that is not this node.
pub(super) fn version_for_state(
    node: &EntityNode,
    ownership: &Ownership,
    key: &str,
    state_version: u32,
) -> Option<u32> {
    let definition = node.types[ownership.type_index()];
    if state_version == definition.version() {
        return None;
    }
    let lowest = node.session.roster().lowest_version_from(definition.name, state_version)?;
    let is_served_here = match &ownership.loan {
        _ if lowest >= definition.version() => lowest == definition.version(),
        Some(Loan::Keys(keys)) => keys.iter().any(|lent| lent == key),
        Some(Loan::Shard) | None => true,
    };
    (!is_served_here).then_some(lowest)
}

/// Asks for a host of another version for an entity. The shard's other entities continue until [`start`].
pub(super) fn request(node: &EntityNode, ownership: &Arc<Ownership>, key: &str, version: u32) {
    node.host.with_shard(ownership, |shard| {
        let first = || Handover { fence: ownership.fence, version, keys: Vec::new(), has_long_handlers: false };
        let handover = shard.handover.get_or_insert_with(first);
        if handover.version == version && handover.keys.len() < KEYS_MAX {
            handover.keys.push(key.to_owned());
        }
    });
}

/// Starts the requested handover. Returns once the shard takes no more work.
pub(super) async fn start(node: &Arc<EntityNode>, ownership: &Arc<Ownership>) {
    sleep_until(ownership.since + TENURE_MIN).await;
    if node.host.with_shard(ownership, Shard::start_draining) == Some(true) {
        // Routers extend their tells only if they know of the move.
        if node.session.protocol() >= Some(gate::PROTOCOL) {
            node.session.send(&ToCoordinator::Draining(ownership.fence));
        }
        node.spawn(hand_over(Arc::clone(node), Arc::clone(ownership)));
    }
}

async fn hand_over(node: Arc<EntityNode>, ownership: Arc<Ownership>) {
    drain::wait_for_handlers(&node, &ownership).await;
    let Some(mut handover) = node.host.with_shard(&ownership, |shard| shard.handover.take()).flatten() else { return };
    handover.has_long_handlers = !node.host.runs.of_shard(&ownership).is_empty();
    drain::finish(&node, &ownership, ToCoordinator::Handover(handover)).await;
}

//! Wakes the entities whose reminders are due. An entity leaves the index of due times only by committing, so it is
//! woken again until it has handled them.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::Coordinator;
use crate::record::{DUE_PREFIX, due_bound, parse_due_key};
use crate::wire::FromCoordinator;

const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which the scan starts again, to find entities that were woken in vain.
const RESCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The size of the keys of one scan, which limits the rate of reminders.
const SCAN_BYTES: usize = 128 * 1024;

/// Never returns.
pub(super) async fn run(coordinator: &Coordinator) {
    let (mut cursor, mut rescan_at) = (Bytes::from_static(DUE_PREFIX), Instant::now());
    loop {
        sleep(SCAN_INTERVAL).await;
        if !coordinator.quorum.ledger().has_table() {
            continue;
        }
        let now_ms = coordinator.node.environment.now_ms();
        let (rows, limit) = match coordinator.quorum.scan_table(cursor.clone(), due_bound(now_ms + 1), SCAN_BYTES).await
        {
            Ok(scanned) => scanned,
            Err(error) => {
                tracing::error!(%error, "reminders are delayed");
                sleep(RESCAN_INTERVAL).await;
                continue;
            }
        };
        let state = coordinator.state.lock();
        for entity in rows.iter().filter_map(|(key, _)| parse_due_key(key)) {
            if let Some(peer) = state.owner_of(&entity) {
                peer.outbox.push(&FromCoordinator::Wake { entity, now_ms });
            }
        }
        if limit.is_none() && Instant::now() >= rescan_at {
            (cursor, rescan_at) = (Bytes::from_static(DUE_PREFIX), Instant::now() + RESCAN_INTERVAL);
        } else if let Some(last) = limit.or_else(|| rows.last().map(|(key, _)| key.clone())) {
            cursor = last;
        }
    }
}

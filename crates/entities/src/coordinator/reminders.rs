//! Wakes the entities whose reminders are due. An entity leaves the index of due times only by committing, so it is
//! woken again until it has handled them.

use std::time::Duration;

use bytes::Bytes;
use starling_quorum::TableError;
use tokio::time::{Instant, sleep};

use super::Coordinator;
use crate::ids::EntityId;
use crate::record::{DUE_PREFIX, Record, due_bound, parse_due_key, record_key};
use crate::wire::FromCoordinator;

const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which the scan starts again, to find entities that were woken in vain.
const RESCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The size of the keys of one scan, which limits the rate of reminders.
const SCAN_BYTES: usize = 128 * 1024;
/// The sizes of the keys and of the records that a search for distant reminders reads in each interval.
const SEARCH_KEY_BYTES: usize = 32 * 1024;
const SEARCH_RECORD_BYTES: usize = 1024 * 1024;
/// The longest pause before that search is repeated, while it finds reminders that no host corrects.
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(600);

/// Never returns.
pub(super) async fn run(coordinator: &Coordinator) {
    let (mut cursor, mut rescan_at) = (Bytes::from_static(DUE_PREFIX), Instant::now());
    loop {
        sleep(SCAN_INTERVAL).await;
        if !coordinator.quorum.ledger().has_table() {
            continue;
        }
        let Some(now_ms) = coordinator.state.lock().now_ms() else { continue };
        let end = due_bound(now_ms.saturating_add(1));
        if cursor >= end {
            // The time was set back.
            cursor = Bytes::from_static(DUE_PREFIX);
        }
        let (due_keys, limit) = match coordinator.quorum.scan_table_keys(cursor.clone(), end, SCAN_BYTES).await {
            Ok(scanned) => scanned,
            Err(error) => {
                tracing::error!(%error, "reminders are delayed");
                sleep(RESCAN_INTERVAL).await;
                continue;
            }
        };
        let state = coordinator.state.lock();
        for entity in due_keys.iter().filter_map(|key| parse_due_key(key)) {
            state.wake_for_reminders(entity, now_ms);
        }
        if limit.is_none() && Instant::now() >= rescan_at {
            (cursor, rescan_at) = (Bytes::from_static(DUE_PREFIX), Instant::now() + RESCAN_INTERVAL);
        } else if let Some(last) = limit.or_else(|| due_keys.last().cloned()) {
            cursor = last;
        }
    }
}

/// Has the periodic reminders corrected that are more than a period away. There can be such reminders from earlier
/// leaders, and whenever the time was set back. Never returns.
pub(super) async fn correct_distant(coordinator: &Coordinator) {
    coordinator.is_serving.cancelled().await;
    loop {
        let setbacks = coordinator.state.lock().timekeeper.setbacks;
        let next_setback = async {
            while coordinator.state.lock().timekeeper.setbacks == setbacks {
                sleep(SCAN_INTERVAL).await;
            }
        };
        let search = async {
            let mut pause = RESCAN_INTERVAL / 2;
            // The second search finds the writes that were still on their way during the first.
            let mut clean_searches = 0;
            while clean_searches < 2 && coordinator.quorum.ledger().has_table() {
                sleep(pause).await;
                clean_searches += usize::from(matches!(wake_distant(coordinator).await, Ok(0)));
                pause = SEARCH_PAUSE_MAX.min(4 * pause);
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = next_setback => {}
            () = search => {}
        }
    }
}

/// Wakes the entities with a reminder that is too distant, and returns their number. Only their records have the periods.
async fn wake_distant(coordinator: &Coordinator) -> Result<usize, TableError> {
    let quorum = &coordinator.quorum;
    let mut after = coordinator.state.lock().now_ms().map(due_bound);
    let mut count = 0;
    while let Some(start) = after {
        let (due_keys, limit) = quorum.scan_table_keys(start, due_bound(u64::MAX), SEARCH_KEY_BYTES).await?;
        let mut entities: Vec<EntityId> = due_keys.iter().filter_map(|key| parse_due_key(key)).collect();
        while !entities.is_empty() {
            let keys = entities.iter().map(|entity| record_key(&entity.type_name, &entity.key)).collect();
            let records = match quorum.read_table(keys, SEARCH_RECORD_BYTES).await {
                // The error concerns only the first entity.
                Err(TableError::Damaged(_)) => vec![None],
                records => records?,
            };
            let now_ms = coordinator.state.lock().now_ms().unwrap_or(u64::MAX);
            for (entity, row) in entities.drain(..records.len()).zip(records) {
                let record = row.and_then(|row| Record::decode(&row).ok()).unwrap_or_default();
                if record.reminders.iter().any(|reminder| reminder.is_too_distant(now_ms)) {
                    coordinator.state.lock().wake_for_reminders(entity, now_ms);
                    count += 1;
                }
            }
            sleep(SCAN_INTERVAL).await;
        }
        after = limit;
    }
    Ok(count)
}

impl super::State {
    pub(super) fn wake_for_reminders(&self, entity: EntityId, now_ms: u64) {
        if let Some(peer) = self.owner_of(&entity) {
            peer.outbox.push(&FromCoordinator::Wake { entity, now_ms });
        }
    }
}

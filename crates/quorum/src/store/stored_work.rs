//! Tells whether the files of a node that does not run hold anything of its users, without locking or changing them.

use std::path::Path;

use openraft::EntryPayload;
use starling_core::protocol::{LedgerEntry, LedgerState};

use super::stored_voters::copy_of;
use super::{LOG, SNAPSHOT, files, has_data};
use crate::error::QuorumError;

/// Returns whether the ledger in this directory has entities, spawned actors, jobs or data sets. Entries that may not be
/// committed count too, and so does any table that is older than the snapshot. The call blocks.
///
/// # Errors
/// The files cannot be read, or are damaged.
pub fn has_stored_work(directory: &Path) -> Result<bool, QuorumError> {
    let (mut ledger, snapshot_end) = match files::read_snapshot(&mut copy_of(directory, SNAPSHOT)?)? {
        Some((meta, bytes)) => {
            let place = directory.join(SNAPSHOT).display().to_string();
            let ledger = postcard::from_bytes(&bytes);
            (ledger.map_err(|error| QuorumError::Damaged { place, what: error.to_string() })?, meta.last_log_id)
        }
        None => (LedgerState::default(), None),
    };
    let mut has_entities = ledger.has_table();
    for (entry, _) in files::inspect_log(&mut copy_of(directory, LOG)?)?.entries.into_values() {
        if Some(entry.log_id) <= snapshot_end {
            continue;
        }
        if matches!(entry.payload, EntryPayload::Normal(LedgerEntry::Table(_))) {
            has_entities |= has_data(&entry);
        } else if let EntryPayload::Normal(change) = entry.payload {
            ledger.apply(change);
        }
    }
    let has_actors = ledger.actor_specs().next().is_some();
    let has_jobs_or_data_sets = !ledger.restored().is_empty();
    Ok(has_entities || has_actors || has_jobs_or_data_sets)
}

//! The cache in which a node keeps the snapshots of spawned actors.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::protocol::wire::Version;

/// The largest size of an encoded snapshot, in bytes.
pub const SNAPSHOT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The largest total size of the snapshots that a node has in memory, in bytes. The oldest are evicted first.
pub const SNAPSHOTS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The state of a spawned actor at some moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The actor's spec and incarnation, and the number of the snapshot.
    pub version: Version,
    /// The encoded state.
    pub state: Bytes,
}

/// The latest snapshot of each actor that this node stores.
#[derive(Default)]
pub(crate) struct Snapshots {
    inner: Mutex<StoredSnapshots>,
}

#[derive(Default)]
struct StoredSnapshots {
    /// By name and spec id, since an actor that was given up may share its name with a later one.
    by_actor: BTreeMap<(String, u64), (u64, Snapshot)>,
    /// The number of the snapshot that was stored last. It orders snapshots by age.
    number: u64,
    bytes: usize,
}

impl StoredSnapshots {
    fn remove(&mut self, actor: &(String, u64)) {
        if let Some((_, snapshot)) = self.by_actor.remove(actor) {
            self.bytes -= snapshot.state.len();
        }
    }
}

impl Snapshots {
    /// Stores a snapshot, unless a later one is there. `false` means that it is too large.
    pub(crate) fn put(&self, name: &str, version: Version, state: Bytes) -> bool {
        if state.len() > SNAPSHOT_BYTES_MAX {
            return false;
        }
        let mut stored = self.inner.lock();
        let actor = (name.to_owned(), version.spec);
        if stored.by_actor.get(&actor).is_some_and(|(_, existing)| existing.version >= version) {
            return true;
        }
        stored.remove(&actor);
        while stored.bytes + state.len() > SNAPSHOTS_BYTES_MAX {
            let oldest = stored.by_actor.iter().min_by_key(|(_, (number, _))| *number).map(|(actor, _)| actor.clone());
            let Some(oldest) = oldest else { break };
            tracing::debug!(actor = oldest.0, "evicting a snapshot of a spawned actor from memory");
            stored.remove(&oldest);
        }
        stored.number += 1;
        stored.bytes += state.len();
        let number = stored.number;
        stored.by_actor.insert(actor, (number, Snapshot { version, state }));
        true
    }

    pub(crate) fn get(&self, name: &str, spec: Option<u64>) -> Option<Snapshot> {
        let stored = self.inner.lock();
        let specs = (name.to_owned(), spec.unwrap_or(0))..=(name.to_owned(), spec.unwrap_or(u64::MAX));
        let snapshots = stored.by_actor.range(specs).map(|(_, (_, snapshot))| snapshot);
        snapshots.max_by_key(|snapshot| snapshot.version.incarnation).cloned()
    }

    pub(crate) fn remove(&self, name: &str, spec: u64) {
        self.inner.lock().remove(&(name.to_owned(), spec));
    }

    pub(crate) fn remove_by_spec(&self, spec: u64) {
        let mut stored = self.inner.lock();
        if let Some(actor) = stored.by_actor.keys().find(|(_, id)| *id == spec).cloned() {
            stored.remove(&actor);
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_core::directory::Incarnation;

    use super::*;

    fn version(spec: u64, incarnation_number: u64, number: u64) -> Version {
        Version { spec, incarnation: Incarnation { number: incarnation_number, ..Incarnation::default() }, number }
    }

    fn bytes(len: usize) -> Bytes {
        vec![7; len].into()
    }

    #[test]
    fn only_the_latest_snapshot_of_each_actor_is_kept() {
        let snapshots = Snapshots::default();
        assert!(snapshots.put("a", version(1, 1, 2), bytes(3)));
        assert!(snapshots.put("a", version(1, 1, 1), bytes(4)), "older");
        assert_eq!(snapshots.get("a", Some(1)).map(|snapshot| snapshot.state.len()), Some(3));
        assert!(snapshots.put("a", version(1, 2, 0), bytes(5)), "a new incarnation");
        assert_eq!(snapshots.get("a", Some(1)).map(|snapshot| snapshot.state.len()), Some(5));
        assert_eq!(snapshots.get("a", Some(2)), None, "another actor with the same name");
        snapshots.remove("a", 2);
        assert!(snapshots.get("a", Some(1)).is_some());
        snapshots.remove("a", 1);
        assert_eq!(snapshots.get("a", Some(1)), None);
    }

    #[test]
    fn the_oldest_snapshots_are_evicted_first() {
        let snapshots = Snapshots::default();
        assert!(!snapshots.put("large", version(1, 1, 1), bytes(SNAPSHOT_BYTES_MAX + 1)));
        let names: Vec<String> = (0..9).map(|number| format!("actor-{number}")).collect();
        for name in &names {
            assert!(snapshots.put(name, version(1, 1, 1), bytes(SNAPSHOT_BYTES_MAX)));
        }
        let stored = |name: &String| snapshots.get(name, Some(1)).is_some();
        assert_eq!(
            names.iter().map(stored).collect::<Vec<_>>(),
            [false, true, true, true, true, true, true, true, true]
        );
        assert_eq!(snapshots.inner.lock().bytes, SNAPSHOTS_BYTES_MAX);
    }
}

//! The names of a node's inline actors. A service may look one up for each request, on all cores at once. With the table's
//! single lock and ordered map, that would cost several times as much as the message.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::hosting::hosted::HostedActor;

const SHARDS: usize = 32;

#[derive(Default)]
pub(super) struct InlineNames {
    shards: Box<[Shard; SHARDS]>,
}

/// Each lock has cache lines of its own, since readers write to it too.
#[derive(Default)]
#[repr(align(128))]
struct Shard(RwLock<HashMap<Arc<str>, Arc<HostedActor>>>);

impl InlineNames {
    pub(super) fn insert(&self, hosted: &Arc<HostedActor>) {
        let name = &hosted.status.name;
        self.shard(name).0.write().insert(name.clone(), hosted.clone());
    }

    pub(super) fn remove(&self, name: &str) {
        self.shard(name).0.write().remove(name);
    }

    pub(super) fn get(&self, name: &str) -> Option<Arc<HostedActor>> {
        self.shard(name).0.read().get(name).cloned()
    }

    /// A weak hash will do, since names that share a shard share only its lock.
    fn shard(&self, name: &str) -> &Shard {
        let sum: usize = name.bytes().map(usize::from).sum();
        &self.shards[sum % SHARDS]
    }
}

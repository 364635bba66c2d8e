//! One memory limit for the stores of several workers in one process.
//!
//! A *root* store without values has the total of their bytes. Its *members* use its spill thread, queue, directory and
//! segments, so they spill in one order, as one store would.

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use starling_core::ids::TaskId;

use super::{MemoryConfig, Store, StoreStartError};
use crate::value::{Value, shared};

/// A memory limit that several stores share. Each of them may use all of it.
#[derive(Clone)]
pub struct SharedLimit {
    root: Arc<Store>,
}

// Unwind safety is part of the public API of the options that hold this, and the locks of `parking_lot` lack it.
impl std::panic::RefUnwindSafe for SharedLimit {}
impl std::panic::UnwindSafe for SharedLimit {}

/// A store's relation to a [`SharedLimit`].
pub(super) enum Sharing {
    None,
    Root { members: Mutex<Vec<Weak<Store>>> },
    Member { root: Arc<Store> },
}

impl SharedLimit {
    /// As [`Store::start`].
    pub fn start(config: &MemoryConfig) -> Result<SharedLimit, StoreStartError> {
        Ok(SharedLimit { root: Store::start_with(config, Sharing::Root { members: Mutex::default() })? })
    }

    /// An empty store within this limit.
    pub fn new_store(&self) -> Arc<Store> {
        let root = &self.root;
        let sharing = Sharing::Member { root: Arc::clone(root) };
        let store = Arc::new(Store::with(root.spill.clone(), Arc::clone(&root.segments), sharing));
        if let Sharing::Root { members } = &root.sharing {
            let mut members = members.lock();
            members.retain(|member| member.strong_count() > 0);
            members.push(Arc::downgrade(&store));
        }
        store
    }

    /// As [`Store::close`], once no store is in use.
    pub fn close(&self) {
        self.root.close();
    }
}

impl fmt::Debug for SharedLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedLimit").finish_non_exhaustive()
    }
}

impl Store {
    /// The one value of type `T` for all stores within this store's limit. It must not keep a store alive.
    #[doc(hidden)]
    pub fn extension<T: Send + Sync + 'static>(&self, init: impl FnOnce() -> T) -> Arc<T> {
        self.root().extensions.get_or_init(init)
    }

    /// The store that has the totals for this store's limit.
    pub(crate) fn root(&self) -> &Store {
        self.shared_root().map_or(self, Arc::as_ref)
    }

    /// As [`Store::root`], but `None` if that is this store.
    pub(crate) fn shared_root(&self) -> Option<&Arc<Store>> {
        match &self.sharing {
            Sharing::Member { root } => Some(root),
            Sharing::None | Sharing::Root { .. } => None,
        }
    }

    /// The bytes in memory that count toward the limit.
    pub(crate) fn managed_bytes(&self) -> u64 {
        self.root().nbytes().saturating_sub(self.duplicate_bytes())
    }

    /// The bytes that several members count, but that are in memory once.
    pub(super) fn duplicate_bytes(&self) -> u64 {
        if matches!(self.sharing, Sharing::None) { 0 } else { shared::duplicate_bytes() }
    }

    /// Lets a fetched value count only once if its memory is that of another member's.
    pub(super) fn mark_replica(&self, value: &Value) {
        if let (Sharing::Member { .. }, Value::Encoded(encoded)) = (&self.sharing, value) {
            encoded.buffers.iter().for_each(shared::mark_replica);
        }
    }

    /// Counts more bytes in memory, and returns the new [`Store::managed_bytes`].
    pub(super) fn add_bytes(&self, nbytes: u64) -> u64 {
        self.add_member_bytes(nbytes);
        let total = self.root().nbytes.fetch_add(nbytes, Ordering::Relaxed).saturating_add(nbytes);
        total.saturating_sub(self.duplicate_bytes())
    }

    /// Counts bytes that the root has counted already.
    pub(super) fn add_member_bytes(&self, nbytes: u64) {
        if self.shared_root().is_some() {
            self.nbytes.fetch_add(nbytes, Ordering::Relaxed);
        }
    }

    pub(super) fn subtract_bytes(&self, nbytes: u64) {
        self.nbytes.fetch_sub(nbytes, Ordering::Relaxed);
        if let Some(root) = self.shared_root() {
            root.nbytes.fetch_sub(nbytes, Ordering::Relaxed);
        }
    }

    /// The stores of this root.
    pub(super) fn members(&self) -> Vec<Arc<Store>> {
        let Sharing::Root { members } = &self.sharing else { return Vec::new() };
        members.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// This store or the member that has the value with this sequence number.
    pub(super) fn owner_of(self: &Arc<Store>, task: TaskId, serial: u64) -> Option<Arc<Store>> {
        let is_owner = |store: &Arc<Store>| store.values.get(&task).is_some_and(|stored| stored.serial == serial);
        if is_owner(self) { Some(Arc::clone(self)) } else { self.members().into_iter().find(is_owner) }
    }
}

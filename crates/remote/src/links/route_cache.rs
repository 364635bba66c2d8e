//! Remembers which remote actors hold the names that this node has recently used.
//!
//! The cache is only a hint. A holder checks its own lease, and returns a request that comes after its end.
//!
//! Each cached holder is watched, so its end, its drain and the loss of its link show without a lookup. But a node that is
//! cut off from the leader loses its names without knowing it. So an entry is used only shortly after the directory has
//! named the holder, or after the holder's node has [shown its lease](super::peer::RemotePeer::note_lease).

use std::num::NonZeroUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::links::peer::RemoteTarget;

/// The largest number of names. It leaves most of a link's [numbers](super::bindings) to addresses.
const ROUTES_MAX: usize = 16_384;
/// The time for which a holder is trusted. The directory frees a name this long after its lease has expired.
const TRUST_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after which an unused entry is evicted, so that both nodes get its memory back.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const EVICTION_INTERVAL: Duration = Duration::from_secs(5);

/// The routes to recently used names.
pub(crate) struct RouteCache {
    runtime: Handle,
    state: Arc<Mutex<CacheState>>,
}

struct CacheState {
    routes: LruCache<Box<str>, CachedHolder>,
    /// True while the task runs that evicts idle entries.
    is_evicting: bool,
}

struct CachedHolder {
    target: Arc<RemoteTarget>,
    type_name: &'static str,
    /// The start of the lookup that has found the holder.
    found_at: Instant,
    used_at: Instant,
}

impl RouteCache {
    pub(crate) fn new(runtime: Handle) -> RouteCache {
        let routes = LruCache::sparse(const { NonZeroUsize::new(ROUTES_MAX).unwrap() });
        RouteCache { runtime, state: Arc::new(Mutex::new(CacheState { routes, is_evicting: false })) }
    }

    /// The holder of a name, if it has this type and can be used without a lookup.
    pub(crate) fn get(&self, name: &str, type_name: &str, now: Instant) -> Option<Arc<RemoteTarget>> {
        let mut state = self.state.lock();
        let holder = state.routes.get_mut(name)?;
        holder.used_at = now;
        if holder.target.is_gone() || holder.target.window.is_closed() {
            state.routes.pop(name);
            return None;
        }
        let is_recent = |time: Instant| now < time + TRUST_TIMEOUT;
        let is_trusted = is_recent(holder.found_at) || holder.target.peer().lease_shown_at().is_some_and(is_recent);
        (is_trusted && holder.type_name == type_name).then(|| holder.target.clone())
    }

    /// Remembers the outcome of a lookup that began at `found_at`.
    pub(crate) fn insert(&self, name: &str, type_name: &'static str, target: Arc<RemoteTarget>, found_at: Instant) {
        target.watch();
        let mut state = self.state.lock();
        state.routes.put(name.into(), CachedHolder { target, type_name, found_at, used_at: found_at });
        if !std::mem::replace(&mut state.is_evicting, true) {
            self.runtime.spawn(evict_until_empty(Arc::downgrade(&self.state)));
        }
    }

    /// Forgets a name whose holder is in doubt, so that a later sign of its node's lease does not revive the entry.
    pub(crate) fn remove(&self, name: &str) {
        self.state.lock().routes.pop(name);
    }

    pub(crate) fn clear(&self) {
        self.state.lock().routes.clear();
    }
}

impl CacheState {
    /// Returns whether entries remain.
    fn evict_idle(&mut self, now: Instant) -> bool {
        while self.routes.peek_lru().is_some_and(|(_, holder)| now >= holder.used_at + IDLE_TIMEOUT) {
            self.routes.pop_lru();
        }
        self.is_evicting = !self.routes.is_empty();
        self.is_evicting
    }
}

async fn evict_until_empty(state: Weak<Mutex<CacheState>>) {
    loop {
        sleep(EVICTION_INTERVAL).await;
        if !state.upgrade().is_some_and(|state| state.lock().evict_idle(Instant::now())) {
            return;
        }
    }
}

#[cfg(test)]
#[path = "route_cache_tests.rs"]
mod tests;

//! The table of local actors that other nodes can send to, and flow control for local senders.

use std::any::{Any, TypeId, type_name};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use actix::{Actor, Addr, Context};
use parking_lot::{Mutex, MutexGuard};
use starling_core::directory::{HeldName, Incarnation};
use tokio::sync::{Notify, Semaphore, watch};

use crate::error::RegisterError;
use crate::message::DispatchTable;
use crate::receipt::FlowControl;
use crate::wire::{ActorId, ActorInfo, MEMBERS_MAX, NAME_BYTES_MAX, WINDOW};

/// An actor of this node that other nodes can send to.
pub(crate) struct HostedActor {
    pub(crate) id: ActorId,
    pub(crate) type_name: &'static str,
    /// The actor's address, an `Addr<A>`.
    pub(crate) addr: Box<dyn Any + Send + Sync>,
    pub(crate) dispatch: &'static DispatchTable,
    pub(crate) local: Arc<LocalFlow>,
    is_connected: Box<dyn Fn() -> bool + Send + Sync>,
    /// True if the actor is no longer hosted.
    pub(crate) is_gone: watch::Sender<bool>,
    is_removed: AtomicBool,
    /// The name that the actor holds.
    name: Option<String>,
    /// The id of the spec and the incarnation, if the cluster has spawned the actor.
    spawned: Option<(u64, Incarnation)>,
    /// True if the actor receives no messages, because it may have lost its name.
    is_suspended: AtomicBool,
}

/// Flow control for local senders: counts the messages that the actor has not handled yet.
pub(crate) struct LocalFlow {
    /// The permits for further messages. They have a cache line of their own, since both sides write the reference
    /// count of this struct for each message.
    window: CachePadded<Semaphore>,
    /// The numbers of messages sent and settled. Senders write the first and the actor writes the second, so each has a
    /// cache line of its own.
    sent: CachePadded<AtomicU64>,
    settled: CachePadded<AtomicU64>,
    /// The number of callers in `flush`.
    flush_waiters: AtomicU32,
    all_settled: Notify,
    dropped: AtomicU64,
}

/// A value on cache lines of its own, for data that two threads write. It takes two lines, since some CPUs fetch
/// them in pairs.
#[repr(align(128))]
struct CachePadded<T>(T);

/// The number of settled messages after which their permits are returned together. Returning each alone would make
/// threads wait for each other.
const PERMIT_BATCH: u64 = 64;

impl LocalFlow {
    fn new() -> LocalFlow {
        LocalFlow {
            window: CachePadded(Semaphore::new(WINDOW as usize)),
            sent: CachePadded(AtomicU64::new(0)),
            settled: CachePadded(AtomicU64::new(0)),
            flush_waiters: AtomicU32::new(0),
            all_settled: Notify::new(),
            dropped: AtomicU64::new(0),
        }
    }

    /// Acquires a permit of the window, waiting if necessary.
    pub(crate) async fn acquire(&self) {
        // The semaphore is never closed.
        if let Ok(permit) = self.window.0.acquire().await {
            permit.forget();
            self.sent.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Acquires a permit of the window if one is available.
    pub(crate) fn try_acquire(&self) -> bool {
        let Ok(permit) = self.window.0.try_acquire() else { return false };
        permit.forget();
        self.sent.0.fetch_add(1, Ordering::Relaxed);
        true
    }

    fn settle(&self) {
        let settled = self.settled.0.fetch_add(1, Ordering::SeqCst) + 1;
        if settled.is_multiple_of(PERMIT_BATCH) {
            self.window.0.add_permits(PERMIT_BATCH as usize);
        }
        if self.flush_waiters.load(Ordering::SeqCst) > 0 {
            self.all_settled.notify_waiters();
        }
    }

    /// Waits until all messages that were sent before are settled.
    pub(crate) async fn flush(&self) {
        let sent = self.sent.0.load(Ordering::Relaxed);
        self.flush_waiters.fetch_add(1, Ordering::SeqCst);
        let _waiting = FlushWaiter(&self.flush_waiters);
        loop {
            let changed = self.all_settled.notified();
            if self.settled.0.load(Ordering::SeqCst) >= sent {
                return;
            }
            changed.await;
        }
    }

    /// The number of messages that were dropped without being handled since the last call.
    pub(crate) fn take_dropped(&self) -> u64 {
        // This runs for each message and is nearly always 0, so it avoids the write.
        if self.dropped.load(Ordering::Acquire) == 0 { 0 } else { self.dropped.swap(0, Ordering::AcqRel) }
    }
}

/// Counts a caller of `flush` until this value is dropped.
struct FlushWaiter<'a>(&'a AtomicU32);

impl Drop for FlushWaiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl FlowControl for LocalFlow {
    fn handled(&self) {
        self.settle();
    }

    fn dropped(&self) {
        self.dropped.fetch_add(1, Ordering::AcqRel);
        self.settle();
    }
}

impl HostedActor {
    fn new<A: Actor<Context = Context<A>>>(
        addr: Addr<A>,
        name: Option<&str>,
        spawned: Option<(u64, Incarnation)>,
    ) -> Result<HostedActor, RegisterError> {
        let dispatch = DispatchTable::of(TypeId::of::<A>());
        if dispatch.any().is_none() {
            return Err(RegisterError::TakesNothing(type_name::<A>()));
        }
        if !addr.connected() {
            return Err(RegisterError::Stopped);
        }
        let weak = addr.downgrade();
        Ok(HostedActor {
            id: rand::random(),
            type_name: type_name::<A>(),
            addr: Box::new(addr),
            dispatch,
            local: Arc::new(LocalFlow::new()),
            is_connected: Box::new(move || weak.upgrade().is_some_and(|addr| addr.connected())),
            is_gone: watch::Sender::new(false),
            is_removed: AtomicBool::new(false),
            name: name.map(str::to_owned),
            spawned,
            is_suspended: AtomicBool::new(false),
        })
    }

    /// Returns whether the actor gets messages.
    pub(crate) fn is_reachable(&self) -> bool {
        !self.is_removed.load(Ordering::Acquire) && !self.is_suspended.load(Ordering::Acquire)
    }

    pub(crate) fn info(&self) -> ActorInfo {
        ActorInfo { actor: self.id, type_name: self.type_name.to_owned() }
    }
}

/// All hosted actors of this node.
#[derive(Default)]
pub(crate) struct ActorTable {
    added: tokio::sync::Notify,
    inner: Mutex<ActorTableState>,
}

#[derive(Default)]
struct ActorTableState {
    by_id: HashMap<ActorId, Arc<HostedActor>>,
    names: BTreeMap<String, ActorId>,
    /// The members of each group, in the order in which they joined.
    groups: BTreeMap<String, Vec<ActorId>>,
}

impl ActorTable {
    fn lock(&self) -> MutexGuard<'_, ActorTableState> {
        self.inner.lock()
    }

    /// Hosts an actor under a name. The inner `Err` means that another actor of this node holds the name.
    pub(crate) fn register<A: Actor<Context = Context<A>>>(
        &self,
        name: &str,
        addr: Addr<A>,
        spawned: Option<(u64, Incarnation)>,
    ) -> Result<Result<Arc<HostedActor>, NameTaken>, RegisterError> {
        check_name(name)?;
        let hosted = Arc::new(HostedActor::new(addr, Some(name), spawned)?);
        let mut inner = self.lock();
        if inner.names.get(name).is_some_and(|id| inner.by_id.contains_key(id)) {
            return Ok(Err(NameTaken));
        }
        inner.names.insert(name.to_owned(), hosted.id);
        inner.by_id.insert(hosted.id, hosted.clone());
        self.added.notify_one();
        Ok(Ok(hosted))
    }

    /// Hosts an actor as a member of a group.
    pub(crate) fn join<A: Actor<Context = Context<A>>>(
        &self,
        group: &str,
        addr: Addr<A>,
    ) -> Result<Arc<HostedActor>, RegisterError> {
        check_name(group)?;
        let hosted = Arc::new(HostedActor::new(addr, None, None)?);
        let mut inner = self.lock();
        inner.groups.entry(group.to_owned()).or_default().push(hosted.id);
        inner.by_id.insert(hosted.id, hosted.clone());
        self.added.notify_one();
        Ok(hosted)
    }

    pub(crate) fn get(&self, id: ActorId) -> Option<Arc<HostedActor>> {
        self.lock().by_id.get(&id).cloned()
    }

    pub(crate) fn named(&self, name: &str) -> Option<Arc<HostedActor>> {
        self.holder(name).filter(|hosted| hosted.is_reachable())
    }

    /// The actor that holds this name, even if it is suspended.
    pub(crate) fn holder(&self, name: &str) -> Option<Arc<HostedActor>> {
        let inner = self.lock();
        inner.names.get(name).and_then(|id| inner.by_id.get(id)).cloned()
    }

    /// All actors that hold names, including suspended ones.
    pub(crate) fn holders(&self) -> Vec<HeldName> {
        let inner = self.lock();
        let hosted = inner.names.values().filter_map(|id| inner.by_id.get(id));
        let holders = hosted.filter_map(|hosted| {
            let (name, type_name) = (hosted.name.clone()?, hosted.type_name.to_owned());
            Some(HeldName { name, actor: hosted.id, type_name, spawned: hosted.spawned })
        });
        holders.collect()
    }

    /// Suspends all actors that hold names, or resumes them. A suspended actor gets no messages.
    pub(crate) fn suspend(&self, is_suspended: bool) {
        let inner = self.lock();
        for hosted in inner.names.values().filter_map(|id| inner.by_id.get(id)) {
            hosted.is_suspended.store(is_suspended, Ordering::Release);
        }
    }

    pub(crate) fn group(&self, group: &str) -> Vec<Arc<HostedActor>> {
        let inner = self.lock();
        let members = inner.groups.get(group).into_iter().flatten();
        members.filter_map(|id| inner.by_id.get(id)).take(MEMBERS_MAX).cloned().collect()
    }

    /// Stops hosting the actor, and removes it from its name and its groups.
    pub(crate) fn remove(&self, id: ActorId) {
        let mut inner = self.lock();
        let removed = inner.by_id.remove(&id);
        inner.names.retain(|_, holder| *holder != id);
        inner.groups.retain(|_, members| {
            members.retain(|member| *member != id);
            !members.is_empty()
        });
        drop(inner);
        if let Some(hosted) = removed {
            hosted.is_removed.store(true, Ordering::Release);
            hosted.is_gone.send_replace(true);
        }
    }

    /// Removes the actors that have stopped, and returns their names. actix does not report that an actor has stopped.
    pub(crate) fn sweep(&self) -> Vec<(String, ActorId)> {
        let hosted: Vec<Arc<HostedActor>> = self.lock().by_id.values().cloned().collect();
        let mut released = Vec::new();
        for stopped in hosted.iter().filter(|hosted| !(hosted.is_connected)()) {
            tracing::debug!(actor = stopped.type_name, "a hosted actor has ended");
            self.remove(stopped.id);
            if let (Some(name), None) = (&stopped.name, stopped.spawned) {
                released.push((name.clone(), stopped.id));
            }
        }
        released
    }

    /// Waits until at least one actor is hosted.
    pub(crate) async fn wait_until_nonempty(&self) {
        while self.lock().by_id.is_empty() {
            self.added.notified().await;
        }
    }

    /// Stops hosting all actors.
    pub(crate) fn clear(&self) {
        let ids: Vec<ActorId> = self.lock().by_id.keys().copied().collect();
        ids.into_iter().for_each(|id| self.remove(id));
    }
}

/// Another actor of this node holds the name.
pub(crate) struct NameTaken;

fn check_name(name: &str) -> Result<(), RegisterError> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX { Err(RegisterError::BadName(name.len())) } else { Ok(()) }
}

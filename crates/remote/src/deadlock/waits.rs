//! The register of the waits of a node's handlers.

use std::collections::BTreeMap;
use std::pin::pin;

use futures::future::poll_immediate;
use parking_lot::Mutex;
use starling_core::ids::NodeId;
use starling_runtime::unix_time;
use tokio::sync::oneshot;

use crate::deadlock::caller::{Caller, is_in_cycle_with, note_cycle_with};
use crate::deadlock::graph::{Wait, WaitKind};
use crate::protocol::wire::ActorId;

/// The waits of a node's handlers.
pub(crate) struct Waits {
    state: Mutex<WaitsState>,
    /// Starts a search for cycles, which runs until [`Waits::continues_search`] ends it.
    start_search: Box<dyn Fn() + Send + Sync>,
}

#[derive(Default)]
struct WaitsState {
    by_id: BTreeMap<u64, RegisteredWait>,
    next_id: u64,
    is_searching: bool,
}

struct RegisteredWait {
    caller: Caller,
    wait: Wait,
    /// Dropping this breaks the wait.
    unbroken: Option<oneshot::Sender<()>>,
}

/// Keeps a wait registered.
pub(crate) struct WaitGuard<'a> {
    waits: &'a Waits,
    id: u64,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.waits.state.lock().by_id.remove(&self.id);
    }
}

impl Waits {
    pub(crate) fn new(start_search: impl Fn() + Send + Sync + 'static) -> Waits {
        Waits { state: Mutex::default(), start_search: Box::new(start_search) }
    }

    /// Runs a future that waits for the handlers of `target`. `None` if the wait would close a cycle.
    pub(crate) async fn unless_deadlocked<T>(
        &self,
        target: (NodeId, ActorId),
        kind: WaitKind,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let mut future = pin!(future);
        if let Some(output) = poll_immediate(future.as_mut()).await {
            return Some(output);
        }
        // A handler that sends many messages would otherwise wait for a search before each.
        if kind == WaitKind::Window && is_in_cycle_with(target.1) {
            return None;
        }
        let Some(caller) = Caller::current() else { return Some(future.await) };
        let (unbroken, broken) = oneshot::channel();
        let _wait = self.register_wait(caller, target, kind, Some(unbroken));
        tokio::select! {
            biased;
            output = future => Some(output),
            _ = broken => {
                note_cycle_with(target.1);
                None
            }
        }
    }

    /// Registers a wait that cannot be broken, but may be a part of a cycle. `None` outside of actors.
    pub(crate) fn note_wait(&self, target: (NodeId, ActorId), kind: WaitKind) -> Option<WaitGuard<'_>> {
        Some(self.register_wait(Caller::current()?, target, kind, None))
    }

    fn register_wait(
        &self,
        caller: Caller,
        (node, actor): (NodeId, ActorId),
        kind: WaitKind,
        unbroken: Option<oneshot::Sender<()>>,
    ) -> WaitGuard<'_> {
        let since_us = unix_time::now_us();
        let mut state = self.state.lock();
        state.next_id += 1;
        let id = state.next_id;
        let starts_search = unbroken.is_some() && !std::mem::replace(&mut state.is_searching, true);
        state.by_id.insert(id, RegisteredWait { caller, wait: Wait { id, node, actor, kind, since_us }, unbroken });
        drop(state);
        if starts_search {
            (self.start_search)();
        }
        WaitGuard { waits: self, id }
    }

    pub(crate) fn oldest(&self, count: usize) -> Vec<(Caller, Wait)> {
        let state = self.state.lock();
        state.by_id.values().take(count).map(|registered| (registered.caller, registered.wait)).collect()
    }

    /// Returns whether any wait can still be broken. If not, the search must end, and the next such wait starts another.
    pub(crate) fn continues_search(&self) -> bool {
        let mut state = self.state.lock();
        state.is_searching = state.by_id.values().any(|wait| wait.unbroken.is_some());
        state.is_searching
    }

    pub(crate) fn break_waits(&self, ids: Vec<u64>) {
        let mut state = self.state.lock();
        for id in ids {
            state.by_id.entry(id).and_modify(|wait| wait.unbroken = None);
        }
    }
}

//! The numbers by which a link's sender names the actors on the other side.
//!
//! A number is never used twice, so a late report about an actor that is unbound reaches no other one.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::flow::send_queue::SendQueue;
use crate::protocol::wire::{ActorId, TARGETS_MAX, ToHost};

/// The number of dropped targets that are unbound together, unless a new target is bound before.
const UNBIND_BATCH: usize = 64;

/// The targets of one link that some address or call still uses. A target removes itself when it is dropped, so no method
/// drops one.
pub(super) struct Bindings<T> {
    send_queue: Arc<SendQueue>,
    state: Mutex<BindingsState<T>>,
}

struct BindingsState<T> {
    by_number: BTreeMap<u32, Weak<T>>,
    /// The latest number of each actor.
    by_actor: HashMap<ActorId, u32>,
    next_number: u32,
    /// The numbers of dropped targets that the host still has. They count towards [`TARGETS_MAX`].
    dropped: Vec<u32>,
    /// True once the link is open, if its host knows [`ToHost::Unbind`].
    can_unbind: bool,
}

impl<T> Bindings<T> {
    pub(super) fn new(send_queue: Arc<SendQueue>) -> Bindings<T> {
        let state = BindingsState {
            by_number: BTreeMap::new(),
            by_actor: HashMap::new(),
            next_number: 0,
            dropped: Vec::new(),
            can_unbind: false,
        };
        Bindings { send_queue, state: Mutex::new(state) }
    }

    /// Starts to tell the host of dropped targets.
    pub(super) fn enable_unbinding(&self) {
        let mut state = self.state.lock();
        state.can_unbind = true;
        self.unbind_dropped(&mut state);
    }

    /// Returns whether the host accepts another target.
    pub(super) fn has_room(&self) -> bool {
        let state = self.state.lock();
        // Several threads may bind after this check, so the numbers end well before they would overflow.
        state.by_number.len() + state.dropped.len() < TARGETS_MAX && state.next_number < u32::MAX / 2
    }

    /// Gives an actor the next number, from which `create` makes its target.
    pub(super) fn bind(&self, actor: ActorId, create: impl FnOnce(u32) -> T) -> Arc<T> {
        let mut state = self.state.lock();
        self.unbind_dropped(&mut state);
        let number = state.next_number;
        state.next_number += 1;
        let target = Arc::new(create(number));
        state.by_number.insert(number, Arc::downgrade(&target));
        state.by_actor.insert(actor, number);
        // Whoever closes a link reports it.
        let _ = self.send_queue.queue(&ToHost::Bind { actor });
        target
    }

    /// Forgets a target that is being dropped.
    pub(super) fn remove(&self, number: u32, actor: ActorId) {
        let mut state = self.state.lock();
        state.by_number.remove(&number);
        if state.by_actor.get(&actor) == Some(&number) {
            state.by_actor.remove(&actor);
        }
        state.dropped.push(number);
        if state.dropped.len() >= UNBIND_BATCH {
            self.unbind_dropped(&mut state);
        }
    }

    pub(super) fn by_number(&self, number: u32) -> Option<Arc<T>> {
        self.state.lock().by_number.get(&number)?.upgrade()
    }

    pub(super) fn by_actor(&self, actor: ActorId) -> Option<Arc<T>> {
        let state = self.state.lock();
        state.by_number.get(state.by_actor.get(&actor)?)?.upgrade()
    }

    pub(super) fn all(&self) -> Vec<Arc<T>> {
        self.state.lock().by_number.values().filter_map(Weak::upgrade).collect()
    }

    fn unbind_dropped(&self, state: &mut BindingsState<T>) {
        if state.can_unbind {
            for target in state.dropped.drain(..) {
                // Whoever closes a link reports it.
                let _ = self.send_queue.queue(&ToHost::Unbind { target });
            }
        }
    }
}

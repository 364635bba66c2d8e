//! Finds cycles of calls by edge chasing (Chandy, Misra and Haas, 1983).
//!
//! A handler that has waited for a call for a while sends a probe after it. The probe follows each call that is still
//! unhandled and for which a handler waits. If it returns to its origin, the origin's wait ends: a `send` is withdrawn
//! from its mailbox, and a wait behind other messages fails without touching them. Calls that are answered quickly cause
//! no probes.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{TICK, links};
use crate::error::EntityError;
use crate::host;
use crate::ids::{EntityId, MessageId, shard_of};
use crate::node::EntityNode;
use crate::wire::{Probe, ToHost};

/// The longest time between two probes of a call.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// The length of the longest cycle that is found. Longer ones end with a deadline.
const PATH_MAX: usize = 128;

tokio::task_local! {
    /// The entity whose handler runs in this task.
    pub(crate) static CURRENT_ENTITY: EntityId;
}

/// For each entity of this node, the waits of its handler. Each has a sequence number of the router as its id.
#[derive(Default)]
pub(crate) struct Waits(Mutex<HashMap<EntityId, HashMap<u64, Wait>>>);

struct Wait {
    target: EntityId,
    /// The sequence number of the call that must be handled before the wait can end.
    call: u64,
    /// Gets the cycle. `None` if the handler waits for its own call, which is withdrawn instead.
    interrupt: Option<oneshot::Sender<EntityError>>,
    probe_at: Instant,
    round: u32,
    /// The origin and the round of the last probe that has followed this call.
    last_probe: Option<(MessageId, u32)>,
}

/// Keeps a wait registered until it is dropped.
pub(crate) struct WaitGuard<'a> {
    waits: &'a Waits,
    caller: EntityId,
    id: u64,
}

impl Waits {
    /// Returns whether the handler of the current task waits for an entity.
    pub(crate) fn has_current_handler(&self) -> bool {
        CURRENT_ENTITY.try_with(|entity| self.0.lock().contains_key(entity)).unwrap_or(false)
    }

    fn register(&self, caller: EntityId, id: u64, wait: Wait) -> WaitGuard<'_> {
        self.0.lock().entry(caller.clone()).or_default().insert(id, wait);
        WaitGuard { waits: self, caller, id }
    }
}

impl Wait {
    fn new(target: EntityId, call: u64, interrupt: Option<oneshot::Sender<EntityError>>) -> Wait {
        Wait { target, call, interrupt, probe_at: Instant::now() + TICK, round: 0, last_probe: None }
    }
}

/// Records that the current handler waits for its own call. `None` outside of a handler.
pub(crate) fn register_call(
    node: &EntityNode,
    type_index: usize,
    key: Arc<str>,
    sequence: u64,
) -> Option<WaitGuard<'_>> {
    let caller = CURRENT_ENTITY.try_with(EntityId::clone).ok()?;
    Some(node.router.waits.register(caller, sequence, Wait::new(node.entity_id(type_index, key), sequence, None)))
}

/// Records that the current handler waits behind a call of this node. Returns only if that wait is part of a cycle.
pub(super) async fn wait_behind(node: &EntityNode, target: EntityId, call: u64) -> EntityError {
    let Ok(caller) = CURRENT_ENTITY.try_with(EntityId::clone) else { return pending().await };
    if caller == target && host::is_unhandled(node, &target, MessageId { sender: node.router.sender, sequence: call }) {
        return cycle_error(&[caller, target]);
    }
    let (interrupt, interrupted) = oneshot::channel();
    let id = node.router.next_sequence.fetch_add(1, Ordering::Relaxed);
    let _wait = node.router.waits.register(caller, id, Wait::new(target, call, Some(interrupt)));
    match interrupted.await {
        Ok(error) => error,
        Err(_) => pending().await,
    }
}

pub(crate) fn cycle_error(cycle: &[EntityId]) -> EntityError {
    EntityError::Cycle(cycle.iter().map(EntityId::to_string).collect())
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let mut waits = self.waits.0.lock();
        let Some(calls) = waits.get_mut(&self.caller) else { return };
        calls.remove(&self.id);
        if calls.is_empty() {
            waits.remove(&self.caller);
        }
    }
}

/// Starts the probes that are due.
pub(super) fn probe_waits(node: &Arc<EntityNode>, now: Instant) {
    let mut probes = Vec::new();
    for (caller, calls) in node.router.waits.0.lock().iter_mut() {
        for (id, wait) in calls.iter_mut().filter(|(_, wait)| wait.probe_at <= now) {
            wait.round += 1;
            wait.probe_at = now + (TICK * (1 << wait.round.min(8))).min(PROBE_INTERVAL_MAX);
            let origin = MessageId { sender: node.router.sender, sequence: *id };
            probes.push(Probe {
                origin,
                round: wait.round,
                last_call: MessageId { sequence: wait.call, ..origin },
                path: vec![caller.clone(), wait.target.clone()],
            });
        }
    }
    probes.into_iter().for_each(|probe| forward(node, probe));
}

/// Handles a probe on the node of the last entity of its path.
pub(crate) fn on_probe(node: &Arc<EntityNode>, probe: Probe) {
    let [first, .., last] = &probe.path[..] else { return };
    let sender = node.router.sender;
    let mut next_calls = Vec::new();
    let mut is_cycle = false;
    if let Some(calls) = node.router.waits.0.lock().get_mut(last) {
        is_cycle = first == last && probe.origin.sender == sender && calls.contains_key(&probe.origin.sequence);
        for wait in calls.values_mut().filter(|_| first != last && probe.path.len() <= PATH_MAX) {
            let mark = Some((probe.origin, probe.round));
            if std::mem::replace(&mut wait.last_probe, mark) != mark {
                next_calls.push((MessageId { sender, sequence: wait.call }, wait.target.clone()));
            }
        }
    }
    // The answer to a handled call waits only for its commit, which no handler delays.
    if !host::is_unhandled(node, last, probe.last_call) {
        return;
    }
    if is_cycle {
        let take_interrupt =
            || node.router.waits.0.lock().get_mut(last)?.get_mut(&probe.origin.sequence)?.interrupt.take();
        if let Some(interrupt) = take_interrupt() {
            // An error means that the wait has ended meanwhile.
            return drop(interrupt.send(cycle_error(&probe.path)));
        }
        match owner_of(node, &probe.path[1]) {
            Some(Owner::Local) => host::break_cycle(node, probe.origin, &probe.path),
            Some(Owner::Remote(link)) => link.push(&ToHost::BreakCycle { call: probe.origin, cycle: probe.path }),
            None => {}
        }
        return;
    }
    for (last_call, target) in next_calls {
        let path = probe.path.iter().cloned().chain([target]).collect();
        forward(node, Probe { last_call, path, ..probe });
    }
}

fn forward(node: &Arc<EntityNode>, probe: Probe) {
    match probe.path.last().and_then(|target| owner_of(node, target)) {
        Some(Owner::Local) => on_probe(node, probe),
        Some(Owner::Remote(link)) => link.push(&ToHost::Probe(probe)),
        None => {}
    }
}

enum Owner {
    Local,
    Remote(Arc<crate::outbox::Outbox>),
}

fn owner_of(node: &Arc<EntityNode>, entity: &EntityId) -> Option<Owner> {
    let (owner, _) = node.router.shard(node.find_type(&entity.type_name)?, shard_of(&entity.key)).lock().route?;
    Some(if owner == node.environment.node() { Owner::Local } else { Owner::Remote(links::link_to(node, owner)) })
}

//! The state that the clones of an address share: where the actor is, and what became of earlier messages.

use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use starling_core::ids::NodeId;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::actors::Actors;
use crate::deadlock::graph::{Origin, WaitKind};
use crate::error::RemoteError;
use crate::flow::send_order::{Place, SendOrder};
use crate::flow::tells::{LostTells, TellBatch};
use crate::hosting::hosted::HostedActor;
use crate::hosting::local_flow::LocalFlow;
use crate::links::peer::{LinkLost, RemoteTarget};
use crate::mailbox::delivery::Control;
use crate::mailbox::end_observer::wait_for_end;
use crate::mailbox::receipt::{FlowControl, Receipt};
use crate::mailbox::status::HostedStatus;
use crate::protocol::end_reason::EndReason;
use crate::protocol::wire::{ActorId, NoReply};
use crate::routing::pending_start::PendingStartSlot;

/// The pause before a name without a holder is looked up again.
pub(crate) const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The number of remote holders of a name whose unconfirmed tells an address keeps track of.
const TOLD_TARGETS_MAX: usize = 8;

/// An address without the type of its actor.
pub(crate) struct Address {
    /// The name by which the actor was found, if it was found by name.
    pub(crate) name: Option<String>,
    /// The type that a holder of the name must have. `None` if any will do.
    actor_type: Option<&'static str>,
    /// True if the name gets its next holder only when somebody calls `lookup_or_start`, so that none is waited for.
    pub(super) is_on_demand: bool,
    /// Set if `lookup_or_start` has found the holder on another node.
    pub(super) pending_start: Option<PendingStartSlot>,
    /// The node that sends. Unset in an address that was decoded outside of a message or task.
    actors: OnceLock<Actors>,
    /// Set by the first call.
    order: OnceLock<Arc<SendOrder>>,
    /// The first inline actor of this node that the address has led to. Such an actor ends regardless of this reference.
    inline_holder: OnceLock<Arc<HostedActor>>,
    /// Set by the first tell.
    lost: OnceLock<Arc<LostTells>>,
    /// True during a lookup in the background, and the pause after it.
    is_resolving: AtomicBool,
    state: Mutex<AddressState>,
}

struct AddressState {
    /// The actor's node and id. They change only in an address with a name.
    location: (NodeId, ActorId),
    route: CachedRoute,
    /// The current batch of tells to actors of this node.
    local_tells: Option<Arc<TellBatch<LocalTells>>>,
    /// The remote actors that report lost tells to this address, the latest last.
    told_targets: Vec<Arc<RemoteTarget>>,
}

impl AddressState {
    /// Finds the actor, whose location is on this node.
    fn cache_local_route(&mut self, actors: &Actors) -> Option<Arc<HostedActor>> {
        let hosted = actors.hosted(self.location.1);
        self.route = CachedRoute::Local(hosted.as_ref().map_or_else(Weak::new, Arc::downgrade));
        hosted
    }
}

enum CachedRoute {
    Unknown,
    /// The reference is weak, so that addresses do not keep the actor alive.
    Local(Weak<HostedActor>),
    Remote(Arc<RemoteTarget>),
}

/// How a message reaches an actor.
pub(crate) enum Route {
    Local(Arc<HostedActor>),
    Remote(Arc<RemoteTarget>),
}

impl Route {
    pub(crate) fn actor(&self) -> ActorId {
        match self {
            Route::Local(hosted) => hosted.id,
            Route::Remote(target) => target.location().1,
        }
    }
}

/// What a route is needed for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Ask,
    /// A message without an answer, whose loss the address has to report.
    Tell,
}

/// Flow control for the tells of one address to one actor of this node.
#[derive(Clone)]
struct LocalTells {
    actor: Arc<LocalFlow>,
    lost: Arc<LostTells>,
}

impl LocalTells {
    /// A number that identifies the address.
    fn address(&self) -> u64 {
        Arc::as_ptr(&self.lost).addr() as u64
    }
}

impl FlowControl for TellBatch<LocalTells> {
    fn status(&self) -> &HostedStatus {
        self.flow.actor.status()
    }

    fn origin(&self) -> Origin {
        Origin::Tell { link: None, address: self.flow.address(), batch: self.number }
    }

    fn handled(&self) {
        self.flow.actor.handled();
    }

    fn dropped(&self) {
        self.flow.lost.add(1, NoReply::Stopped);
        self.flow.actor.dropped();
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SerializedAddr {
    pub(crate) name: Option<String>,
    pub(crate) node: NodeId,
    pub(crate) actor: ActorId,
}

impl Address {
    pub(crate) fn new(actors: Option<Actors>, actor_type: Option<&'static str>, parts: SerializedAddr) -> Arc<Address> {
        let SerializedAddr { name, node, actor } = parts;
        let route = CachedRoute::Unknown;
        Arc::new(Address {
            name,
            actor_type,
            is_on_demand: false,
            pending_start: None,
            actors: actors.map_or_else(OnceLock::new, OnceLock::from),
            order: OnceLock::new(),
            inline_holder: OnceLock::new(),
            lost: OnceLock::new(),
            is_resolving: AtomicBool::new(false),
            state: Mutex::new(AddressState { location: (node, actor), route, local_tells: None, told_targets: vec![] }),
        })
    }

    /// Marks a new address as one from `lookup_or_start`, which may know the route already.
    pub(crate) fn set_on_demand(&mut self, route: Option<Route>, pending_start: Option<PendingStartSlot>) {
        (self.is_on_demand, self.pending_start) = (true, pending_start);
        self.state.get_mut().route = match route {
            Some(Route::Local(hosted)) => CachedRoute::Local(Arc::downgrade(&hosted)),
            Some(Route::Remote(target)) => CachedRoute::Remote(target),
            None => CachedRoute::Unknown,
        };
    }

    pub(crate) fn to_serialized(&self) -> SerializedAddr {
        let (node, actor) = self.location();
        SerializedAddr { name: self.name.clone(), node, actor }
    }

    pub(crate) fn location(&self) -> (NodeId, ActorId) {
        self.state.lock().location
    }

    pub(crate) fn bind(&self, actors: &Actors) {
        self.actors.get_or_init(|| actors.clone());
    }

    pub(crate) fn actors(&self) -> Result<&Actors, RemoteError> {
        if let Some(actors) = self.actors.get() {
            return Ok(actors);
        }
        let current = Actors::current().ok_or(RemoteError::NotBound)?;
        Ok(self.actors.get_or_init(|| current))
    }

    pub(crate) fn send_order(&self) -> Result<&Arc<SendOrder>, RemoteError> {
        if let Some(order) = self.order.get() {
            return Ok(order);
        }
        let actors = self.actors()?;
        Ok(self.order.get_or_init(|| actors.send_order(self.name.as_deref())))
    }

    /// Lets a new address lead to an inline actor of this node without any lookup.
    pub(crate) fn set_inline_holder(&self, actors: &Actors, hosted: Arc<HostedActor>) {
        self.order.get_or_init(|| hosted.send_order.get_or_init(|| actors.send_order(self.name.as_deref())).clone());
        self.inline_holder.get_or_init(|| hosted);
    }

    /// The actor, if it is on this node and takes messages. For the address's first inline actor, this writes
    /// to no memory that callers share.
    #[inline]
    pub(super) fn local_holder(&self) -> Option<Cow<'_, Arc<HostedActor>>> {
        if let Some(hosted) = self.inline_holder.get().filter(|hosted| hosted.is_reachable()) {
            return Some(Cow::Borrowed(hosted));
        }
        let actors = self.actors.get().filter(|actors| !actors.was_closed())?;
        let mut state = self.state.lock();
        let hosted = match &state.route {
            CachedRoute::Local(hosted) => hosted.upgrade(),
            CachedRoute::Unknown if state.location.0 == actors.node() && actors.check_open().is_ok() => {
                state.cache_local_route(actors)
            }
            CachedRoute::Unknown | CachedRoute::Remote(_) => None,
        };
        drop(state);
        let hosted = hosted.filter(|hosted| hosted.is_reachable())?;
        if hosted.is_inline {
            self.inline_holder.get_or_init(|| hosted.clone());
        }
        Some(Cow::Owned(hosted))
    }

    /// Notes a tell whose handler has panicked in its caller.
    pub(super) fn note_lost_tell(&self) {
        self.lost.get_or_init(Arc::default).add(1, NoReply::Stopped);
    }

    /// The route to the actor. If a named actor is gone, the route to the name's next holder. Lost tells are reported
    /// before any other error.
    pub(super) async fn route(&self, purpose: Purpose, place: &mut Place<'_>) -> Result<Route, RemoteError> {
        let mut route = self.current_route(purpose);
        if let Some(name) = self.name_to_resolve(&route) {
            self.check_lost_tells()?;
            place.keep_during_rerouting(Box::pin(self.resolve_name(name))).await?;
            route = self.current_route(purpose);
        }
        self.check_lost_tells()?;
        route
    }

    /// As [`route`](Address::route) for a tell, without waiting. A next holder on another node is looked up in the
    /// background, for later calls.
    pub(crate) fn try_route(self: &Arc<Address>) -> Result<Route, RemoteError> {
        let mut route = self.current_route(Purpose::Tell);
        if let Some(name) = self.name_to_resolve(&route) {
            let actors = self.actors()?;
            match actors.named(name) {
                Some(hosted) => {
                    let moved = self.move_to(name, (actors.node(), hosted.id), hosted.type_name);
                    route = moved.and_then(|()| self.current_route(Purpose::Tell));
                }
                None => self.resolve_in_background(actors, name),
            }
        }
        self.check_lost_tells()?;
        route
    }

    /// The address's name, if it has one and its last holder is gone.
    fn name_to_resolve(&self, route: &Result<Route, RemoteError>) -> Option<&str> {
        let is_gone = matches!(route, Err(RemoteError::Stopped { .. } | RemoteError::NodeLost { .. }));
        self.name.as_deref().filter(|_| is_gone)
    }

    fn resolve_in_background(self: &Arc<Address>, actors: &Actors, name: &str) {
        if self.is_resolving.swap(true, Ordering::AcqRel) {
            return;
        }
        // The message was refused, so nothing would use a new actor.
        self.take_pending_start();
        let (address, name) = (self.clone(), name.to_owned());
        actors.runtime().spawn(async move {
            if let Err(error) = address.resolve_name(&name).await {
                tracing::debug!(name, %error, "an address cannot follow its name");
            }
            sleep(LOOKUP_RETRY_INTERVAL).await;
            address.is_resolving.store(false, Ordering::Release);
        });
    }

    pub(super) async fn resolve_name(&self, name: &str) -> Result<(), RemoteError> {
        let holder = self.find_holder(name).await?;
        self.move_to(name, (holder.node, holder.actor), &holder.type_name)
    }

    /// Sets the location to that of a holder of the name.
    fn move_to(&self, name: &str, location: (NodeId, ActorId), type_name: &str) -> Result<(), RemoteError> {
        if let Some(wanted) = self.actor_type.filter(|wanted| *wanted != type_name) {
            let (name, held, wanted) = (name.to_owned(), type_name.to_owned(), wanted.to_owned());
            return Err(RemoteError::WrongActor { name, held, wanted });
        }
        let mut state = self.state.lock();
        // The directory may not know yet that the holder has ended.
        let has_ended =
            matches!(&state.route, CachedRoute::Remote(target) if target.end_reason().is_some() || target.is_closing());
        if state.location != location || !has_ended {
            (state.location, state.route) = (location, CachedRoute::Unknown);
        }
        Ok(())
    }

    /// Returns whether the actor's node has said that the cluster will start it elsewhere.
    pub(crate) fn is_moving(&self) -> bool {
        match &self.state.lock().route {
            CachedRoute::Remote(target) => target.is_moving(),
            CachedRoute::Local(hosted) => hosted.upgrade().is_some_and(|hosted| hosted.drain.is_moving()),
            CachedRoute::Unknown => false,
        }
    }

    /// The route to the actor at its last known location.
    pub(crate) fn current_route(&self, purpose: Purpose) -> Result<Route, RemoteError> {
        if self.actors.get().is_some_and(Actors::was_closed) {
            return Err(RemoteError::Closed);
        }
        let mut state = self.state.lock();
        let target = match &state.route {
            CachedRoute::Local(hosted) => return self.local_route(hosted.upgrade()),
            CachedRoute::Remote(target) if target.is_gone() => return Err(self.stopped_error()),
            CachedRoute::Remote(target) if !target.window.is_closed() => target.clone(),
            CachedRoute::Remote(_) | CachedRoute::Unknown => {
                let (actors, (node, actor)) = (self.actors()?, state.location);
                actors.check_open()?;
                if node == actors.node() {
                    return self.local_route(state.cache_local_route(actors));
                }
                let target = actors.target(node, actor).map_err(|lost| self.node_lost_at(state.location, lost))?;
                state.route = CachedRoute::Remote(target.clone());
                target
            }
        };
        if purpose == Purpose::Tell && !state.told_targets.last().is_some_and(|last| Arc::ptr_eq(last, &target)) {
            self.track_tells(&mut state.told_targets, &target);
        }
        Ok(Route::Remote(target))
    }

    fn local_route(&self, hosted: Option<Arc<HostedActor>>) -> Result<Route, RemoteError> {
        hosted.filter(|hosted| hosted.is_reachable()).map(Route::Local).ok_or_else(|| self.stopped_error())
    }

    fn track_tells(&self, told_targets: &mut Vec<Arc<RemoteTarget>>, target: &Arc<RemoteTarget>) {
        target.report_losses_to(self.lost.get_or_init(Arc::default));
        if self.name.is_some() {
            // Otherwise only the loss of a tell would show that the name needs a new lookup.
            target.watch();
        }
        told_targets.retain(|earlier| earlier.has_unconfirmed_tells());
        if told_targets.len() >= TOLD_TARGETS_MAX {
            told_targets.remove(0).drain();
        }
        told_targets.push(target.clone());
    }

    /// The receipt of a tell to a local actor. The caller has acquired a permit of the actor's window.
    pub(crate) fn local_receipt(&self, hosted: &HostedActor) -> Receipt {
        Receipt::new(self.local_batch(&mut self.state.lock(), hosted).clone())
    }

    fn local_batch<'a>(&self, state: &'a mut AddressState, hosted: &HostedActor) -> &'a Arc<TellBatch<LocalTells>> {
        let flow = || LocalTells { actor: hosted.local.clone(), lost: self.lost.get_or_init(Arc::default).clone() };
        let batch = state.local_tells.get_or_insert_with(|| TellBatch::new(flow()));
        if !Arc::ptr_eq(&batch.flow.actor, &hosted.local) {
            TellBatch::rotate(batch, flow(), || {});
        }
        batch
    }

    /// Waits until all earlier tells are settled, also those to earlier holders of the name.
    pub(crate) async fn flush(&self) -> Result<(), RemoteError> {
        self.limit_if_atomic(pin!(self.wait_for_tells())).await
    }

    async fn wait_for_tells(&self) -> Result<(), RemoteError> {
        let route = self.current_route(Purpose::Tell);
        let hosted = if let Ok(Route::Local(hosted)) = &route { Some(&**hosted) } else { None };
        let (kind, settled_rx) = match hosted {
            Some(hosted) if hosted.status.actor_task.is_caller() => (WaitKind::Barrier, hosted.send_barrier()),
            _ => self.flush_locally(hosted),
        };
        // The wait must not keep the actor alive.
        let (local_actor, route) = (hosted.map(|hosted| hosted.id), route.map(drop));
        let actors = self.actors()?;
        let told_targets = self.state.lock().told_targets.clone();
        for target in told_targets {
            target.flush(actors.waits()).await;
        }
        let target = (actors.node(), local_actor.unwrap_or_default());
        if actors.waits().unless_deadlocked(target, kind, settled_rx).await.is_none()
            && let Some(passed_rx) = actors.hosted(target.1).map(|hosted| hosted.send_barrier())
        {
            let _wait = actors.waits().note_wait(target, WaitKind::Barrier);
            let _ = passed_rx.await;
        }
        self.check_lost_tells()?;
        // An actor that moves has handled what was sent to it.
        if self.is_moving() && !actors.was_closed() { Ok(()) } else { route }
    }

    /// Closes the batch of local tells. The receiver completes once that is settled, or at once if there were none.
    fn flush_locally(&self, hosted: Option<&HostedActor>) -> (WaitKind, oneshot::Receiver<()>) {
        let (settled_tx, settled_rx) = oneshot::channel();
        let mut state = self.state.lock();
        if let Some(hosted) = hosted {
            self.local_batch(&mut state, hosted);
        }
        let Some(current) = &mut state.local_tells else { return (WaitKind::Barrier, settled_rx) };
        let flow = current.flow.clone();
        let kind = WaitKind::Flush { address: flow.address(), batch: current.number };
        let batch = TellBatch::rotate(current, flow, move || drop(settled_tx));
        drop(state);
        if let Some(hosted) = hosted {
            hosted.send_control(Control::FlushMarker(batch));
        }
        (kind, settled_rx)
    }

    /// Waits for the end of the actor that the address leads to now.
    pub(crate) async fn end_reason(&self) -> Result<EndReason, RemoteError> {
        // Whoever watches an actor does not expect its address to start the next one.
        self.take_pending_start();
        let (node, actor) = {
            let state = self.state.lock();
            if let CachedRoute::Remote(target) = &state.route
                && let Some(reason) = target.end_reason()
            {
                return Ok(reason);
            }
            state.location
        };
        let actors = self.actors()?;
        if node == actors.node() {
            return Ok(wait_for_end(actors.table().watch_end(actor)).await);
        }
        loop {
            if let Ok(target) = actors.target(node, actor)
                && let Some(reason) = target.wait_for_end().await
            {
                return Ok(reason);
            }
            actors.check_open()?;
            // The node may still be there if only the link broke.
            if !actors.is_member(node) {
                return Ok(EndReason::NodeLost);
            }
            sleep(LOOKUP_RETRY_INTERVAL).await;
        }
    }

    pub(super) fn has_lost_tells(&self) -> bool {
        self.lost.get().is_some_and(|lost| lost.is_pending())
    }

    /// Reports the tells that were lost since the last call.
    pub(crate) fn check_lost_tells(&self) -> Result<(), RemoteError> {
        let Some((messages, cause)) = self.lost.get().and_then(|lost| lost.take()) else { return Ok(()) };
        let reason = match cause {
            NoReply::Stopped | NoReply::NoActor => {
                "the actor has ended, a handler has panicked, or the actor's node is lost".to_owned()
            }
            NoReply::UnknownMessage { known } => format!(
                "the actor's program does not accept this message, or defines it differently; it knows versions \
                 {known:?} of it"
            ),
            NoReply::Decode(message) => format!("the actor's node cannot decode them: {message}"),
            other => format!("{other:?}"),
        };
        Err(RemoteError::Undelivered { actor: self.label(), messages, reason })
    }

    /// The name of the actor for error messages.
    pub(crate) fn label(&self) -> String {
        self.label_at(self.location())
    }

    fn label_at(&self, (node, actor): (NodeId, ActorId)) -> String {
        self.name.clone().unwrap_or_else(|| format!("{actor:x} on node {node}"))
    }

    pub(crate) fn stopped_error(&self) -> RemoteError {
        RemoteError::Stopped { actor: self.name.clone().unwrap_or_else(|| "of this address".to_owned()) }
    }

    pub(crate) fn node_lost_error(&self, lost: LinkLost) -> RemoteError {
        self.node_lost_at(self.location(), lost)
    }

    fn node_lost_at(&self, location: (NodeId, ActorId), LinkLost(reason): LinkLost) -> RemoteError {
        RemoteError::NodeLost { actor: self.label_at(location), node: location.0, reason: reason.to_string() }
    }
}

impl PartialEq for Address {
    fn eq(&self, other: &Address) -> bool {
        std::ptr::eq(self, other) || (self.name == other.name && self.location() == other.location())
    }
}

impl Hash for Address {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        // The hash must not change, and the location of an address with a name does.
        match &self.name {
            Some(name) => name.hash(hasher),
            None => self.location().hash(hasher),
        }
    }
}

impl Drop for Address {
    fn drop(&mut self) {
        self.state.get_mut().told_targets.iter().for_each(RemoteTarget::drain);
    }
}

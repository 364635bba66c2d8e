//! A local actor that other nodes can send to, and flow control for local senders.

use std::any::{TypeId, type_name};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use actix::{Actor, Addr, Context};
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use starling_core::directory::{HeldName, Incarnation};
use starling_core::ids::NodeId;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::coop::consume_budget;

use crate::actors::Actors;
use crate::deadlock::WaitKind;
use crate::deadlock::caller::{ActorTask, Origin, is_called_by};
use crate::delivery::Control;
use crate::draining::DrainState;
use crate::end::{EndObserver, EndReason, Observations};
use crate::error::RegisterError;
use crate::link_flow::LinkFlow;
use crate::message::{AnyAddr, DispatchTable, Handling};
use crate::metrics::{ActorMetrics, HandlerStats};
use crate::receipt::FlowControl;
use crate::wire::{ActorId, ActorInfo, ClaimState, WINDOW};

/// An actor of this node that other nodes can send to.
pub(crate) struct HostedActor {
    pub(crate) id: ActorId,
    pub(crate) type_name: &'static str,
    /// The actor's address, an `Addr<A>`.
    pub(crate) addr: Box<AnyAddr>,
    pub(crate) dispatch: &'static DispatchTable,
    /// Any registration of the actor's type. Its envelope carries the node's own items.
    control: &'static Handling,
    pub(crate) status: Arc<HostedStatus>,
    pub(crate) local: Arc<LocalFlow>,
    /// The flows of the links that lead to the actor.
    links: Mutex<Vec<Weak<LinkFlow>>>,
    is_connected: fn(&AnyAddr) -> bool,
    pub(crate) is_removed: AtomicBool,
    /// True if the actor is a member of a group, and holds no name.
    pub(crate) is_group_member: bool,
    /// The id of the spec and the incarnation, if the cluster has spawned the actor.
    spawned: Option<(u64, Incarnation)>,
    /// True if the actor receives no messages, because it may have lost its name.
    pub(crate) is_suspended: AtomicBool,
    /// Lookups find the actor only once it has won its name.
    pub(crate) claim: Mutex<ClaimState>,
    pub(crate) drain: DrainState,
}

/// The part of a hosted actor that its own thread writes. It does not keep the actor alive.
#[derive(Default)]
pub(crate) struct HostedStatus {
    pub(crate) node: NodeId,
    pub(crate) id: ActorId,
    /// The name that the actor holds, or the name of its group.
    pub(crate) name: Arc<str>,
    /// True if the cluster has spawned the actor, and so may start a successor.
    pub(crate) is_spawned: bool,
    /// True if `lookup_or_start` has created the actor. Nobody else has its actix address, so it stops with its hosting.
    pub(crate) is_on_demand: AtomicBool,
    /// True once the time of a drain is over. No further handler starts.
    pub(crate) is_cut: AtomicBool,
    pub(crate) stats: HandlerStats,
    /// True until the actor's [`EndObserver`] is dropped.
    pub(crate) is_observed: AtomicBool,
    /// True once the [`HostedActor`] is dropped, which wakes the observer.
    pub(crate) is_unhosted: AtomicBool,
    pub(crate) observer_waker: AtomicWaker,
    /// The task of the actor's context. It is set before the first handler runs.
    pub(crate) task: OnceLock<Option<tokio::task::Id>>,
    pub(crate) actor_task: ActorTask,
    /// The number of running handlers whose messages no longer count in a window.
    pub(crate) released: AtomicU64,
    end_reason: OnceLock<EndReason>,
}

impl HostedStatus {
    /// Notes why the actor ends. Returns the first reason that was noted, which is the one that counts.
    pub(crate) fn set_end_reason(&self, reason: EndReason) -> &EndReason {
        self.end_reason.get_or_init(|| reason)
    }

    pub(crate) fn end_reason(&self) -> Option<&EndReason> {
        self.end_reason.get()
    }

    /// Returns whether the requests whose handlers have not started go to the name's next holder.
    pub(crate) fn returns_requests(&self) -> bool {
        let has_panicked = matches!(self.end_reason.get(), Some(EndReason::Panicked { .. }));
        self.is_spawned && has_panicked || self.is_cut.load(Ordering::Acquire)
    }
}

/// Flow control for local senders: counts the messages that the actor has not handled yet.
///
/// Both sides write its reference count for each message, so each side's fields have cache lines of their own.
pub(crate) struct LocalFlow {
    senders: CachePadded<SenderSide>,
    actor: CachePadded<ActorSide>,
}

struct SenderSide {
    /// The permits for further messages.
    window: Semaphore,
    sent: AtomicU64,
}

struct ActorSide {
    settled: AtomicU64,
    /// The number of messages that were admitted without a permit. As many permits are withheld later.
    excess: AtomicU64,
    status: Arc<HostedStatus>,
}

/// A value on cache lines of its own, for data that two threads write. It takes two lines, since some CPUs fetch
/// them in pairs.
#[repr(align(128))]
struct CachePadded<T>(T);

/// The number of settled messages after which their permits are returned together. Returning each alone would make
/// threads wait for each other.
const PERMIT_BATCH: u64 = 64;

impl LocalFlow {
    fn new(status: Arc<HostedStatus>) -> LocalFlow {
        LocalFlow {
            senders: CachePadded(SenderSide { window: Semaphore::new(WINDOW as usize), sent: AtomicU64::new(0) }),
            actor: CachePadded(ActorSide { settled: AtomicU64::new(0), excess: AtomicU64::new(0), status }),
        }
    }

    /// Acquires a permit of the window, waiting if necessary.
    async fn acquire(&self) {
        // The semaphore is never closed.
        if let Ok(permit) = self.senders.0.window.acquire().await {
            permit.forget();
            self.senders.0.sent.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Acquires a permit of the window if one is available.
    pub(crate) fn try_acquire(&self) -> bool {
        let Ok(permit) = self.senders.0.window.try_acquire() else { return false };
        permit.forget();
        self.senders.0.sent.fetch_add(1, Ordering::Relaxed);
        true
    }

    fn unhandled(&self) -> u64 {
        let settled = self.actor.0.settled.load(Ordering::Acquire);
        self.senders.0.sent.load(Ordering::Relaxed).saturating_sub(settled)
    }
}

impl FlowControl for LocalFlow {
    fn status(&self) -> &HostedStatus {
        &self.actor.0.status
    }

    fn origin(&self) -> Origin {
        Origin::Ask { link: None }
    }

    fn handled(&self) {
        let settled = self.actor.0.settled.fetch_add(1, Ordering::Release) + 1;
        if settled.is_multiple_of(PERMIT_BATCH) {
            let withhold = |excess: u64| (excess > 0).then(|| excess.saturating_sub(PERMIT_BATCH));
            let excess = self.actor.0.excess.fetch_update(Ordering::Relaxed, Ordering::Relaxed, withhold).unwrap_or(0);
            self.senders.0.window.add_permits(PERMIT_BATCH.saturating_sub(excess) as usize);
        }
    }

    fn dropped(&self) {
        self.handled();
    }
}

impl HostedActor {
    pub(crate) fn new<A: Actor<Context = Context<A>>>(
        node: NodeId,
        addr: Addr<A>,
        name: &str,
        is_group_member: bool,
        spawned: Option<(u64, Incarnation)>,
    ) -> Result<HostedActor, RegisterError> {
        let dispatch = DispatchTable::of(TypeId::of::<A>());
        let control = dispatch.any().ok_or(RegisterError::TakesNothing(type_name::<A>()))?;
        if !addr.connected() {
            return Err(RegisterError::Stopped);
        }
        let is_spawned = spawned.is_some();
        let is_observed = AtomicBool::new(true);
        let status = HostedStatus {
            node,
            id: rand::random(),
            name: name.into(),
            is_spawned,
            is_observed,
            ..HostedStatus::default()
        };
        let status = Arc::new(status);
        Ok(HostedActor {
            id: status.id,
            type_name: type_name::<A>(),
            addr: Box::new(addr),
            dispatch,
            control,
            local: Arc::new(LocalFlow::new(status.clone())),
            status,
            links: Mutex::default(),
            is_connected: |addr| addr.downcast_ref::<Addr<A>>().is_some_and(Addr::connected),
            is_removed: AtomicBool::new(false),
            is_group_member,
            spawned,
            is_suspended: AtomicBool::new(false),
            claim: Mutex::new(if is_spawned || is_group_member { ClaimState::Won } else { ClaimState::Pending }),
            drain: DrainState::default(),
        })
    }

    /// Sends the actor an observer of its end.
    pub(crate) fn observe(&self, observations: &Arc<Observations>) {
        self.send_control(Control::Observe(EndObserver::new(self.status.clone(), observations.clone())));
    }

    /// As [`HostedStatus::is_spawned`], without reading the cache lines of the actor's thread.
    pub(crate) fn is_spawned(&self) -> bool {
        self.spawned.is_some()
    }

    /// Returns whether the actor gets messages.
    pub(crate) fn is_reachable(&self) -> bool {
        !self.is_removed()
            && !self.is_suspended.load(Ordering::Acquire)
            && !self.drain.is_closed()
            && self.is_connected()
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Acquire)
    }

    /// Returns whether the actor's mailbox is open.
    pub(crate) fn is_connected(&self) -> bool {
        (self.is_connected)(&*self.addr)
    }

    pub(crate) fn claim(&self) -> ClaimState {
        *self.claim.lock()
    }

    /// Returns whether the actor has ended, and has noted a panic if there was one.
    pub(crate) fn has_ended(&self) -> bool {
        !self.is_connected() && !self.status.is_observed.load(Ordering::Acquire)
    }

    pub(crate) fn send_control(&self, control: Control) {
        self.control.send_control(&*self.addr, control);
    }

    /// The receiver completes once the handlers of all earlier messages have started, or the actor has ended.
    pub(crate) fn send_barrier(&self) -> oneshot::Receiver<()> {
        let (passed_tx, passed_rx) = oneshot::channel();
        self.send_control(Control::Barrier(Box::new(passed_tx)));
        passed_rx
    }

    /// Waits until a sender on this node may queue a message. If the handlers that hold the window wait for the sender,
    /// as the actor's own may, it waits only for the messages in the mailbox.
    pub(crate) async fn acquire(&self, actors: &Actors) {
        // A loop of tells must yield now and then.
        consume_budget().await;
        if !self.local.try_acquire() {
            // The box keeps the future of each message small.
            Box::pin(self.wait_for_permit(actors)).await;
        }
    }

    async fn wait_for_permit(&self, actors: &Actors) {
        let target = (actors.node(), self.id);
        if !is_called_by(&self.status)
            && actors.unless_deadlocked(target, WaitKind::Window, self.local.acquire()).await.is_some()
        {
            return;
        }
        let barrier = async {
            let _wait = actors.note_wait(target, WaitKind::Barrier);
            let _ = self.send_barrier().await;
        };
        tokio::select! {
            biased;
            () = self.local.acquire() => {}
            () = barrier => {
                self.local.actor.0.excess.fetch_add(1, Ordering::Relaxed);
                self.local.senders.0.sent.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Counts the messages of this link in the mailbox depth. A draining actor takes none.
    pub(crate) fn add_link(&self, flow: &Arc<LinkFlow>) {
        let mut links = self.links.lock();
        if links.len() == links.capacity() {
            links.retain(|link| link.strong_count() > 0);
        }
        links.push(Arc::downgrade(flow));
        if self.drain.has_begun() {
            flow.announce_closing(self.drain.is_moving());
            flow.close_gate();
        }
    }

    pub(crate) fn links(&self) -> Vec<Arc<LinkFlow>> {
        self.links.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// The number of messages that wait, or whose handlers run.
    pub(crate) fn mailbox_depth(&self) -> u64 {
        let remote: u64 = self.links().iter().map(|flow| flow.unhandled()).sum();
        self.local.unhandled() + self.status.released.load(Ordering::Relaxed) + remote
    }

    pub(crate) fn metrics(&self) -> ActorMetrics {
        ActorMetrics {
            name: self.status.name.to_string(),
            is_group_member: self.is_group_member,
            type_name: self.type_name.to_owned(),
            mailbox_depth: self.mailbox_depth(),
            handled: self.status.stats.handled(),
            handling_times: self.status.stats.handling_times(),
        }
    }

    pub(crate) fn held_name(&self) -> HeldName {
        let (name, type_name) = (self.status.name.to_string(), self.type_name.to_owned());
        HeldName { name, actor: self.id, type_name, spawned: self.spawned }
    }

    pub(crate) fn info(&self) -> ActorInfo {
        ActorInfo { actor: self.id, type_name: self.type_name.to_owned() }
    }
}

impl Drop for HostedActor {
    fn drop(&mut self) {
        self.status.is_unhosted.store(true, Ordering::Release);
        self.status.observer_waker.wake();
    }
}

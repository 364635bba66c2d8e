//! A local actor that other nodes can send to.

use std::any::{TypeId, type_name};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use starling_core::directory::{HeldName, Incarnation};
use starling_core::ids::NodeId;
use tokio::sync::oneshot;

use crate::deadlock::graph::WaitKind;
use crate::deadlock::waits::Waits;
use crate::error::RegisterError;
use crate::flow::send_order::SendOrder;
use crate::hosting::drain_state::DrainState;
use crate::hosting::link_flow::LinkFlow;
use crate::hosting::local_flow::LocalFlow;
use crate::hosting::proxy_metrics::ProxyMetrics;
use crate::hosting::totals::Reported;
use crate::mailbox::delivery::Control;
use crate::mailbox::dispatch::{AnyAddr, DispatchTable, Handling};
use crate::mailbox::end_observer::{EndObserver, Observations};
use crate::mailbox::kinds::MailboxSender;
use crate::mailbox::lease::NameLease;
use crate::mailbox::metrics::ActorMetrics;
use crate::mailbox::status::HostedStatus;
use crate::protocol::wire::{ActorId, ActorInfo, ClaimState};

/// An actor of this node that other nodes can send to.
pub(crate) struct HostedActor {
    pub(crate) id: ActorId,
    pub(crate) type_name: &'static str,
    /// The sending end of the actor's mailbox.
    pub(crate) addr: Box<AnyAddr>,
    pub(crate) is_inline: bool,
    /// The order of this node's calls to the name of an inline actor, which spares each new address a lookup.
    pub(crate) send_order: OnceLock<Arc<SendOrder>>,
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
    /// True if the actor receives no messages, because a leader that grants no leases may have given its name away.
    pub(crate) is_suspended: AtomicBool,
    /// Lookups find the actor only once it has won its name.
    pub(crate) claim: Mutex<ClaimState>,
    pub(crate) drain: DrainState,
    pub(crate) reported: Reported,
    pub(crate) proxy_metrics: OnceLock<Arc<ProxyMetrics>>,
}

impl HostedActor {
    /// Without a lease, the actor is a member of the group `name`.
    pub(crate) fn new<S: MailboxSender>(
        node: NodeId,
        addr: S,
        name: &str,
        lease: Option<NameLease>,
        spawned: Option<(u64, Incarnation)>,
    ) -> Result<HostedActor, RegisterError> {
        let dispatch = DispatchTable::of(TypeId::of::<S::Actor>());
        let control = dispatch.any().ok_or(RegisterError::TakesNothing(type_name::<S::Actor>()))?;
        if !addr.is_open() {
            return Err(RegisterError::Stopped);
        }
        let (is_spawned, is_group_member) = (spawned.is_some(), lease.is_none());
        let status = Arc::new(HostedStatus::new(node, name, is_spawned, S::IS_INLINE, lease));
        Ok(HostedActor {
            id: status.id,
            type_name: type_name::<S::Actor>(),
            addr: Box::new(addr),
            is_inline: S::IS_INLINE,
            send_order: OnceLock::new(),
            dispatch,
            control,
            local: Arc::new(LocalFlow::new(status.clone())),
            status,
            links: Mutex::default(),
            is_connected: |addr| addr.downcast_ref::<S>().is_some_and(S::is_open),
            is_removed: AtomicBool::new(false),
            is_group_member,
            spawned,
            is_suspended: AtomicBool::new(false),
            claim: Mutex::new(if is_spawned || is_group_member { ClaimState::Won } else { ClaimState::Pending }),
            drain: DrainState::default(),
            reported: Reported::default(),
            proxy_metrics: OnceLock::new(),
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

    /// Returns whether a lookup of its name finds the actor.
    pub(crate) fn can_be_found(&self) -> bool {
        self.is_reachable() && self.claim() == ClaimState::Won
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

    /// Makes an actor that is no longer hosted drop its backlog, since its name may get another holder.
    pub(crate) fn revoke_name(&self) {
        if let Some(lease) = &self.status.lease {
            lease.revoke();
            if self.is_connected() {
                self.status.cut();
            }
        }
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
    pub(crate) async fn acquire(&self, waits: &Waits) {
        if !self.local.try_acquire() {
            // The box keeps the future of each message small.
            Box::pin(self.wait_for_permit(waits)).await;
        }
    }

    async fn wait_for_permit(&self, waits: &Waits) {
        let target = (self.status.node, self.id);
        if !self.status.actor_task.is_caller()
            && waits.unless_deadlocked(target, WaitKind::Window, self.local.acquire()).await.is_some()
        {
            return;
        }
        let barrier = async {
            let _wait = waits.note_wait(target, WaitKind::Barrier);
            let _ = self.send_barrier().await;
        };
        tokio::select! {
            biased;
            () = self.local.acquire() => {}
            () = barrier => self.local.overdraw(),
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
        // A handler that outlasts its call is among the released ones before it leaves the inline ones.
        let inline = self.status.stats.inline_calls();
        inline + self.local.unhandled() + self.status.released.load(Ordering::Relaxed) + remote
    }

    pub(crate) fn metrics(&self) -> ActorMetrics {
        ActorMetrics {
            name: self.status.name.to_string(),
            is_group_member: self.is_group_member,
            type_name: self.reported_type_name().to_owned(),
            mailbox_depth: self.mailbox_depth(),
            handled: self.reported_stats().handled(),
            handling_times: self.reported_stats().handling_times(),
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

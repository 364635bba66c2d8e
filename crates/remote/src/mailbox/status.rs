//! The state of a hosted actor that its messages carry to its thread.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::task::AtomicWaker;
use starling_core::ids::NodeId;

use crate::deadlock::caller::ActorTask;
use crate::mailbox::lease::NameLease;
use crate::mailbox::metrics::HandlerStats;
use crate::mailbox::snapshot_gate::SnapshotGate;
use crate::protocol::end_reason::EndReason;
use crate::protocol::wire::ActorId;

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
    /// `None` for a member of a group, which holds no name.
    pub(crate) lease: Option<NameLease>,
    /// True once the time of a drain is over, or the actor has lost its name. No further handler starts.
    pub(crate) is_cut: AtomicBool,
    pub(crate) stats: HandlerStats,
    /// True until the actor's observer is dropped.
    pub(crate) is_observed: AtomicBool,
    /// True once the `HostedActor` is dropped, which wakes the observer.
    pub(crate) is_unhosted: AtomicBool,
    /// Wakes the observer of an ordinary actor, or the task of an inline one.
    pub(crate) observer_waker: AtomicWaker,
    pub(crate) actor_task: ActorTask,
    /// The number of running handlers whose messages no longer count in a window.
    pub(crate) released: AtomicU64,
    /// Set before the first message, if the actor has snapshots.
    pub(crate) snapshot_gate: OnceLock<Arc<SnapshotGate>>,
    end_reason: OnceLock<EndReason>,
}

impl HostedStatus {
    pub(crate) fn new(
        node: NodeId,
        name: &str,
        is_spawned: bool,
        is_inline: bool,
        lease: Option<NameLease>,
    ) -> HostedStatus {
        let is_observed = AtomicBool::new(true);
        HostedStatus {
            node,
            id: rand::random(),
            name: name.into(),
            is_spawned,
            lease,
            stats: HandlerStats::new(is_inline),
            is_observed,
            ..HostedStatus::default()
        }
    }

    /// Notes why the actor ends. Returns the first reason that was noted, which is the one that counts.
    pub(crate) fn set_end_reason(&self, reason: EndReason) -> &EndReason {
        self.end_reason.get_or_init(|| reason)
    }

    pub(crate) fn end_reason(&self) -> Option<&EndReason> {
        self.end_reason.get()
    }

    /// The gate at which the actor's answers wait for a snapshot, if they do.
    pub(crate) fn holding_gate(&self) -> Option<&Arc<SnapshotGate>> {
        self.snapshot_gate.get().filter(|gate| gate.holds_answers())
    }

    /// The reason why the actor's state could not be stored, if that has ended it.
    fn storage_problem(&self) -> Option<&str> {
        self.snapshot_gate.get()?.problem()
    }

    /// Returns whether the requests whose handlers have not started go to the name's next holder.
    pub(crate) fn returns_requests(&self) -> bool {
        let has_panicked = matches!(self.end_reason.get(), Some(EndReason::Panicked { .. }));
        self.is_spawned && (has_panicked || self.storage_problem().is_some()) || self.is_cut.load(Ordering::Acquire)
    }
}

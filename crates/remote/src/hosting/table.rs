//! The table of all actors that a node hosts.
//!
//! A node may have a million. So nothing visits them while they are idle, and a pass over all of them holds the lock
//! only for one batch at a time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use starling_core::directory::Incarnation;
use starling_core::ids::NodeId;
use tokio::sync::{Notify, watch};

use crate::error::RegisterError;
use crate::hosting::hosted::HostedActor;
use crate::hosting::inline_names::InlineNames;
use crate::hosting::totals::{ActorSeries, Totals};
use crate::mailbox::end_observer::{EndWatch, Observations};
use crate::mailbox::kinds::MailboxSender;
use crate::mailbox::lease::{NameLease, NodeLease};
use crate::mailbox::metrics::ActorMetrics;
use crate::protocol::end_reason::EndReason;
use crate::protocol::wire::{ActorId, ClaimState, NAME_BYTES_MAX};

/// The number of ended actors whose reasons a node remembers, for watchers that come late.
const END_REASONS_MAX: usize = 1_024;
/// The number of names in a batch.
const BATCH_LEN: usize = 500;

#[derive(Default)]
pub(crate) struct ActorTable {
    node: NodeId,
    /// Notified when the table is no longer empty.
    pub(crate) filled: Notify,
    pub(crate) observations: Arc<Observations>,
    /// The actors that the drain of a leaving node has last seen busy.
    pub(crate) busy_in_drain: Mutex<Vec<ActorId>>,
    pub(crate) lease: Arc<NodeLease>,
    /// The number of batches of names that have been read for the directory.
    pub(crate) reported_batches: AtomicU64,
    is_suspended: AtomicBool,
    /// It is changed under the lock of `inner`.
    inline_names: InlineNames,
    totals: Mutex<Totals>,
    inner: Mutex<ActorTableState>,
}

#[derive(Default)]
struct ActorTableState {
    by_id: HashMap<ActorId, Arc<HostedActor>>,
    names: BTreeMap<Arc<str>, Arc<HostedActor>>,
    groups: BTreeMap<Arc<str>, BTreeSet<ActorId>>,
    /// The hosted actors whose end somebody has waited for.
    watched: HashMap<ActorId, watch::Sender<Option<EndReason>>>,
    /// The actors that were removed last, the oldest first.
    end_reasons: VecDeque<(ActorId, EndReason)>,
}

/// Another actor of this node holds the name.
pub(crate) struct NameTaken;

impl ActorTable {
    pub(crate) fn new(node: NodeId) -> ActorTable {
        ActorTable { node, ..ActorTable::default() }
    }

    fn lock(&self) -> MutexGuard<'_, ActorTableState> {
        self.inner.lock()
    }

    /// Hosts an actor under a name. The inner `Err` means that another actor of this node holds the name.
    pub(crate) fn register(
        &self,
        name: &str,
        addr: impl MailboxSender,
        spawned: Option<(u64, Incarnation)>,
    ) -> Result<Result<Arc<HostedActor>, NameTaken>, RegisterError> {
        check_name(name)?;
        let lease = NameLease::new(self.lease.clone());
        Ok(self.insert(HostedActor::new(self.node, addr, name, Some(lease), spawned)?))
    }

    /// Hosts an actor as a member of a group.
    pub(crate) fn join(&self, group: &str, addr: impl MailboxSender) -> Result<Arc<HostedActor>, RegisterError> {
        check_name(group)?;
        let inserted = self.insert(HostedActor::new(self.node, addr, group, None, None)?);
        Ok(inserted.unwrap_or_else(|NameTaken| unreachable!("a member of a group holds no name")))
    }

    fn insert(&self, hosted: HostedActor) -> Result<Arc<HostedActor>, NameTaken> {
        let hosted = Arc::new(hosted);
        let name = hosted.status.name.clone();
        let mut inner = self.lock();
        if hosted.is_group_member {
            inner.groups.entry(name).or_default().insert(hosted.id);
        } else if !Arc::ptr_eq(inner.names.entry(name).or_insert_with(|| hosted.clone()), &hosted) {
            return Err(NameTaken);
        }
        if hosted.is_inline {
            self.inline_names.insert(&hosted);
        }
        inner.by_id.insert(hosted.id, hosted.clone());
        if inner.by_id.len() == 1 {
            self.filled.notify_one();
        }
        // Under the lock, so that the observer precedes all messages, and its report finds the actor.
        hosted.observe(&self.observations);
        drop(inner);
        Ok(hosted)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().by_id.is_empty()
    }

    pub(crate) fn get(&self, id: ActorId) -> Option<Arc<HostedActor>> {
        self.lock().by_id.get(&id).cloned()
    }

    pub(crate) fn named(&self, name: &str) -> Option<Arc<HostedActor>> {
        self.holder(name).filter(|hosted| hosted.can_be_found())
    }

    /// As [`named`](ActorTable::named) for an inline actor, without the lock of the whole table.
    pub(crate) fn named_inline(&self, name: &str) -> Option<Arc<HostedActor>> {
        self.inline_names.get(name).filter(|hosted| hosted.can_be_found())
    }

    /// The actor that holds this name, even if it is suspended or has only claimed it.
    pub(crate) fn holder(&self, name: &str) -> Option<Arc<HostedActor>> {
        self.lock().names.get(name).cloned()
    }

    /// The entries of the actor whose context runs in this task.
    pub(crate) fn of_task(&self, task: tokio::task::Id) -> Vec<Arc<HostedActor>> {
        self.observations.actors_of(task).into_iter().filter_map(|id| self.get(id)).collect()
    }

    /// The next actors that have won their names. A claim that is pending must not outrank a holder that reports later.
    pub(crate) fn next_batch_to_report(&self, name: &str, count: usize) -> Vec<Arc<HostedActor>> {
        self.reported_batches.fetch_add(1, Ordering::AcqRel);
        self.holders_after(name, count, |hosted| hosted.claim() == ClaimState::Won)
    }

    /// The next [holders](ActorTable::holder) that are selected, in the order of their names.
    fn holders_after(&self, name: &str, count: usize, is_selected: fn(&HostedActor) -> bool) -> Vec<Arc<HostedActor>> {
        let inner = self.lock();
        let later = inner.names.range::<str, _>((Bound::Excluded(name), Bound::Unbounded)).map(|(_, hosted)| hosted);
        let batch = later.filter(|hosted| is_selected(hosted)).take(count).cloned().collect();
        MutexGuard::unlock_fair(inner);
        batch
    }

    /// The holders of all names. Those that come or go meanwhile may be among them or not.
    pub(crate) fn holders(&self) -> impl Iterator<Item = Arc<HostedActor>> {
        let mut last_name = Arc::<str>::from("");
        let next_batch = move || {
            let batch = self.holders_after(&last_name, BATCH_LEN, |_| true);
            last_name = batch.last()?.status.name.clone();
            Some(batch)
        };
        std::iter::from_fn(next_batch).flatten()
    }

    /// The holders of names, and then the members of groups.
    pub(crate) fn all(&self) -> impl Iterator<Item = Arc<HostedActor>> {
        let members: Vec<ActorId> = self.lock().groups.values().flatten().copied().collect();
        self.holders().chain(members.into_iter().filter_map(|id| self.get(id)))
    }

    /// Suspends all actors that hold names, or resumes them. A suspended actor gets no messages.
    pub(crate) fn suspend(&self, is_suspended: bool) {
        let was_suspended = self.is_suspended.swap(is_suspended, Ordering::AcqRel);
        if is_suspended || was_suspended {
            self.holders().for_each(|hosted| hosted.is_suspended.store(is_suspended, Ordering::Release));
        }
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::Acquire)
    }

    pub(crate) fn group(&self, group: &str) -> Vec<Arc<HostedActor>> {
        let inner = self.lock();
        let members = inner.groups.get(group).into_iter().flatten();
        members.filter_map(|id| inner.by_id.get(id)).cloned().collect()
    }

    pub(crate) fn metrics(&self) -> Vec<ActorMetrics> {
        let mut metrics: Vec<_> = self.all().map(|hosted| hosted.metrics()).collect();
        metrics.sort_by(|left, right| left.name.cmp(&right.name));
        metrics
    }

    /// The metrics of the actors with the deepest mailboxes. Of idle actors, the first ones count.
    pub(crate) fn busiest_metrics(&self, count: usize) -> Vec<ActorMetrics> {
        let (mut busy, mut idle) = (Vec::new(), Vec::new());
        for hosted in self.all() {
            match hosted.mailbox_depth() {
                0 if idle.len() < count => idle.push(hosted),
                0 => {}
                depth => busy.push((depth, hosted)),
            }
        }
        busy.sort_by_key(|(depth, _)| Reverse(*depth));
        let busiest = busy.into_iter().map(|(_, hosted)| hosted).chain(idle).take(count);
        busiest.map(|hosted| hosted.metrics()).collect()
    }

    /// Brings the counters of all actors up to date, and returns them.
    pub(crate) fn series(&self) -> Vec<ActorSeries> {
        for hosted in self.all() {
            self.totals.lock().add_running(&hosted);
        }
        self.totals.lock().series()
    }

    /// Watches the end of an actor, which may have ended already.
    pub(crate) fn watch_end(&self, id: ActorId) -> EndWatch {
        let mut inner = self.lock();
        if inner.by_id.contains_key(&id) {
            return inner.watched.entry(id).or_default().subscribe();
        }
        let ended = inner.end_reasons.iter().rfind(|(ended, _)| *ended == id);
        watch::channel(Some(ended.map_or(EndReason::Unknown, |(_, reason)| reason.clone()))).1
    }

    /// Stops hosting the actor, and removes it from its name or its group. Unless another reason was noted, it counts
    /// as stopped.
    pub(crate) fn remove(&self, id: ActorId) {
        let mut inner = self.lock();
        let Some(hosted) = inner.by_id.remove(&id) else { return };
        let name = &hosted.status.name;
        if hosted.is_inline {
            self.inline_names.remove(name);
        }
        if !hosted.is_group_member {
            inner.names.remove(name);
        } else if let Some(members) = inner.groups.get_mut(name) {
            members.remove(&id);
            if members.is_empty() {
                inner.groups.remove(name);
            }
        }
        let reason = hosted.status.set_end_reason(EndReason::Stopped);
        if inner.end_reasons.len() == END_REASONS_MAX {
            inner.end_reasons.pop_front();
        }
        inner.end_reasons.push_back((id, reason.clone()));
        hosted.is_removed.store(true, Ordering::Release);
        hosted.revoke_name();
        let watchers = inner.watched.remove(&id);
        drop(inner);
        self.totals.lock().add(&hosted);
        if let Some(watchers) = watchers {
            watchers.send_replace(Some(reason.clone()));
        }
    }

    /// Removes the actors whose observers have reported their end, and returns the registered names among them.
    pub(crate) fn remove_ended(&self) -> Vec<(String, ActorId)> {
        let mut released = Vec::new();
        for hosted in self.observations.take_unobserved().into_iter().filter_map(|id| self.get(id)) {
            if hosted.is_connected() {
                // A supervisor has restarted the actor, or its mailbox is about to close.
                hosted.observe(&self.observations);
                continue;
            }
            tracing::debug!(actor = hosted.type_name, "a hosted actor has ended");
            // The actor needs its lease until its last answers are stored. Its spawner removes it then.
            if hosted.status.snapshot_gate.get().is_some() {
                continue;
            }
            self.remove(hosted.id);
            if !hosted.is_group_member && !hosted.status.is_spawned {
                released.push((hosted.status.name.to_string(), hosted.id));
            }
        }
        released
    }

    /// Stops hosting all actors.
    pub(crate) fn clear(&self) {
        for hosted in self.all() {
            hosted.status.set_end_reason(EndReason::NodeShutdown);
            self.remove(hosted.id);
        }
    }
}

fn check_name(name: &str) -> Result<(), RegisterError> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX { Err(RegisterError::BadName(name.len())) } else { Ok(()) }
}

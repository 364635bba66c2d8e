//! The lease under which a node's actors use their names.
//!
//! One lease covers all names of a node. The node renews it at the directory, and counts from when it sent the renewal.
//! The directory counts from when it received it, and somewhat longer. So an actor has paused before another can get
//! its name.
//!
//! ```text
//! waived --link to a leader--> valid <--renewal-- expired
//!   ^                            +------time------->  |
//!   +---- all leaders have left, or one of 0.5.0 -----+
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use nix::time::{ClockId, clock_gettime};
use starling_core::directory::{LEASE_US, Renewal};
use tokio::sync::Notify;

/// The expiry of a lease that is waived.
const NEVER: u64 = u64::MAX;
/// The first renewal of a name that the directory has not confirmed.
const UNCONFIRMED: u64 = u64::MAX;

/// Each message reads the clock, and the precise one would cost as much as a simple handler.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC_COARSE;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::CLOCK_MONOTONIC;

/// The lease of one node. Only the node's link to the directory changes it.
pub struct NodeLease {
    expires_at_us: AtomicU64,
    /// The number of the last renewal that was sent.
    last_sent: AtomicU64,
    /// The number of the last renewal that was granted.
    last_granted: AtomicU64,
    /// True once an actor of the node has had a name. Other nodes renew nothing.
    is_needed: AtomicBool,
    renewal_wanted: Notify,
    extended: Notify,
}

impl Default for NodeLease {
    /// The lease is waived until the node meets a leader that grants leases.
    fn default() -> NodeLease {
        NodeLease {
            expires_at_us: AtomicU64::new(NEVER),
            last_sent: AtomicU64::new(0),
            last_granted: AtomicU64::new(0),
            is_needed: AtomicBool::new(false),
            renewal_wanted: Notify::new(),
            extended: Notify::new(),
        }
    }
}

impl NodeLease {
    /// Returns whether the lease is waived, or has not expired.
    #[inline]
    pub fn is_valid(&self) -> bool {
        let expires_at_us = self.expires_at_us.load(Ordering::Acquire);
        expires_at_us == NEVER || now_us() < expires_at_us
    }

    /// Lets the actors use their names without a lease.
    pub fn waive(&self) {
        self.set_expiry(NEVER);
    }

    /// Ends a waiver. Actors that are active get the time of one lease for the first renewal.
    pub fn require(&self, are_actors_active: bool) {
        if self.is_waived() {
            self.set_expiry(if are_actors_active { now_us() + LEASE_US } else { 0 });
        }
    }

    /// Creates the renewal that is sent next.
    pub fn next_renewal(&self) -> Renewal {
        Renewal { number: self.last_sent.fetch_add(1, Ordering::AcqRel) + 1, sent_at_us: now_us() }
    }

    /// Extends the lease by a renewal that the directory has granted.
    pub fn extend(&self, granted: Renewal) {
        self.last_granted.store(granted.number, Ordering::Release);
        self.set_expiry(granted.sent_at_us.min(now_us()) + LEASE_US);
    }

    /// Completes once an actor of the node has had a name.
    pub async fn wait_until_needed(&self) {
        while !self.is_needed.load(Ordering::Acquire) {
            self.renewal_wanted.notified().await;
        }
    }

    /// Completes when an actor waits for the next renewal.
    pub async fn wait_until_renewal_is_wanted(&self) {
        self.renewal_wanted.notified().await;
    }

    #[inline]
    fn is_waived(&self) -> bool {
        self.expires_at_us.load(Ordering::Acquire) == NEVER
    }

    fn set_expiry(&self, expires_at_us: u64) {
        self.expires_at_us.store(expires_at_us, Ordering::Release);
        self.extended.notify_waiters();
    }
}

/// The share of one name in the lease of its node.
pub(crate) struct NameLease {
    pub(crate) node: Arc<NodeLease>,
    /// The number of the first renewal that covers the name.
    first_renewal: AtomicU64,
    is_lost: AtomicBool,
    changed: Notify,
}

impl NameLease {
    /// Creates the lease of a name that is not confirmed yet.
    pub(crate) fn new(node: Arc<NodeLease>) -> NameLease {
        if !node.is_needed.swap(true, Ordering::AcqRel) {
            node.renewal_wanted.notify_one();
        }
        let first_renewal = AtomicU64::new(UNCONFIRMED);
        NameLease { node, first_renewal, is_lost: AtomicBool::new(false), changed: Notify::new() }
    }

    /// Returns whether the node's lease is valid, and covers this name.
    #[inline]
    pub(crate) fn is_valid(&self) -> bool {
        let is_covered = self.first_renewal.load(Ordering::Acquire) <= self.node.last_granted.load(Ordering::Acquire);
        if is_covered { self.node.is_valid() } else { self.node.is_waived() }
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Acquire)
    }

    /// Records that the actor's claim has won.
    pub(crate) fn confirm(&self) {
        self.first_renewal.store(0, Ordering::Release);
        self.wake();
    }

    /// Lets the next renewal confirm the name. If the directory objects to what it was sent before, it says so first.
    pub(crate) fn confirm_by_next_renewal(&self) {
        self.first_renewal.store(self.node.last_sent.load(Ordering::Acquire) + 1, Ordering::Release);
        self.node.renewal_wanted.notify_one();
        // The renewal may have been granted already.
        self.wake();
    }

    pub(crate) fn revoke(&self) {
        self.is_lost.store(true, Ordering::Release);
        self.wake();
    }

    /// Makes those who wait check their conditions again.
    pub(crate) fn wake(&self) {
        self.changed.notify_waiters();
    }

    /// Waits until a condition on this lease holds.
    pub(crate) async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            let (extended, changed) = (self.node.extended.notified(), self.changed.notified());
            if condition() {
                return;
            }
            tokio::select! {
                () = extended => {}
                () = changed => {}
            }
        }
    }
}

#[inline]
fn now_us() -> u64 {
    let now = clock_gettime(CLOCK).expect("the system has a monotonic clock");
    now.tv_sec() as u64 * 1_000_000 + now.tv_nsec() as u64 / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_counts_from_when_its_renewal_was_sent() {
        let lease = NodeLease::default();
        lease.require(false);
        assert!(!lease.is_valid());

        let renewal = lease.next_renewal();
        lease.extend(Renewal { sent_at_us: renewal.sent_at_us - LEASE_US, ..renewal });
        assert!(!lease.is_valid(), "the grant has come too late");
        lease.extend(lease.next_renewal());
        assert!(lease.is_valid());
    }

    #[test]
    fn a_new_link_does_not_revive_an_expired_lease() {
        let lease = NodeLease::default();
        lease.require(false);
        lease.require(true);
        assert!(!lease.is_valid());
        lease.waive();
        assert!(lease.is_valid());
        lease.require(true);
        assert!(lease.is_valid() && !lease.is_waived());
    }

    #[test]
    fn only_a_later_renewal_confirms_a_name() {
        let node = Arc::new(NodeLease::default());
        let name = NameLease::new(node.clone());
        assert!(name.is_valid(), "the lease is waived");
        node.require(true);

        let earlier = node.next_renewal();
        name.confirm_by_next_renewal();
        node.extend(earlier);
        assert!(node.is_valid() && !name.is_valid());
        node.extend(node.next_renewal());
        assert!(name.is_valid());
    }
}

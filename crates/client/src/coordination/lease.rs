//! Locks and semaphores: [`Lock`], [`Semaphore`] and their [`LockGuard`].

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use starling_core::coordination::{Ask, Change, LeaseKind, LeaseName, Outcome, Read};
use tokio::sync::watch;

use super::CoordinationError;
use super::session::ClientSession;
use crate::cluster::Cluster;

/// How long a lease lasts after the scheduler's last message from its client. The default is 30 s.
pub const LEASE_DEFAULT: Duration = Duration::from_secs(30);

/// A lock of the cluster, which has one holder at a time: [`Cluster::lock`].
#[derive(Clone)]
pub struct Lock {
    leased: LeaseHandle,
}

/// A semaphore of the cluster, which has a limited number of holders at a time: [`Cluster::semaphore`].
///
/// Each lease costs two [consensus rounds](super). To limit the concurrency of one kind of task, `Call::resource` is
/// cheaper, since the scheduler accounts for resources when it places a task.
#[derive(Clone)]
pub struct Semaphore {
    leased: LeaseHandle,
}

/// The common part of [`Lock`] and [`Semaphore`].
#[derive(Clone)]
struct LeaseHandle {
    cluster: Cluster,
    of: LeaseName,
    limit: u32,
    lease: Duration,
}

impl LeaseHandle {
    fn new(cluster: Cluster, kind: LeaseKind, name: String, limit: u32) -> LeaseHandle {
        LeaseHandle { cluster, of: LeaseName { kind, name }, limit, lease: LEASE_DEFAULT }
    }

    async fn acquire(&self, wait: Option<Duration>) -> Result<Option<LockGuard>, CoordinationError> {
        let session = self.cluster.coordination()?;
        let lease_ms = u32::try_from(self.lease.as_millis()).unwrap_or(u32::MAX);
        let ask = Ask::Change(Change::Acquire { of: self.of.clone(), limit: self.limit, lease_ms });
        match session.ask(ask, wait).await? {
            Outcome::Granted(token) => {
                let lost = session.watch_lease(token);
                Ok(Some(LockGuard { session, _cluster: self.cluster.clone(), of: self.of.clone(), token, lost }))
            }
            _ => Ok(None),
        }
    }

    /// Acquires a lease, without a timeout.
    async fn acquire_without_timeout(&self) -> Result<LockGuard, CoordinationError> {
        loop {
            if let Some(guard) = self.acquire(None).await? {
                return Ok(guard);
            }
        }
    }

    async fn leases(&self) -> Result<u64, CoordinationError> {
        let read = Ask::Read(Read::Leases(self.of.clone()));
        match self.cluster.coordination()?.ask(read, None).await? {
            Outcome::Count(count) => Ok(count),
            _ => Ok(0),
        }
    }
}

impl Lock {
    pub(crate) fn new(cluster: Cluster, name: String) -> Lock {
        Lock { leased: LeaseHandle::new(cluster, LeaseKind::Lock, name, 1) }
    }

    /// Sets the length of the lease, from a second to ten minutes. The lock is still held for this time after the
    /// scheduler last heard from the client. With a short lease, others get the lock sooner if the client has died. A
    /// long one survives longer disturbances. The default is [`LEASE_DEFAULT`].
    pub fn lease(mut self, lease: Duration) -> Lock {
        self.leased.lease = lease;
        self
    }

    /// Waits until the lock is free, and acquires it. Dropping this future removes the caller from the wait queue.
    ///
    /// # Errors
    /// Any [`CoordinationError`]. Then the lock is not held, or is released.
    pub async fn acquire(&self) -> Result<LockGuard, CoordinationError> {
        self.leased.acquire_without_timeout().await
    }

    /// Takes the lock if it is free, and nobody waits for it.
    ///
    /// # Errors
    /// See [`Lock::acquire`].
    pub async fn try_acquire(&self) -> Result<Option<LockGuard>, CoordinationError> {
        self.leased.acquire(Some(Duration::ZERO)).await
    }

    /// Like [`Lock::acquire`], with a timeout. `None` on timeout. Takes longer if the scheduler is
    /// lost in the meantime.
    ///
    /// # Errors
    /// See [`Lock::acquire`].
    pub async fn acquire_timeout(&self, wait: Duration) -> Result<Option<LockGuard>, CoordinationError> {
        self.leased.acquire(Some(wait)).await
    }

    /// Returns whether anybody holds the lock.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn is_locked(&self) -> Result<bool, CoordinationError> {
        Ok(self.leased.leases().await? > 0)
    }
}

impl Semaphore {
    pub(crate) fn new(cluster: Cluster, name: String, leases: u32) -> Semaphore {
        Semaphore { leased: LeaseHandle::new(cluster, LeaseKind::Semaphore, name, leases) }
    }

    /// Sets the length of the leases, as [`Lock::lease`].
    pub fn lease(mut self, lease: Duration) -> Semaphore {
        self.leased.lease = lease;
        self
    }

    /// Waits for a free lease, and acquires it. Dropping this future removes the caller from the wait queue.
    ///
    /// # Errors
    /// [`Refused::LimitDiffers`](super::Refused::LimitDiffers) if the holders have given another number of leases, or
    /// another [`CoordinationError`].
    pub async fn acquire(&self) -> Result<LockGuard, CoordinationError> {
        self.leased.acquire_without_timeout().await
    }

    /// Takes a lease if one is free, and nobody waits for one.
    ///
    /// # Errors
    /// See [`Semaphore::acquire`].
    pub async fn try_acquire(&self) -> Result<Option<LockGuard>, CoordinationError> {
        self.leased.acquire(Some(Duration::ZERO)).await
    }

    /// Like [`Semaphore::acquire`], with a timeout. `None` on timeout. Takes longer if the scheduler
    /// is lost in the meantime.
    ///
    /// # Errors
    /// See [`Semaphore::acquire`].
    pub async fn acquire_timeout(&self, wait: Duration) -> Result<Option<LockGuard>, CoordinationError> {
        self.leased.acquire(Some(wait)).await
    }

    /// The number of leases that are held.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn held(&self) -> Result<u64, CoordinationError> {
        self.leased.leases().await
    }
}

/// A held lock or semaphore lease. Dropping the guard releases it in the background.
///
/// It can be lost: if the scheduler has not heard from the client for the length of the lease, others may get it.
/// [`LockGuard::is_held`] is true only for the moment of the call. If two holders at once would do harm, the store that
/// they write to has to check the [token](LockGuard::token), and refuse tokens that are older than the last one.
pub struct LockGuard {
    session: Arc<ClientSession>,
    _cluster: Cluster,
    of: LeaseName,
    token: u64,
    lost: watch::Receiver<bool>,
}

impl LockGuard {
    /// The fencing token. It is greater than the tokens of all earlier holders of the same name, even under other
    /// schedulers.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns whether it is certainly held at this moment, because the scheduler has heard from this client within the
    /// lease.
    pub fn is_held(&self) -> bool {
        !*self.lost.borrow() && self.session.holds(self.token)
    }

    /// Returns when the lock or lease is lost.
    pub async fn lost(&self) {
        // The sender lives until the lock is released, which consumes the guard.
        let _ = self.lost.clone().wait_for(|lost| *lost).await;
    }

    /// Releases the lock or lease, and waits until it is available to others. Returns whether it was still held.
    ///
    /// # Errors
    /// Any [`CoordinationError`]. Then others can have it when the lease ends.
    pub async fn release(self) -> Result<bool, CoordinationError> {
        if !self.session.drop_lease(self.token) {
            return Ok(false);
        }
        let release = Change::Release { of: self.of.clone(), token: self.token };
        Ok(self.session.ask(Ask::Change(release), None).await? == Outcome::Flag(true))
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        if self.session.drop_lease(self.token) {
            self.session.send_one_way(Change::Release { of: self.of.clone(), token: self.token });
        }
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LockGuard({:?} {:?}, token {})", self.of.kind, self.of.name, self.token)
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lock({:?})", self.leased.of.name)
    }
}

impl fmt::Debug for Semaphore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Semaphore({:?}, {})", self.leased.of.name, self.leased.limit)
    }
}

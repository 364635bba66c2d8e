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
    handle: LeaseHandle,
}

/// A semaphore of the cluster, which has a limited number of holders at a time: [`Cluster::semaphore`].
///
/// Each lease costs two [consensus rounds](super). To limit the concurrency of one kind of task, `Call::resource` is
/// cheaper, since the scheduler accounts for resources when it places a task.
#[derive(Clone)]
pub struct Semaphore {
    handle: LeaseHandle,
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

    async fn acquire(&self, timeout: Option<Duration>) -> Result<Option<LockGuard>, CoordinationError> {
        let session = self.cluster.coordination()?;
        let lease_ms = u32::try_from(self.lease.as_millis()).unwrap_or(u32::MAX);
        let ask = Ask::Change(Change::Acquire { of: self.of.clone(), limit: self.limit, lease_ms });
        match session.ask(ask, timeout).await? {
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
        Lock { handle: LeaseHandle::new(cluster, LeaseKind::Lock, name, 1) }
    }

    /// Sets the lease duration, from one second to ten minutes. The lock stays held for this long after the scheduler's
    /// last message from the client. A short lease frees the lock sooner if the client dies, and a long one survives
    /// longer network outages. The default is [`LEASE_DEFAULT`].
    pub fn lease(mut self, lease: Duration) -> Lock {
        self.handle.lease = lease;
        self
    }

    /// Waits until the lock is free, and acquires it. Dropping this future removes the caller from the wait queue.
    ///
    /// # Errors
    /// Any [`CoordinationError`]. Then the lock is not held, or is released.
    pub async fn acquire(&self) -> Result<LockGuard, CoordinationError> {
        self.handle.acquire_without_timeout().await
    }

    /// Takes the lock if it is free, and nobody waits for it.
    ///
    /// # Errors
    /// See [`Lock::acquire`].
    pub async fn try_acquire(&self) -> Result<Option<LockGuard>, CoordinationError> {
        self.handle.acquire(Some(Duration::ZERO)).await
    }

    /// Like [`Lock::acquire`], with a timeout. `None` on timeout. Takes longer if the scheduler is
    /// lost in the meantime.
    ///
    /// # Errors
    /// See [`Lock::acquire`].
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Option<LockGuard>, CoordinationError> {
        self.handle.acquire(Some(timeout)).await
    }

    /// Returns whether anybody holds the lock.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn is_locked(&self) -> Result<bool, CoordinationError> {
        Ok(self.handle.leases().await? > 0)
    }
}

impl Semaphore {
    pub(crate) fn new(cluster: Cluster, name: String, leases: u32) -> Semaphore {
        Semaphore { handle: LeaseHandle::new(cluster, LeaseKind::Semaphore, name, leases) }
    }

    /// Sets the length of the leases, as [`Lock::lease`].
    pub fn lease(mut self, lease: Duration) -> Semaphore {
        self.handle.lease = lease;
        self
    }

    /// Waits for a free lease, and acquires it. Dropping this future removes the caller from the wait queue.
    ///
    /// # Errors
    /// [`Refused::LimitDiffers`](super::Refused::LimitDiffers) if the holders have given another number of leases, or
    /// another [`CoordinationError`].
    pub async fn acquire(&self) -> Result<LockGuard, CoordinationError> {
        self.handle.acquire_without_timeout().await
    }

    /// Takes a lease if one is free, and nobody waits for one.
    ///
    /// # Errors
    /// See [`Semaphore::acquire`].
    pub async fn try_acquire(&self) -> Result<Option<LockGuard>, CoordinationError> {
        self.handle.acquire(Some(Duration::ZERO)).await
    }

    /// Like [`Semaphore::acquire`], with a timeout. `None` on timeout. Takes longer if the scheduler
    /// is lost in the meantime.
    ///
    /// # Errors
    /// See [`Semaphore::acquire`].
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Option<LockGuard>, CoordinationError> {
        self.handle.acquire(Some(timeout)).await
    }

    /// The number of leases that are held.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn held(&self) -> Result<u64, CoordinationError> {
        self.handle.leases().await
    }
}

/// A held lock or semaphore lease. Dropping the guard releases it in the background.
///
/// The lease expires if the scheduler receives nothing from the client for its duration, and another client may then
/// acquire it. [`LockGuard::is_held`] is valid only at the moment of the call. If two concurrent holders would do harm,
/// the protected resource must check the [fencing token](LockGuard::token) and reject stale tokens.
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

    /// Releases the lock or lease, and waits until it is available to others. Returns true, since it was still held.
    ///
    /// # Errors
    /// [`CoordinationError::LockLost`] if the lease had expired, so that there may have been two holders. After another
    /// [`CoordinationError`], others can have it when the lease ends.
    pub async fn release(self) -> Result<bool, CoordinationError> {
        let release = Ask::Change(Change::Release { of: self.of.clone(), token: self.token });
        if self.session.drop_lease(self.token) && self.session.ask(release, None).await? == Outcome::Flag(true) {
            return Ok(true);
        }
        Err(CoordinationError::LockLost(self.of.name.clone()))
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
        write!(f, "Lock({:?})", self.handle.of.name)
    }
}

impl fmt::Debug for Semaphore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Semaphore({:?}, {})", self.handle.of.name, self.handle.limit)
    }
}

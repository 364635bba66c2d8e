//! Distributed events, which are flags that can be awaited: [`Event`].

use std::fmt;
use std::time::Duration;

use starling_core::coordination::{Ask, Change, Outcome, Read};

use super::CoordinationError;
use crate::cluster::Cluster;

/// A cluster-wide flag that can be awaited: [`Cluster::event`].
#[derive(Clone)]
pub struct Event {
    cluster: Cluster,
    name: String,
}

impl Event {
    pub(crate) fn new(cluster: Cluster, name: String) -> Event {
        Event { cluster, name }
    }

    /// Sets the event, waking all waiters.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn set(&self) -> Result<(), CoordinationError> {
        let set = Ask::Change(Change::SetEvent(self.name.clone()));
        self.cluster.coordination()?.ask(set, None).await.map(drop)
    }

    /// Clears the event. Later waits last until it is set again.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn clear(&self) -> Result<(), CoordinationError> {
        let clear = Ask::Change(Change::ClearEvent(self.name.clone()));
        self.cluster.coordination()?.ask(clear, None).await.map(drop)
    }

    /// Returns whether the event is set.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn is_set(&self) -> Result<bool, CoordinationError> {
        let is_set = Ask::Read(Read::IsSet(self.name.clone()));
        Ok(self.cluster.coordination()?.ask(is_set, None).await? == Outcome::Flag(true))
    }

    /// Waits until the event is set.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn wait(&self) -> Result<(), CoordinationError> {
        while !self.wait_for(None).await? {}
        Ok(())
    }

    /// Like [`Event::wait`], with a timeout. Returns whether the event is set. Takes longer if the scheduler is
    /// lost in the meantime.
    ///
    /// # Errors
    /// [`CoordinationError`].
    pub async fn wait_timeout(&self, timeout: Duration) -> Result<bool, CoordinationError> {
        self.wait_for(Some(timeout)).await
    }

    async fn wait_for(&self, timeout: Option<Duration>) -> Result<bool, CoordinationError> {
        let read = Ask::Read(Read::WaitSet(self.name.clone()));
        Ok(self.cluster.coordination()?.ask(read, timeout).await? == Outcome::Done)
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Event({:?})", self.name)
    }
}

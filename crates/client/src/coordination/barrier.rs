//! Distributed barriers: [`Barrier`].

use std::fmt;
use std::time::Duration;

use starling_core::coordination::{Ask, Outcome};

use super::CoordinationError;
use crate::cluster::Cluster;

/// A reusable distributed barrier for a fixed number of parties: [`Cluster::barrier`].
#[derive(Clone)]
pub struct Barrier {
    cluster: Cluster,
    name: String,
    parties: u32,
}

/// The result of passing a barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Passed {
    /// The barrier's generation. It is the same for all parties, and increases each time the barrier is passed.
    pub generation: u64,
    /// This party's index, from 0. Exactly one party gets index 0.
    pub index: u32,
}

impl Barrier {
    pub(crate) fn new(cluster: Cluster, name: String, parties: u32) -> Barrier {
        Barrier { cluster, name, parties }
    }

    /// Waits until all parties wait at this barrier. If this is dropped before it resolves, this party no longer
    /// counts.
    ///
    /// # Errors
    /// [`Refused::PartiesDiffer`](super::Refused::PartiesDiffer) if others wait for another number of parties, or
    /// another [`CoordinationError`].
    pub async fn wait(&self) -> Result<Passed, CoordinationError> {
        loop {
            if let Some(passed) = self.wait_for(None).await? {
                return Ok(passed);
            }
        }
    }

    /// Like [`Barrier::wait`], with a timeout. `None` on timeout: then this party no longer counts.
    /// Takes longer if the scheduler is lost in the meantime.
    ///
    /// # Errors
    /// See [`Barrier::wait`].
    pub async fn wait_timeout(&self, timeout: Duration) -> Result<Option<Passed>, CoordinationError> {
        self.wait_for(Some(timeout)).await
    }

    async fn wait_for(&self, timeout: Option<Duration>) -> Result<Option<Passed>, CoordinationError> {
        let arrive = Ask::Arrive { barrier: self.name.clone(), parties: self.parties };
        match self.cluster.coordination()?.ask(arrive, timeout).await? {
            Outcome::Passed { generation, index } => Ok(Some(Passed { generation, index })),
            _ => Ok(None),
        }
    }
}

impl fmt::Debug for Barrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Barrier({:?}, {})", self.name, self.parties)
    }
}

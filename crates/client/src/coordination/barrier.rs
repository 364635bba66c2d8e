//! Barriers, at which several parties wait for each other: [`Barrier`].

use std::fmt;
use std::time::Duration;

use starling_core::coordination::{Ask, Outcome};

use super::CoordinationError;
use crate::cluster::Cluster;

/// A barrier of the cluster, at which a number of parties wait for each other, again and again: [`Cluster::barrier`].
#[derive(Clone)]
pub struct Barrier {
    cluster: Cluster,
    name: String,
    parties: u32,
}

/// The result of a meeting at which all parties were present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Passed {
    /// The number of the meeting. It is the same for all parties, and greater for later meetings at the same barrier.
    pub generation: u64,
    /// The number of this party, from 0. Exactly one party has the number 0.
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

    /// As [`Barrier::wait`], for at most this time. `None` if that was not enough: then this party no longer counts.
    /// Takes longer if the scheduler is lost meanwhile.
    ///
    /// # Errors
    /// As [`Barrier::wait`].
    pub async fn wait_timeout(&self, wait: Duration) -> Result<Option<Passed>, CoordinationError> {
        self.wait_for(Some(wait)).await
    }

    async fn wait_for(&self, wait: Option<Duration>) -> Result<Option<Passed>, CoordinationError> {
        let arrive = Ask::Arrive { barrier: self.name.clone(), parties: self.parties };
        match self.cluster.coordination()?.ask(arrive, wait).await? {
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

//! The network model: message ordering, delay, serialization and duplication.
//!
//! **Ordering.** A link is a FIFO stream with head-of-line blocking. Messages on different links may be reordered. All
//! messages are serialized. After a link breaks, its last messages still arrive under the old id until the scheduler
//! detects the loss, which may be after the same node has registered again.
//!
//! **Duplication.** A stream never duplicates a message, but a faulty peer may, and the state machines must tolerate
//! it. The simulation duplicates messages that carry an attempt, in both directions, and a client's `Release`, `Cancel`
//! and `Unreachable`, immediately or much later. It does not duplicate submissions and requests, which a token or an
//! index protects, nor `Free`, `Acquire` and `Replica`: these identify an output without an attempt, so a late
//! duplicate would refer to another copy.

use serde::Serialize;
use serde::de::DeserializeOwned;
use starling_core::ids::{ClientId, WorkerId};

use super::{SimCluster, SimEvent};

/// One direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SimLink {
    FromWorker(WorkerId),
    ToWorker(WorkerId),
    FromClient(ClientId),
    ToClient(ClientId),
    Ledger,
    /// From a node's threads and fetches to its worker state machine.
    NodeLocal(usize),
}

impl SimCluster {
    /// Sends a message along a link. It arrives after all earlier ones of that link.
    pub(crate) fn send(&mut self, link: SimLink, event: SimEvent) {
        let mut delay = self.rng.between(1, self.plan.delay_max_us);
        if matches!(link, SimLink::NodeLocal(_)) {
            delay /= 10;
        }
        if self.rng.below(1_000) < self.plan.stalls_permille {
            delay *= 20;
        }
        let due = self.now + delay;
        let last = self.links.entry(link).or_default();
        *last = due.max(*last);
        let delay = *last - self.now;
        self.schedule(delay, event);
    }

    /// The number of times to deliver a message now: 2 for an immediate duplicate. For a delayed duplicate, calls
    /// `resend` to resend it.
    pub(super) fn delivery_count(
        &mut self,
        may_duplicate: bool,
        resend: impl FnOnce(&mut SimCluster) -> Result<(), String>,
    ) -> Result<u32, String> {
        if !may_duplicate || self.is_healed || !self.rng.chance(self.plan.duplicate_percent) {
            return Ok(1);
        }
        self.report.count("doubled");
        if self.rng.chance(40) {
            return Ok(2);
        }
        resend(self)?;
        Ok(1)
    }

    pub(super) fn schedule_delayed(&mut self, event: SimEvent) {
        let delay = self.rng.between(1, 20 * self.plan.delay_max_us);
        self.schedule(delay, event);
    }
}

pub(crate) fn encode<T: Serialize>(batch: &Vec<T>) -> Result<Vec<u8>, String> {
    postcard::to_allocvec(batch).map_err(|error| format!("a batch cannot be encoded: {error}"))
}

pub(crate) fn decode<T: DeserializeOwned>(batch: &[u8]) -> Result<Vec<T>, String> {
    postcard::from_bytes(batch).map_err(|error| format!("a batch cannot be decoded: {error}"))
}

//! The links between the machines: their order, delays, encoding and repeated messages.
//!
//! **Messages.** A link is a stream: it keeps the order of its messages, and a late message delays those behind it.
//! Messages of different links overtake each other. All are encoded on the way. After a link is lost, its last messages
//! still arrive under the old id until the scheduler notices the loss, which may be after the same node has registered
//! again.
//!
//! **Repeated messages.** No stream repeats a message, but a faulty peer may, and the machines must bear it. The
//! simulation repeats messages that name an attempt, in both directions, and a client's `Release`, `Cancel` and
//! `Unreachable`, at once or much later. It does not repeat submissions and requests, which a token or an index
//! protects, nor `Free`, `Acquire` and `Replica`: these name an output without an attempt, so a late repetition would
//! mean another copy of it.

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
    /// From the threads and fetches of a node to its machine.
    Within(usize),
}

impl SimCluster {
    /// Sends a message along a link. It arrives after all earlier ones of that link.
    pub(crate) fn send(&mut self, link: SimLink, event: SimEvent) {
        let mut delay = self.rng.between(1, self.plan.delay_max_us);
        if matches!(link, SimLink::Within(_)) {
            delay /= 10;
        }
        if self.rng.below(1_000) < self.plan.stalls_permille {
            delay *= 20;
        }
        let due = self.now + delay;
        let last = self.links.entry(link).or_default();
        *last = due.max(*last);
        let delay = *last - self.now;
        self.at(delay, event);
    }

    /// The number of times that a message is handled now: 2 if it is repeated at once. For a later repetition, `again`
    /// sends it once more.
    pub(super) fn times_taken(
        &mut self,
        may_be_doubled: bool,
        again: impl FnOnce(&mut SimCluster) -> Result<(), String>,
    ) -> Result<u32, String> {
        if !may_be_doubled || self.is_healed || !self.rng.chance(self.plan.doubled_percent) {
            return Ok(1);
        }
        self.report.count("doubled");
        if self.rng.chance(40) {
            return Ok(2);
        }
        again(self)?;
        Ok(1)
    }

    pub(super) fn later(&mut self, event: SimEvent) {
        let delay = self.rng.between(1, 20 * self.plan.delay_max_us);
        self.at(delay, event);
    }
}

pub(crate) fn encode<T: Serialize>(batch: &Vec<T>) -> Result<Vec<u8>, String> {
    postcard::to_allocvec(batch).map_err(|error| format!("a batch cannot be encoded: {error}"))
}

pub(crate) fn decode<T: DeserializeOwned>(batch: &[u8]) -> Result<Vec<T>, String> {
    postcard::from_bytes(batch).map_err(|error| format!("a batch cannot be decoded: {error}"))
}

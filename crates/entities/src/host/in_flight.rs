//! The batches of a session that the coordinator has not answered yet, and whether another one may follow them.
//!
//! With one batch at a time, a change waits for the answer to the node's previous batch, and by then the leader's next
//! round has begun without it. A node with few changes therefore sends each at once, and the leader merges them into its
//! next round. A busy node sends one batch at a time, since large batches cost less for each change.

use std::collections::VecDeque;

use starling_core::protocol::V16;
use tokio::time::Instant;

use crate::linger::Linger;

/// No further batch is sent while this many operations are in flight. So this is also the most batches in flight.
pub(crate) const PIPELINED_OPERATIONS_MAX: usize = 16;
/// No further batch is sent while the writes in flight have this size.
const PIPELINED_BYTES_MAX: usize = 64 * 1024;

/// The most unanswered batches on a session of this protocol. A coordinator closes a session that has more.
pub(crate) fn batches_in_flight_max(protocol: u32) -> usize {
    if protocol >= V16 { PIPELINED_OPERATIONS_MAX } else { 1 }
}

/// The unanswered batches, each with its operations. The coordinator commits and answers them in this order.
pub(super) struct InFlight<T> {
    batches: VecDeque<SentBatch<T>>,
    batches_max: usize,
    /// The batches that were answered last.
    pub(super) linger: Linger,
}

struct SentBatch<T> {
    operations: Vec<T>,
    bytes: usize,
    sent_at: Instant,
}

impl<T> InFlight<T> {
    pub(super) fn new(protocol: u32) -> InFlight<T> {
        InFlight {
            batches: VecDeque::new(),
            batches_max: batches_in_flight_max(protocol),
            linger: Linger::new(PIPELINED_OPERATIONS_MAX),
        }
    }

    /// Returns whether another batch may be sent now.
    pub(super) fn has_room(&self) -> bool {
        if self.batches.is_empty() {
            return true;
        }
        let operations: usize = self.batches.iter().map(|batch| batch.operations.len()).sum();
        let bytes: usize = self.batches.iter().map(|batch| batch.bytes).sum();
        self.batches.len() < self.batches_max
            && operations < PIPELINED_OPERATIONS_MAX
            && bytes < PIPELINED_BYTES_MAX
            && self.linger.has_only_small_batches()
    }

    /// Adds a batch whose writes have this size.
    pub(super) fn push(&mut self, operations: Vec<T>, bytes: usize) {
        self.batches.push_back(SentBatch { operations, bytes, sent_at: Instant::now() });
    }

    /// Removes the oldest batch, since it has been answered, and returns its operations.
    pub(super) fn pop(&mut self) -> Option<Vec<T>> {
        let batch = self.batches.pop_front()?;
        self.linger.record(batch.operations.len(), batch.sent_at.elapsed());
        Some(batch.operations)
    }
}

#[cfg(test)]
mod tests {
    use starling_core::protocol::V15;

    use super::*;

    /// Sends equal batches while there is room, and returns their number.
    fn fill(in_flight: &mut InFlight<()>, operations: usize, bytes: usize) -> usize {
        while in_flight.has_room() {
            in_flight.push(vec![(); operations], bytes);
        }
        in_flight.batches.len()
    }

    #[test]
    fn only_small_batches_to_a_leader_of_protocol_16_are_pipelined() {
        assert_eq!(fill(&mut InFlight::new(V15), 1, 100), 1);
        assert_eq!(fill(&mut InFlight::new(V16), 1, 100), 16);
        assert_eq!(fill(&mut InFlight::new(V16), 8, 100), 2);
        assert_eq!(fill(&mut InFlight::new(V16), 1, 100_000), 1);
    }

    #[test]
    fn a_node_sends_one_batch_at_a_time_until_its_batches_are_small_again() {
        let mut in_flight = InFlight::new(V16);
        for operations in [250, 1, 1, 1, 1] {
            assert_eq!(fill(&mut in_flight, operations, 100), 1);
            in_flight.pop();
        }
        assert_eq!(fill(&mut in_flight, 1, 100), 16);
    }
}

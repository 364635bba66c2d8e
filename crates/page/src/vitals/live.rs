//! Live worker metrics (vitals), and the transfer rates between workers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use starling_core::ids::NodeId;
use starling_core::vitals::WorkerVitals;

use super::{ReceivedBytes, TopTransfers, memory_view, rate_rounded_down, received_between};
use crate::api::{Overview, Transfer, VitalsView};

/// The latest vitals of each worker.
#[derive(Default)]
pub struct LiveVitals {
    /// The vitals, by node id prefix.
    workers: BTreeMap<String, VitalsView>,
    /// The outputs in memory and on disk of the same workers.
    outputs: BTreeMap<String, (u64, u64)>,
    /// The latest replies, each with its source nodes sorted.
    replies: BTreeMap<NodeId, WorkerVitals>,
    replied_at: Option<Instant>,
    /// The fastest transfers.
    fastest: Vec<NodeTransfer>,
}

/// A transfer from one node to another, ordered by rate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NodeTransfer {
    /// The bytes per second between the last two replies.
    rate: u64,
    nbytes: u64,
    to: NodeId,
    from: NodeId,
}

impl LiveVitals {
    /// The number of node pairs in the latest replies. The cost of a poll grows with it.
    pub fn pair_count(&self) -> usize {
        self.replies.values().map(|worker| worker.received.len()).sum()
    }

    /// Replaces the replies with those received at this time.
    pub fn set(&mut self, at: Instant, workers: Vec<WorkerVitals>) {
        let old = std::mem::take(&mut self.replies);
        let elapsed =
            self.replied_at.replace(at).map_or(Duration::ZERO, |previous| at.saturating_duration_since(previous));
        let mut fastest = TopTransfers::new();
        self.workers.clear();
        self.outputs.clear();
        for mut worker in workers {
            worker.received.sort_unstable();
            let previous = old.get(&worker.node).unwrap_or(&worker);
            for ReceivedBytes { from, total_bytes, new_bytes } in received_between(previous, &worker) {
                let rate = rate_rounded_down(new_bytes, elapsed);
                fastest.push(NodeTransfer { rate, nbytes: total_bytes, to: worker.node, from });
            }
            self.workers.insert(worker.node.to_string(), view(previous, &worker, elapsed));
            self.outputs.insert(worker.node.to_string(), (worker.memory_outputs, worker.disk_outputs));
            self.replies.insert(worker.node, worker);
        }
        self.fastest = fastest.into_sorted().collect();
    }

    /// Merges the vitals into the scheduler's metrics. `name` returns the name of a node.
    pub fn add_to(&self, overview: &mut Overview, name: impl Fn(NodeId) -> String) {
        for worker in overview.workers.values_mut() {
            worker.vitals = self.workers.get(&worker.node).cloned();
            // Prefer these values, which were sampled together with the process memory.
            if let Some((memory, on_disk)) = self.outputs.get(&worker.node) {
                (worker.memory, worker.on_disk) = (*memory, *on_disk);
            }
        }
        let transfers = self.fastest.iter().map(|transfer| Transfer {
            from: name(transfer.from),
            to: name(transfer.to),
            nbytes: transfer.nbytes,
            rate: transfer.rate,
        });
        overview.transfers = transfers.collect();
    }
}

fn view(previous: &WorkerVitals, worker: &WorkerVitals, elapsed: Duration) -> VitalsView {
    let sum = |worker: &WorkerVitals| worker.received.iter().map(|(_, nbytes)| nbytes).sum::<u64>();
    let received = sum(worker);
    VitalsView {
        cpu_percent: worker.cpu_percent.max(0.0).round() as u32,
        received,
        sent: worker.sent,
        spilled: worker.spilled,
        finished: worker.finished,
        failed: worker.failed,
        run_us: worker.run_us,
        fetch_rate: rate_rounded_down(received.saturating_sub(sum(previous)), elapsed),
        spill_rate: rate_rounded_down(worker.spilled.saturating_sub(previous.spilled), elapsed),
        ..memory_view(worker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALPHA: NodeId = NodeId([1; 32]);
    const BETA: NodeId = NodeId([2; 32]);

    fn worker(received: u64) -> WorkerVitals {
        WorkerVitals {
            node: ALPHA,
            name: "alpha".to_owned(),
            process_bytes: 1_000,
            cpu_percent: 0.0,
            memory_limit: None,
            spill_at: None,
            pause_at: None,
            memory_outputs: 600,
            disk_outputs: 0,
            spilled: 0,
            disk_free: None,
            received: vec![(BETA, received)],
            sent: 0,
            finished: 0,
            failed: 0,
            run_us: 0,
        }
    }

    /// The answers of a worker that has fetched 500 bytes in two seconds.
    fn vitals() -> LiveVitals {
        let mut vitals = LiveVitals::default();
        let begin = Instant::now();
        vitals.set(begin, vec![worker(1_000)]);
        vitals.set(begin + Duration::from_secs(2), vec![worker(1_500)]);
        vitals
    }

    #[test]
    fn the_speed_of_a_transfer_is_a_difference() {
        assert_eq!(vitals().fastest[0].rate, 250);
    }

    #[test]
    fn a_worker_has_the_speeds_of_its_fetching_and_spilling() {
        let mut vitals = vitals();
        let at = vitals.replied_at.unwrap() + Duration::from_secs(2);
        vitals.set(at, vec![WorkerVitals { spilled: 80, ..worker(1_700) }]);
        let view = &vitals.workers[&ALPHA.to_string()];
        assert_eq!((view.fetch_rate, view.spill_rate), (100, 40));
    }

    #[test]
    fn only_the_fastest_transfers_are_kept() {
        let mut vitals = vitals();
        let at = vitals.replied_at.unwrap() + Duration::from_secs(1);
        let received = (10..=250).map(|number| (NodeId([number; 32]), u64::from(number))).collect();
        vitals.set(at, vec![WorkerVitals { received, ..worker(0) }]);
        let rates: Vec<u64> = vitals.fastest.iter().map(|transfer| transfer.rate).collect();
        assert_eq!(rates, (151..=250).rev().collect::<Vec<_>>());
    }

    #[test]
    fn a_restarted_worker_has_no_rate_yet() {
        let mut vitals = vitals();
        vitals.set(Instant::now() + Duration::from_secs(4), vec![worker(10)]);
        assert_eq!(vitals.fastest[0].rate, 0);
    }
}

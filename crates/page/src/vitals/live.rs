//! The workers' own accounts of their processes, and the speed of the transfers between them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use starling_actors::{NodeStatus, WorkerVitals};
use starling_core::ids::NodeId;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::FRESH;
use crate::api::{Overview, Transfer, VitalsView};
use crate::source::Source;

/// The longest time for the answers of all workers.
const PATIENCE: Duration = Duration::from_secs(30);
/// The longest time for which a look waits for them. The next one takes those that come later.
const WAIT: Duration = Duration::from_millis(200);
/// The number of transfers that are shown.
const TRANSFERS_MAX: usize = 100;
/// The pause between two questions, in microseconds for each pair of nodes in the last answers. 1,000 workers that all
/// fetch from each other name a million pairs.
const PAUSE_US_EACH: u64 = 10;

/// The answers, with the time at which they came. `None` if there are none.
type Answers = Option<(Instant, Vec<WorkerVitals>)>;

/// The last accounts of the workers.
#[derive(Default)]
pub(super) struct Vitals {
    /// The accounts by the first digits of the nodes' ids.
    workers: BTreeMap<String, VitalsView>,
    /// The outputs in memory and on disk of the same workers.
    outputs: BTreeMap<String, (u64, u64)>,
    /// The last answers. The nodes from which a worker has fetched are in their order.
    answers: BTreeMap<NodeId, WorkerVitals>,
    answered_at: Option<Instant>,
    /// The fastest transfers.
    fastest: Vec<Fetched>,
    asked_at: Option<Instant>,
    pending: Option<JoinHandle<Answers>>,
}

/// What a node has fetched from another one. The faster transfer is the greater one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Fetched {
    /// The bytes in each second between the last two answers.
    rate: u64,
    nbytes: u64,
    to: NodeId,
    from: NodeId,
}

impl Vitals {
    /// Asks the workers if the last answers are old. A worker that does not answer delays nobody for long.
    pub(super) async fn refresh(&mut self, source: &Arc<dyn Source>) {
        self.receive(Duration::ZERO).await;
        let is_fresh = self.asked_at.is_some_and(|at| at.elapsed() < self.pause());
        if self.pending.is_none() && !is_fresh {
            self.asked_at = Some(Instant::now());
            let source = Arc::clone(source);
            self.pending = Some(tokio::spawn(async move {
                let answers = timeout(PATIENCE, source.vitals()).await.ok()?.ok()?;
                Some((Instant::now(), answers))
            }));
        }
        self.receive(WAIT).await;
    }

    /// The time between two questions.
    fn pause(&self) -> Duration {
        let pairs: usize = self.answers.values().map(|worker| worker.received.len()).sum();
        Duration::from_micros(pairs as u64 * PAUSE_US_EACH).max(FRESH)
    }

    async fn receive(&mut self, wait: Duration) {
        let Some(pending) = &mut self.pending else { return };
        let Ok(answers) = timeout(wait, pending).await else { return };
        self.pending = None;
        let (at, workers) = answers.ok().flatten().unwrap_or_else(|| (Instant::now(), Vec::new()));
        self.set(at, workers);
    }

    fn set(&mut self, at: Instant, workers: Vec<WorkerVitals>) {
        let old = std::mem::take(&mut self.answers);
        let time = self.answered_at.replace(at).map_or(Duration::ZERO, |before| at.saturating_duration_since(before));
        let mut fastest = BinaryHeap::with_capacity(TRANSFERS_MAX);
        self.workers.clear();
        self.outputs.clear();
        for mut worker in workers {
            worker.received.sort_unstable();
            let before = old.get(&worker.node).unwrap_or(&worker);
            for fetched in transfers(before, &worker, time) {
                keep_if_fast(&mut fastest, fetched);
            }
            self.workers.insert(worker.node.to_string(), view(before, &worker, time));
            self.outputs.insert(worker.node.to_string(), (worker.memory_outputs, worker.disk_outputs));
            self.answers.insert(worker.node, worker);
        }
        self.fastest = fastest.into_sorted_vec().into_iter().map(|Reverse(fetched)| fetched).collect();
    }

    /// Adds the accounts to the figures of the scheduler.
    pub(super) fn add_to(&self, now: &mut Overview, status: &NodeStatus) {
        for worker in now.workers.values_mut() {
            worker.vitals = self.workers.get(&worker.node).cloned();
            // These figures are of the same moment as the memory of the process.
            if let Some((memory, on_disk)) = self.outputs.get(&worker.node) {
                (worker.memory, worker.on_disk) = (*memory, *on_disk);
            }
        }
        let name = |node: NodeId| {
            let member = status.members.iter().find(|member| member.node == node);
            member.map_or_else(|| node.to_string(), |member| member.name.clone())
        };
        let transfers = self.fastest.iter().map(|fetched| Transfer {
            from: name(fetched.from),
            to: name(fetched.to),
            nbytes: fetched.nbytes,
            rate: fetched.rate,
        });
        now.transfers = transfers.collect();
    }
}

/// The transfers to a worker between two of its answers.
fn transfers(before: &WorkerVitals, worker: &WorkerVitals, time: Duration) -> impl Iterator<Item = Fetched> {
    let mut earlier = before.received.iter().peekable();
    worker.received.iter().map(move |&(from, nbytes)| {
        while earlier.next_if(|(node, _)| *node < from).is_some() {}
        let before = earlier.next_if(|(node, _)| *node == from).map_or(0, |(_, nbytes)| *nbytes);
        Fetched { rate: rate(before, nbytes, time), nbytes, to: worker.node, from }
    })
}

/// Adds a transfer to the fastest ones, in place of the slowest if there are enough.
fn keep_if_fast(fastest: &mut BinaryHeap<Reverse<Fetched>>, fetched: Fetched) {
    if fastest.len() < TRANSFERS_MAX {
        fastest.push(Reverse(fetched));
    } else if let Some(mut slowest) = fastest.peek_mut()
        && slowest.0 < fetched
    {
        *slowest = Reverse(fetched);
    }
}

/// The growth of a sum in each second.
fn rate(before: u64, now: u64, time: Duration) -> u64 {
    if time.is_zero() { 0 } else { (now.saturating_sub(before) as f64 / time.as_secs_f64()) as u64 }
}

fn view(before: &WorkerVitals, worker: &WorkerVitals, time: Duration) -> VitalsView {
    let sum = |worker: &WorkerVitals| worker.received.iter().map(|(_, nbytes)| nbytes).sum::<u64>();
    let received = sum(worker);
    VitalsView {
        process: worker.process_bytes,
        cpu_percent: worker.cpu_percent.max(0.0).round() as u32,
        spill_at: worker.spill_at.unwrap_or_default(),
        pause_at: worker.pause_at.unwrap_or_default(),
        disk_free: worker.disk_free,
        received,
        sent: worker.sent,
        spilled: worker.spilled,
        finished: worker.finished,
        failed: worker.failed,
        run_us: worker.run_us,
        fetch_rate: rate(sum(before), received, time),
        spill_rate: rate(before.spilled, worker.spilled, time),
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
    fn vitals() -> Vitals {
        let mut vitals = Vitals::default();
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
        let at = vitals.answered_at.unwrap() + Duration::from_secs(2);
        vitals.set(at, vec![WorkerVitals { spilled: 80, ..worker(1_700) }]);
        let view = &vitals.workers[&ALPHA.to_string()];
        assert_eq!((view.fetch_rate, view.spill_rate), (100, 40));
    }

    #[test]
    fn only_the_fastest_transfers_are_kept() {
        let mut vitals = vitals();
        let at = vitals.answered_at.unwrap() + Duration::from_secs(1);
        let received = (10..=250).map(|number| (NodeId([number; 32]), u64::from(number))).collect();
        vitals.set(at, vec![WorkerVitals { received, ..worker(0) }]);
        let rates: Vec<u64> = vitals.fastest.iter().map(|fetched| fetched.rate).collect();
        assert_eq!(rates, (151..=250).rev().collect::<Vec<_>>());
    }

    #[test]
    fn a_worker_that_has_started_again_has_no_speed_yet() {
        let mut vitals = vitals();
        vitals.set(Instant::now() + Duration::from_secs(4), vec![worker(10)]);
        assert_eq!(vitals.fastest[0].rate, 0);
    }
}

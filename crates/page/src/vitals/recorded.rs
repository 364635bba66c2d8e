//! The history of the workers' vitals during a report's recording: memory, transfers and disk.
//!
//! Samples closer together than 1% of the elapsed time are merged, so a day's recording has about 1,000.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use starling_core::ids::{NodeId, WorkerId};
use starling_core::vitals::WorkerVitals;

use super::{ReceivedBytes, TopTransfers, memory_view, rate_rounded_up, received_between};
use crate::api::{EventView, Move, Sample, Transfer, WorkerView};
use crate::events::WorkerEvent;

/// The minimum and maximum poll interval, in milliseconds.
const POLL_INTERVAL_MS: (u64, u64) = (100, 1_000);
/// The poll interval is at least one millisecond per this many node pairs in the replies.
const PAIRS_PER_MS: u64 = 100;
/// The number of events that are kept. Later ones are omitted.
const EVENTS_MAX: usize = 300;

/// The accumulated vitals of all workers.
#[derive(Default)]
pub struct RecordedVitals {
    workers: BTreeMap<NodeId, WorkerHistory>,
    /// The nodes of the workers, as the latest scheduler has numbered them.
    nodes: BTreeMap<WorkerId, NodeId>,
    /// The peak total memory of the workers, in the interval from each sample to the next.
    memory: Vec<Sample>,
    /// The time of the latest replies.
    at_ms: u64,
    events: Vec<EventView>,
}

struct WorkerHistory {
    last: WorkerVitals,
    /// The reply with the peak of process memory plus spilled bytes.
    peak: WorkerVitals,
    /// The bytes that the worker has fetched from each node during the work.
    fetched: BTreeMap<NodeId, u64>,
    intervals: Vec<TransferInterval>,
    at_ms: u64,
    is_unresponsive: bool,
    has_spilled: bool,
}

/// The bytes that a worker fetched and spilled in an interval.
struct TransferInterval {
    from_ms: u64,
    to_ms: u64,
    fetched: u64,
    spilled: u64,
}

impl RecordedVitals {
    /// Records the node of each worker.
    pub fn know(&mut self, nodes: impl IntoIterator<Item = (WorkerId, NodeId)>) {
        self.nodes.extend(nodes);
    }

    /// Adds the replies of one poll.
    pub fn add(&mut self, at_ms: u64, replies: Vec<WorkerVitals>) {
        let is_first = self.memory.is_empty();
        // The system's clock may be set back.
        self.at_ms = at_ms.max(self.at_ms + 1);
        self.add_memory(&replies);
        let (at_ms, resolution_ms) = (self.at_ms, self.resolution_ms());
        let mut events = Vec::new();
        for mut reply in replies {
            reply.received.sort_unstable();
            let worker = self.workers.entry(reply.node).or_insert_with(|| {
                events.extend((!is_first).then(|| WorkerEvent::Joined.view(at_ms, &reply.name)));
                WorkerHistory::new(at_ms, &reply)
            });
            worker.add(at_ms, resolution_ms, reply, &mut events);
        }
        for worker in self.workers.values_mut().filter(|worker| worker.at_ms < at_ms && !worker.is_unresponsive) {
            worker.is_unresponsive = true;
            events.push(WorkerEvent::Unresponsive.view(at_ms, &worker.last.name));
        }
        self.events.extend(events.into_iter().take(EVENTS_MAX - self.events.len()));
    }

    fn add_memory(&mut self, replies: &[WorkerVitals]) {
        let sum = |nbytes: fn(&WorkerVitals) -> u64| replies.iter().map(nbytes).sum::<u64>();
        let now = Sample {
            at_ms: self.at_ms,
            memory: sum(|worker| worker.memory_outputs),
            on_disk: sum(|worker| worker.disk_outputs),
            process: sum(|worker| worker.process_bytes),
            ..Sample::default()
        };
        let resolution_ms = self.resolution_ms();
        match self.memory.last_mut() {
            Some(last) if now.at_ms < last.at_ms + resolution_ms => raise_memory(last, &now),
            _ => self.memory.push(now),
        }
    }

    /// The current resolution: 1% of the elapsed time.
    fn resolution_ms(&self) -> u64 {
        self.memory.first().map_or(0, |first| (self.at_ms - first.at_ms) / 100)
    }

    /// The time until the next poll.
    pub fn pause_ms(&self) -> u64 {
        let pairs: usize = self.workers.values().map(|worker| 1 + worker.last.received.len()).sum();
        self.resolution_ms().clamp(POLL_INTERVAL_MS.0, POLL_INTERVAL_MS.1).max(pairs as u64 / PAIRS_PER_MS)
    }

    /// Sets each sample's memory to the peak since the previous sample. The last sample also covers later replies.
    pub(crate) fn add_memory_to(&self, history: &mut [Sample]) {
        let mut samples = self.memory.iter().peekable();
        let mut latest = samples.peek().copied();
        let count = history.len();
        for (number, sample) in (1..).zip(history) {
            let until_ms = if number == count { u64::MAX } else { sample.at_ms };
            if let Some(first) = samples.next_if(|next| next.at_ms <= until_ms) {
                latest = Some(first);
            }
            latest.into_iter().for_each(|latest| raise_memory(sample, latest));
            while let Some(next) = samples.next_if(|next| next.at_ms <= until_ms) {
                raise_memory(sample, next);
                latest = Some(next);
            }
        }
    }

    /// A worker at its peak memory, without its thread count.
    pub(crate) fn view(&self, worker: WorkerId) -> WorkerView {
        let Some(WorkerHistory { peak, .. }) = self.of(worker) else { return WorkerView::default() };
        WorkerView {
            node: peak.node.to_string(),
            memory_limit: peak.memory_limit.unwrap_or_default(),
            memory: peak.memory_outputs,
            on_disk: peak.disk_outputs,
            vitals: Some(memory_view(peak)),
            ..WorkerView::default()
        }
    }

    /// The intervals in which a worker fetched or spilled outputs.
    pub(crate) fn moves(&self, worker: WorkerId) -> Vec<Move> {
        let view = |&TransferInterval { from_ms, to_ms, fetched, spilled }| Move {
            from: from_ms,
            to: to_ms,
            fetch_rate: rate_rounded_up(fetched, to_ms - from_ms),
            spill_rate: rate_rounded_up(spilled, to_ms - from_ms),
        };
        self.of(worker).map_or_else(Vec::new, |worker| worker.intervals.iter().map(view).collect())
    }

    /// The largest transfers, largest first, with their mean rates over this duration.
    pub(crate) fn transfers(&self, wall_ms: u64) -> Vec<Transfer> {
        let mut largest = TopTransfers::new();
        for (to, worker) in &self.workers {
            worker.fetched.iter().for_each(|(from, nbytes)| largest.push((*nbytes, Reverse((from, to)))));
        }
        let name =
            |node: &NodeId| self.workers.get(node).map_or_else(|| node.to_string(), |worker| worker.last.name.clone());
        let view = |(nbytes, Reverse((from, to)))| Transfer {
            from: name(from),
            to: name(to),
            nbytes,
            rate: rate_rounded_up(nbytes, wall_ms),
        };
        largest.into_sorted().map(view).collect()
    }

    /// The worker events, oldest first.
    pub(crate) fn events(&self) -> &[EventView] {
        &self.events
    }

    fn of(&self, worker: WorkerId) -> Option<&WorkerHistory> {
        self.workers.get(self.nodes.get(&worker)?)
    }
}

impl WorkerHistory {
    fn new(at_ms: u64, first: &WorkerVitals) -> WorkerHistory {
        WorkerHistory {
            last: first.clone(),
            peak: first.clone(),
            fetched: BTreeMap::new(),
            intervals: Vec::new(),
            at_ms,
            is_unresponsive: false,
            has_spilled: false,
        }
    }

    fn add(&mut self, at_ms: u64, resolution_ms: u64, reply: WorkerVitals, events: &mut Vec<EventView>) {
        let fetched = self.count_fetched(&reply);
        let spilled = reply.spilled.saturating_sub(self.last.spilled);
        match self.intervals.last_mut() {
            _ if fetched + spilled == 0 => {}
            Some(last) if at_ms < last.from_ms + resolution_ms => {
                (last.to_ms, last.fetched, last.spilled) = (at_ms, last.fetched + fetched, last.spilled + spilled);
            }
            _ => self.intervals.push(TransferInterval { from_ms: self.at_ms, to_ms: at_ms, fetched, spilled }),
        }
        let name = &reply.name;
        if std::mem::take(&mut self.is_unresponsive) {
            events.push(WorkerEvent::Responsive.view(at_ms, name));
        }
        if spilled > 0 && !std::mem::replace(&mut self.has_spilled, true) {
            events.push(WorkerEvent::FirstSpill.view(at_ms, name));
        }
        if is_paused_by_outputs(&reply) && !is_paused_by_outputs(&self.last) {
            events.push(WorkerEvent::Paused.view(at_ms, name));
        }
        if footprint_bytes(&reply) >= footprint_bytes(&self.peak) {
            self.peak.clone_from(&reply);
        }
        (self.last, self.at_ms) = (reply, at_ms);
    }

    /// Accumulates the bytes that the worker fetched since its last reply, and returns their sum.
    fn count_fetched(&mut self, reply: &WorkerVitals) -> u64 {
        let mut sum = 0;
        for ReceivedBytes { from, new_bytes, .. } in received_between(&self.last, reply) {
            if new_bytes > 0 {
                *self.fetched.entry(from).or_default() += new_bytes;
                sum += new_bytes;
            }
        }
        sum
    }
}

fn footprint_bytes(worker: &WorkerVitals) -> u64 {
    worker.process_bytes.max(worker.memory_outputs) + worker.disk_outputs
}

/// True if outputs alone make the worker pause.
fn is_paused_by_outputs(worker: &WorkerVitals) -> bool {
    worker.pause_at.is_some_and(|pause_at| worker.memory_outputs > pause_at)
}

/// Sets a sample's memory to the maximum of its own and another's.
fn raise_memory(sample: &mut Sample, other: &Sample) {
    sample.memory = sample.memory.max(other.memory);
    sample.on_disk = sample.on_disk.max(other.on_disk);
    sample.process = sample.process.max(other.process);
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALPHA: WorkerId = WorkerId(1);

    fn worker(number: u8, name: &str) -> WorkerVitals {
        WorkerVitals {
            node: NodeId([number; 32]),
            name: name.to_owned(),
            process_bytes: 100,
            cpu_percent: 0.0,
            memory_limit: Some(1_000),
            spill_at: Some(700),
            pause_at: Some(800),
            memory_outputs: 0,
            disk_outputs: 0,
            spilled: 0,
            disk_free: None,
            received: Vec::new(),
            sent: 0,
            finished: 0,
            failed: 0,
            run_us: 0,
        }
    }

    fn alpha() -> WorkerVitals {
        worker(1, "alpha")
    }

    fn beta() -> WorkerVitals {
        worker(2, "beta")
    }

    fn replies_with_fetched(nbytes: u64) -> Vec<WorkerVitals> {
        vec![WorkerVitals { received: vec![(beta().node, nbytes)], ..alpha() }, beta()]
    }

    /// The history of replies that are one second apart.
    fn history_of(replies: impl IntoIterator<Item = Vec<WorkerVitals>>) -> RecordedVitals {
        let mut vitals_history = RecordedVitals::default();
        vitals_history.know([(ALPHA, alpha().node)]);
        (1..).zip(replies).for_each(|(second, replies)| vitals_history.add(second * 1_000, replies));
        vitals_history
    }

    fn history_with_memory(sizes: &[u64]) -> RecordedVitals {
        history_of(sizes.iter().map(|&process_bytes| vec![WorkerVitals { process_bytes, ..alpha() }]))
    }

    #[test]
    fn a_worker_is_shown_at_its_peak_memory() {
        assert_eq!(history_with_memory(&[100, 600, 200]).view(ALPHA).vitals.unwrap().process, 600);
    }

    #[test]
    fn transfers_before_the_recording_are_excluded() {
        let transfers = history_of([5_000, 5_400, 5_600].map(replies_with_fetched)).transfers(2_000);
        assert_eq!(transfers, [Transfer { from: "beta".to_owned(), to: "alpha".to_owned(), nbytes: 600, rate: 300 }]);
    }

    #[test]
    fn only_times_with_transfers_are_moves() {
        let moves = history_of([0, 0, 400, 400].map(replies_with_fetched)).moves(ALPHA);
        assert_eq!(moves, [Move { from: 2_000, to: 3_000, fetch_rate: 400, spill_rate: 0 }]);
    }

    #[test]
    fn samples_miss_no_peak_and_have_no_gap() {
        let mut history = [500, 1_500, 1_700, 4_000, 4_500].map(|at_ms| Sample { at_ms, ..Sample::default() });
        history_with_memory(&[10, 20, 90, 30, 40]).add_memory_to(&mut history);
        assert_eq!(history.map(|sample| sample.process), [10, 10, 10, 90, 40]);
    }

    #[test]
    fn worker_changes_are_reported_once() {
        let low_memory = WorkerVitals { memory_outputs: 900, spilled: 1, ..alpha() };
        let spilled_more = WorkerVitals { spilled: 2, ..low_memory.clone() };
        let replies = [vec![alpha()], vec![low_memory, beta()], vec![spilled_more.clone()], vec![spilled_more]];
        let vitals_history = history_of(replies);
        let texts: Vec<&str> = vitals_history.events().iter().map(|event| event.text.as_str()).collect();
        let expected = [
            "worker alpha begins to spill outputs to disk",
            "worker alpha pauses, because its memory is low",
            "worker beta is up",
            "worker beta has left or does not answer",
        ];
        assert_eq!(texts, expected);
    }

    #[test]
    fn large_processes_alone_are_no_pause() {
        assert_eq!(history_with_memory(&[100, 900]).events(), []);
    }

    #[test]
    fn a_day_is_downsampled_without_losing_bytes() {
        let vitals_history = history_of((0..=86_400).map(replies_with_fetched));
        assert!(vitals_history.memory.len().max(vitals_history.moves(ALPHA).len()) < 1_000);
        assert_eq!(
            vitals_history.of(ALPHA).unwrap().intervals.iter().map(|interval| interval.fetched).sum::<u64>(),
            86_400
        );
    }
}

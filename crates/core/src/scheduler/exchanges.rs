//! The totals of recent exchanges, from the [events](ExchangeEvent) that workers report. They affect no decision.
//!
//! Clients do not declare exchanges. All tasks that take parts of the same first input belong to one.

use std::collections::BTreeMap;

use crate::ids::TaskId;
use crate::protocol::{ExchangeEvent, ExchangeStats};

use super::cluster_state::ClusterState;
use super::record::{Job, SchedulerTask};

/// The maximum number of exchanges. Beyond it, the one that has not changed for the longest time is forgotten.
const EXCHANGES_MAX: usize = 100;

/// The maximum number of partitions whose sizes give the median.
const SAMPLES_MAX: u32 = 1024;

/// The number of partitions that are remembered as counted. A later one counts again if its shuffle read runs again.
const COUNTED_PARTITIONS_MAX: u32 = 1 << 20;

/// The maximum number of spilled shuffle writes whose exchange is not known yet. Beyond it, the oldest is forgotten.
const UNASSIGNED_MAX: usize = 1 << 16;

/// The number of a shuffle write's dependents that are searched for a shuffle read.
const SCAN_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct ExchangeTable {
    /// The exchanges by their first shuffle write.
    exchanges: BTreeMap<TaskId, Exchange>,
    /// The spilled bytes of shuffle writes that had no shuffle read yet.
    unassigned: BTreeMap<TaskId, u64>,
    /// The number of changes.
    clock: u64,
}

#[derive(Debug, Default)]
struct Exchange {
    /// The totals, without the median.
    stats: ExchangeStats,
    /// One bit for each partition, which is set once it is counted.
    counted: Vec<u64>,
    samples: Vec<u64>,
    changed_at: u64,
}

impl ExchangeTable {
    pub(super) fn record(&mut self, event: ExchangeEvent, cluster: &ClusterState) {
        match event {
            ExchangeEvent::Fetched { join: read, nbytes } => {
                let Some((exchange, _)) = self.exchange_of(read, cluster) else { return };
                exchange.stats.sent_bytes = exchange.stats.sent_bytes.saturating_add(nbytes);
            }
            ExchangeEvent::Loaded { join: read, nbytes } => {
                let Some((exchange, partition)) = self.exchange_of(read, cluster) else { return };
                exchange.add_partition(partition, nbytes);
            }
            ExchangeEvent::Spilled { cut: write, nbytes } => {
                let total = match read_of(write, cluster).and_then(|read| self.exchange_of(read, cluster)) {
                    Some((exchange, _)) => &mut exchange.stats.spilled_bytes,
                    None => self.unassigned.entry(write).or_default(),
                };
                *total = total.saturating_add(nbytes);
                if self.unassigned.len() > UNASSIGNED_MAX {
                    self.unassigned.pop_first();
                }
            }
        }
    }

    /// The totals, ordered by job and then by submission.
    pub(super) fn stats(&self) -> Vec<ExchangeStats> {
        let with_median = |exchange: &Exchange| {
            let mut sizes = exchange.samples.clone();
            sizes.sort_unstable();
            let median_bytes = sizes.get(sizes.len().saturating_sub(1) / 2).copied().unwrap_or(0);
            ExchangeStats { median_bytes, ..exchange.stats.clone() }
        };
        self.exchanges.values().map(with_median).collect()
    }

    /// The exchange of a shuffle read, which is created if necessary, and the shuffle read's partition. `None` for any
    /// other task.
    fn exchange_of(&mut self, read: TaskId, cluster: &ClusterState) -> Option<(&mut Exchange, u32)> {
        let record = cluster.jobs.get(read)?;
        let part = record.part.filter(|part| part.of.get() > 1)?;
        let mut writes = writes_of(cluster.jobs.job(read.job)?, record).map(|index| TaskId::new(read.job, index));
        let (first_write, second_write) = (writes.next()?, writes.next()?);
        if !self.exchanges.contains_key(&first_write) {
            let mut stats = ExchangeStats {
                job: read.job,
                first_cut: first_write.index,
                name: cluster.kinds.name(record.kind),
                partitions: part.of.get(),
                ..ExchangeStats::default()
            };
            for write in [first_write, second_write].into_iter().chain(writes) {
                stats.sources += 1;
                stats.spilled_bytes = stats.spilled_bytes.saturating_add(self.unassigned.remove(&write).unwrap_or(0));
            }
            self.evict_if_full();
            self.exchanges.insert(first_write, Exchange { stats, ..Exchange::default() });
        }
        self.clock += 1;
        let exchange = self.exchanges.get_mut(&first_write)?;
        exchange.changed_at = self.clock;
        Some((exchange, part.index))
    }

    fn evict_if_full(&mut self) {
        if self.exchanges.len() >= EXCHANGES_MAX
            && let Some((&oldest, _)) = self.exchanges.iter().min_by_key(|(_, exchange)| exchange.changed_at)
        {
            self.exchanges.remove(&oldest);
        }
    }
}

impl Exchange {
    /// Counts a partition, unless an earlier attempt has.
    fn add_partition(&mut self, partition: u32, nbytes: u64) {
        if partition < COUNTED_PARTITIONS_MAX {
            let (word, bit) = (partition as usize / 64, 1 << (partition % 64));
            self.counted.resize(self.counted.len().max(word + 1), 0);
            if self.counted[word] & bit != 0 {
                return;
            }
            self.counted[word] |= bit;
        }
        let stats = &mut self.stats;
        stats.partitions_loaded = stats.partitions_loaded.saturating_add(1);
        stats.nbytes = stats.nbytes.saturating_add(nbytes);
        stats.largest_bytes = stats.largest_bytes.max(nbytes);
        if partition.is_multiple_of(stats.partitions.div_ceil(SAMPLES_MAX)) && self.samples.len() < SAMPLES_MAX as usize
        {
            self.samples.push(nbytes);
        }
    }
}

/// The indices of the outputs of which a task takes a part, also as members of a set.
fn writes_of<'a>(job: &'a Job, read: &'a SchedulerTask) -> impl Iterator<Item = u32> {
    let inputs = read.inputs.iter().skip(read.part.map_or(usize::MAX, |part| part.from as usize));
    let members = move |input: &'a u32| match job.get(*input) {
        Some(record) if record.is_set => record.inputs.as_slice(),
        _ => std::slice::from_ref(input),
    };
    inputs.flat_map(members).copied()
}

/// A task that takes a part of this output or set.
fn read_of(write: TaskId, cluster: &ClusterState) -> Option<TaskId> {
    let dependents = cluster.jobs.get(write)?.dependents.iter().take(SCAN_MAX);
    dependents.map(|index| TaskId::new(write.job, *index)).find_map(|task| match cluster.jobs.get(task)? {
        record if record.is_set => read_of(task, cluster),
        record => record.part.map(|_| task),
    })
}

//! Random sampling. The result depends on the seed, not on the workers.

use std::collections::BTreeMap;

use rand::seq::index;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use starling_client::Retries;
use starling_runtime::task::items::{Buckets, Gate};
use starling_runtime::value::Data;

use super::plan::{BagStep, RandomSample, StageEnd};
use super::run::PartitionSelection;
use super::{Bag, BagError, items};

impl RandomSample {
    /// Creates the Bernoulli filter for the items of partition `number`.
    pub(crate) fn gate(&self, number: u64, step: usize) -> Gate {
        // Partitions and steps use separate streams of one generator, so their choices are independent.
        let mut rng = ChaCha8Rng::seed_from_u64(self.seed);
        rng.set_stream((self.first + number) << 16 | step as u64);
        let probability = self.probability;
        Box::new(move || rng.random::<f64>() < probability)
    }
}

impl<T: Data> Bag<T> {
    /// Keeps each item with this probability, independently of the others. A probability below 0 counts as 0, and one
    /// above 1 as 1.
    ///
    /// The sample depends on the seed and on each item's position in its partition, not on the workers, so it is
    /// reproducible. No shuffle is needed.
    pub fn random_sample(self, probability: f64, seed: u64) -> Bag<T> {
        self.with_step(BagStep::Sample(RandomSample { probability, seed, first: 0 }))
    }

    /// Samples `count` items with replacement, in random order. The sample depends on the seed and on the order of the
    /// items, not on partitions or workers.
    ///
    /// The client first counts the items. Then it computes the partitions with chosen items again, up to the last
    /// chosen one. So [`persist`](Bag::persist) a bag that is expensive or not deterministic.
    ///
    /// # Errors
    /// [`BagError::TooFew`] if the bag is empty and `count` is not 0.
    pub async fn choices(&self, count: usize, seed: u64) -> Result<Vec<T>, BagError> {
        self.fetch_sample(|total| {
            if total == 0 && count > 0 {
                return Err(BagError::TooFew { wanted: count as u64, total });
            }
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            Ok((0..count).map(|_| rng.random_range(0..total)).collect())
        })
        .await
    }

    /// Samples `count` items uniformly without replacement. Order, seed and cost are as for [`choices`](Bag::choices).
    ///
    /// # Errors
    /// [`BagError::TooFew`] if the bag has fewer items.
    pub async fn sample(&self, count: usize, seed: u64) -> Result<Vec<T>, BagError> {
        self.fetch_sample(|total| {
            let too_few = || BagError::TooFew { wanted: count as u64, total };
            if count as u64 > total {
                return Err(too_few());
            }
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let length = usize::try_from(total).map_err(|_| too_few())?;
            Ok(index::sample(&mut rng, length, count).into_iter().map(|position| position as u64).collect())
        })
        .await
    }

    /// Fetches the items at the indices that `draw` returns, in that order. `draw` receives the item count.
    async fn fetch_sample(&self, draw: impl Fn(u64) -> Result<Vec<u64>, BagError>) -> Result<Vec<T>, BagError> {
        let mut attempts = Retries::default();
        loop {
            match self.try_fetch_sample(&draw).await {
                Err(BagError::Client(error)) if attempts.should_retry(&error) => {}
                outcome => return outcome,
            }
        }
    }

    async fn try_fetch_sample(&self, draw: &impl Fn(u64) -> Result<Vec<u64>, BagError>) -> Result<Vec<T>, BagError> {
        let mut run = self.run()?;
        let plan = run.materialize_shuffles(&self.plan).await?;
        let outputs = run.lower(&plan, &StageEnd::Count, &PartitionSelection::All).await?;
        let counts = run.gather(outputs).await?;
        let counts = counts.iter().map(|count| Ok(items::<u64>(count)?.into_iter().sum()));
        let counts = counts.collect::<Result<Vec<u64>, _>>().map_err(BagError::Items)?;
        let drawn_indices = draw(counts.iter().sum())?;

        let mut sorted_indices = drawn_indices.clone();
        sorted_indices.sort_unstable();
        sorted_indices.dedup();
        let by_partition = partition_indices(&counts, &sorted_indices);
        let mut run = self.run()?;
        let outputs = run.lower(&plan, &StageEnd::Places, &PartitionSelection::Places(by_partition.clone())).await?;
        let outputs: Vec<Buckets> = run.gather(outputs).await?;
        let mut fetched = Vec::with_capacity(sorted_indices.len());
        for (&partition, output) in by_partition.keys().zip(&outputs) {
            fetched.extend(self.decode_partition(partition, output).await?);
        }
        if fetched.len() != sorted_indices.len() {
            return Err(BagError::Unsteady);
        }
        let item = |global_index| {
            sorted_indices.binary_search(global_index).ok().and_then(|position| fetched.get(position).cloned())
        };
        drawn_indices.iter().map(item).collect::<Option<Vec<T>>>().ok_or(BagError::Unsteady)
    }
}

/// Converts sorted global indices into indices within each partition.
fn partition_indices(counts: &[u64], sorted_indices: &[u64]) -> BTreeMap<usize, Vec<u64>> {
    let mut by_partition: BTreeMap<usize, Vec<u64>> = BTreeMap::new();
    let (mut partition, mut start) = (0, 0);
    for &global_index in sorted_indices {
        while counts.get(partition).is_some_and(|count| global_index >= start + count) {
            start += counts[partition];
            partition += 1;
        }
        by_partition.entry(partition).or_default().push(global_index - start);
    }
    by_partition
}

//! Reductions: fold, top-k, custom reductions and statistics.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use starling_client::Retries;
use starling_runtime::task::items::{Buckets, Param, Ref, TaskFn};
use starling_runtime::value::Data;

use super::plan::{BagStep, StageEnd, StageSource};
use super::run::PartitionSelection;
use super::scalar::{Number, Scalar};
use super::stage::stage_call;
use super::statistics::{Moments, PartialSum, Statistic};
use super::{Bag, BagError, codec_failure, encode_zero, items};

impl<T: Data> Bag<T> {
    /// Folds each partition's items in order, starting from `zero`, then merges the per-partition states in order with
    /// `combine`. Every partition starts from `zero`, so `zero` must be an identity of `combine`.
    pub async fn fold<S: Data, P: Param<Item = T>, Q: Param<Item = S>>(
        &self,
        zero: S,
        op: TaskFn<(S, P), S>,
        combine: TaskFn<(S, Q), S>,
    ) -> Result<S, BagError> {
        let end = StageEnd::Fold { op: op.reference()?, zero: Some(encode_zero(&zero)?) };
        let merge_with = StageEnd::Fold { op: combine.reference()?, zero: None };
        match self.tree_reduce(&end, &merge_with).await? {
            None => Ok(zero),
            Some(state) => {
                let mut states = items(&state).map_err(BagError::Items)?;
                states.pop().ok_or_else(|| BagError::Items(codec_failure("a fold has no state")))
            }
        }
    }

    /// The `k` items with the largest keys, largest first. Items with equal keys keep their order. For the smallest
    /// items make the key a [`Reverse`](std::cmp::Reverse).
    pub async fn topk<U, K>(&self, k: usize, key: TaskFn<(Ref<U>,), K>) -> Result<Vec<T>, BagError>
    where
        U: ToOwned<Owned = T> + ?Sized + 'static,
        K: Ord + 'static,
    {
        let end = StageEnd::TopK { key: key.reference()?, limit: k as u64 };
        match self.tree_reduce(&end, &end).await? {
            None => Ok(Vec::new()),
            Some(largest) => items(&largest).map_err(BagError::Items),
        }
    }

    /// Calls `per_partition` on the list of each partition's items, and `aggregate` on lists of the results until one
    /// value is left.
    ///
    /// `aggregate` gets lists of 1 to 8 values, or 1 to [`split_every`](Bag::split_every). It is called in a tree, in
    /// the order of the partitions, and at least once. An empty bag counts as one empty partition. A partition must fit
    /// into memory. [`fold`](Bag::fold) takes the items one by one.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// # async fn longest(words: starling_bag::Bag<String>) -> Result<usize, starling_bag::BagError> {
    /// let longest = task!(|words: &[String]| words.iter().map(String::len).max().unwrap_or(0));
    /// words.reduction(longest, task!(|longest: Vec<usize>| longest.into_iter().max().unwrap_or(0))).await
    /// # }
    /// ```
    pub async fn reduction<P, Q, S>(
        &self,
        per_partition: TaskFn<(P,), S>,
        aggregate: TaskFn<(Q,), S>,
    ) -> Result<S, BagError>
    where
        P: Param<Item = Vec<T>>,
        Q: Param<Item = Vec<S>>,
        S: Data,
    {
        let parts: Bag<S> = self.clone().with_closure_step(per_partition.reference(), BagStep::Reduce);
        let aggregate = [BagStep::Reduce(aggregate.reference()?)];
        let mut attempts = Retries::default();
        loop {
            match parts.try_reduce(&aggregate).await {
                Err(BagError::Client(error)) if attempts.should_retry(&error) => {}
                outcome => return outcome,
            }
        }
    }

    /// Runs one attempt at a tree reduction of this bag, which has one item per partition.
    async fn try_reduce(&self, aggregate: &[BagStep]) -> Result<T, BagError> {
        const ALL: StageEnd = StageEnd::Collect { limit: u64::MAX };
        let mut run = self.run()?;
        let mut outputs = run.lower(&self.plan, &ALL, &PartitionSelection::All).await?;
        if outputs.is_empty() {
            // An empty bag counts as one partition without items.
            let program = run.program(&self.plan.steps, &ALL);
            outputs.push(run.submit(stage_call(StageSource::Inputs, &program, Vec::<Arc<Buckets>>::new())));
        }
        if outputs.len() == 1 {
            let program = run.program(aggregate, &ALL);
            outputs = vec![run.submit(stage_call(StageSource::Inputs, &program, outputs))];
        }
        let output = run.reduce_with_stages(outputs, aggregate, &ALL);
        let outputs = run.gather(output.into_iter().collect()).await?;
        let values = outputs.first().map(items).transpose().map_err(BagError::Items)?;
        values
            .and_then(|mut values: Vec<T>| values.pop())
            .ok_or_else(|| BagError::Items(codec_failure("a reduction has no value")))
    }

    /// Computes a statistic: `partial` on every partition, then `merge` on the results. Returns `None` if there are no
    /// partitions.
    async fn statistic<S: DeserializeOwned>(
        &self,
        partial: Statistic,
        merge: Statistic,
    ) -> Result<Option<S>, BagError> {
        match self.tree_reduce(&StageEnd::Statistic(partial), &StageEnd::Statistic(merge)).await? {
            None => Ok(None),
            Some(output) => Ok(items(&output).map_err(BagError::Items)?.pop()),
        }
    }
}

/// Minimum and maximum of numbers, strings, characters and booleans. For other items use [`topk`](Bag::topk) with
/// `k` = 1.
impl<T: Scalar> Bag<T> {
    /// The minimum; `None` for an empty bag. NaN propagates, and -0.0 is less than 0.0.
    pub async fn min(&self) -> Result<Option<T>, BagError> {
        self.statistic(Statistic::Min(T::KIND), Statistic::Min(T::KIND)).await
    }

    /// The maximum; `None` for an empty bag. NaN propagates, and 0.0 is greater than -0.0.
    pub async fn max(&self) -> Result<Option<T>, BagError> {
        self.statistic(Statistic::Max(T::KIND), Statistic::Max(T::KIND)).await
    }
}

/// Statistics of integers of at most 64 bits and of floats. The tree reduction has a fixed order, so the same
/// partitioning gives a bit-identical result.
impl<T: Number> Bag<T> {
    /// The sum; 0 for an empty bag. Sums of integers are exact. Sums of floats compensate the rounding error of each
    /// addition (Neumaier).
    ///
    /// # Errors
    /// [`BagError::Overflow`] if a sum of integers does not fit into 64 bits.
    pub async fn sum(&self) -> Result<T::Sum, BagError> {
        let total = self.total().await?.map_or_else(T::nothing, |sum| sum.total);
        T::sum(total).ok_or(BagError::Overflow { type_name: std::any::type_name::<T::Sum>() })
    }

    /// The mean; `None` for an empty bag. For integers it is computed from the exact sum.
    pub async fn mean(&self) -> Result<Option<f64>, BagError> {
        let sum = self.total().await?.filter(|sum| sum.count > 0);
        Ok(sum.map(|sum| sum.total.float() / sum.count as f64))
    }

    async fn total(&self) -> Result<Option<PartialSum>, BagError> {
        self.statistic(Statistic::Sum(T::KIND), Statistic::Sums).await
    }

    /// The variance: the sum of the squared distances from the mean, divided by the number of items less `ddof`. It is
    /// `None` unless there are more items than `ddof`. Use 0 if the bag holds the whole population, and 1 if it holds a
    /// sample.
    ///
    /// Uses a numerically stable one-pass algorithm (Welford; Chan, Golub and LeVeque).
    ///
    /// ```no_run
    /// # async fn spread(heights: starling_bag::Bag<f64>) -> Result<Option<f64>, starling_bag::BagError> {
    /// heights.var(1).await
    /// # }
    /// ```
    pub async fn var(&self, ddof: u64) -> Result<Option<f64>, BagError> {
        let moments: Option<Moments> = self.statistic(Statistic::Moments(T::KIND), Statistic::AllMoments).await?;
        let moments = moments.filter(|moments| moments.count > ddof);
        Ok(moments.map(|moments| moments.squares / (moments.count - ddof) as f64))
    }

    /// The standard deviation, the square root of the [variance](Bag::var).
    pub async fn std(&self, ddof: u64) -> Result<Option<f64>, BagError> {
        Ok(self.var(ddof).await?.map(f64::sqrt))
    }
}

/// Boolean reductions. Each partition short-circuits.
impl Bag<bool> {
    /// Returns true if any item is true; false for an empty bag.
    pub async fn any(&self) -> Result<bool, BagError> {
        Ok(self.statistic(Statistic::Any, Statistic::Any).await?.unwrap_or(false))
    }

    /// Returns true if all items are true, also for an empty bag.
    pub async fn all(&self) -> Result<bool, BagError> {
        Ok(self.statistic(Statistic::All, Statistic::All).await?.unwrap_or(true))
    }
}

//! Lowers multi-partition operations to tasks: concat, zip, product, join, groupby, repartition and accumulate.

#[cfg(test)]
mod cluster_tests;
pub(crate) mod tasks;

use futures::future::BoxFuture;
use starling_runtime::task::Future;
use starling_runtime::task::items::{Buckets, FnRef};

use crate::BagError;
use crate::combine::tasks::{accumulate_call, cut_call, gather_call, join_call, pick, product_call, size, zip_call};
use crate::equal_keys::EqualityRef;
use crate::plan::{BagPlan, BagSource, BagStep, Repartition, StageEnd, StageSource};
use crate::run::{BagRun, PartitionSelection};
use crate::stage::stage_call;

/// Keeps all items.
const ALL: StageEnd = StageEnd::Collect { limit: u64::MAX };

/// The cap on the automatic number of `groupby` output partitions. Each output task reads from every input.
const GROUPBY_PARTITIONS_MAX: usize = 1024;

impl<'a> BagRun<'a> {
    /// Counts the plan's partitions. Lists input files, but computes items only if the count depends on their size.
    pub(crate) fn partitions<'b>(&'b mut self, plan: &'b BagPlan) -> BoxFuture<'b, Result<usize, BagError>> {
        Box::pin(async move {
            Ok(match &*plan.source {
                BagSource::Csv { files, .. } => {
                    files.scan().await?.files.iter().map(|(_, split)| split.ranges.len()).sum()
                }
                BagSource::Files(files) => files.ranges(self.cluster()).await?.len(),
                BagSource::Items(blocks) => blocks.len(),
                BagSource::Ranges(ranges) => ranges.len(),
                BagSource::Outputs(futures) => futures.len(),
                BagSource::Values(futures) => futures.len(),
                BagSource::Aggregate { parts, .. } | BagSource::HashJoin { parts, .. } => *parts as usize,
                BagSource::GroupBy { input, parts, matches_input_count, .. } => {
                    let inputs = if *matches_input_count { self.partitions(input).await? } else { 0 };
                    groupby_partitions(*parts, inputs) as usize
                }
                BagSource::Zip { left, .. } => self.partitions(left).await?,
                BagSource::Product { left, right } => {
                    let left = self.partitions(left).await?;
                    left.saturating_mul(self.partitions(right).await?)
                }
                BagSource::Concat(plans) => {
                    let mut total = 0;
                    for plan in plans {
                        total += self.partitions(plan).await?;
                    }
                    total
                }
                BagSource::Repartition { to: Repartition::Count(count), .. } => *count,
                BagSource::Repartition { .. } => {
                    let source = BagPlan { source: plan.source.clone(), steps: Vec::new() };
                    self.lower(&source, &ALL, &PartitionSelection::All).await?.len()
                }
                BagSource::Accumulate { input, initial, .. } => {
                    self.partitions(input).await?.max(usize::from(initial.is_some()))
                }
            })
        })
    }

    /// Submits the plan's shuffles and repartitions and replaces them with their outputs, so that they are computed
    /// once however often the plan is lowered.
    pub(crate) fn materialize_shuffles<'b>(
        &'b mut self,
        plan: &'b BagPlan,
    ) -> BoxFuture<'b, Result<BagPlan, BagError>> {
        Box::pin(async move {
            let source = match &*plan.source {
                BagSource::Csv { .. }
                | BagSource::Files(_)
                | BagSource::Items(_)
                | BagSource::Ranges(_)
                | BagSource::Outputs(_)
                | BagSource::Values(_) => return Ok(plan.clone()),
                BagSource::Zip { left, right } => BagSource::Zip {
                    left: self.materialize_shuffles(left).await?,
                    right: self.materialize_shuffles(right).await?,
                },
                BagSource::Product { left, right } => BagSource::Product {
                    left: self.materialize_shuffles(left).await?,
                    right: self.materialize_shuffles(right).await?,
                },
                BagSource::Concat(plans) => {
                    let mut materialized = Vec::new();
                    for plan in plans {
                        materialized.push(self.materialize_shuffles(plan).await?);
                    }
                    BagSource::Concat(materialized)
                }
                BagSource::Aggregate { .. }
                | BagSource::HashJoin { .. }
                | BagSource::GroupBy { .. }
                | BagSource::Repartition { .. }
                | BagSource::Accumulate { .. } => {
                    let source = BagPlan { source: plan.source.clone(), steps: Vec::new() };
                    BagSource::Outputs(self.lower(&source, &ALL, &PartitionSelection::All).await?)
                }
            };
            Ok(BagPlan { source: source.into(), steps: plan.steps.clone() })
        })
    }

    /// Submits the plan and returns the encoded items of each partition, for type-erased tasks.
    async fn submit_encoded(
        &mut self,
        plan: &BagPlan,
        selection: &PartitionSelection,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        if plan.is_untyped() {
            return Err(BagError::Untyped);
        }
        self.lower(plan, &ALL, selection).await
    }

    /// Submits a concatenation, with `steps` appended to each input plan.
    pub(crate) async fn concat(
        &mut self,
        plans: &[BagPlan],
        steps: &[BagStep],
        end: &StageEnd,
        selection: &PartitionSelection,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let (mut outputs, mut base) = (Vec::new(), 0);
        for plan in plans {
            let plan = self.materialize_shuffles(plan).await?;
            let partitions = self.partitions(&plan).await?;
            let selection = selection.slice(base, partitions);
            let appended_steps = steps.iter().map(|step| step.with_partition_offset(base as u64));
            let plan =
                BagPlan { steps: plan.steps.iter().cloned().chain(appended_steps).collect(), source: plan.source };
            if plan.is_untyped() && matches!(end, StageEnd::Collect { .. } | StageEnd::Places) {
                return Err(BagError::Untyped);
            }
            outputs.extend(self.lower(&plan, end, &selection).await?);
            base += partitions;
        }
        Ok(outputs)
    }

    /// Submits a task for each pair of partitions with the same number.
    pub(crate) async fn submit_zip(
        &mut self,
        left: &BagPlan,
        right: &BagPlan,
        selection: &PartitionSelection,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let (left, right) = (self.materialize_shuffles(left).await?, self.materialize_shuffles(right).await?);
        let (left_count, right_count) = (self.partitions(&left).await?, self.partitions(&right).await?);
        if left_count != right_count {
            return Err(BagError::Unaligned { left: left_count, right: right_count });
        }
        let indices: Vec<u64> =
            (0..left_count).filter(|&index| selection.contains(index)).map(|index| index as u64).collect();
        let (left, right) =
            (self.submit_encoded(&left, selection).await?, self.submit_encoded(&right, selection).await?);
        let pairs = left.into_iter().zip(right).zip(indices);
        Ok(pairs.map(|((left, right), index)| self.submit(zip_call(left, right, index))).collect())
    }

    /// Submits a Cartesian product: one task per pair of partitions.
    pub(crate) async fn product(
        &mut self,
        left: &BagPlan,
        right: &BagPlan,
        selection: &PartitionSelection,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let (left, right) = (
            self.submit_encoded(left, &PartitionSelection::All).await?,
            self.submit_encoded(right, &PartitionSelection::All).await?,
        );
        let pairs = left.iter().flat_map(|left| right.iter().map(move |right| (left, right)));
        let pairs = pairs.enumerate().filter(|(index, _)| selection.contains(*index));
        Ok(pairs.map(|(_, (left, right))| self.submit(product_call(left.clone(), right.clone()))).collect())
    }

    /// Submits a hash join: both sides are hash-partitioned by key, and one task joins each output partition.
    pub(crate) async fn submit_join(
        &mut self,
        (left, left_key): (&BagPlan, &FnRef),
        (right, right_key): (&BagPlan, &FnRef),
        parts: u32,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        if let Some(equality) = EqualityRef::of_key(left_key) {
            return self.join_equal_keys((left, left_key), (right, right_key), &equality, parts).await;
        }
        let left = self.split(left, left_key, parts).await?;
        let right = self.split(right, right_key, parts).await?;
        Ok((0..parts).map(|part| self.submit(join_call(left.clone(), right.clone(), part, parts))).collect())
    }

    /// Submits a `groupby`: items are hash-partitioned by key, and one task groups each output partition.
    pub(crate) async fn submit_groupby(
        &mut self,
        input: &BagPlan,
        key: &FnRef,
        parts: u32,
        matches_input_count: bool,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let input = self.materialize_shuffles(input).await?;
        let inputs = if matches_input_count { self.partitions(&input).await? } else { 0 };
        let parts = groupby_partitions(parts, inputs);
        if let Some(equality) = EqualityRef::of_key(key) {
            return self.group_equal_keys(&input, key, &equality, parts).await;
        }
        let outputs = self.split(&input, key, parts).await?;
        Ok((0..parts).map(|part| self.submit(gather_call(outputs.clone(), part, parts))).collect())
    }

    async fn split(&mut self, plan: &BagPlan, key: &FnRef, parts: u32) -> Result<Vec<Future<Buckets>>, BagError> {
        self.lower(plan, &StageEnd::Partition { key: key.clone(), buckets: parts }, &PartitionSelection::All).await
    }

    /// Submits tasks that split large partitions and merge adjacent ones, preserving item order.
    pub(crate) async fn submit_repartition(
        &mut self,
        input: &BagPlan,
        to: Repartition,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let outputs = self.submit_encoded(input, &PartitionSelection::All).await?;
        let layout = match to {
            Repartition::Count(count) => plan_by_count(outputs.len(), count),
            Repartition::Bytes(limit) => {
                let sizes: Vec<_> = outputs.iter().map(|output| self.cluster().submit(size::task(output))).collect();
                plan_by_size(&self.cluster().gather(&sizes).await?, limit)
            }
        };
        let collect_all = self.program(&[], &ALL);
        let mut outputs = outputs.into_iter();
        let mut result = Vec::new();
        for group in layout {
            match group {
                RepartitionStep::Merge(1) => result.extend(outputs.next()),
                RepartitionStep::Merge(count) => {
                    let group_inputs: Vec<_> = outputs.by_ref().take(count).collect();
                    result.push(self.submit(stage_call(StageSource::Inputs, &collect_all, group_inputs)));
                }
                RepartitionStep::Split(pieces) => {
                    let Some(output) = outputs.next() else { continue };
                    let cut = self.submit(cut_call(output, pieces as u64));
                    let pick = |piece| self.cluster().submit(pick::task(&cut, piece as u32));
                    result.extend((0..pieces).map(pick));
                }
            }
        }
        Ok(result)
    }

    /// Submits a prefix scan: each partition continues from the last state of the previous one.
    pub(crate) async fn submit_accumulate(
        &mut self,
        input: &BagPlan,
        op: &FnRef,
        initial: &Option<Vec<u8>>,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let mut outputs = self.submit_encoded(input, &PartitionSelection::All).await?;
        if outputs.is_empty() && initial.is_some() {
            // A bag without partitions still has the initial state.
            let collect_all = self.program(&[], &ALL);
            outputs.push(self.submit(stage_call(StageSource::Inputs, &collect_all, Vec::<Future<Buckets>>::new())));
        }
        let program = self.program(&[], &StageEnd::Scan { op: op.clone(), initial: initial.clone() });
        let mut carry = None;
        let mut states = Vec::new();
        for items in outputs {
            let scan = self.submit(accumulate_call(&program, items, carry));
            states.push(self.cluster().submit(pick::task(&scan, 0)));
            carry = Some(self.cluster().submit(pick::task(&scan, 1)));
        }
        Ok(states)
    }
}

/// One output partition per input, up to [`GROUPBY_PARTITIONS_MAX`], but at least `parts`.
fn groupby_partitions(parts: u32, inputs: usize) -> u32 {
    parts.max(inputs.min(GROUPBY_PARTITIONS_MAX) as u32)
}

/// A repartitioning step, applied to the next input partitions.
#[derive(Debug, PartialEq, Eq)]
enum RepartitionStep {
    /// Merges this many partitions, possibly none, into one.
    Merge(usize),
    /// Splits one partition into this many.
    Split(usize),
}

/// Plans `input_count` partitions into `output_count`, by merging adjacent ones or splitting each.
fn plan_by_count(input_count: usize, output_count: usize) -> Vec<RepartitionStep> {
    let boundary = |number: usize, divisor: usize, total: usize| (number * total) / divisor;
    if output_count <= input_count || input_count == 0 {
        return (0..output_count)
            .map(|index| {
                RepartitionStep::Merge(
                    boundary(index + 1, output_count, input_count) - boundary(index, output_count, input_count),
                )
            })
            .collect();
    }
    let pieces =
        |index| match boundary(index + 1, input_count, output_count) - boundary(index, input_count, output_count) {
            1 => RepartitionStep::Merge(1),
            pieces => RepartitionStep::Split(pieces),
        };
    (0..input_count).map(pieces).collect()
}

/// Plans partitions of at most about `limit` bytes, or of one item. `sizes` holds (items, bytes) per input partition.
fn plan_by_size(sizes: &[(u64, u64)], limit: u64) -> Vec<RepartitionStep> {
    let limit = limit.max(1);
    let mut result = Vec::new();
    let (mut pending_merges, mut nbytes) = (0, 0_u64);
    for &(count, size) in sizes {
        if pending_merges > 0 && nbytes.saturating_add(size) > limit {
            result.push(RepartitionStep::Merge(std::mem::take(&mut pending_merges)));
            nbytes = 0;
        }
        if size > limit && count > 1 {
            result.push(RepartitionStep::Split(usize::try_from(size.div_ceil(limit).min(count)).unwrap_or(usize::MAX)));
        } else {
            pending_merges += 1;
            nbytes = nbytes.saturating_add(size);
        }
    }
    if pending_merges > 0 {
        result.push(RepartitionStep::Merge(pending_merges));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repartition_by_count_merges_or_splits_evenly() {
        use RepartitionStep::{Merge, Split};
        assert_eq!(plan_by_count(5, 2), [Merge(2), Merge(3)]);
        assert_eq!(plan_by_count(3, 3), [Merge(1), Merge(1), Merge(1)]);
        assert_eq!(plan_by_count(2, 5), [Split(2), Split(3)]);
        assert_eq!(plan_by_count(2, 3), [Merge(1), Split(2)]);
        assert_eq!(plan_by_count(0, 2), [Merge(0), Merge(0)]);
        for (input_count, output_count) in [(1, 7), (7, 1), (10, 3), (3, 10), (0, 4), (8, 8)] {
            let shape = plan_by_count(input_count, output_count);
            let result: usize = shape.iter().map(|group| if let Split(pieces) = group { *pieces } else { 1 }).sum();
            let used: usize = shape.iter().map(|group| if let Merge(count) = group { *count } else { 1 }).sum();
            assert_eq!((used, result), (input_count, output_count));
        }
    }

    #[test]
    fn repartition_by_size_merges_small_and_splits_large_partitions() {
        use RepartitionStep::{Merge, Split};
        assert_eq!(plan_by_size(&[(1, 10), (2, 20), (3, 30), (9, 100), (1, 5)], 60), [Merge(3), Split(2), Merge(1)]);
        assert_eq!(plan_by_size(&[(4, 40), (4, 40)], 60), [Merge(1), Merge(1)]);
        assert_eq!(plan_by_size(&[(0, 0), (0, 0)], 0), [Merge(2)]);
        assert_eq!(plan_by_size(&[(3, 900), (1, 900), (0, 0)], 1), [Split(3), Merge(1), Merge(1)]);
        assert_eq!(plan_by_size(&[], 9), []);
        assert_eq!(plan_by_size(&[(1, u64::MAX), (1, 1)], u64::MAX), [Merge(2)]);
    }
}

//! Turns a plan into tasks where bags or partitions meet.

#[cfg(test)]
mod cluster_tests;
pub(crate) mod tasks;

use futures::future::BoxFuture;
use starling_runtime::task::Future;
use starling_runtime::task::items::{Buckets, FnRef};

use crate::BagError;
use crate::combine::tasks::{accumulate_call, cut_call, gather_call, join_call, pick, product_call, size, zip_call};
use crate::plan::{BagPlan, BagStep, Repartition, Source, StageEnd, StageSource};
use crate::run::{BagRun, Only};
use crate::stage::stage_call;

/// Keeps all items.
const ALL: StageEnd = StageEnd::Collect { limit: u64::MAX };

/// The largest number of parts that `groupby` chooses by itself, since each of its tasks takes a part of every input.
const GROWN_PARTS_MAX: usize = 1024;

impl<'a> BagRun<'a> {
    /// The number of partitions of the plan. Looks for the plan's files, but computes items only if the number depends
    /// on their size.
    pub(crate) fn partitions<'b>(&'b mut self, plan: &'b BagPlan) -> BoxFuture<'b, Result<usize, BagError>> {
        Box::pin(async move {
            Ok(match &*plan.source {
                Source::Csv { files, .. } => {
                    files.scan().await?.files.iter().map(|(_, split)| split.ranges.len()).sum()
                }
                Source::Files(files) => files.ranges(self.cluster()).await?.len(),
                Source::Items(blocks) => blocks.len(),
                Source::Ranges(ranges) => ranges.len(),
                Source::Outputs(futures) => futures.len(),
                Source::Values(futures) => futures.len(),
                Source::Grouped { parts, .. } | Source::Joined { parts, .. } => *parts as usize,
                Source::Gathered { input, parts, grows, .. } => {
                    let inputs = if *grows { self.partitions(input).await? } else { 0 };
                    grown(*parts, inputs) as usize
                }
                Source::Zipped { left, .. } => self.partitions(left).await?,
                Source::Product { left, right } => {
                    let left = self.partitions(left).await?;
                    left.saturating_mul(self.partitions(right).await?)
                }
                Source::Concat(plans) => {
                    let mut all = 0;
                    for plan in plans {
                        all += self.partitions(plan).await?;
                    }
                    all
                }
                Source::Repartitioned { to: Repartition::Count(count), .. } => *count,
                Source::Repartitioned { .. } => {
                    let source = BagPlan { source: plan.source.clone(), steps: Vec::new() };
                    self.lower(&source, &ALL, &Only::All).await?.len()
                }
                Source::Accumulated { input, initial, .. } => {
                    self.partitions(input).await?.max(usize::from(initial.is_some()))
                }
            })
        })
    }

    /// Submits the parts of the plan that regroup items, and replaces them by their outputs. So they are computed once,
    /// however often the plan is lowered.
    pub(crate) fn settled<'b>(&'b mut self, plan: &'b BagPlan) -> BoxFuture<'b, Result<BagPlan, BagError>> {
        Box::pin(async move {
            let source = match &*plan.source {
                Source::Csv { .. }
                | Source::Files(_)
                | Source::Items(_)
                | Source::Ranges(_)
                | Source::Outputs(_)
                | Source::Values(_) => return Ok(plan.clone()),
                Source::Zipped { left, right } => {
                    Source::Zipped { left: self.settled(left).await?, right: self.settled(right).await? }
                }
                Source::Product { left, right } => {
                    Source::Product { left: self.settled(left).await?, right: self.settled(right).await? }
                }
                Source::Concat(plans) => {
                    let mut settled = Vec::new();
                    for plan in plans {
                        settled.push(self.settled(plan).await?);
                    }
                    Source::Concat(settled)
                }
                Source::Grouped { .. }
                | Source::Joined { .. }
                | Source::Gathered { .. }
                | Source::Repartitioned { .. }
                | Source::Accumulated { .. } => {
                    let source = BagPlan { source: plan.source.clone(), steps: Vec::new() };
                    Source::Outputs(self.lower(&source, &ALL, &Only::All).await?)
                }
            };
            Ok(BagPlan { source: source.into(), steps: plan.steps.clone() })
        })
    }

    /// Submits the plan and returns an output of encoded items for each partition, for tasks that do not know the type.
    async fn encoded(&mut self, plan: &BagPlan, only: &Only) -> Result<Vec<Future<Buckets>>, BagError> {
        if plan.is_untyped() {
            return Err(BagError::Untyped);
        }
        self.lower(plan, &ALL, only).await
    }

    /// Submits the plans one after the other, each with the steps that follow.
    pub(crate) async fn concat(
        &mut self,
        plans: &[BagPlan],
        steps: &[BagStep],
        end: &StageEnd,
        only: &Only,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let (mut outputs, mut base) = (Vec::new(), 0);
        for plan in plans {
            let plan = self.settled(plan).await?;
            let partitions = self.partitions(&plan).await?;
            let only = only.within(base, partitions);
            let later = steps.iter().map(|step| step.numbered_from(base as u64));
            let plan = BagPlan { steps: plan.steps.iter().cloned().chain(later).collect(), source: plan.source };
            if plan.is_untyped() && matches!(end, StageEnd::Collect { .. } | StageEnd::Places) {
                return Err(BagError::Untyped);
            }
            outputs.extend(self.lower(&plan, end, &only).await?);
            base += partitions;
        }
        Ok(outputs)
    }

    /// Submits a task for each pair of partitions with the same number.
    pub(crate) async fn zipped(
        &mut self,
        left: &BagPlan,
        right: &BagPlan,
        only: &Only,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let (left, right) = (self.settled(left).await?, self.settled(right).await?);
        let (here, there) = (self.partitions(&left).await?, self.partitions(&right).await?);
        if here != there {
            return Err(BagError::Unaligned { left: here, right: there });
        }
        let numbers: Vec<u64> = (0..here).filter(|&number| only.has(number)).map(|number| number as u64).collect();
        let (left, right) = (self.encoded(&left, only).await?, self.encoded(&right, only).await?);
        let pairs = left.into_iter().zip(right).zip(numbers);
        Ok(pairs.map(|((left, right), number)| self.submit(zip_call(left, right, number))).collect())
    }

    /// Submits a task for each partition of one plan with each partition of the other.
    pub(crate) async fn product(
        &mut self,
        left: &BagPlan,
        right: &BagPlan,
        only: &Only,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let (left, right) = (self.encoded(left, &Only::All).await?, self.encoded(right, &Only::All).await?);
        let pairs = left.iter().flat_map(|left| right.iter().map(move |right| (left, right)));
        let pairs = pairs.enumerate().filter(|(number, _)| only.has(*number));
        Ok(pairs.map(|(_, (left, right))| self.submit(product_call(left.clone(), right.clone()))).collect())
    }

    /// Submits a join: each partition splits its items by key, and a task for each part joins them.
    pub(crate) async fn joined(
        &mut self,
        (left, left_key): (&BagPlan, &FnRef),
        (right, right_key): (&BagPlan, &FnRef),
        parts: u32,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let left = self.split(left, left_key, parts).await?;
        let right = self.split(right, right_key, parts).await?;
        Ok((0..parts).map(|part| self.submit(join_call(left.clone(), right.clone(), part, parts))).collect())
    }

    /// Submits a `groupby`: each partition splits its items by key, and a task for each part gathers them.
    pub(crate) async fn gathered(
        &mut self,
        input: &BagPlan,
        key: &FnRef,
        parts: u32,
        grows: bool,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let input = self.settled(input).await?;
        let inputs = if grows { self.partitions(&input).await? } else { 0 };
        let parts = grown(parts, inputs);
        let outputs = self.split(&input, key, parts).await?;
        Ok((0..parts).map(|part| self.submit(gather_call(outputs.clone(), part, parts))).collect())
    }

    async fn split(&mut self, plan: &BagPlan, key: &FnRef, parts: u32) -> Result<Vec<Future<Buckets>>, BagError> {
        self.lower(plan, &StageEnd::Partition { key: key.clone(), buckets: parts }, &Only::All).await
    }

    /// Submits tasks that cut large partitions and join neighbours. The order of the items stays.
    pub(crate) async fn repartitioned(
        &mut self,
        input: &BagPlan,
        to: Repartition,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let outputs = self.encoded(input, &Only::All).await?;
        let shape = match to {
            Repartition::Count(count) => even(outputs.len(), count),
            Repartition::Bytes(limit) => {
                let sizes: Vec<_> = outputs.iter().map(|output| self.cluster().submit(size::task(output))).collect();
                by_size(&self.cluster().gather(&sizes).await?, limit)
            }
        };
        let all = self.program(&[], &ALL);
        let mut outputs = outputs.into_iter();
        let mut made = Vec::new();
        for group in shape {
            match group {
                Regroup::Together(1) => made.extend(outputs.next()),
                Regroup::Together(count) => {
                    let few: Vec<_> = outputs.by_ref().take(count).collect();
                    made.push(self.submit(stage_call(StageSource::Inputs, &all, few)));
                }
                Regroup::Pieces(pieces) => {
                    let Some(output) = outputs.next() else { continue };
                    let cut = self.submit(cut_call(output, pieces as u64));
                    let pick = |piece| self.cluster().submit(pick::task(&cut, piece as u32));
                    made.extend((0..pieces).map(pick));
                }
            }
        }
        Ok(made)
    }

    /// Submits a fold that runs from partition to partition and keeps each state.
    pub(crate) async fn accumulated(
        &mut self,
        input: &BagPlan,
        op: &FnRef,
        initial: &Option<Vec<u8>>,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let mut outputs = self.encoded(input, &Only::All).await?;
        if outputs.is_empty() && initial.is_some() {
            // A bag without partitions still has the initial state.
            let all = self.program(&[], &ALL);
            outputs.push(self.submit(stage_call(StageSource::Inputs, &all, Vec::<Future<Buckets>>::new())));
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

/// As many parts as there are inputs, but at least `parts` and at most [`GROWN_PARTS_MAX`].
fn grown(parts: u32, inputs: usize) -> u32 {
    parts.max(inputs.min(GROWN_PARTS_MAX) as u32)
}

/// The fate of the next partitions.
#[derive(Debug, PartialEq, Eq)]
enum Regroup {
    /// This many partitions, possibly none, become one.
    Together(usize),
    /// One partition is cut into this many.
    Pieces(usize),
}

/// Turns `before` partitions into `after`, by joining neighbours or cutting each.
fn even(before: usize, after: usize) -> Vec<Regroup> {
    let share = |number: usize, of: usize, all: usize| (number * all) / of;
    if after <= before || before == 0 {
        return (0..after)
            .map(|at| Regroup::Together(share(at + 1, after, before) - share(at, after, before)))
            .collect();
    }
    let pieces = |at| match share(at + 1, before, after) - share(at, before, after) {
        1 => Regroup::Together(1),
        pieces => Regroup::Pieces(pieces),
    };
    (0..before).map(pieces).collect()
}

/// Turns partitions with these numbers of items and bytes into ones of at most about `limit` bytes, or of one item.
fn by_size(sizes: &[(u64, u64)], limit: u64) -> Vec<Regroup> {
    let limit = limit.max(1);
    let mut made = Vec::new();
    let (mut together, mut nbytes) = (0, 0_u64);
    for &(count, size) in sizes {
        if together > 0 && nbytes.saturating_add(size) > limit {
            made.push(Regroup::Together(std::mem::take(&mut together)));
            nbytes = 0;
        }
        if size > limit && count > 1 {
            made.push(Regroup::Pieces(usize::try_from(size.div_ceil(limit).min(count)).unwrap_or(usize::MAX)));
        } else {
            together += 1;
            nbytes = nbytes.saturating_add(size);
        }
    }
    if together > 0 {
        made.push(Regroup::Together(together));
    }
    made
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_meet_or_are_cut_evenly() {
        use Regroup::{Pieces, Together};
        assert_eq!(even(5, 2), [Together(2), Together(3)]);
        assert_eq!(even(3, 3), [Together(1), Together(1), Together(1)]);
        assert_eq!(even(2, 5), [Pieces(2), Pieces(3)]);
        assert_eq!(even(2, 3), [Together(1), Pieces(2)]);
        assert_eq!(even(0, 2), [Together(0), Together(0)]);
        for (before, after) in [(1, 7), (7, 1), (10, 3), (3, 10), (0, 4), (8, 8)] {
            let shape = even(before, after);
            let made: usize = shape.iter().map(|group| if let Pieces(pieces) = group { *pieces } else { 1 }).sum();
            let used: usize = shape.iter().map(|group| if let Together(count) = group { *count } else { 1 }).sum();
            assert_eq!((used, made), (before, after));
        }
    }

    #[test]
    fn partitions_meet_as_long_as_they_are_small_and_are_cut_if_they_are_large() {
        use Regroup::{Pieces, Together};
        assert_eq!(by_size(&[(1, 10), (2, 20), (3, 30), (9, 100), (1, 5)], 60), [Together(3), Pieces(2), Together(1)]);
        assert_eq!(by_size(&[(4, 40), (4, 40)], 60), [Together(1), Together(1)]);
        assert_eq!(by_size(&[(0, 0), (0, 0)], 0), [Together(2)]);
        assert_eq!(by_size(&[(3, 900), (1, 900), (0, 0)], 1), [Pieces(3), Together(1), Together(1)]);
        assert_eq!(by_size(&[], 9), []);
        assert_eq!(by_size(&[(1, u64::MAX), (1, 1)], u64::MAX), [Together(2)]);
    }
}

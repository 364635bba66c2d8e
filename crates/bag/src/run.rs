//! Turns a plan into tasks: the stages, the trees in which their outputs meet, and the progress.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use futures::future::{BoxFuture, Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use starling_client::Cluster;
use starling_runtime::task::items::{Buckets, ItemBlock};
use starling_runtime::task::{ArgList, Call, Future, IntoArg};

use super::BagError;
use super::plan::{
    BagPlan, BagStep, CsvRange, Grouping, MergeSpec, Program, Source, StageEnd, StagePartition, StageSource,
};
use super::stage::{merge_call, program, stage_call, value_call};
use crate::combine::tasks::{pick, unkeyed};
use crate::csv_files::KnownFiles;

/// The default number of outputs that meet in one task of a tree.
const FAN_IN: usize = 8;

/// A block of the client's own items travels in its task's arguments if it has at most this many bytes.
const INLINE_BYTES_MAX: u64 = 16 << 10;

/// A program travels in the arguments of each task if it has at most this many bytes.
pub(crate) const PROGRAM_BYTES_MAX: u64 = 4 << 10;

/// The program of a stage, as an argument of its tasks.
#[derive(Clone)]
pub(crate) enum SharedProgram {
    /// A small program, which each task's arguments contain.
    Own(Program),
    /// The future of a large program, which workers fetch once.
    Sent(Future<Program>),
}

impl IntoArg<Program> for &SharedProgram {
    fn into_arg(self, args: &mut ArgList) {
        match self {
            SharedProgram::Own(program) => program.clone().into_arg(args),
            SharedProgram::Sent(program) => program.into_arg(args),
        }
    }
}

/// The partitions to compute.
#[derive(Clone)]
pub(crate) enum Only {
    All,
    /// The partitions with these numbers.
    Range(Range<usize>),
    /// The partitions with these numbers, and the places of the items that [`StageEnd::Places`] keeps of each.
    Places(BTreeMap<usize, Vec<u64>>),
}

impl Only {
    pub(crate) fn has(&self, number: usize) -> bool {
        match self {
            Only::All => true,
            Only::Range(range) => range.contains(&number),
            Only::Places(places) => places.contains_key(&number),
        }
    }

    /// The same selection for a plan that is a part of the whole one, and has its partitions `base..base + count`.
    pub(crate) fn within(&self, base: usize, count: usize) -> Only {
        match self {
            Only::All => Only::All,
            Only::Range(range) => Only::Range(range.start.saturating_sub(base)..range.end.saturating_sub(base)),
            Only::Places(places) => {
                let here = places.range(base..base + count);
                Only::Places(here.map(|(number, places)| (number - base, places.clone())).collect())
            }
        }
    }

    /// The selected partitions of these sources, in order.
    fn stage_partitions(&self, sources: impl IntoIterator<Item = StageSource>) -> Vec<StagePartition> {
        let numbered = sources.into_iter().enumerate().filter(|(number, _)| self.has(*number));
        let partition = |(number, source)| {
            let places = if let Only::Places(places) = self { places.get(&number).cloned() } else { None };
            StagePartition { source, number: number as u64, places: places.unwrap_or_default() }
        };
        numbered.map(partition).collect()
    }
}

/// A function that gets the number of finished tasks and of all tasks.
pub(crate) type ProgressHook = Arc<dyn Fn(usize, usize) + Send + Sync>;

/// One computation of a bag.
pub(crate) struct BagRun<'a> {
    cluster: &'a Cluster,
    progress: Option<ProgressHook>,
    fan_in: usize,
    /// The submitted tasks, if somebody follows the progress.
    watched: Vec<Future<Buckets>>,
}

impl<'a> BagRun<'a> {
    pub(crate) fn new(cluster: &'a Cluster, progress: Option<ProgressHook>) -> BagRun<'a> {
        BagRun { cluster, progress, fan_in: FAN_IN, watched: Vec::new() }
    }

    /// Sets how many outputs meet in one task of a tree, at least 2.
    pub(crate) fn with_fan_in(mut self, fan_in: Option<usize>) -> BagRun<'a> {
        self.fan_in = fan_in.unwrap_or(FAN_IN).max(2);
        self
    }

    pub(crate) fn cluster(&self) -> &'a Cluster {
        self.cluster
    }

    pub(crate) fn submit(&mut self, call: Call<Buckets>) -> Future<Buckets> {
        let future = self.cluster.submit(call);
        if self.progress.is_some() {
            self.watched.push(future.clone());
        }
        future
    }

    /// The program as an argument of its stage's tasks.
    pub(crate) fn program(&self, steps: &[BagStep], end: &StageEnd) -> SharedProgram {
        let own = Program { steps: steps.to_vec(), end: end.clone() };
        if own.nbytes() <= PROGRAM_BYTES_MAX {
            return SharedProgram::Own(own);
        }
        // The program is not watched, since the client would fetch a watched one.
        SharedProgram::Sent(self.cluster.submit(program::task(own)))
    }

    /// Submits the plan's tasks for the partitions `only`, and returns the outputs of its last stage, in order.
    pub(crate) fn lower<'b>(
        &'b mut self,
        plan: &'b BagPlan,
        end: &'b StageEnd,
        only: &'b Only,
    ) -> BoxFuture<'b, Result<Vec<Future<Buckets>>, BagError>> {
        Box::pin(async move {
            let inputs = match &*plan.source {
                Source::Csv { .. } | Source::Files(_) | Source::Ranges(_) => {
                    let sources = self.sources(plan, end).await?;
                    let program = self.program(&plan.steps, end);
                    let partitions = only.stage_partitions(sources).into_iter();
                    let calls = partitions.map(|partition| stage_call(partition, &program, Vec::<Arc<Buckets>>::new()));
                    return Ok(calls.map(|call| self.submit(call)).collect());
                }
                Source::Items(blocks) => {
                    let program = self.program(&plan.steps, end);
                    let mut futures = Vec::new();
                    for partition in only.stage_partitions(blocks.iter().map(|_| StageSource::Inputs)) {
                        let block = &blocks[partition.number as usize];
                        futures.push(self.block_stage(block, partition, &program).await?);
                    }
                    return Ok(futures);
                }
                Source::Values(values) => {
                    let program = self.program(&plan.steps, end);
                    let partitions = only.stage_partitions(values.iter().map(|_| StageSource::Inputs)).into_iter();
                    let calls = partitions.map(|partition| {
                        let value = values[partition.number as usize].clone();
                        value_call(partition, &program, value)
                    });
                    return Ok(calls.map(|call| self.submit(call)).collect());
                }
                Source::Concat(plans) => return self.concat(plans, &plan.steps, end, only).await,
                Source::Zipped { left, right } => {
                    let inputs = self.zipped(left, right, only).await?;
                    return Ok(self.staged(inputs, plan, end, only));
                }
                Source::Product { left, right } => {
                    let inputs = self.product(left, right, only).await?;
                    return Ok(self.staged(inputs, plan, end, only));
                }
                Source::Outputs(futures) => futures.clone(),
                Source::Grouped { input, group, parts } => self.grouped(input, group, *parts).await?,
                Source::Joined { left, right, left_key, right_key, parts } => {
                    self.joined((left, left_key), (right, right_key), *parts).await?
                }
                Source::Gathered { input, key, parts, grows } => self.gathered(input, key, *parts, *grows).await?,
                Source::Repartitioned { input, to } => self.repartitioned(input, *to).await?,
                Source::Accumulated { input, op, initial } => self.accumulated(input, op, initial).await?,
            };
            let inputs = inputs.into_iter().enumerate().filter(|(number, _)| only.has(*number));
            let inputs = inputs.map(|(_, input)| input).collect();
            Ok(self.staged(inputs, plan, end, only))
        })
    }

    /// Submits the plan's steps over `inputs`, which are the outputs for the partitions `only`.
    fn staged(
        &mut self,
        inputs: Vec<Future<Buckets>>,
        plan: &BagPlan,
        end: &StageEnd,
        only: &Only,
    ) -> Vec<Future<Buckets>> {
        if plan.steps.is_empty() && matches!(end, StageEnd::Collect { limit: u64::MAX }) {
            // The inputs already are the result.
            return inputs;
        }
        let program = self.program(&plan.steps, end);
        let last = match only {
            Only::All => inputs.len(),
            Only::Range(range) => range.start.saturating_add(inputs.len()),
            Only::Places(places) => places.last_key_value().map_or(0, |(number, _)| number + 1),
        };
        let partitions = only.stage_partitions((0..last).map(|_| StageSource::Inputs));
        let calls =
            partitions.into_iter().zip(inputs).map(|(partition, input)| stage_call(partition, &program, vec![input]));
        calls.map(|call| self.submit(call)).collect()
    }

    async fn sources(&self, plan: &BagPlan, end: &StageEnd) -> Result<Vec<StageSource>, BagError> {
        match &*plan.source {
            Source::Csv { files, wanted } => {
                let KnownFiles { scanned, layouts } = files.known().await?;
                let path = scanned.files.first().map_or("", |(file, _)| &file.path);
                let selected = wanted.select(&scanned.columns, path, files.missing_columns())?;
                // Counting records only needs their ends.
                let counted = plan.steps.is_empty() && matches!(end, StageEnd::Count);
                let (numbers, names) = if counted { (Vec::new(), Vec::new()) } else { selected };
                let total = scanned.columns.len() as u32;
                let ranges = scanned.files.iter().zip(&*layouts).flat_map(|((file, split), layout)| {
                    split.ranges.iter().map(|range| CsvRange {
                        file: file.clone(),
                        layout: layout.clone(),
                        range: *range,
                        total,
                        numbers: numbers.clone(),
                        names: names.clone(),
                    })
                });
                let source = |range: CsvRange| match range.layout {
                    None => StageSource::Csv(range),
                    Some(_) => StageSource::CsvAs(range, Arc::clone(files.given())),
                };
                Ok(ranges.map(source).collect())
            }
            Source::Files(files) => {
                let ranges = files.ranges(self.cluster).await?;
                Ok(ranges.iter().cloned().map(StageSource::Files).collect())
            }
            Source::Ranges(ranges) => Ok(ranges.iter().cloned().map(StageSource::Numbers).collect()),
            _ => Ok(Vec::new()),
        }
    }

    /// Submits a stage over one block of the client's own items. A small block travels in the arguments, a large one is
    /// scattered first.
    async fn block_stage(
        &mut self,
        block: &ItemBlock,
        partition: StagePartition,
        program: &SharedProgram,
    ) -> Result<Future<Buckets>, BagError> {
        let buckets = Buckets::one(block.clone());
        if block.nbytes() <= INLINE_BYTES_MAX {
            return Ok(self.submit(stage_call(partition, program, vec![Arc::new(buckets)])));
        }
        let input = self.cluster.scatter(buckets).await?;
        Ok(self.submit(stage_call(partition, program, vec![input])))
    }

    /// Submits the grouping of a plan's items. Each partition groups its own items. Then all keys meet in one tree, or
    /// each part of the keys in its own.
    async fn grouped(
        &mut self,
        input: &BagPlan,
        group: &Grouping,
        parts: u32,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let (end, merge) = match group {
            Grouping::FoldBy { key, zero, op, combine } => {
                let (key, zero, op) = (key.clone(), zero.clone(), op.clone());
                (StageEnd::FoldBy { key, zero, op, buckets: parts }, MergeSpec::FoldBy { combine: combine.clone() })
            }
            Grouping::Frequencies => {
                (StageEnd::Frequencies { buckets: parts, counted: true }, MergeSpec::Frequencies { counted: true })
            }
            Grouping::Distinct => {
                (StageEnd::Frequencies { buckets: parts, counted: false }, MergeSpec::Frequencies { counted: false })
            }
            Grouping::DistinctBy { key } => (StageEnd::First { key: key.clone(), buckets: parts }, MergeSpec::First),
        };
        let outputs = self.lower(input, &end, &Only::All).await?;
        let parts = self.picked(outputs, parts);
        let merged: Vec<_> = parts
            .into_iter()
            .filter_map(|outputs| self.tree(outputs, |run, inputs| run.submit(merge_call(merge.clone(), inputs))))
            .collect();
        if !matches!(group, Grouping::DistinctBy { .. }) {
            return Ok(merged);
        }
        // In the other groupings the key is part of the item.
        Ok(merged.into_iter().map(|output| self.cluster.submit(unkeyed::task(output))).collect())
    }

    /// Picks each bucket of each output, and returns them by bucket.
    fn picked(&self, outputs: Vec<Future<Buckets>>, parts: u32) -> Vec<Vec<Future<Buckets>>> {
        if parts <= 1 {
            return vec![outputs];
        }
        // These tasks are not watched: the client fetches small results of watched tasks, and these only cut.
        let pick = |output, part| self.cluster.submit(pick::task(output, part));
        (0..parts).map(|part| outputs.iter().map(|output| pick(output, part)).collect()).collect()
    }

    /// Combines outputs by `meet`, a few at a time and in order, until one is left. Returns `None` if there are none.
    pub(crate) fn tree(
        &mut self,
        mut outputs: Vec<Future<Buckets>>,
        mut meet: impl FnMut(&mut BagRun<'a>, Vec<Future<Buckets>>) -> Future<Buckets>,
    ) -> Option<Future<Buckets>> {
        while outputs.len() > 1 {
            outputs = outputs.chunks(self.fan_in).map(|few| meet(self, few.to_vec())).collect();
        }
        outputs.pop()
    }

    /// Combines outputs in a tree of stages with these steps and this end.
    pub(crate) fn stage_tree(
        &mut self,
        outputs: Vec<Future<Buckets>>,
        steps: &[BagStep],
        end: &StageEnd,
    ) -> Option<Future<Buckets>> {
        let mut program = None;
        self.tree(outputs, |run, inputs| {
            let program = program.get_or_insert_with(|| run.program(steps, end));
            run.submit(stage_call(StageSource::Inputs, &*program, inputs))
        })
    }

    /// Waits for the outputs and fetches them. Reports the progress meanwhile. The future is boxed, so that programs with
    /// bags need not compile it. Others of this crate are boxed for the same reason.
    #[inline(never)]
    pub(crate) fn gather(self, outputs: Vec<Future<Buckets>>) -> BoxFuture<'a, Result<Vec<Buckets>, BagError>> {
        Box::pin(self.gather_watched(outputs))
    }

    async fn gather_watched(self, outputs: Vec<Future<Buckets>>) -> Result<Vec<Buckets>, BagError> {
        let gather = self.cluster.gather(&outputs);
        let Some(progress) = self.progress else { return Ok(gather.await?) };
        let total = self.watched.len();
        let watched: FuturesUnordered<_> =
            self.watched.into_iter().map(|future| async move { future.wait().await }).collect();
        let hook = progress.clone();
        let watch = watched.fold(0, move |done, _| {
            hook(done + 1, total);
            futures::future::ready(done + 1)
        });
        progress(0, total);
        let outputs = match select(pin!(gather), pin!(watch)).await {
            Either::Left((outputs, _)) => outputs?,
            Either::Right((_, gather)) => gather.await?,
        };
        progress(total, total);
        Ok(outputs)
    }
}

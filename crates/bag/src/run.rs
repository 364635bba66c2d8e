//! Lowers a bag's plan to tasks: fused stages and tree reductions, with progress reporting.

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
    BagPlan, BagSource, BagStep, CsvRange, Grouping, MergeSpec, Program, StageEnd, StagePartition, StageSource,
};
use super::stage::{merge_call, program, stage_call, value_call};
use crate::closures::ClosureDescription;
use crate::combine::tasks::{pick, unkeyed};
use crate::csv_files::ScanResult;
use crate::equal_keys::KeyComparison;

/// The default fan-in of a tree reduction.
const FAN_IN: usize = 8;

/// Client-side blocks up to this many bytes are inlined in their task's arguments.
const INLINE_BYTES_MAX: u64 = 16 << 10;

/// Programs up to this many bytes are inlined in each task's arguments.
pub(crate) const PROGRAM_BYTES_MAX: u64 = 4 << 10;

/// The program of a stage, as its tasks get it.
pub(crate) struct SharedProgram {
    argument: ProgramArgument,
    pub(crate) closures: ClosureDescription,
}

enum ProgramArgument {
    /// A small program, which each task's arguments contain.
    Inline(Program),
    /// The future of a large program, which workers fetch once.
    Shared(Future<Program>),
}

impl IntoArg<Program> for &SharedProgram {
    fn into_arg(self, args: &mut ArgList) {
        match &self.argument {
            ProgramArgument::Inline(program) => program.clone().into_arg(args),
            ProgramArgument::Shared(program) => program.into_arg(args),
        }
    }
}

/// The partitions to compute.
#[derive(Clone)]
pub(crate) enum PartitionSelection {
    All,
    /// The partitions with these numbers.
    Range(Range<usize>),
    /// These partitions, each with the indices of the items that [`StageEnd::Places`] keeps.
    Places(BTreeMap<usize, Vec<u64>>),
}

impl PartitionSelection {
    pub(crate) fn contains(&self, number: usize) -> bool {
        match self {
            PartitionSelection::All => true,
            PartitionSelection::Range(range) => range.contains(&number),
            PartitionSelection::Places(places) => places.contains_key(&number),
        }
    }

    /// Restricts the selection to the partitions `base..base + count`, renumbered from 0.
    pub(crate) fn slice(&self, base: usize, count: usize) -> PartitionSelection {
        match self {
            PartitionSelection::All => PartitionSelection::All,
            PartitionSelection::Range(range) => {
                PartitionSelection::Range(range.start.saturating_sub(base)..range.end.saturating_sub(base))
            }
            PartitionSelection::Places(places) => {
                let in_range = places.range(base..base + count);
                PartitionSelection::Places(in_range.map(|(number, places)| (number - base, places.clone())).collect())
            }
        }
    }

    /// The selected partitions of these sources, in order.
    fn stage_partitions(&self, sources: impl IntoIterator<Item = StageSource>) -> Vec<StagePartition> {
        let numbered = sources.into_iter().enumerate().filter(|(number, _)| self.contains(*number));
        let partition = |(number, source)| {
            let places =
                if let PartitionSelection::Places(places) = self { places.get(&number).cloned() } else { None };
            StagePartition { source, number: number as u64, places: places.unwrap_or_default() }
        };
        numbered.map(partition).collect()
    }
}

/// A progress callback, which receives the finished and total task counts.
pub(crate) type ProgressHook = Arc<dyn Fn(usize, usize) + Send + Sync>;

/// One computation of a bag.
pub(crate) struct BagRun<'a> {
    cluster: &'a Cluster,
    progress: Option<ProgressHook>,
    fan_in: usize,
    /// The submitted tasks, if there is a progress hook.
    tracked: Vec<Future<Buckets>>,
}

impl<'a> BagRun<'a> {
    pub(crate) fn new(cluster: &'a Cluster, progress: Option<ProgressHook>) -> BagRun<'a> {
        BagRun { cluster, progress, fan_in: FAN_IN, tracked: Vec::new() }
    }

    /// Sets the fan-in of tree reductions, at least 2.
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
            self.tracked.push(future.clone());
        }
        future
    }

    /// The program as an argument of its stage's tasks.
    pub(crate) fn program(&self, steps: &[BagStep], end: &StageEnd) -> SharedProgram {
        let built = Program { steps: steps.to_vec(), end: end.clone() };
        let closures = ClosureDescription::of_program(&built);
        if built.nbytes() <= PROGRAM_BYTES_MAX {
            return SharedProgram { argument: ProgramArgument::Inline(built), closures };
        }
        // The program's task is not tracked for progress, since the client would then fetch its result.
        SharedProgram { argument: ProgramArgument::Shared(self.cluster.submit(program::task(built))), closures }
    }

    /// Submits the plan's tasks for the partitions `selection`, and returns the outputs of its last stage, in order.
    pub(crate) fn lower<'b>(
        &'b mut self,
        plan: &'b BagPlan,
        end: &'b StageEnd,
        selection: &'b PartitionSelection,
    ) -> BoxFuture<'b, Result<Vec<Future<Buckets>>, BagError>> {
        Box::pin(async move {
            let inputs = match &*plan.source {
                BagSource::Csv { .. } | BagSource::Files(_) | BagSource::Ranges(_) => {
                    let sources = self.sources(plan, end).await?;
                    let program = self.program(&plan.steps, end);
                    let partitions = selection.stage_partitions(sources).into_iter();
                    let calls = partitions.map(|partition| stage_call(partition, &program, Vec::<Arc<Buckets>>::new()));
                    return Ok(calls.map(|call| self.submit(call)).collect());
                }
                BagSource::Items(blocks) => {
                    let program = self.program(&plan.steps, end);
                    let mut futures = Vec::new();
                    for partition in selection.stage_partitions(blocks.iter().map(|_| StageSource::Inputs)) {
                        let block = &blocks[partition.number as usize];
                        futures.push(self.block_stage(block, partition, &program).await?);
                    }
                    return Ok(futures);
                }
                BagSource::Values(values) => {
                    let program = self.program(&plan.steps, end);
                    let partitions = selection.stage_partitions(values.iter().map(|_| StageSource::Inputs)).into_iter();
                    let calls = partitions.map(|partition| {
                        let value = values[partition.number as usize].clone();
                        value_call(partition, &program, value)
                    });
                    return Ok(calls.map(|call| self.submit(call)).collect());
                }
                BagSource::Concat(plans) => return self.concat(plans, &plan.steps, end, selection).await,
                BagSource::Zip { left, right } => {
                    let inputs = self.submit_zip(left, right, selection).await?;
                    return Ok(self.submit_stage(inputs, plan, end, selection));
                }
                BagSource::Product { left, right } => {
                    let inputs = self.product(left, right, selection).await?;
                    return Ok(self.submit_stage(inputs, plan, end, selection));
                }
                BagSource::Outputs(futures) => futures.clone(),
                BagSource::Aggregate { input, group, parts } => self.submit_aggregation(input, group, *parts).await?,
                BagSource::HashJoin { left, right, left_key, right_key, parts } => {
                    self.submit_join((left, left_key), (right, right_key), *parts).await?
                }
                BagSource::GroupBy { input, key, parts, matches_input_count } => {
                    self.submit_groupby(input, key, *parts, *matches_input_count).await?
                }
                BagSource::Repartition { input, to } => self.submit_repartition(input, *to).await?,
                BagSource::Accumulate { input, op, initial } => self.submit_accumulate(input, op, initial).await?,
            };
            let inputs = inputs.into_iter().enumerate().filter(|(number, _)| selection.contains(*number));
            let inputs = inputs.map(|(_, input)| input).collect();
            Ok(self.submit_stage(inputs, plan, end, selection))
        })
    }

    /// Submits the plan's steps over `inputs`, which are the outputs for the partitions `selection`.
    fn submit_stage(
        &mut self,
        inputs: Vec<Future<Buckets>>,
        plan: &BagPlan,
        end: &StageEnd,
        selection: &PartitionSelection,
    ) -> Vec<Future<Buckets>> {
        if plan.steps.is_empty() && matches!(end, StageEnd::Collect { limit: u64::MAX }) {
            // The inputs already are the result.
            return inputs;
        }
        let program = self.program(&plan.steps, end);
        let last = match selection {
            PartitionSelection::All => inputs.len(),
            PartitionSelection::Range(range) => range.start.saturating_add(inputs.len()),
            PartitionSelection::Places(places) => places.last_key_value().map_or(0, |(number, _)| number + 1),
        };
        let partitions = selection.stage_partitions((0..last).map(|_| StageSource::Inputs));
        let calls =
            partitions.into_iter().zip(inputs).map(|(partition, input)| stage_call(partition, &program, vec![input]));
        calls.map(|call| self.submit(call)).collect()
    }

    async fn sources(&self, plan: &BagPlan, end: &StageEnd) -> Result<Vec<StageSource>, BagError> {
        match &*plan.source {
            BagSource::Csv { files, wanted } => {
                let ScanResult { scanned, layouts } = files.scan_with_layouts().await?;
                let path = scanned.files.first().map_or("", |(file, _)| &file.path);
                let selected = wanted.select(&scanned.columns, path, files.missing_columns())?;
                // Counting records only needs their ends.
                let is_count_only = plan.steps.is_empty() && matches!(end, StageEnd::Count);
                let (numbers, names) = if is_count_only { (Vec::new(), Vec::new()) } else { selected };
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
                    Some(_) => StageSource::CsvAs(range, Arc::clone(files.dialect_options())),
                };
                Ok(ranges.map(source).collect())
            }
            BagSource::Files(files) => {
                let ranges = files.ranges(self.cluster).await?;
                Ok(ranges.iter().cloned().map(StageSource::Files).collect())
            }
            BagSource::Ranges(ranges) => Ok(ranges.iter().cloned().map(StageSource::Numbers).collect()),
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

    /// Submits a per-key aggregation: partial aggregation in each partition, then one tree reduction per hash bucket.
    async fn submit_aggregation(
        &mut self,
        input: &BagPlan,
        group: &Grouping,
        parts: u32,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let comparison = KeyComparison::of(input, group);
        // A stage splits by encoding, which would separate equal keys.
        let buckets = if matches!(comparison, KeyComparison::OnWorkers(_)) { 1 } else { parts };
        let (end, merge) = match group {
            Grouping::FoldBy { key, zero, op, combine } => {
                let (key, zero, op) = (key.clone(), zero.clone(), op.clone());
                (StageEnd::FoldBy { key, zero, op, buckets }, MergeSpec::FoldBy { combine: combine.clone() })
            }
            Grouping::Frequencies(_) => {
                (StageEnd::Frequencies { buckets, counted: true }, MergeSpec::Frequencies { counted: true })
            }
            Grouping::Distinct(_) => {
                (StageEnd::Frequencies { buckets, counted: false }, MergeSpec::Frequencies { counted: false })
            }
            Grouping::DistinctBy { key } => (StageEnd::First { key: key.clone(), buckets }, MergeSpec::First),
        };
        let outputs = self.lower(input, &end, &PartitionSelection::All).await?;
        let merged = match comparison {
            KeyComparison::ByEncoding => self.merge_by_encoding(outputs, &merge, parts),
            KeyComparison::OnWorkers(equality) => self.merge_on_workers(outputs, &equality, &merge, parts),
            KeyComparison::OnClient(equality) => {
                let outputs = self.merge_by_encoding(outputs, &merge, parts);
                self.merge_on_client(outputs, equality, &merge).await?
            }
        };
        if !matches!(group, Grouping::DistinctBy { .. }) {
            return Ok(merged);
        }
        // In the other groupings the key is part of the item.
        Ok(merged.into_iter().map(|output| self.cluster.submit(unkeyed::task(output))).collect())
    }

    /// Merges each of the `parts` buckets of these outputs in a tree.
    fn merge_by_encoding(
        &mut self,
        outputs: Vec<Future<Buckets>>,
        spec: &MergeSpec,
        parts: u32,
    ) -> Vec<Future<Buckets>> {
        let parts = self.pick_buckets(outputs, parts).into_iter();
        parts
            .filter_map(|outputs| self.tree(outputs, |run, inputs| run.submit(merge_call(spec.clone(), inputs))))
            .collect()
    }

    /// Picks each bucket of each output, and returns them by bucket.
    pub(crate) fn pick_buckets(&self, outputs: Vec<Future<Buckets>>, parts: u32) -> Vec<Vec<Future<Buckets>>> {
        if parts <= 1 {
            return vec![outputs];
        }
        // Not tracked for progress: the client fetches small results of tracked tasks, and these only select a bucket.
        let pick = |output, part| self.cluster.submit(pick::task(output, part));
        (0..parts).map(|part| outputs.iter().map(|output| pick(output, part)).collect()).collect()
    }

    /// Tree-reduces `outputs` in order with `merge_with`. Returns `None` if there are none.
    pub(crate) fn tree(
        &mut self,
        mut outputs: Vec<Future<Buckets>>,
        mut merge_with: impl FnMut(&mut BagRun<'a>, Vec<Future<Buckets>>) -> Future<Buckets>,
    ) -> Option<Future<Buckets>> {
        while outputs.len() > 1 {
            outputs = outputs.chunks(self.fan_in).map(|group| merge_with(self, group.to_vec())).collect();
        }
        outputs.pop()
    }

    /// Combines outputs in a tree of stages with these steps and this end.
    pub(crate) fn reduce_with_stages(
        &mut self,
        outputs: Vec<Future<Buckets>>,
        steps: &[BagStep],
        end: &StageEnd,
    ) -> Option<Future<Buckets>> {
        let mut program = None;
        self.tree(outputs, |run, inputs| {
            let program = program.get_or_insert_with(|| run.program(steps, end));
            run.submit(stage_call(StageSource::Inputs, program, inputs))
        })
    }

    /// Waits for the outputs and fetches them, reporting progress. Like other futures in this crate it is boxed, so
    /// that downstream crates need not compile it.
    #[inline(never)]
    pub(crate) fn gather(self, outputs: Vec<Future<Buckets>>) -> BoxFuture<'a, Result<Vec<Buckets>, BagError>> {
        Box::pin(self.gather_with_progress(outputs))
    }

    async fn gather_with_progress(self, outputs: Vec<Future<Buckets>>) -> Result<Vec<Buckets>, BagError> {
        let gather = self.cluster.gather(&outputs);
        let Some(progress) = self.progress else { return Ok(gather.await?) };
        let total = self.tracked.len();
        let tracked: FuturesUnordered<_> =
            self.tracked.into_iter().map(|future| async move { future.wait().await }).collect();
        let hook = progress.clone();
        let watch = tracked.fold(0, move |done, _| {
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

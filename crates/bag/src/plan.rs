//! The logical plan of a bag: a source, and the steps applied to its items.
//!
//! The client holds a [`BagPlan`], and sends a [`StageSource`], a [`Program`] or a [`MergeSpec`] to each worker. All
//! are type-erased: a closure is an id plus its encoded captures.

use std::ops;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_runtime::task::Future;
use starling_runtime::task::items::{Buckets, FnRef, ItemBlock, KeyEquality};
use starling_runtime::value::Value;

use super::pluck::Pluck;
use super::render::Rendering;
use super::source::{FileRange, SourceFiles};
use super::statistics::Statistic;
use crate::csv_files::{ColumnProjection, CsvFiles, FileStamp, Range};
use starling_files::csv_parse::{CsvLayout, DialectOptions};

/// The source and steps of a bag, without the type of its items.
#[derive(Clone)]
pub(crate) struct BagPlan {
    pub(crate) source: Arc<BagSource>,
    pub(crate) steps: Vec<BagStep>,
}

impl BagPlan {
    /// Returns true if the items are records of files that no closure has given a type. Then only the client knows
    /// their type.
    pub(crate) fn is_untyped(&self) -> bool {
        let is_closure = |step: &BagStep| !matches!(step, BagStep::Sample(_));
        let yields_records = match &*self.source {
            BagSource::Csv { .. } => true,
            BagSource::Files(files) => files.is_untyped(),
            _ => false,
        };
        yields_records && !self.steps.iter().any(is_closure)
    }

    /// Returns true if the last stage yields encoded items whose type only the client knows. This holds for persisted,
    /// scattered and shuffled items until a closure consumes them.
    pub(crate) fn ends_in_encoded_items(&self) -> bool {
        let is_closure = |step: &BagStep| !matches!(step, BagStep::Sample(_));
        let yields_encoded_items = match &*self.source {
            BagSource::Files(_) | BagSource::Values(_) => false,
            BagSource::Concat(plans) => plans.iter().any(BagPlan::ends_in_encoded_items),
            _ => true,
        };
        yields_encoded_items && !self.steps.iter().any(is_closure)
    }
}

/// The origin of a bag's items.
pub(crate) enum BagSource {
    /// Records of CSV files that are split into blocks.
    Csv { files: CsvFiles, wanted: ColumnProjection },
    /// Lines and records of all other files.
    Files(SourceFiles),
    /// The client's own items, a block for each partition.
    Items(Vec<ItemBlock>),
    /// The numbers of each of these ranges.
    Ranges(Vec<ops::Range<u64>>),
    /// Outputs that the cluster holds, one for each partition.
    Outputs(Vec<Future<Buckets>>),
    /// A per-key aggregation of another bag, in `parts` partitions.
    Aggregate { input: BagPlan, group: Grouping, parts: u32 },
    /// The pairs of two bags' items with equal keys, in `parts` partitions.
    HashJoin { left: BagPlan, right: BagPlan, left_key: FnRef, right_key: FnRef, parts: u32 },
    /// The values of other tasks. Each is a partition with one item.
    Values(Vec<Future<Value>>),
    /// A `groupby` into `parts` partitions. With `matches_input_count`, there are at least as many as in the input.
    GroupBy { input: BagPlan, key: FnRef, parts: u32, matches_input_count: bool },
    /// The items of two bags, paired by position.
    Zip { left: BagPlan, right: BagPlan },
    /// The Cartesian product of two bags.
    Product { left: BagPlan, right: BagPlan },
    /// The items of several bags, one bag after the other.
    Concat(Vec<BagPlan>),
    /// Another bag, repartitioned without changing the order of its items.
    Repartition { input: BagPlan, to: Repartition },
    /// The state of a fold after each item.
    Accumulate { input: BagPlan, op: FnRef, initial: Option<Vec<u8>> },
}

/// The target of a repartition.
#[derive(Clone, Copy)]
pub(crate) enum Repartition {
    /// This many partitions.
    Count(usize),
    /// Partitions of at most about this many bytes.
    Bytes(u64),
}

/// A per-key aggregation. A plan holds few of these, so the enum's size does not matter.
#[allow(clippy::large_enum_variant)]
pub(crate) enum Grouping {
    FoldBy { key: FnRef, zero: Vec<u8>, op: FnRef, combine: FnRef },
    Frequencies(KeyEquality),
    Distinct(KeyEquality),
    DistinctBy { key: FnRef },
}

/// An operation on the items of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum BagStep {
    Map(FnRef),
    Filter(FnRef),
    FlatMap(FnRef),
    TryMap(FnRef),
    Remove(FnRef),
    Starmap(FnRef),
    /// Turns the list of a partition's items into a list of items.
    Partitions(FnRef),
    /// Turns the list of a partition's items into one item.
    Reduce(FnRef),
    Flatten,
    Pluck(Pluck),
    Sample(RandomSample),
}

impl BagStep {
    /// The closure that the step runs, if it has one.
    pub(crate) fn function(&self) -> Option<&FnRef> {
        match self {
            BagStep::Map(function)
            | BagStep::Filter(function)
            | BagStep::FlatMap(function)
            | BagStep::TryMap(function)
            | BagStep::Remove(function)
            | BagStep::Starmap(function)
            | BagStep::Partitions(function)
            | BagStep::Reduce(function) => Some(function),
            BagStep::Flatten | BagStep::Pluck(_) | BagStep::Sample(_) => None,
        }
    }

    /// Adapts the step to one input of a concatenation, whose first partition has index `base` in the result. Random
    /// sampling is seeded by partition index.
    pub(crate) fn with_partition_offset(&self, base: u64) -> BagStep {
        match self {
            BagStep::Sample(sample) => BagStep::Sample(RandomSample { first: sample.first + base, ..sample.clone() }),
            other => other.clone(),
        }
    }
}

/// Keeps each item with this probability.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RandomSample {
    pub(crate) probability: f64,
    pub(crate) seed: u64,
    /// The number of the first partition.
    pub(crate) first: u64,
}

/// What all tasks of a stage share: the fused steps, and the terminal operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Program {
    pub(crate) steps: Vec<BagStep>,
    pub(crate) end: StageEnd,
}

impl Program {
    /// The size in bytes of the captures and values that the program carries.
    pub(crate) fn nbytes(&self) -> u64 {
        let step = |step: &BagStep| step.function().map_or(0, |function| function.captures.nbytes());
        let optional = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        let end = match &self.end {
            StageEnd::Count
            | StageEnd::Collect { .. }
            | StageEnd::Frequencies { .. }
            | StageEnd::Places
            | StageEnd::Statistic(_) => 0,
            StageEnd::Render(rendering) => rendering.nbytes(),
            StageEnd::Fold { op, zero } => op.captures.nbytes() + optional(zero),
            StageEnd::Scan { op, initial } => op.captures.nbytes() + optional(initial),
            StageEnd::FoldBy { key, zero, op, .. } => key.captures.nbytes() + zero.len() as u64 + op.captures.nbytes(),
            StageEnd::Partition { key, .. } | StageEnd::First { key, .. } | StageEnd::TopK { key, .. } => {
                key.captures.nbytes()
            }
        };
        self.steps.iter().map(step).sum::<u64>() + end
    }
}

/// The partition that one task of a stage handles.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StagePartition {
    pub(crate) source: StageSource,
    /// The number of the partition in the stage.
    pub(crate) number: u64,
    /// The sorted indices of the items that [`StageEnd::Places`] keeps.
    pub(crate) places: Vec<u64>,
}

impl From<StageSource> for StagePartition {
    fn from(source: StageSource) -> StagePartition {
        StagePartition { source, number: 0, places: Vec::new() }
    }
}

/// The origin of a partition's items.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StageSource {
    /// The task's inputs.
    Inputs,
    /// An exact range of a CSV file in UTF-8 with commas and the columns of all files.
    Csv(CsvRange),
    /// A part of any other file.
    Files(FileRange),
    /// A range of numbers.
    Numbers(ops::Range<u64>),
    /// An exact range of a CSV file in any other dialect, with the user's options.
    CsvAs(CsvRange, Arc<DialectOptions>),
}

/// A record-aligned range of a CSV file, with its column projection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CsvRange {
    pub(crate) file: FileStamp,
    /// The file's dialect and columns, unless it is in UTF-8 with commas and has the columns of all files.
    pub(crate) layout: Option<Arc<CsvLayout>>,
    pub(crate) range: Range,
    /// The number of columns in the file.
    pub(crate) total: u32,
    /// The indices of the projected columns.
    pub(crate) numbers: Vec<u32>,
    /// The names of the projected columns.
    pub(crate) names: Vec<String>,
}

/// The terminal operation of a stage.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StageEnd {
    /// The number of items.
    Count,
    /// The first `limit` items.
    Collect { limit: u64 },
    /// The distinct items, with the number of times that each occurs if `counted` is set.
    Frequencies { buckets: u32, counted: bool },
    /// The state of a fold. Without `zero`, which is encoded, the first item is the first state.
    Fold { op: FnRef, zero: Option<Vec<u8>> },
    /// The state of a fold for each key.
    FoldBy { key: FnRef, zero: Vec<u8>, op: FnRef, buckets: u32 },
    /// The items, hash-partitioned by key.
    Partition { key: FnRef, buckets: u32 },
    /// The first item of each key, with its key.
    First { key: FnRef, buckets: u32 },
    /// The items with the largest keys.
    TopK { key: FnRef, limit: u64 },
    /// The items at the indices in [`StagePartition::places`].
    Places,
    /// A statistic of the items.
    Statistic(Statistic),
    /// The state of a fold after each item. A task continues from the last state of the previous partition.
    Scan { op: FnRef, initial: Option<Vec<u8>> },
    /// The content of a file.
    Render(Rendering),
}

/// How to merge the keyed outputs of several tasks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum MergeSpec {
    Frequencies { counted: bool },
    FoldBy { combine: FnRef },
    First,
}

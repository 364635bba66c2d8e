//! Bags: distributed collections of arbitrary items, like `dask.bag`.
//!
//! A [`Bag`] is lazy: its methods only build a plan. A terminal method such as `collect`, `count` or `fold` submits
//! the tasks and waits for them. Partition-wise steps (`map`, `filter`, `flat_map`) are fused into one task per
//! partition, which passes items between closures without serializing them. Between tasks items are encoded, so
//! shuffle tasks (`frequencies`, `distinct`, `join`) are type-erased. This module plans tasks; it never reads data.
//!
//! The modules `reading` and `source` read files, `writing` and `render` write them, and `csv_files` splits CSV files
//! into blocks.
//!
//! | method | how partitions are combined |
//! |---|---|
//! | `map`, `try_map`, `filter`, `remove`, `flat_map`, `flatten`, `starmap`, `pluck`, `map_partitions`, `random_sample`, `concat` | not at all |
//! | `count`, `collect`, `take` | at the client; `take` computes only as many partitions as it needs |
//! | `fold`, `reduction`, `topk`, `min`, `max`, `sum`, `mean`, `var`, `std`, `any`, `all` | an ordered tree reduction on the workers, with a fan-in of 8 ([`split_every`](Bag::split_every)) |
//! | `foldby`, `frequencies`, `distinct`, `distinct_by` | partial aggregation per partition, then a tree reduction; for many distinct keys, [`parts`](Bag::parts) above 1 adds a hash shuffle with one tree per output partition |
//! | `join`, `groupby` | a hash shuffle into one partition per cluster thread, or [`parts`](Bag::parts); `groupby` has at least as many output partitions as input partitions |
//! | `zip` | partition by partition |
//! | `product` | each partition with each partition of the other bag |
//! | `repartition` | adjacent partitions are merged in one task, or not at all |
//! | `accumulate` | sequentially: a partition waits for the last state of the previous one |
//! | `choices`, `sample` | the client counts all items, then computes again only the partitions that hold chosen ones |
//!
//! A closure gets constant values as captures: `map(task!([factor: f64] |x: f64| x * factor))`. They go to each worker
//! once, not with each task.
//!
//! # Resuming a half-finished job
//!
//! A bag's output files are renamed into place only once all are complete, so a job of many bags can skip those whose
//! files exist. Task results can be published one by one as they finish. Another process finds them by name, however
//! the first process exited.
//!
//! ```no_run
//! # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
//! use futures::future::try_join_all;
//! use starling_actors::Cluster;
//! use starling_bag::Bag;
//! use starling_files as files;
//! use starling_runtime::task::{Call, ClientError, Future};
//!
//! type Failed = Box<dyn std::error::Error + Send + Sync>;
//!
//! /// Writes the errors of each month to a directory of its own.
//! async fn errors_by_month(cluster: &Cluster) -> Result<(), Failed> {
//!     for month in 1..=12 {
//!         let out = format!("/data/errors/{month:02}");
//!         if !files::list(cluster, &out).await?.files.is_empty() {
//!             continue; // an earlier run has written them all
//!         }
//!         let lines = Bag::read_text(cluster, format!("/data/logs/2026-{month:02}-*.txt"));
//!         let errors = lines.filter(task!(|line: &str| line.contains("ERROR")));
//!         errors.to_text_files(&out, Default::default()).await?;
//!     }
//!     Ok(())
//! }
//!
//! /// The model of a year: that of an earlier run, or a new one.
//! async fn model(
//!     cluster: &Cluster,
//!     year: u32,
//!     train: fn(u32) -> Call<Vec<f64>>,
//! ) -> Result<Vec<Future<Vec<f64>>>, ClientError> {
//!     match cluster.data_set(format!("model-{year}")).await {
//!         Err(ClientError::NoSuchDataSet(name)) => {
//!             let model = cluster.submit(train(year));
//!             model.wait().await?; // a failed result is not published, so the next run retries it
//!             cluster.publish(name, [&model]).await?;
//!             Ok(vec![model])
//!         }
//!         published => published,
//!     }
//! }
//!
//! # async fn run(cluster: Cluster, train: fn(u32) -> Call<Vec<f64>>) -> Result<(), Failed> {
//! errors_by_month(&cluster).await?;
//! let models = try_join_all((2020..=2026).map(|year| model(&cluster, year, train))).await?;
//! # Ok(())
//! # }
//! ```

mod aggregate;
mod closures;
mod combine;
// Not `csv`, which `use starling::bag::*` would bring into conflict with the crate of that name.
pub mod csv_files;
mod equal_keys;
mod error;
mod json;
#[cfg(test)]
mod operation_tests;
#[doc(hidden)]
pub mod partition_size;
mod plan;
mod pluck;
mod random;
mod reading;
mod regroup;
mod render;
#[cfg(feature = "avro")]
mod render_avro;
mod run;
mod scalar;
mod select;
mod source;
pub mod stackexchange;
mod stage;
mod statistics;
mod steps;
mod targets;
#[cfg(test)]
mod tests;
mod to_frame;
mod writing;

// `Cluster::local` needs the nodes of this crate.
#[cfg(test)]
use starling_actors as _;

pub use error::BagError;
pub use json::Json;
pub use pluck::{Field, JsonItem, Plucked};
pub use reading::{JsonErrors, JsonOptions, Paths, TextErrors, TextOptions};
pub use scalar::{Number, Scalar};
pub use starling_files::input::{Compression, ReadError};
pub use targets::WrittenFile;
#[doc(hidden)]
pub use to_frame::RowsToFrame;
pub use writing::WriteOptions;

use std::hash::Hash;
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::Arc;

use csv::ByteRecord;
use serde::de::DeserializeOwned;
use starling_client::{Cluster, Retries};
use starling_core::failure::FailureCause;
use starling_runtime::task::Future;
use starling_runtime::task::items::{
    BlockBuilder, Buckets, FnRef, KeyEquality, Param, Ref, StoredRecord, TaskClosure, TaskFn, decode, format_csv_error,
    row_fields,
};
use starling_runtime::value::{CodecError, Data};

use crate::csv_files::{ColumnProjection, CsvError, CsvFiles};
use plan::{BagPlan, BagSource, BagStep, Grouping, StageEnd};
use run::{BagRun, PartitionSelection, ProgressHook};
use source::{BadRecordPolicy, SourceFiles};
use starling_files::csv_parse::NOT_UTF8;

/// A lazy, partitioned collection of items of type `T`. Cloning is cheap. Each clone recomputes the items, unless
/// [`persist`](Bag::persist) has stored them.
///
/// # Comparing keys
///
/// Groupings and joins compare keys by their `Eq` and `Hash`, and keep one of several equal keys. This rules out floats,
/// `HashMap`s and `HashSet`s. Map floats to `to_bits` or to an ordered type, and maps and sets to `BTreeMap`s and
/// `BTreeSet`s. A key's `Hash` must be the same on every node, so it must not depend on an address.
///
/// Numbers, strings, and tuples and lists of these are the fastest keys, since they need not be decoded. Workers learn
/// other types from closures. If no `map` or `filter` before `distinct` or `frequencies` has the type of the items, the
/// client fetches the distinct items to compare them.
///
/// ```no_run
/// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
/// # fn by_bits(floats: starling_bag::Bag<f64>) -> starling_bag::Bag<(u64, u64)> {
/// floats.map(task!(|x: f64| x.to_bits())).frequencies()
/// # }
/// ```
///
/// ```compile_fail,E0277
/// # fn by_itself(floats: starling_bag::Bag<f64>) -> starling_bag::Bag<(f64, u64)> {
/// floats.frequencies()
/// # }
/// ```
///
/// # Lost workers
///
/// The cluster computes the outputs of a lost worker again elsewhere. Only the client has the items of
/// [`from_sequence`](Bag::from_sequence). If a worker is lost with some of them, a terminal method starts over, up to
/// three times. [`persist`](Bag::persist) stores such items in the cluster only, so there they stay lost.
pub struct Bag<T> {
    cluster: Cluster,
    plan: BagPlan,
    /// The error of a capture that could not be encoded. Computing the bag returns it.
    encode_error: Option<CodecError>,
    parts: Option<u32>,
    split_every: Option<usize>,
    progress: Option<ProgressHook>,
    /// Whether a write replaces all files that earlier runs wrote to the same destination.
    replaces_files: bool,
    item: PhantomData<fn() -> T>,
}

impl<T> Clone for Bag<T> {
    fn clone(&self) -> Bag<T> {
        Bag {
            cluster: self.cluster.clone(),
            plan: self.plan.clone(),
            encode_error: self.encode_error.clone(),
            parts: self.parts,
            split_every: self.split_every,
            progress: self.progress.clone(),
            replaces_files: self.replaces_files,
            item: PhantomData,
        }
    }
}

impl<T> Bag<T> {
    fn from_source(cluster: &Cluster, source: BagSource) -> Bag<T> {
        Bag {
            cluster: cluster.clone(),
            plan: BagPlan { source: Arc::new(source), steps: Vec::new() },
            encode_error: None,
            parts: None,
            split_every: None,
            progress: None,
            replaces_files: false,
            item: PhantomData,
        }
    }

    /// The cluster that computes the bag.
    #[doc(hidden)]
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// A bag of outputs that the cluster holds, one for each partition.
    #[doc(hidden)]
    pub fn of_outputs(cluster: &Cluster, outputs: Vec<Future<Buckets>>) -> Bag<T> {
        Bag::from_source(cluster, BagSource::Outputs(outputs))
    }

    /// Sets the number of partitions for the keys of the next `foldby`, `frequencies`, `distinct`, `distinct_by`,
    /// `join` or `groupby`.
    ///
    /// For the first four, each output partition costs one task per input partition, so about one per cluster thread is
    /// enough. For `join` and `groupby` each output partition is one task, and should fit into memory.
    pub fn parts(mut self, parts: u32) -> Bag<T> {
        self.parts = Some(parts.max(1));
        self
    }

    /// Sets the fan-in of tree reductions: at least 2, and 8 by default. A smaller one needs less memory, a larger one
    /// fewer tasks.
    pub fn split_every(mut self, outputs: usize) -> Bag<T> {
        self.split_every = Some(outputs);
        self
    }

    /// Calls `hook` with the number of finished tasks and of all tasks while the bag is computed, for a progress bar.
    /// The task that computes the bag calls it, so it must not block.
    pub fn on_progress(mut self, hook: impl Fn(usize, usize) + Send + Sync + 'static) -> Bag<T> {
        self.progress = Some(Arc::new(hook));
        self
    }

    fn with_closure_step<R>(self, function: Result<FnRef, CodecError>, step: fn(FnRef) -> BagStep) -> Bag<R> {
        let Bag { cluster, mut plan, mut encode_error, parts, split_every, progress, replaces_files, .. } = self;
        match function {
            Ok(function) => plan.steps.push(step(function)),
            Err(error) => encode_error = encode_error.or(Some(error)),
        }
        Bag { cluster, plan, encode_error, parts, split_every, progress, replaces_files, item: PhantomData }
    }

    fn with_source<R>(self, source: Result<BagSource, CodecError>) -> Bag<R> {
        let mut bag = Bag::from_source(&self.cluster, BagSource::Items(Vec::new()));
        bag.encode_error = self.encode_error;
        bag.progress = self.progress;
        bag.split_every = self.split_every;
        bag.replaces_files = self.replaces_files;
        match source {
            Ok(source) => bag.plan.source = Arc::new(source),
            Err(error) => bag.encode_error = bag.encode_error.or(Some(error)),
        }
        bag
    }

    fn run(&self) -> Result<BagRun<'_>, BagError> {
        match &self.encode_error {
            Some(error) => Err(error.clone().into()),
            None => Ok(BagRun::new(&self.cluster, self.progress.clone()).with_fan_in(self.split_every)),
        }
    }

    /// Computes all partitions, with `end` as the terminal operation.
    async fn compute_partitions(&self, end: &StageEnd) -> Result<Vec<Buckets>, BagError> {
        let mut attempts = Retries::default();
        loop {
            match self.try_compute_partitions(end).await {
                Err(BagError::Client(error)) if attempts.should_retry(&error) => {}
                outcome => return outcome,
            }
        }
    }

    async fn try_compute_partitions(&self, end: &StageEnd) -> Result<Vec<Buckets>, BagError> {
        let mut run = self.run()?;
        let outputs = run.lower(&self.plan, end, &PartitionSelection::All).await?;
        run.gather(outputs).await
    }

    /// Computes all partitions up to `end`, and tree-reduces their outputs with `merge_with`.
    async fn tree_reduce(&self, end: &StageEnd, merge_with: &StageEnd) -> Result<Option<Buckets>, BagError> {
        let mut attempts = Retries::default();
        loop {
            match self.try_tree_reduce(end, merge_with).await {
                Err(BagError::Client(error)) if attempts.should_retry(&error) => {}
                outcome => return outcome,
            }
        }
    }

    async fn try_tree_reduce(&self, end: &StageEnd, merge_with: &StageEnd) -> Result<Option<Buckets>, BagError> {
        let mut run = self.run()?;
        let outputs = run.lower(&self.plan, end, &PartitionSelection::All).await?;
        let Some(output) = run.reduce_with_stages(outputs, &[], merge_with) else { return Ok(None) };
        Ok(run.gather(vec![output]).await?.pop())
    }

    /// The number of items. Records of CSV files are only counted, not parsed.
    pub async fn count(&self) -> Result<u64, BagError> {
        let mut count = 0;
        for buckets in self.compute_partitions(&StageEnd::Count).await? {
            count += items::<u64>(&buckets).map_err(BagError::Items)?.into_iter().sum::<u64>();
        }
        Ok(count)
    }
}

impl Bag<u64> {
    /// The numbers of the range, made by the workers, in `partitions` partitions of about the same size. There
    /// are never more partitions than numbers.
    pub fn range(cluster: &Cluster, numbers: Range<u64>, partitions: usize) -> Bag<u64> {
        let count = numbers.end.saturating_sub(numbers.start);
        let partitions = (partitions.max(1) as u64).min(count);
        let boundary =
            |index: u64| numbers.start + (u128::from(count) * u128::from(index) / u128::from(partitions)) as u64;
        let ranges = (0..partitions).map(|index| boundary(index)..boundary(index + 1)).collect();
        Bag::from_source(cluster, BagSource::Ranges(ranges))
    }
}

impl<T: Data> Bag<T> {
    /// A bag of the client's own items, in `partitions` partitions of about the same length.
    pub fn from_sequence(cluster: &Cluster, items: Vec<T>, partitions: usize) -> Result<Bag<T>, BagError> {
        let partition_len = items.len().div_ceil(partitions.max(1)).max(1);
        let blocks = items.chunks(partition_len).map(|items| {
            let mut block = BlockBuilder::default();
            items.iter().try_for_each(|item| block.push_checked(item)).map(|()| block.finish())
        });
        let blocks = blocks.collect::<Result<Vec<_>, FailureCause>>().map_err(BagError::Items)?;
        Ok(Bag::from_source(cluster, BagSource::Items(blocks)))
    }

    /// Calls `f` on each item. A `Result` that it returns is an item like any other; see [`try_map`](Bag::try_map).
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// # fn doubled(numbers: starling_bag::Bag<u64>) -> starling_bag::Bag<u64> {
    /// numbers.map(task!(|n: u64| n * 2))
    /// # }
    /// ```
    ///
    /// Without `task!` the closure would stay in this process:
    ///
    /// ```compile_fail,E0277
    /// # fn doubled(numbers: starling_bag::Bag<u64>) -> starling_bag::Bag<u64> {
    /// numbers.map(|n: u64| n * 2)
    /// # }
    /// ```
    pub fn map<P: Param<Item = T>, R: Data>(self, f: impl TaskClosure<(P,), R>) -> Bag<R> {
        self.with_closure_step(f.into_task().reference(), BagStep::Map)
    }

    /// Calls `f` on each item. The first error fails the computation.
    pub fn try_map<P: Param<Item = T>, R: Data, E>(self, f: impl TaskClosure<(P,), Result<R, E>>) -> Bag<R>
    where
        E: 'static + Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.with_closure_step(f.into_task().reference(), BagStep::TryMap)
    }

    /// Keeps the items for which `f` returns true.
    pub fn filter<U: ToOwned<Owned = T> + ?Sized + 'static>(self, f: impl TaskClosure<(Ref<U>,), bool>) -> Bag<T> {
        self.with_closure_step(f.into_task().reference(), BagStep::Filter)
    }

    /// Calls `f` on each item and flattens the results. `f` may return borrowed slices of the item, which are counted
    /// or passed on without a copy:
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// # fn of(lines: starling_bag::Bag<String>) -> starling_bag::Bag<(String, u64)> {
    /// lines.flat_map(task!(|line: &str| -> impl Iterator<Item = &str> { line.split_whitespace() })).frequencies()
    /// # }
    /// ```
    pub fn flat_map<P: Param<Item = T>, R>(self, f: impl TaskClosure<(P,), R>) -> Bag<R::Item>
    where
        R: IntoIterator<Item: Data> + 'static,
    {
        self.with_closure_step(f.into_task().reference(), BagStep::FlatMap)
    }

    /// [Folds](Bag::fold) the items of each key. The order of the keys is not specified, but the same each time. Keys
    /// are [compared](#comparing-keys) by their `Eq`.
    pub fn foldby<U, K, S, P, Q>(
        self,
        key: TaskFn<(Ref<U>,), K>,
        zero: S,
        op: TaskFn<(S, P), S>,
        combine: TaskFn<(S, Q), S>,
    ) -> Bag<(K, S)>
    where
        U: ToOwned<Owned = T> + ?Sized + 'static,
        K: Data + Eq + Hash,
        S: Data,
        P: Param<Item = T>,
        Q: Param<Item = S>,
    {
        let group = || {
            let (key, op, combine) = (key.reference()?, op.reference()?, combine.reference()?);
            Ok(Grouping::FoldBy { key, zero: encode_zero(&zero)?, op, combine })
        };
        let (group, parts) = (group(), self.parts.unwrap_or(1));
        let input = self.plan.clone();
        self.with_source(group.map(|group| BagSource::Aggregate { input, group, parts }))
    }

    /// The distinct items, each with the number of times that it occurs. Items are [compared](#comparing-keys) by their
    /// `Eq`.
    pub fn frequencies(self) -> Bag<(T, u64)>
    where
        T: Eq + Hash,
    {
        let (input, parts) = (self.plan.clone(), self.parts.unwrap_or(1));
        let group = Grouping::Frequencies(KeyEquality::of::<T>());
        self.with_source(Ok(BagSource::Aggregate { input, group, parts }))
    }

    /// The distinct items, [compared](#comparing-keys) by their `Eq`.
    pub fn distinct(self) -> Bag<T>
    where
        T: Eq + Hash,
    {
        let (input, parts) = (self.plan.clone(), self.parts.unwrap_or(1));
        let group = Grouping::Distinct(KeyEquality::of::<T>());
        self.with_source(Ok(BagSource::Aggregate { input, group, parts }))
    }

    /// All items, in order.
    pub async fn collect(&self) -> Result<Vec<T>, BagError> {
        let outputs = self.compute_partitions(&StageEnd::Collect { limit: u64::MAX }).await?;
        let mut collected = Vec::new();
        for (partition, output) in outputs.iter().enumerate() {
            collected.extend(self.decode_partition(partition, output).await?);
        }
        Ok(collected)
    }

    /// The first `count` items, in order. Computes one partition, then more until there are enough items.
    ///
    /// A shuffle, such as `groupby` or `join`, is computed once and in full.
    pub async fn take(&self, count: usize) -> Result<Vec<T>, BagError> {
        let mut attempts = Retries::default();
        loop {
            match self.try_take(count).await {
                Err(BagError::Client(error)) if attempts.should_retry(&error) => {}
                outcome => return outcome,
            }
        }
    }

    async fn try_take(&self, count: usize) -> Result<Vec<T>, BagError> {
        let mut run = self.run()?;
        let mut collected = Vec::new();
        if count == 0 {
            return Ok(collected);
        }
        let plan = run.materialize_shuffles(&self.plan).await?;
        let partitions = run.partitions(&plan).await?;
        let (mut next_partition, mut batch) = (0, 1);
        while next_partition < partitions && collected.len() < count {
            // Bad records are skipped only when the client decodes them, so a limit on the workers could return
            // too few items.
            let can_limit =
                self.untyped_file_source().is_none_or(|files| files.reading.on_bad_record != BadRecordPolicy::Skip)
                    && self.untyped_csv_source().is_none_or(|(files, _)| !files.skips_bad_rows());
            let limit = if can_limit { (count - collected.len()) as u64 } else { u64::MAX };
            let end = StageEnd::Collect { limit };
            let outputs =
                run.lower(&plan, &end, &PartitionSelection::Range(next_partition..next_partition + batch)).await?;
            for (output, partition) in run.gather(outputs).await?.iter().zip(next_partition..) {
                collected.extend(self.decode_partition(partition, output).await?);
            }
            run = self.run()?;
            next_partition += batch;
            batch *= 2;
        }
        collected.truncate(count);
        Ok(collected)
    }

    /// Computes the items once and stores them on the workers until the last clone of the returned bag is dropped.
    /// Returns as soon as the tasks are submitted; using the bag returns their error.
    ///
    /// If a worker is lost, its items are computed again. Items of [`from_sequence`](Bag::from_sequence) are the
    /// exception: they are lost, and each use of the returned bag fails with [`DataLost`](FailureCause::DataLost). Then
    /// call `persist` again on the original bag.
    ///
    /// The workers store encoded items without their type. So [`to_json_lines`](Bag::to_json_lines) on the returned bag
    /// needs a closure before it.
    pub async fn persist(&self) -> Result<Bag<T>, BagError> {
        Ok(Bag::from_source(&self.cluster, BagSource::Outputs(self.outputs().await?)))
    }

    /// Submits the tasks and returns a future of each partition's items.
    #[doc(hidden)]
    pub async fn outputs(&self) -> Result<Vec<Future<Buckets>>, BagError> {
        if self.untyped_csv_source().is_some() || self.untyped_file_source().is_some() {
            return Err(BagError::Untyped);
        }
        self.submit_partitions(&StageEnd::Collect { limit: u64::MAX }).await
    }

    /// Submits the tasks and returns a future of each partition's output, computed up to `end`.
    async fn submit_partitions(&self, end: &StageEnd) -> Result<Vec<Future<Buckets>>, BagError> {
        self.run()?.lower(&self.plan, end, &PartitionSelection::All).await
    }

    /// The files and column projection, if the items are CSV records that no closure has given a type.
    fn untyped_csv_source(&self) -> Option<(&CsvFiles, ColumnProjection)> {
        match &*self.plan.source {
            BagSource::Csv { files, wanted } if self.plan.is_untyped() => Some((files, *wanted)),
            _ => None,
        }
    }

    /// The files, if the items are records that no closure has given a type. Excludes CSV files that are split into
    /// blocks.
    fn untyped_file_source(&self) -> Option<&SourceFiles> {
        match &*self.plan.source {
            BagSource::Files(files) if self.plan.is_untyped() => Some(files),
            _ => None,
        }
    }

    /// Decodes the collected output of the partition with this number.
    async fn decode_partition(&self, partition: usize, output: &Buckets) -> Result<Vec<T>, BagError> {
        if let Some(files) = self.untyped_file_source() {
            return self.records(files, partition, output).await;
        }
        let Some((files, wanted)) = self.untyped_csv_source() else { return items(output).map_err(BagError::Items) };
        let scanned = files.scan().await?;
        // The partitions are the ranges of the files, file by file.
        let mut partition_files = scanned.files.iter().flat_map(|(file, split)| split.ranges.iter().map(move |_| file));
        let file = partition_files.nth(partition);
        let path = file.map_or(files.pattern(), |file| file.path.as_str());
        let (_, names) = wanted.select(&scanned.columns, path, files.missing_columns())?;
        let header = ByteRecord::from(names);
        let rows = |output: &Buckets| -> Result<Vec<T>, BagError> {
            let mut rows = Vec::new();
            for bucket in &output.0 {
                for item in bucket.items.items().map_err(BagError::Items)? {
                    let (offset, row) = row_fields(item).map_err(BagError::Items)?;
                    match row.deserialize(Some(&header)) {
                        Ok(row) => rows.push(row),
                        // A wrong encoding is the fault of the whole file, so it is never skipped.
                        Err(_) if row.iter().any(|field| std::str::from_utf8(field).is_err()) => {
                            let path = path.to_owned();
                            // The client can count lines only if it has the same file as the workers.
                            return Err(BagError::from(match file.filter(|file| file.open(0, 0).is_ok()) {
                                Some(file) => CsvError::NotUtf8 { path, line: file.line_at(offset) },
                                None => CsvError::Record { path, offset, message: NOT_UTF8.to_owned() },
                            }));
                        }
                        Err(error) => {
                            let message = format_csv_error(&header, &error);
                            if !files.skips_bad_rows() {
                                return Err(CsvError::Record { path: path.to_owned(), offset, message }.into());
                            }
                            tracing::warn!(path, offset, message, "a bad record was skipped");
                        }
                    }
                }
            }
            Ok(rows)
        };
        rows(output)
    }

    /// Decodes the records of a collected output.
    async fn records(&self, files: &SourceFiles, partition: usize, output: &Buckets) -> Result<Vec<T>, BagError> {
        let ranges = files.ranges(&self.cluster).await?;
        let path = ranges.get(partition).map_or("", |range| range.file.path());
        let on_bad_record = files.reading.on_bad_record;
        let mut records = Vec::new();
        for stored in items::<StoredRecord>(output).map_err(BagError::Items)? {
            let record = stored.record(path, on_bad_record == BadRecordPolicy::Keep);
            match record.take() {
                Ok(record) => records.push(record),
                Err(message) if on_bad_record == BadRecordPolicy::Skip => {
                    tracing::warn!(path, place = %record.place, message, "a bad record was skipped");
                }
                Err(message) => {
                    let place = record.place.to_string();
                    return Err(ReadError::Record { path: path.to_owned(), place, message, remedy: "" }.into());
                }
            }
        }
        Ok(records)
    }
}

/// Decodes the items of an output. An item with a key becomes a pair.
fn items<T: DeserializeOwned>(output: &Buckets) -> Result<Vec<T>, FailureCause> {
    let mut decoded = Vec::new();
    let mut scratch = Vec::new();
    for bucket in &output.0 {
        if bucket.keys.is_none() {
            decoded.extend(bucket.items.decode::<T>()?);
            continue;
        }
        for (key, item) in bucket.pairs()? {
            scratch.clear();
            scratch.extend_from_slice(key);
            scratch.extend_from_slice(item);
            decoded.push(decode(&scratch)?);
        }
    }
    Ok(decoded)
}

fn codec_failure(message: &str) -> FailureCause {
    FailureCause::Codec { message: message.to_owned() }
}

fn encode_zero<T: Data>(value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    starling_runtime::task::items::try_encode_item::<T, T>(value, &mut bytes).map(|()| bytes)
}

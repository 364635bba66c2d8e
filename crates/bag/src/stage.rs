//! Stage execution on workers. The tasks are type-erased: they resolve closures by id and chain their sinks.

use std::ops::Range;
use std::sync::Arc;

use csv::ByteRecord;
use starling_core::failure::FailureCause;
use starling_macros::task;
use starling_runtime::executor::Cancellation;
use starling_runtime::fingerprint;
use starling_runtime::parts::Parts;
use starling_runtime::task::items::{
    AnySink, Buckets, Collect, Count, FnRef, FoldFns, Frequencies, Gate, ItemType, KeyFns, PairSink, RawSink, Row,
    Stop, Through, encode_to,
};
use starling_runtime::task::{Call, Entries, Future, IntoArg, Linked, TaskArgs, TaskDef, inventory};
use starling_runtime::value::Value;

use super::plan::{BagStep, CsvRange, MergeSpec, Program, StageEnd, StagePartition, StageSource};
use super::render::render_sink;
use super::run::SharedProgram;
use super::select::{GatedSink, SelectByIndex};
use super::source::SkippedRecords;
use super::statistics::statistic_sink;
use crate::closures::{ClosureDescription, ExchangedTypes};
use crate::combine::tasks::first_per_key;
use crate::csv_files::{CsvError, fault};
use starling_files::csv_parse::{CsvLayout, DialectOptions, RowReader};

/// Runs a program over one partition. `inputs` hold its items for [`StageSource::Inputs`]. If the program splits items
/// by key, the output is `Parts` of `Buckets`, so that other tasks can take one part each.
pub(crate) fn stage_call(
    partition: impl Into<StagePartition>,
    program: &SharedProgram,
    inputs: impl IntoArg<Vec<Arc<Buckets>>>,
) -> Call<Buckets> {
    let call = Call::new(&STAGE).arg::<StagePartition>(partition.into()).arg::<Program>(program);
    program.closures.add_to(call.arg::<Vec<Arc<Buckets>>>(inputs))
}

/// Runs a program over a single item, the value of another task.
pub(crate) fn value_call(partition: StagePartition, program: &SharedProgram, value: Future<Value>) -> Call<Buckets> {
    let call = Call::new(&VALUE).arg::<StagePartition>(partition).arg::<Program>(program);
    program.closures.add_to(call.arg::<Value>(value))
}

/// Merges keyed outputs.
pub(crate) fn merge_call(spec: MergeSpec, inputs: Vec<Future<Buckets>>) -> Call<Buckets> {
    let closures = ClosureDescription::of_merge(&spec);
    closures.add_to(Call::new(&MERGE).arg::<MergeSpec>(spec).arg::<Vec<Arc<Buckets>>>(inputs))
}

// These tasks are registered by hand, since `#[task]` cannot return a `FailureCause` directly.
static STAGE: TaskDef = TaskDef {
    name: "starling_collections::bag::stage::stage",
    signature: "(Share,Program,Vec<Buckets>) -> Buckets",
    version: 1,
    json: None,
    entries: || {
        value_entries(|args| {
            let (partition, program) = (args.shared::<StagePartition>(0)?, args.shared::<Program>(1)?);
            let reads_encoded_items = matches!(partition.source, StageSource::Inputs | StageSource::Numbers(_));
            ExchangedTypes::of_program(&program)?.check(args, 3, reads_encoded_items)?;
            let inputs = args.list_shared(2)?;
            output(&program, |sink| feed(sink, &partition.source, &inputs), &partition)
        })
    },
};

static VALUE: TaskDef = TaskDef {
    name: "starling_collections::bag::stage::value",
    signature: "(Share,Program,Value) -> Buckets",
    version: 0,
    json: None,
    entries: || {
        value_entries(|args| {
            let (partition, program) = (args.shared::<StagePartition>(0)?, args.shared::<Program>(1)?);
            ExchangedTypes::of_program(&program)?.check(args, 3, true)?;
            let value = args.value(2)?;
            output(&program, |sink| stop_to_result(sink.push_value(&value)), &partition)
        })
    },
};

static MERGE: TaskDef = TaskDef {
    name: "starling_collections::bag::stage::merge",
    signature: "(MergeSpec,Vec<Buckets>) -> Buckets",
    version: 0,
    json: None,
    entries: || {
        entries(|args| {
            let spec = args.shared::<MergeSpec>(0)?;
            ExchangedTypes::of_merge(&spec)?.check(args, 2, true)?;
            merge(&spec, &args.list_shared(1)?)
        })
    },
};

inventory::submit! { Linked(&STAGE) }
inventory::submit! { Linked(&VALUE) }
inventory::submit! { Linked(&MERGE) }

pub(super) fn entries(run: fn(&mut TaskArgs) -> Result<Buckets, FailureCause>) -> Entries {
    Entries { call: Arc::new(move |args| run(args).map(Value::live)), items: None }
}

fn value_entries(run: fn(&mut TaskArgs) -> Result<Value, FailureCause>) -> Entries {
    Entries { call: Arc::new(run), items: None }
}

/// Holds a program with large captures, so that each worker fetches it once and not with each task.
#[task(crate = starling_runtime, json = false, module = "starling_collections::bag::stage")]
pub(crate) fn program(program: Program) -> Program {
    program
}

/// Runs the program over the items that `feed` pushes, and returns its output.
fn output(
    program: &Program,
    feed: impl FnOnce(&mut dyn RawSink) -> Result<(), FailureCause>,
    partition: &StagePartition,
) -> Result<Value, FailureCause> {
    let mut sink = build_chain(&program.steps, &program.end, partition)?;
    feed(&mut *sink)?;
    let buckets = sink.finish()?;
    Ok(match program.end {
        StageEnd::First { .. } => Value::live(first_per_key(&[Arc::new(buckets)])?),
        StageEnd::Partition { .. } => into_parts(buckets)?,
        _ => Value::live(buckets),
    })
}

/// The output of a shuffle, from which each reader takes one bucket.
pub(super) fn into_parts(buckets: Buckets) -> Result<Value, FailureCause> {
    let fingerprint = fingerprint_of(&buckets)?;
    let parts = Parts::live(buckets.0.into_iter().map(|bucket| Buckets(vec![bucket])));
    Ok(Value::live(parts.with_fingerprint(fingerprint)))
}

/// The number of items in each bucket, and the keys in the first one that has any. The items are left out, because
/// equal items may have different encodings, as hash maps do.
fn fingerprint_of(buckets: &Buckets) -> Result<u64, FailureCause> {
    let keys = match buckets.0.iter().find(|bucket| bucket.count() > 0) {
        Some(bucket) => fingerprint::of_items(bucket.pairs()?.map(|(key, _)| key)),
        None => 0,
    };
    Ok(fingerprint::of_sequence(buckets.0.iter().map(|bucket| bucket.count()).chain([keys])))
}

fn feed(sink: &mut dyn RawSink, source: &StageSource, inputs: &[Arc<Buckets>]) -> Result<(), FailureCause> {
    match source {
        StageSource::Inputs => stop_to_result(feed_inputs(sink, inputs)),
        StageSource::Csv(range) => feed_csv(sink, range, &DialectOptions::default()),
        StageSource::CsvAs(range, given) => feed_csv(sink, range, given),
        StageSource::Files(range) => range.feed(sink),
        StageSource::Numbers(range) => stop_to_result(feed_numbers(sink, range.clone())),
    }
}

/// The downstream part of a sink chain under construction, which consumes the previous step's items.
enum NextSink {
    /// Takes encoded items.
    Raw(Box<dyn RawSink>),
    /// Takes items of a type.
    Typed(AnySink, ItemType),
    /// Takes the encoded elements of those items that pass all gates.
    Elements(Box<dyn RawSink>, Vec<Gate>),
}

impl NextSink {
    /// Converts the chain into a sink for `items`, the previous step's output type.
    fn of(self, items: ItemType) -> Result<AnySink, FailureCause> {
        match self {
            NextSink::Raw(raw) => Ok(items.encode(raw)),
            NextSink::Typed(typed, _) => Ok(typed),
            NextSink::Elements(raw, gates) => {
                gates.into_iter().try_fold(items.elements(raw), |sink, gate| items.gate(sink, gate))
            }
        }
    }

    /// Turns the chain into a sink for encoded items.
    fn raw(self) -> Result<Box<dyn RawSink>, FailureCause> {
        match self {
            NextSink::Raw(raw) => Ok(raw),
            NextSink::Typed(typed, items) => items.decode(typed),
            NextSink::Elements(..) => Err(FailureCause::Error {
                message:
                    "the lists to flatten have no type on the workers: put a map(task!(|list: Vec<_>| list)), with the \
                          items' type, before flatten"
                        .into(),
                sources: Vec::new(),
            }),
        }
    }

    /// Puts a gate before the chain.
    fn with_gate(self, gate: Gate) -> Result<NextSink, FailureCause> {
        Ok(match self {
            NextSink::Raw(next) => NextSink::Raw(Box::new(GatedSink { gate, next })),
            NextSink::Typed(typed, items) => NextSink::Typed(items.gate(typed, gate)?, items),
            NextSink::Elements(raw, mut gates) => {
                gates.push(gate);
                NextSink::Elements(raw, gates)
            }
        })
    }
}

/// Builds the sink chain from back to front, and returns the sink that the source feeds.
fn build_chain(
    steps: &[BagStep],
    end: &StageEnd,
    partition: &StagePartition,
) -> Result<Box<dyn RawSink>, FailureCause> {
    let mut next = end_sink(end, partition)?;
    for (number, step) in steps.iter().enumerate().rev() {
        next = match step {
            BagStep::Flatten => NextSink::Elements(next.raw()?, Vec::new()),
            BagStep::Sample(sample) => next.with_gate(sample.gate(partition.number, number))?,
            BagStep::Pluck(pluck) => NextSink::Typed(pluck.open(next.of(pluck.output_type())?)?, pluck.input_type()),
            closure => {
                let (function, through) = step_fns(closure)?;
                NextSink::Typed((through.open)(&function.captures, next.of(through.gives)?)?, through.takes)
            }
        };
    }
    next.raw()
}

/// The last sink of the chain.
fn end_sink(end: &StageEnd, partition: &StagePartition) -> Result<NextSink, FailureCause> {
    let raw = |sink: Box<dyn RawSink>| Ok(NextSink::Raw(sink));
    match end {
        StageEnd::Count => raw(Box::<Count>::default()),
        StageEnd::Collect { limit } => raw(Box::new(Collect::new(*limit))),
        StageEnd::Frequencies { buckets, counted } => raw(Box::new(Frequencies::new(*buckets, *counted))),
        StageEnd::Render(rendering) => raw(render_sink(rendering)?),
        StageEnd::Fold { op, zero } => {
            let fold = fold_fns(op)?;
            typed(op, (fold.fold)(&op.captures, zero.as_deref())?)
        }
        StageEnd::FoldBy { key, zero, op, buckets } => {
            let mut extract = (key_fns(key)?.extract)(&key.captures)?;
            // The items of equal keys must be folded in their order, so they cannot wait for the merge.
            if let Some(equality) = key.resolve()?.decoded_key_equality() {
                extract = extract.unified(*equality)?;
            }
            typed(op, (fold_fns(op)?.fold_by)(&op.captures, extract, Some(zero), *buckets)?)
        }
        StageEnd::Partition { key, buckets } | StageEnd::First { key, buckets } => {
            typed(key, (key_fns(key)?.partition)(&key.captures, *buckets)?)
        }
        StageEnd::TopK { key, limit } => {
            let topk = key.resolve()?.topk.as_ref().ok_or_else(|| invalid_plan("order items"))?;
            typed(key, topk(&key.captures, *limit)?)
        }
        StageEnd::Places => raw(Box::new(SelectByIndex::new(&partition.places))),
        StageEnd::Statistic(statistic) => {
            let (sink, items) = statistic_sink(*statistic)?;
            Ok(NextSink::Typed(sink, items))
        }
        StageEnd::Scan { .. } => Err(invalid_plan("be the end of a stage")),
    }
}

/// Wraps a sink for the items that `function` takes.
fn typed(function: &FnRef, sink: AnySink) -> Result<NextSink, FailureCause> {
    Ok(NextSink::Typed(sink, item_type_of(function)?))
}

/// The type of the items that `function` takes.
pub(super) fn item_type_of(function: &FnRef) -> Result<ItemType, FailureCause> {
    function.resolve()?.takes.ok_or_else(|| invalid_plan("take items"))
}

pub(super) fn fold_fns(op: &FnRef) -> Result<&'static FoldFns, FailureCause> {
    op.resolve()?.fold.as_ref().ok_or_else(|| invalid_plan("fold"))
}

pub(super) fn key_fns(key: &FnRef) -> Result<&'static KeyFns, FailureCause> {
    key.resolve()?.key.as_ref().ok_or_else(|| invalid_plan("give keys"))
}

pub(super) fn step_fns(step: &BagStep) -> Result<(&FnRef, &'static Through), FailureCause> {
    let function = step.function().ok_or_else(|| invalid_plan("do this step"))?;
    let fns = function.resolve()?;
    let through = match step {
        BagStep::Map(_) => &fns.map,
        BagStep::Filter(_) => &fns.filter,
        BagStep::FlatMap(_) => &fns.flat_map,
        BagStep::TryMap(_) => &fns.try_map,
        BagStep::Remove(_) => &fns.remove,
        BagStep::Starmap(_) => &fns.starmap,
        BagStep::Partitions(_) => &fns.partitions,
        BagStep::Reduce(_) => &fns.reduce,
        BagStep::Flatten | BagStep::Pluck(_) | BagStep::Sample(_) => &None,
    };
    Ok((function, through.as_ref().ok_or_else(|| invalid_plan("do this step"))?))
}

/// The error for an ill-typed plan. The `Bag` API cannot build one, but a received plan may be invalid.
pub(super) fn invalid_plan(what: &str) -> FailureCause {
    FailureCause::Codec { message: format!("a closure of the plan cannot {what}") }
}

/// Turns a sink's stop into the task's result. A sink that has enough items is not a failure.
pub(super) fn stop_to_result(outcome: Result<(), Stop>) -> Result<(), FailureCause> {
    match outcome {
        Ok(()) | Err(Stop::LimitReached) => Ok(()),
        Err(Stop::BadRecord(message)) => Err(FailureCause::Codec { message: message.into() }),
        Err(Stop::Failed(cause)) => Err(*cause),
    }
}

pub(super) fn feed_inputs(sink: &mut dyn RawSink, inputs: &[Arc<Buckets>]) -> Result<(), Stop> {
    let mut scratch = Vec::new();
    for bucket in inputs.iter().flat_map(|buckets| &buckets.0) {
        if bucket.keys.is_none() {
            bucket.items.items()?.try_for_each(|item| sink.push_encoded(item))?;
            continue;
        }
        for (key, item) in bucket.pairs()? {
            scratch.clear();
            scratch.extend_from_slice(key);
            scratch.extend_from_slice(item);
            sink.push_encoded(&scratch)?;
        }
    }
    Ok(())
}

fn feed_numbers(sink: &mut dyn RawSink, numbers: Range<u64>) -> Result<(), Stop> {
    let mut scratch = Vec::new();
    let cancellation = Cancellation::current();
    for number in numbers {
        cancellation.stop_if_cancelled();
        scratch.clear();
        encode_to(&number, &mut scratch)?;
        sink.push_encoded(&scratch)?;
    }
    Ok(())
}

fn feed_csv(sink: &mut dyn RawSink, source: &CsvRange, options: &DialectOptions) -> Result<(), FailureCause> {
    let CsvRange { file, layout, range, total, numbers, names } = source;
    let layout = layout.clone().unwrap_or_else(|| Arc::new(CsvLayout::plain(*total)));
    let header = ByteRecord::from(names.as_slice());
    let input = Box::new(file.open(range.start, range.end).map_err(csv_cause)?);
    let mut records =
        RowReader::new(input, &layout, options, range.start, numbers.iter().map(|number| *number as usize));
    let mut skipped = SkippedRecords::default();
    let empty_record = ByteRecord::new();
    let cancellation = Cancellation::current();
    loop {
        cancellation.stop_if_cancelled();
        match records.advance() {
            Ok(true) => {}
            Ok(false) => break,
            Err(malformed) if options.skips_bad_rows && malformed.is_field_count_mismatch() => {
                skipped.add(|| format!("byte {}: it has the wrong number of fields", malformed.offset));
                continue;
            }
            Err(malformed) => {
                return Err(csv_cause(fault(file, malformed)));
            }
        }
        let offset = records.record_offset();
        let record = if numbers.is_empty() { &empty_record } else { records.fields() };
        match sink.push_row(&Row { header: &header, record, offset }) {
            Ok(()) => {}
            // A wrong encoding is the fault of the whole file, so it is never skipped.
            Err(Stop::BadRecord(_)) if record.iter().any(|field| std::str::from_utf8(field).is_err()) => {
                return Err(csv_cause(CsvError::NotUtf8 { path: file.path.clone(), line: file.line_at(offset) }));
            }
            Err(Stop::BadRecord(message)) if options.skips_bad_rows => {
                skipped.add(|| format!("byte {offset}: {message}"));
            }
            Err(Stop::BadRecord(message)) => {
                let (path, line) = (file.path.clone(), file.line_at(offset));
                return Err(csv_cause(CsvError::Row { path, line, message: message.into() }));
            }
            stop => {
                skipped.log(&file.path);
                return stop_to_result(stop);
            }
        }
    }
    skipped.log(&file.path);
    // The records are valid only if the file was not modified during the read.
    file.open(0, 0).map(drop).map_err(csv_cause)
}

fn csv_cause(error: CsvError) -> FailureCause {
    let source = std::error::Error::source(&error).map(ToString::to_string);
    FailureCause::Error { message: error.to_string(), sources: source.into_iter().collect() }
}

pub(super) fn merge(spec: &MergeSpec, inputs: &[Arc<Buckets>]) -> Result<Buckets, FailureCause> {
    let mut sink: Box<dyn PairSink> = match spec {
        MergeSpec::First => return first_per_key(inputs),
        MergeSpec::Frequencies { counted } => Box::new(Frequencies::new(1, *counted)),
        MergeSpec::FoldBy { combine } => (fold_fns(combine)?.merge)(&combine.captures, 1)?,
    };
    for bucket in inputs.iter().flat_map(|buckets| &buckets.0) {
        stop_to_result(bucket.pairs()?.try_for_each(|(key, item)| sink.push_pair(key, item)))?;
    }
    sink.finish()
}

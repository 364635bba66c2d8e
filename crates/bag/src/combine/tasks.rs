//! Type-erased tasks for join, groupby, zip, product, repartition and accumulate. They work on encoded items: a pair is
//! the concatenation of its fields' encodings, and a list is its length followed by its elements.

use std::sync::Arc;

use bytes::Bytes;
use starling_core::failure::FailureCause;
use starling_macros::task;
use starling_runtime::parts::Parts;
use starling_runtime::task::items::{
    BlockBuilder, Bucket, Buckets, ItemBlock, KeyTable, append_value_layout, encode_to, value_layout,
};
use starling_runtime::task::{Call, Entries, Future, IntoArg, Linked, TaskDef, inventory};
use starling_runtime::value::{Data, Encoded, Value};

use crate::closures::ExchangedTypes;
use crate::plan::{Program, StageEnd};
use crate::run::SharedProgram;
use crate::stage::{entries, feed_inputs, fold_fns, invalid_plan, item_type_of, stop_to_result};

/// Joins hash partition `part` of the left and right shuffle outputs.
pub(crate) fn join_call(
    left: Vec<Future<Buckets>>,
    right: Vec<Future<Buckets>>,
    part: u32,
    part_count: u32,
) -> Call<Buckets> {
    let call = Call::new(&JOIN).arg::<Vec<Arc<Buckets>>>(left).arg::<Vec<Arc<Buckets>>>(right);
    call.arg::<u32>(part).part(part as usize, part_count as usize, 0)
}

/// Groups hash partition `part` of the shuffle outputs by key.
pub(crate) fn gather_call(outputs: Vec<Future<Buckets>>, part: u32, part_count: u32) -> Call<Buckets> {
    let call = Call::new(&GATHER).arg::<Vec<Arc<Buckets>>>(outputs);
    call.arg::<u32>(part).part(part as usize, part_count as usize, 0)
}

/// Pairs items by position. `number` is the partition index, for error messages.
pub(crate) fn zip_call(left: Future<Buckets>, right: Future<Buckets>, number: u64) -> Call<Buckets> {
    Call::new(&ZIP).arg::<Buckets>(left).arg::<Buckets>(right).arg::<u64>(number)
}

/// Pairs each item of the left partition with each item of the right one.
pub(crate) fn product_call(left: Future<Buckets>, right: Future<Buckets>) -> Call<Buckets> {
    Call::new(&PRODUCT).arg::<Buckets>(left).arg::<Buckets>(right)
}

/// Splits items, in their order, into `pieces` buckets of about the same length.
pub(crate) fn cut_call(items: Future<Buckets>, pieces: u64) -> Call<Buckets> {
    Call::new(&CUT).arg::<Buckets>(items).arg::<u64>(pieces)
}

/// Folds a partition and keeps each state. The second bucket of the output holds the last state, which the next
/// partition takes as `carry`.
pub(crate) fn accumulate_call(
    program: &SharedProgram,
    items: Future<Buckets>,
    carry: Option<Future<Buckets>>,
) -> Call<Buckets> {
    let inputs: Vec<_> = std::iter::once(items).chain(carry).collect();
    program.closures.add_to(Call::new(&ACCUMULATE).arg::<Program>(program).arg::<Vec<Arc<Buckets>>>(inputs))
}

/// Encodes a partition's items as one list, which readers decode as a `Vec<T>`. The list gets the client's layout of
/// that type, like any other value.
pub(crate) fn list_call<T: Data>(items: impl IntoArg<Buckets>) -> Call<Vec<T>> {
    Call::new(&LIST).arg::<Buckets>(items).arg::<Option<Bytes>>(value_layout::<T>())
}

/// Picks one bucket of a split output, so that its reader need not fetch the others.
#[task(crate = starling_runtime, json = false, module = "starling_collections::bag::meet_tasks")]
pub(crate) fn pick(buckets: &Buckets, number: u32) -> Buckets {
    Buckets(buckets.0.get(number as usize).cloned().into_iter().collect())
}

/// Removes the keys of the items.
#[task(crate = starling_runtime, json = false, module = "starling_collections::bag::meet_tasks")]
pub(crate) fn unkeyed(buckets: &Buckets) -> Buckets {
    Buckets(buckets.0.iter().map(|bucket| Bucket { keys: None, items: bucket.items.clone() }).collect())
}

/// The number of items, and their size in bytes.
#[task(crate = starling_runtime, json = false, module = "starling_collections::bag::meet_tasks")]
pub(crate) fn size(buckets: &Buckets) -> (u64, u64) {
    let keys = |bucket: &Bucket| bucket.keys.as_ref().map_or(0, ItemBlock::nbytes);
    (count(buckets), buckets.0.iter().map(|bucket| bucket.items.nbytes() + keys(bucket)).sum())
}

// These tasks are registered by hand, since `#[task]` cannot return a `FailureCause` directly.
static JOIN: TaskDef = TaskDef {
    name: "starling_collections::bag::meet_tasks::join",
    signature: "(Vec<Parts>,Vec<Parts>,u32) -> Buckets",
    version: 1,
    json: None,
    entries: || entries(|args| join(&args.list_shared(0)?, &args.list_shared(1)?, args.owned(2)?)),
};

static GATHER: TaskDef = TaskDef {
    name: "starling_collections::bag::meet_tasks::gather",
    signature: "(Vec<Parts>,u32) -> Buckets",
    version: 0,
    json: None,
    entries: || entries(|args| gather(&args.list_shared(0)?, args.owned(1)?)),
};

static ZIP: TaskDef = TaskDef {
    name: "starling_collections::bag::meet_tasks::zip",
    signature: "(Buckets,Buckets,u64) -> Buckets",
    version: 0,
    json: None,
    entries: || entries(|args| zip(&*args.shared::<Buckets>(0)?, &*args.shared::<Buckets>(1)?, args.owned(2)?)),
};

static PRODUCT: TaskDef = TaskDef {
    name: "starling_collections::bag::meet_tasks::product",
    signature: "(Buckets,Buckets) -> Buckets",
    version: 0,
    json: None,
    entries: || entries(|args| product(&*args.shared::<Buckets>(0)?, &*args.shared::<Buckets>(1)?)),
};

static CUT: TaskDef = TaskDef {
    name: "starling_collections::bag::meet_tasks::cut",
    signature: "(Buckets,u64) -> Buckets",
    version: 0,
    json: None,
    entries: || entries(|args| cut(&*args.shared::<Buckets>(0)?, args.owned(1)?)),
};

static ACCUMULATE: TaskDef = TaskDef {
    name: "starling_collections::bag::meet_tasks::accumulate",
    signature: "(Program,Vec<Buckets>) -> Buckets",
    version: 0,
    json: None,
    entries: || {
        entries(|args| {
            let program = args.shared::<Program>(0)?;
            ExchangedTypes::of_program(&program)?.check(args, 2, true)?;
            accumulate(&program, &args.list_shared(1)?)
        })
    },
};

static LIST: TaskDef = TaskDef {
    name: "starling_collections::bag::meet_tasks::list",
    signature: "(Buckets) -> Vec<T>",
    version: 0,
    json: None,
    entries: || Entries {
        call: Arc::new(|args| {
            // Clients of 0.5.0 send no layout.
            let layout: Option<Bytes> = if args.len() > 1 { args.owned(1)? } else { None };
            list(&*args.shared::<Buckets>(0)?, layout.as_deref())
        }),
        items: None,
    },
};

inventory::submit! { Linked(&JOIN) }
inventory::submit! { Linked(&GATHER) }
inventory::submit! { Linked(&ZIP) }
inventory::submit! { Linked(&PRODUCT) }
inventory::submit! { Linked(&CUT) }
inventory::submit! { Linked(&ACCUMULATE) }
inventory::submit! { Linked(&LIST) }

/// An encoded item as two slices to concatenate.
type ItemSlices<'a> = (&'a [u8], &'a [u8]);

/// Iterates over the encoded items: (key, value) if the bucket is keyed, otherwise (item, empty).
fn item_slices(buckets: &Buckets) -> Result<impl Iterator<Item = ItemSlices<'_>>, FailureCause> {
    let mut iterators: Vec<Box<dyn Iterator<Item = ItemSlices<'_>> + '_>> = Vec::new();
    for bucket in &buckets.0 {
        match bucket.keys {
            Some(_) => iterators.push(Box::new(bucket.pairs()?)),
            None => iterators.push(Box::new(bucket.items.items()?.map(|item| (item, [].as_slice())))),
        }
    }
    Ok(iterators.into_iter().flatten())
}

fn count(buckets: &Buckets) -> u64 {
    buckets.0.iter().map(Bucket::count).sum()
}

/// Extracts hash partition `part` from each shuffle output.
pub(crate) fn hash_partitions(outputs: &[Arc<Parts>], part: u32) -> Result<Vec<Arc<Buckets>>, FailureCause> {
    let missing = || FailureCause::Codec { message: format!("part {part} of an output is missing") };
    let part_of = |output: &Arc<Parts>| {
        let part = output.get::<Buckets>(part as usize);
        part.map_err(|error| FailureCause::Codec { message: error.to_string() })?.ok_or_else(missing)
    };
    outputs.iter().map(part_of).collect()
}

fn join(left: &[Arc<Parts>], right: &[Arc<Parts>], part: u32) -> Result<Buckets, FailureCause> {
    join_buckets(&hash_partitions(left, part)?, &hash_partitions(right, part)?)
}

/// Pairs each left item with each right item of the same key, in the order of the left items.
pub(crate) fn join_buckets(left: &[Arc<Buckets>], right: &[Arc<Buckets>]) -> Result<Buckets, FailureCause> {
    let mut by_key: KeyTable<Vec<&[u8]>> = KeyTable::default();
    for bucket in right.iter().flat_map(|buckets| &buckets.0) {
        for (key, item) in bucket.pairs()? {
            by_key.get_or_insert_with(key, Vec::new)?.push(item);
        }
    }
    let mut pairs = BlockBuilder::default();
    for bucket in left.iter().flat_map(|buckets| &buckets.0) {
        for (key, item) in bucket.pairs()? {
            for other in by_key.get(key).into_iter().flatten() {
                pairs.push_pair(item, other)?;
            }
        }
    }
    Ok(Buckets::one(pairs.finish()))
}

fn gather(outputs: &[Arc<Parts>], part: u32) -> Result<Buckets, FailureCause> {
    gather_buckets(&hash_partitions(outputs, part)?)
}

/// Lists the items of each key in their order.
pub(crate) fn gather_buckets(outputs: &[Arc<Buckets>]) -> Result<Buckets, FailureCause> {
    let mut by_key: KeyTable<Vec<&[u8]>> = KeyTable::default();
    for bucket in outputs.iter().flat_map(|buckets| &buckets.0) {
        for (key, item) in bucket.pairs()? {
            by_key.get_or_insert_with(key, Vec::new)?.push(item);
        }
    }
    by_key.into_buckets(1, |items, lists| {
        let mut list = Vec::new();
        encode_to(&items.len(), &mut list)?;
        items.iter().for_each(|item| list.extend_from_slice(item));
        lists.push(&list)
    })
}

/// The first item of each key, bucket by bucket.
pub(crate) fn first_per_key(outputs: &[Arc<Buckets>]) -> Result<Buckets, FailureCause> {
    let count = outputs.iter().map(|buckets| buckets.0.len()).max().unwrap_or(0);
    let first = |number: usize| {
        let mut by_key: KeyTable<&[u8]> = KeyTable::default();
        for bucket in outputs.iter().filter_map(|buckets| buckets.0.get(number)) {
            for (key, item) in bucket.pairs()? {
                by_key.get_or_insert_with(key, || item)?;
            }
        }
        by_key.into_buckets(1, |item, items| items.push(item))
    };
    let buckets = (0..count).map(first).collect::<Result<Vec<Buckets>, _>>()?;
    Ok(Buckets(buckets.into_iter().flat_map(|buckets| buckets.0).collect()))
}

fn zip(left: &Buckets, right: &Buckets, number: u64) -> Result<Buckets, FailureCause> {
    let (left_count, right_count) = (count(left), count(right));
    if left_count != right_count {
        return Err(FailureCause::Error {
            message: format!(
                "bags of different shape cannot be zipped: partition {number} has {left_count} items on the left and \
                 {right_count} on the right; zip before any filter, or call repartition(1) on both"
            ),
            sources: Vec::new(),
        });
    }
    let mut pairs = BlockBuilder::default();
    for (left, right) in item_slices(left)?.zip(item_slices(right)?) {
        pairs.push_parts(&[left.0, left.1, right.0, right.1])?;
    }
    Ok(Buckets::one(pairs.finish()))
}

fn product(left: &Buckets, right: &Buckets) -> Result<Buckets, FailureCause> {
    let right: Vec<_> = item_slices(right)?.collect();
    let mut pairs = BlockBuilder::default();
    for left in item_slices(left)? {
        for right in &right {
            pairs.push_parts(&[left.0, left.1, right.0, right.1])?;
        }
    }
    Ok(Buckets::one(pairs.finish()))
}

fn cut(items: &Buckets, pieces: u64) -> Result<Buckets, FailureCause> {
    let (total, pieces) = (count(items), pieces.max(1));
    let mut items = item_slices(items)?;
    let mut buckets = Vec::new();
    let mut emitted = 0;
    for piece in 1..=pieces {
        let end = (u128::from(total) * u128::from(piece) / u128::from(pieces)) as u64;
        let mut block = BlockBuilder::default();
        for (key, item) in items.by_ref().take((end - emitted) as usize) {
            block.push_pair(key, item)?;
        }
        emitted = end;
        buckets.push(Bucket { keys: None, items: block.finish() });
    }
    Ok(Buckets(buckets))
}

/// The first input holds the items. The optional second holds the previous partition's last state, if it has one.
fn accumulate(program: &Program, inputs: &[Arc<Buckets>]) -> Result<Buckets, FailureCause> {
    let StageEnd::Scan { op, initial } = &program.end else { return Err(invalid_plan("keep the states of a fold")) };
    let (items, carry) = inputs.split_at(inputs.len().min(1));
    let mut carried_state = None;
    for buckets in carry {
        carried_state = item_slices(buckets)?.last().map(|(state, _)| state);
    }
    let zero = if carry.is_empty() { initial.as_deref() } else { carried_state };
    let sink = (fold_fns(op)?.scan)(&op.captures, zero, carry.is_empty())?;
    let mut sink = item_type_of(op)?.decode(sink)?;
    stop_to_result(feed_inputs(&mut *sink, items))?;
    sink.finish()
}

fn list(items: &Buckets, layout: Option<&[u8]>) -> Result<Value, FailureCause> {
    let mut head = Vec::new();
    encode_to(&count(items), &mut head)?;
    for (key, item) in item_slices(items)? {
        head.extend_from_slice(key);
        head.extend_from_slice(item);
    }
    if let Some(layout) = layout {
        append_value_layout(&mut head, layout);
    }
    Ok(Value::Encoded(Encoded { head: head.into(), buffers: Vec::new() }))
}

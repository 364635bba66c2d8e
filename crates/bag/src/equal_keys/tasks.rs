//! The tasks that split, merge, group and join by decoded keys.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use starling_core::failure::FailureCause;
use starling_runtime::task::items::{
    BlockBuilder, Bucket, Buckets, ExchangedType, FnRef, ItemLayouts, KeyEquality, KeyUnifier, OUTPUT_EQUALITY,
};
use starling_runtime::task::{Call, Entries, Future, Linked, TaskArgs, TaskDef, inventory};
use starling_runtime::value::{Encoded, Value};

use crate::closures::{ClosureDescription, ExchangedTypes};
use crate::combine::tasks::{gather_buckets, hash_partitions, join_buckets};
use crate::plan::MergeSpec;
use crate::stage::{entries, into_parts, invalid_plan, merge};

/// A serializable reference to a [`KeyEquality`]: one of those that a closure offers.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct EqualityRef {
    /// The closure, without its captures.
    closure: FnRef,
    index: usize,
    /// The layout of the keys in the client's build.
    layout: ItemLayouts,
}

impl EqualityRef {
    fn new(closure: &FnRef, index: usize, equality: &KeyEquality) -> EqualityRef {
        let layout = ItemLayouts::of(&[ExchangedType { closure: closure.kind, items: equality.items() }]);
        EqualityRef { closure: FnRef { kind: closure.kind, captures: Encoded::default() }, index, layout }
    }

    /// The equality of the keys that a closure returns. `None` if their encodings can be compared.
    pub(crate) fn of_key(key: &FnRef) -> Option<EqualityRef> {
        Some(EqualityRef::new(key, OUTPUT_EQUALITY, key.resolve().ok()?.decoded_key_equality()?))
    }

    /// `None` if the closure neither takes nor returns this type.
    pub(super) fn of_type(closure: &FnRef, equality: &KeyEquality) -> Option<EqualityRef> {
        let mut offered = closure.resolve().ok()?.equalities.iter();
        let index = offered.position(|offered| offered.is_some_and(|offered| offered.has_same_type(equality)))?;
        Some(EqualityRef::new(closure, index, equality))
    }

    fn resolve(&self) -> Result<KeyEquality, FailureCause> {
        let offered = self.closure.resolve()?.equalities.get(self.index).copied().flatten();
        let equality = offered.ok_or_else(|| invalid_plan("compare keys"))?;
        self.layout.check(&[ExchangedType { closure: self.closure.kind, items: equality.items() }])?;
        Ok(equality)
    }

    fn call(&self, def: &'static TaskDef) -> Call<Buckets> {
        Call::new(def).calling([self.closure.kind])
    }
}

/// The hash partition of the keys that one task gets.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct KeyPart {
    pub(super) equality: EqualityRef,
    pub(super) index: u32,
    pub(super) parts: u32,
}

impl KeyPart {
    fn call(&self, def: &'static TaskDef) -> Call<Buckets> {
        self.equality.call(def).arg::<KeyPart>(self)
    }

    /// Gives the equal keys of these inputs one encoding. Fails if this process would have put a key into another part,
    /// since an equal key may be there.
    fn unify(&self, inputs: &[Arc<Buckets>]) -> Result<Vec<Arc<Buckets>>, FailureCause> {
        let equality = self.equality.resolve()?;
        let mut unifier = KeyUnifier::new(equality);
        let unified = unify_keys(inputs, &mut unifier)?;
        if self.parts > 1 && unifier.keys().any(|key| equality.bucket_of(key, self.parts) != self.index as usize) {
            let message = format!(
                "the `Hash` of the key type {} differs between workers: hash the key's content and not an address, or \
                 call parts(1) before this step",
                equality.type_name()
            );
            return Err(FailureCause::Error { message, sources: Vec::new() });
        }
        Ok(unified)
    }
}

/// Splits a keyed output into `parts` buckets.
pub(super) fn split_call(equality: &EqualityRef, output: Future<Buckets>, parts: u32) -> Call<Buckets> {
    equality.call(&SPLIT).arg::<EqualityRef>(equality).arg::<Buckets>(output).arg::<u32>(parts)
}

/// Splits the output of a shuffle, which has a single part, into `parts`.
pub(super) fn shuffle_call(equality: &EqualityRef, output: Future<Buckets>, parts: u32) -> Call<Buckets> {
    let call = equality.call(&SHUFFLE).arg::<EqualityRef>(equality).arg::<Vec<Arc<Buckets>>>(vec![output]);
    call.arg::<u32>(parts).part(0, 1, 0)
}

/// Merges keyed outputs.
pub(super) fn merge_call(part: &KeyPart, spec: &MergeSpec, inputs: Vec<Future<Buckets>>) -> Call<Buckets> {
    let call = part.call(&MERGE).arg::<MergeSpec>(spec).arg::<Vec<Arc<Buckets>>>(inputs);
    ClosureDescription::of_merge(spec).add_to(call)
}

/// Groups one part of the outputs of a shuffle by key.
pub(super) fn gather_call(part: &KeyPart, outputs: Vec<Future<Buckets>>) -> Call<Buckets> {
    part.call(&GATHER).arg::<Vec<Arc<Buckets>>>(outputs).part(part.index as usize, part.parts as usize, 0)
}

/// Joins one part of the outputs of two shuffles.
pub(super) fn join_call(part: &KeyPart, left: Vec<Future<Buckets>>, right: Vec<Future<Buckets>>) -> Call<Buckets> {
    let call = part.call(&JOIN).arg::<Vec<Arc<Buckets>>>(left).arg::<Vec<Arc<Buckets>>>(right);
    call.part(part.index as usize, part.parts as usize, 0)
}

// These tasks are registered by hand, since `#[task]` cannot return a `FailureCause` directly.
static SPLIT: TaskDef = TaskDef {
    name: "starling_collections::bag::equal_keys::split",
    signature: "(EqualityRef,Buckets,u32) -> Buckets",
    version: 0,
    json: None,
    entries: || entries(run_split),
};

static SHUFFLE: TaskDef = TaskDef {
    name: "starling_collections::bag::equal_keys::shuffle",
    signature: "(EqualityRef,Vec<Parts>,u32) -> Parts",
    version: 0,
    json: None,
    entries: || Entries { call: Arc::new(run_shuffle), items: None },
};

static MERGE: TaskDef = TaskDef {
    name: "starling_collections::bag::equal_keys::merge",
    signature: "(KeyPart,MergeSpec,Vec<Buckets>) -> Buckets",
    version: 0,
    json: None,
    entries: || entries(run_merge),
};

static GATHER: TaskDef = TaskDef {
    name: "starling_collections::bag::equal_keys::gather",
    signature: "(KeyPart,Vec<Parts>) -> Buckets",
    version: 0,
    json: None,
    entries: || entries(run_gather),
};

static JOIN: TaskDef = TaskDef {
    name: "starling_collections::bag::equal_keys::join",
    signature: "(KeyPart,Vec<Parts>,Vec<Parts>) -> Buckets",
    version: 0,
    json: None,
    entries: || entries(run_join),
};

inventory::submit! { Linked(&SPLIT) }
inventory::submit! { Linked(&SHUFFLE) }
inventory::submit! { Linked(&MERGE) }
inventory::submit! { Linked(&GATHER) }
inventory::submit! { Linked(&JOIN) }

fn run_split(args: &mut TaskArgs) -> Result<Buckets, FailureCause> {
    let equality = args.shared::<EqualityRef>(0)?.resolve()?;
    split_by_key(&*args.shared::<Buckets>(1)?, &equality, args.owned(2)?)
}

fn run_shuffle(args: &mut TaskArgs) -> Result<Value, FailureCause> {
    let equality = args.shared::<EqualityRef>(0)?.resolve()?;
    let output = hash_partitions(&args.list_shared(1)?, 0)?.pop().unwrap_or_default();
    into_parts(split_by_key(&output, &equality, args.owned(2)?)?)
}

fn run_merge(args: &mut TaskArgs) -> Result<Buckets, FailureCause> {
    let (part, spec) = (args.shared::<KeyPart>(0)?, args.shared::<MergeSpec>(1)?);
    ExchangedTypes::of_merge(&spec)?.check(args, 3, true)?;
    merge(&spec, &part.unify(&args.list_shared(2)?)?)
}

fn run_gather(args: &mut TaskArgs) -> Result<Buckets, FailureCause> {
    let part = args.shared::<KeyPart>(0)?;
    gather_buckets(&part.unify(&hash_partitions(&args.list_shared(1)?, part.index)?)?)
}

fn run_join(args: &mut TaskArgs) -> Result<Buckets, FailureCause> {
    let part = args.shared::<KeyPart>(0)?;
    let left = hash_partitions(&args.list_shared(1)?, part.index)?;
    let right = hash_partitions(&args.list_shared(2)?, part.index)?;
    let unified = part.unify(&[left.as_slice(), &right].concat())?;
    let (left, right) = unified.split_at(left.len());
    join_buckets(left, right)
}

/// The same outputs, in which equal keys have one encoding. The items are not copied.
pub(super) fn unify_keys(inputs: &[Arc<Buckets>], unifier: &mut KeyUnifier) -> Result<Vec<Arc<Buckets>>, FailureCause> {
    let mut unified = Vec::with_capacity(inputs.len());
    for input in inputs {
        let mut buckets = Vec::with_capacity(input.0.len());
        for bucket in &input.0 {
            let mut keys = BlockBuilder::default();
            for (key, _) in bucket.pairs()? {
                keys.push(unifier.unify(key)?)?;
            }
            buckets.push(Bucket { keys: Some(keys.finish()), items: bucket.items.clone() });
        }
        unified.push(Arc::new(Buckets(buckets)));
    }
    Ok(unified)
}

/// Distributes keys with their items to `parts` buckets, so that equal keys have the same bucket.
pub(super) fn split_by_key(input: &Buckets, equality: &KeyEquality, parts: u32) -> Result<Buckets, FailureCause> {
    let mut builders: Vec<(BlockBuilder, BlockBuilder)> = Vec::new();
    builders.resize_with(parts.max(1) as usize, Default::default);
    for bucket in &input.0 {
        for (key, item) in bucket.pairs()? {
            let (keys, items) = &mut builders[equality.bucket_of(key, parts)];
            keys.push(key)?;
            items.push(item)?;
        }
    }
    let buckets = builders.into_iter().map(|(keys, items)| Bucket { keys: Some(keys.finish()), items: items.finish() });
    Ok(Buckets(buckets.collect()))
}

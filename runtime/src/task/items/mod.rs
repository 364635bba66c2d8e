//! Type-erased operators that let a collection (bag) task run user closures item by item.
//!
//! A collection task is one function for all item types: it receives closure ids and looks up their [`ItemFns`]. Each
//! of these builds one stage of a push-based pipeline of sinks (`sink`), in which only adjacent stages share a type.
//! `task!` generates the functions (`shape`) and returns a typed handle, [`TaskFn`]. A stage that transforms items is a
//! [`Through`], and [`Makes`] is the `Result` of building a stage.

mod block;
mod cell;
mod equality;
mod flatten;
mod handle;
mod item_type;
mod layouts;
mod lend;
mod per_partition;
mod record;
mod scan;
mod shape;
mod sink;
#[cfg(test)]
mod step_tests;
mod table;
#[cfg(test)]
mod tests;

// The aliases are the names under which `starling::__private` exports these items.
pub use block::{BlockBuilder, Bucket, Buckets, ItemBlock, Items, decode, encode_to, try_encode_item};
pub use cell::{Cell, CellTypeError as Misfit};
pub use equality::{
    HasElementEquality, HasItemEquality, HasOutputEquality, KeyEquality, KeyUnifier, LacksElementEquality,
    LacksItemEquality, LacksOutputEquality,
};
pub use handle::{
    FnRef, Outcome, OutcomeNone, OutcomePlain, OutcomeResult, Param, Params, PlainFn, Ref, TaskClosure, TaskFn, never,
};
pub use item_type::{Gate, ItemType};
pub use layouts::{ExchangedType, ItemLayouts, append_value_layout, value_layout};
pub use lend::{
    BorrowedIterShape as Many, BorrowedRefShape as One, BorrowingIterFn as GivesMany, Lends, NoOutput, lends_many,
    lends_one,
};
pub use per_partition::{HasPartitions, HasReduce, HasRemove, LacksPartitions, LacksReduce, LacksRemove};
pub use record::{Content, Record, RecordPosition, StoredRecord};
pub use shape::{
    Apply, ApplyRef as Look, ByRef, ByValue, ClosureFactory as Make, FoldShape, FoldStep as Step, HasFilter,
    HasFlatMap, HasFold, HasKey, HasMap, HasOrder, HasTryMap, LacksFilter, LacksFlatMap, LacksFold, LacksKey, LacksMap,
    LacksOrder, LacksTryMap, Shape, by_ref, by_value, fold_by_ref, fold_by_value,
};
pub use sink::{
    AnySink, Collect, Count, Frequencies, PairSink, RawSink, Row, Sink, Stop, format_csv_error, row_fields,
};
pub use table::{Counts, KeyTable, bucket_of, key_hash};

use std::any::{Any, TypeId, type_name};

use starling_core::failure::FailureCause;

use crate::value::{Data, Encoded};

/// The result of building a sink or a key function for one task.
pub type Makes<T> = Result<T, FailureCause>;

/// Makes the sink of a step from a closure's captures and the next sink.
pub type Open = Box<dyn Fn(&Encoded, AnySink) -> Makes<AnySink> + Send + Sync>;

/// A pipeline stage that transforms items, such as a map or a filter.
pub struct Through {
    /// Makes the step's sink from the closure's captures and the next sink.
    pub open: Open,
    /// The input item type.
    pub takes: ItemType,
    /// The output item type.
    pub gives: ItemType,
}

/// Appends the encoding of an item's key to a vector.
pub type Key<A> = Box<dyn Fn(&A, &mut Vec<u8>) -> Result<(), FailureCause>>;

/// A type-erased [`Key`] function.
pub struct AnyKey {
    key: Box<dyn Any>,
    unify: fn(AnyKey, KeyEquality) -> Makes<AnyKey>,
}

impl AnyKey {
    /// Erases the item type.
    pub fn new<A: 'static>(key: Key<A>) -> AnyKey {
        let unify = |erased: AnyKey, equality| Ok(AnyKey::new(equality::unify_key(erased.typed::<A>()?, equality)));
        AnyKey { key: Box::new(key), unify }
    }

    /// Makes the function encode equal keys equally.
    pub fn unified(self, equality: KeyEquality) -> Makes<AnyKey> {
        (self.unify)(self, equality)
    }

    /// The key function, if it is one for items of type `A`.
    pub fn typed<A: 'static>(self) -> Result<Key<A>, FailureCause> {
        self.key.downcast::<Key<A>>().map(|key| *key).map_err(|_| FailureCause::Codec {
            message: format!("the key function does not take items of type {}", type_name::<A>()),
        })
    }
}

/// Makes a key function from a closure's captures.
pub type Extract = Box<dyn Fn(&Encoded) -> Makes<AnyKey> + Send + Sync>;

/// Makes a sink that splits items by key, from a closure's captures and the number of buckets.
pub type Partition = Box<dyn Fn(&Encoded, u32) -> Makes<AnySink> + Send + Sync>;

/// The functions that a key closure provides.
pub struct KeyFns {
    /// Makes the key function.
    pub extract: Extract,
    /// Makes a sink that splits items by key.
    pub partition: Partition,
    /// The type of the keys.
    pub gives: ItemType,
}

/// Builds a top-k sink from a closure's captures and k. The output is in descending key order, and ties keep their
/// input order.
pub type TopK = Box<dyn Fn(&Encoded, u64) -> Makes<AnySink> + Send + Sync>;

/// Builds a sink that folds by key, from captures, the key function, an encoded initial value and the number of
/// buckets. Without an initial value, each key's first item is used.
pub type FoldBy = Box<dyn Fn(&Encoded, AnyKey, Option<&[u8]>, u32) -> Makes<AnySink> + Send + Sync>;

/// Builds a sink that folds all items, from captures and an encoded initial value, which defaults to the first item.
pub type Fold = Box<dyn Fn(&Encoded, Option<&[u8]>) -> Makes<AnySink> + Send + Sync>;

/// Builds a sink that emits the state after each item, from captures, an encoded initial value, and whether to emit
/// that value too. It defaults to the first item. The output has two buckets: all states, and the last one, if any.
pub type Scan = Box<dyn Fn(&Encoded, Option<&[u8]>, bool) -> Makes<AnySink> + Send + Sync>;

/// Makes a sink that combines states of the same key, from captures and the number of buckets.
pub type Merge = Box<dyn Fn(&Encoded, u32) -> Makes<Box<dyn PairSink>> + Send + Sync>;

/// The functions that a closure `(S, A) -> S` provides.
pub struct FoldFns {
    /// Makes a sink that folds all items.
    pub fold: Fold,
    /// Makes a sink that folds the items of each key.
    pub fold_by: FoldBy,
    /// Makes a sink that keeps all states.
    pub scan: Scan,
    /// Makes a sink that combines states.
    pub merge: Merge,
    /// The type of the states.
    pub state: ItemType,
}

/// The item-wise entry points of a function. Each is present if the function's signature allows it.
pub struct ItemFns {
    /// The type that the function returns. A handle checks that it is used with that type.
    pub returns: TypeId,
    /// The name of that type.
    pub returns_name: &'static str,
    /// The type of the function's (last) parameter as an item; `None` if the function takes neither one parameter nor
    /// two.
    pub takes: Option<ItemType>,
    /// `A -> R`
    pub map: Option<Through>,
    /// `&A -> bool`, keeping the items for which it returns true
    pub filter: Option<Through>,
    /// `&A -> bool`, keeping the other items
    pub remove: Option<Through>,
    /// `A -> impl IntoIterator`
    pub flat_map: Option<Through>,
    /// `A -> Result<R, E>`
    pub try_map: Option<Through>,
    /// `(A, B, ..) -> R`, the items being tuples
    pub starmap: Option<Through>,
    /// `Vec<A> -> impl IntoIterator`, the whole of a partition
    pub partitions: Option<Through>,
    /// `Vec<A> -> R`, the whole of a partition
    pub reduce: Option<Through>,
    /// `&A -> K`
    pub key: Option<KeyFns>,
    /// `&A -> K` with an order
    pub topk: Option<TopK>,
    /// `(S, A) -> S`
    pub fold: Option<FoldFns>,
    /// The `Eq` and `Hash` of `R`, of `A`, and of the elements of `R`, as far as these types have them.
    pub equalities: [Option<KeyEquality>; 3],
}

/// The index of the equality of `R` in [`ItemFns::equalities`].
pub const OUTPUT_EQUALITY: usize = 0;

impl ItemFns {
    /// No entry points, for a function with the same return type as the argument, which is not called.
    pub fn plain<R: 'static>(_: impl FnOnce() -> R) -> ItemFns {
        ItemFns {
            returns: TypeId::of::<R>(),
            returns_name: type_name::<R>(),
            takes: None,
            map: None,
            filter: None,
            remove: None,
            flat_map: None,
            try_map: None,
            starmap: None,
            partitions: None,
            reduce: None,
            key: None,
            topk: None,
            fold: None,
            equalities: [None; 3],
        }
    }

    /// The equality of the keys that the function returns. `None` if their encodings can be compared.
    pub fn decoded_key_equality(&self) -> Option<&KeyEquality> {
        self.equalities[OUTPUT_EQUALITY].as_ref().filter(|equality| equality.needs_decoding())
    }

    fn taking<A: Data, R: 'static>() -> ItemFns {
        ItemFns { takes: Some(ItemType::of::<A>()), ..ItemFns::plain(never::<R>) }
    }
}

//! Derives the operators that a closure supports (map, filter, fold, top-k and so on) from its signature, or *shape*.
//!
//! `task!` cannot see a closure's inferred types, so it uses autoref specialization: each capability is a pair of
//! traits, one for the shapes that support it and a fallback for all, and `(&shape).filter()` picks the first that
//! applies. The results are boxed, type-erased functions that collection tasks look up by closure id.

use std::borrow::Borrow;
use std::collections::BinaryHeap;
use std::error::Error;
use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use starling_core::failure::FailureCause;

use super::block::{BlockBuilder, Bucket, Buckets, decode, encode_item};
use super::lend::try_str_as;
use super::scan::ScanSink;
use super::sink::{AnySink, PairSink, Sink, Stop, mismatch, owned_string, same_type};
use super::table::{KeyTable, bucket_of};
use super::{AnyKey, FoldFns, ItemFns, ItemType, Key, KeyFns, Through, TopK};
use crate::executor::Cancellation;
use crate::task::TaskResult;
use crate::value::{Data, Encoded};

/// A closure that takes its item by value.
pub struct ByValue<F>(pub(super) F);

/// A closure that takes its item by reference.
pub struct ByRef<U: ?Sized, F>(F, PhantomData<fn(&U)>);

/// A closure of one parameter, as a function of an item.
pub trait Apply<A, R>: 'static {
    /// The closure's result.
    fn apply(&self, item: A) -> R;

    /// The closure's result for a string, which is not copied if the closure takes it by reference. Fails if items are
    /// not strings.
    fn apply_str(&self, text: &str) -> Result<R, Stop>;
}

impl<A: 'static, R, F: Fn(A) -> R + 'static> Apply<A, R> for ByValue<F> {
    fn apply(&self, item: A) -> R {
        (self.0)(item)
    }

    fn apply_str(&self, text: &str) -> Result<R, Stop> {
        Ok((self.0)(owned_string(text)?))
    }
}

impl<U: ToOwned + ?Sized + 'static, R, F: Fn(&U) -> R + 'static> Apply<U::Owned, R> for ByRef<U, F> {
    fn apply(&self, item: U::Owned) -> R {
        (self.0)(item.borrow())
    }

    fn apply_str(&self, text: &str) -> Result<R, Stop> {
        Ok((self.0)(try_str_as(text)?))
    }
}

/// A closure of one parameter that takes its item by reference.
pub trait ApplyRef<A, R>: 'static {
    /// Applies the closure to a borrowed item.
    fn apply_ref(&self, item: &A) -> R;

    /// The closure's result for a string. Fails if items are not strings.
    fn apply_ref_str(&self, text: &str) -> Result<R, Stop>;
}

impl<U: ToOwned + ?Sized + 'static, R, F: Fn(&U) -> R + 'static> ApplyRef<U::Owned, R> for ByRef<U, F> {
    fn apply_ref(&self, item: &U::Owned) -> R {
        (self.0)(item.borrow())
    }

    fn apply_ref_str(&self, text: &str) -> Result<R, Stop> {
        Ok((self.0)(try_str_as(text)?))
    }
}

/// A closure of two parameters, as a step of a fold.
pub trait FoldStep<S, A>: 'static {
    /// The state after the item.
    fn step(&self, state: S, item: A) -> S;

    /// The state after a string. Fails if items are not strings.
    fn step_str(&self, state: S, text: &str) -> Result<S, Stop>;
}

impl<S, A: 'static, F: Fn(S, A) -> S + 'static> FoldStep<S, A> for ByValue<F> {
    fn step(&self, state: S, item: A) -> S {
        (self.0)(state, item)
    }

    fn step_str(&self, state: S, text: &str) -> Result<S, Stop> {
        Ok((self.0)(state, owned_string(text)?))
    }
}

impl<S, U: ToOwned + ?Sized + 'static, F: Fn(S, &U) -> S + 'static> FoldStep<S, U::Owned> for ByRef<U, F> {
    fn step(&self, state: S, item: U::Owned) -> S {
        (self.0)(state, item.borrow())
    }

    fn step_str(&self, state: S, text: &str) -> Result<S, Stop> {
        Ok((self.0)(state, try_str_as(text)?))
    }
}

/// A factory that rebuilds a closure from its captures.
pub trait ClosureFactory<C, W>: Fn(C) -> W + Clone + Send + Sync + 'static {}

impl<C, W, M: Fn(C) -> W + Clone + Send + Sync + 'static> ClosureFactory<C, W> for M {}

/// The signature of a unary closure. Type parameters: captures, item, result, closure, factory.
pub struct Shape<C, A, R, W, M> {
    pub(super) make: M,
    types: PhantomData<fn(C, A, W) -> R>,
}

/// The shape of `|item: A| ...`.
pub fn by_value<C, A, R, F, M>(make: M) -> Shape<C, A, R, ByValue<F>, impl ClosureFactory<C, ByValue<F>>>
where
    F: Fn(A) -> R + 'static,
    M: ClosureFactory<C, F>,
{
    Shape { make: move |captures| ByValue(make(captures)), types: PhantomData }
}

/// The shape of `|item: &U| ...`.
#[allow(clippy::type_complexity)] // Only `task!` sees it.
pub fn by_ref<C, U, R, F, M>(make: M) -> Shape<C, U::Owned, R, ByRef<U, F>, impl ClosureFactory<C, ByRef<U, F>>>
where
    U: ToOwned + ?Sized + 'static,
    F: Fn(&U) -> R + 'static,
    M: ClosureFactory<C, F>,
{
    Shape { make: move |captures| ByRef(make(captures), PhantomData), types: PhantomData }
}

impl<C: Data, A: Data, R: 'static, W: 'static, M: ClosureFactory<C, W>> Shape<C, A, R, W, M> {
    /// The base entry points, before capabilities are added.
    pub fn base(&self) -> ItemFns {
        ItemFns::taking::<A, R>()
    }
}

pub(super) fn captures<C: DeserializeOwned>(encoded: &Encoded) -> Result<C, FailureCause> {
    encoded.decode().map_err(|error| FailureCause::Codec { message: format!("the captures of a closure: {error}") })
}

macro_rules! capability {
    ($(#[$doc:meta])* $has:ident, $lacks:ident, $method:ident -> $fns:ty) => {
        $(#[$doc])*
        pub trait $has {
            /// The functions, if the shape has this capability.
            fn $method(&self) -> Option<$fns>;
        }

        /// The fallback for shapes without the capability.
        pub trait $lacks {
            /// No functions.
            fn $method(&self) -> Option<$fns> {
                None
            }
        }

        impl<S> $lacks for &S {}
    };
}
pub(super) use capability;

capability!(
    /// For `map`: the result can be an item.
    HasMap, LacksMap, map -> Through
);
capability!(
    /// For `filter`: takes the item by reference, and returns a `bool`.
    HasFilter, LacksFilter, filter -> Through
);
capability!(
    /// For `flat_map`: the result is an iterable of items.
    HasFlatMap, LacksFlatMap, flat_map -> Through
);
capability!(
    /// For `try_map`: the result is a `Result` with an item.
    HasTryMap, LacksTryMap, try_map -> Through
);
capability!(
    /// For `foldby` and `join`: takes the item by reference, and its result can be encoded.
    HasKey, LacksKey, key -> KeyFns
);
capability!(
    /// For `topk`: takes the item by reference, and its result is `Ord`.
    HasOrder, LacksOrder, topk -> TopK
);
capability!(
    /// For `fold`, `foldby` and combining: `(S, A) -> S`.
    HasFold, LacksFold, fold -> FoldFns
);

struct MapSink<W, R> {
    f: W,
    next: Box<dyn Sink<R>>,
}

impl<A: 'static, R: 'static, W: Apply<A, R>> Sink<A> for MapSink<W, R> {
    fn push(&mut self, item: A) -> Result<(), Stop> {
        self.next.push(self.f.apply(item))
    }

    fn push_str(&mut self, text: &str) -> Result<(), Stop> {
        self.next.push(self.f.apply_str(text)?)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}

impl<C: Data, A: Data, R: Data, W: Apply<A, R>, M: ClosureFactory<C, W>> HasMap for Shape<C, A, R, W, M> {
    fn map(&self) -> Option<Through> {
        let make = self.make.clone();
        Some(Through {
            open: Box::new(move |encoded, next| {
                Ok(AnySink::new::<A>(MapSink { f: make(captures(encoded)?), next: next.typed::<R>()? }))
            }),
            takes: ItemType::of::<A>(),
            gives: ItemType::of::<R>(),
        })
    }
}

struct FilterSink<W, A> {
    f: W,
    next: Box<dyn Sink<A>>,
}

impl<A: 'static, W: ApplyRef<A, bool>> Sink<A> for FilterSink<W, A> {
    fn push(&mut self, item: A) -> Result<(), Stop> {
        if self.f.apply_ref(&item) { self.next.push(item) } else { Ok(()) }
    }

    fn push_str(&mut self, text: &str) -> Result<(), Stop> {
        if self.f.apply_ref_str(text)? { self.next.push_str(text) } else { Ok(()) }
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}

impl<C: Data, A: Data, W: ApplyRef<A, bool>, M: ClosureFactory<C, W>> HasFilter for Shape<C, A, bool, W, M> {
    fn filter(&self) -> Option<Through> {
        let make = self.make.clone();
        Some(Through {
            open: Box::new(move |encoded, next| {
                Ok(AnySink::new::<A>(FilterSink { f: make(captures(encoded)?), next: next.typed::<A>()? }))
            }),
            takes: ItemType::of::<A>(),
            gives: ItemType::of::<A>(),
        })
    }
}

struct FlatMapSink<W, R: IntoIterator> {
    f: W,
    next: Box<dyn Sink<R::Item>>,
    /// Checked for each item, since the next step may drop all of very many items.
    cancellation: Cancellation,
}

impl<W, R: IntoIterator<Item: 'static>> FlatMapSink<W, R> {
    fn push_all(&mut self, items: R) -> Result<(), Stop> {
        items.into_iter().try_for_each(|item| {
            self.cancellation.stop_if_cancelled();
            self.next.push(item)
        })
    }
}

impl<A: 'static, R: IntoIterator + 'static, W: Apply<A, R>> Sink<A> for FlatMapSink<W, R> {
    fn push(&mut self, item: A) -> Result<(), Stop> {
        let items = self.f.apply(item);
        self.push_all(items)
    }

    fn push_str(&mut self, text: &str) -> Result<(), Stop> {
        let items = self.f.apply_str(text)?;
        self.push_all(items)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}

impl<C, A, R, W, M> HasFlatMap for Shape<C, A, R, W, M>
where
    C: Data,
    A: Data,
    R: IntoIterator<Item: Data> + 'static,
    W: Apply<A, R>,
    M: ClosureFactory<C, W>,
{
    fn flat_map(&self) -> Option<Through> {
        let make = self.make.clone();
        Some(Through {
            open: Box::new(move |encoded, next| {
                let (f, next, cancellation) = (make(captures(encoded)?), next.typed()?, Cancellation::current());
                Ok(AnySink::new::<A>(FlatMapSink::<W, R> { f, next, cancellation }))
            }),
            takes: ItemType::of::<A>(),
            gives: ItemType::of::<R::Item>(),
        })
    }
}

struct TryMapSink<W, T, E> {
    f: W,
    next: Box<dyn Sink<T>>,
    error: PhantomData<fn() -> E>,
}

impl<A, T, E, W> Sink<A> for TryMapSink<W, T, E>
where
    A: 'static,
    T: Data,
    E: Into<Box<dyn Error + Send + Sync>> + 'static,
    W: Apply<A, Result<T, E>>,
{
    fn push(&mut self, item: A) -> Result<(), Stop> {
        self.next.push(self.f.apply(item).into_outcome()?)
    }

    fn push_str(&mut self, text: &str) -> Result<(), Stop> {
        self.next.push(self.f.apply_str(text)?.into_outcome()?)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}

impl<C, A, T, E, W, M> HasTryMap for Shape<C, A, Result<T, E>, W, M>
where
    C: Data,
    A: Data,
    T: Data,
    E: Into<Box<dyn Error + Send + Sync>> + 'static,
    W: Apply<A, Result<T, E>>,
    M: ClosureFactory<C, W>,
{
    fn try_map(&self) -> Option<Through> {
        let make = self.make.clone();
        Some(Through {
            open: Box::new(move |encoded, next| {
                let step =
                    TryMapSink::<W, T, E> { f: make(captures(encoded)?), next: next.typed()?, error: PhantomData };
                Ok(AnySink::new::<A>(step))
            }),
            takes: ItemType::of::<A>(),
            gives: ItemType::of::<T>(),
        })
    }
}

/// Splits items by key. The output has keys, and a bucket for each part.
pub(super) struct PartitionSink<A> {
    key: Key<A>,
    parts: Vec<(BlockBuilder, BlockBuilder)>,
    scratch: Vec<u8>,
}

impl<A> PartitionSink<A> {
    pub(super) fn new(key: Key<A>, count: u32) -> PartitionSink<A> {
        let mut parts = Vec::new();
        parts.resize_with(count.max(1) as usize, Default::default);
        PartitionSink { key, parts, scratch: Vec::new() }
    }
}

impl<A: Data> Sink<A> for PartitionSink<A> {
    fn push(&mut self, item: A) -> Result<(), Stop> {
        self.scratch.clear();
        (self.key)(&item, &mut self.scratch)?;
        let part = bucket_of(&self.scratch, self.parts.len() as u32);
        let (keys, items) = &mut self.parts[part];
        keys.push(&self.scratch)?;
        Ok(items.push_checked(&item)?)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        let parts = self.parts.into_iter();
        Ok(Buckets(parts.map(|(keys, items)| Bucket { keys: Some(keys.finish()), items: items.finish() }).collect()))
    }
}

impl<C: Data, A: Data, R: Data, W: ApplyRef<A, R>, M: ClosureFactory<C, W>> HasKey for Shape<C, A, R, W, M> {
    fn key(&self) -> Option<KeyFns> {
        let make = self.make.clone();
        let key = move |encoded: &Encoded| -> Result<Key<A>, FailureCause> {
            let f = make(captures(encoded)?);
            Ok(Box::new(move |item: &A, bytes: &mut Vec<u8>| encode_item::<R, R>(&f.apply_ref(item), bytes)))
        };
        let key_for_partition = key.clone();
        Some(KeyFns {
            gives: ItemType::of::<R>(),
            extract: Box::new(move |encoded| Ok(AnyKey::new(key(encoded)?))),
            partition: Box::new(move |encoded, count| {
                Ok(AnySink::new(PartitionSink::new(key_for_partition(encoded)?, count)))
            }),
        })
    }
}

/// A top-k candidate. A larger key ranks higher, and among equal keys the earlier item.
struct Candidate<K, A> {
    key: K,
    number: u64,
    item: A,
}

impl<K: Ord, A> PartialEq for Candidate<K, A> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<K: Ord, A> Eq for Candidate<K, A> {}

impl<K: Ord, A> PartialOrd for Candidate<K, A> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl<K: Ord, A> Ord for Candidate<K, A> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key.cmp(&other.key).then(other.number.cmp(&self.number))
    }
}

struct TopKSink<W, K, A> {
    f: W,
    limit: usize,
    seen: u64,
    /// The least candidate is on top.
    candidates: BinaryHeap<std::cmp::Reverse<Candidate<K, A>>>,
}

impl<A: Data, K: Ord + 'static, W: ApplyRef<A, K>> Sink<A> for TopKSink<W, K, A> {
    fn push(&mut self, item: A) -> Result<(), Stop> {
        let candidate = Candidate { key: self.f.apply_ref(&item), number: self.seen, item };
        self.seen += 1;
        if self.candidates.len() < self.limit {
            self.candidates.push(std::cmp::Reverse(candidate));
        } else if let Some(mut smallest) = self.candidates.peek_mut()
            && candidate > smallest.0
        {
            smallest.0 = candidate;
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        let mut items = BlockBuilder::default();
        let cancellation = Cancellation::current();
        let mut candidates = self.candidates.into_vec();
        candidates.sort_unstable_by(|a, other| {
            cancellation.stop_if_cancelled();
            a.cmp(other)
        });
        for std::cmp::Reverse(candidate) in candidates {
            items.push_checked(&candidate.item)?;
        }
        Ok(Buckets::one(items.finish()))
    }
}

/// A sink that keeps the `limit` items for which `f` gives the largest keys.
pub(super) fn topk_sink<A: Data, K: Ord + 'static, W: ApplyRef<A, K>>(f: W, limit: u64) -> AnySink {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    AnySink::new::<A>(TopKSink { f, limit, seen: 0, candidates: BinaryHeap::new() })
}

impl<C: Data, A: Data, R: Ord + 'static, W: ApplyRef<A, R>, M: ClosureFactory<C, W>> HasOrder for Shape<C, A, R, W, M> {
    fn topk(&self) -> Option<TopK> {
        let make = self.make.clone();
        Some(Box::new(move |encoded, limit| Ok(topk_sink::<A, R, W>(make(captures(encoded)?), limit))))
    }
}

/// The signature of a binary closure. Type parameters: captures, state, item, result, closure, factory.
pub struct FoldShape<C, S, A, R, W, M> {
    make: M,
    #[allow(clippy::type_complexity)] // The doc comment names the types.
    types: PhantomData<fn(C, S, A, W) -> R>,
}

/// The shape of `|state: S, item: A| ...`.
pub fn fold_by_value<C, S, A, R, F, M>(make: M) -> FoldShape<C, S, A, R, ByValue<F>, impl ClosureFactory<C, ByValue<F>>>
where
    F: Fn(S, A) -> R + 'static,
    M: ClosureFactory<C, F>,
{
    FoldShape { make: move |captures| ByValue(make(captures)), types: PhantomData }
}

/// The shape of `|state: S, item: &U| ...`.
#[allow(clippy::type_complexity)] // Only `task!` sees it.
pub fn fold_by_ref<C, S, U, R, F, M>(
    make: M,
) -> FoldShape<C, S, U::Owned, R, ByRef<U, F>, impl ClosureFactory<C, ByRef<U, F>>>
where
    U: ToOwned + ?Sized + 'static,
    F: Fn(S, &U) -> R + 'static,
    M: ClosureFactory<C, F>,
{
    FoldShape { make: move |captures| ByRef(make(captures), PhantomData), types: PhantomData }
}

impl<C: Data, S: Data, A: Data, R: 'static, W: 'static, M: ClosureFactory<C, W>> FoldShape<C, S, A, R, W, M> {
    /// The base entry points, before capabilities are added.
    pub fn base(&self) -> ItemFns {
        ItemFns::taking::<A, R>()
    }
}

/// Folds all items. Without an initial value, the first item is used, as when partial states are combined.
struct FoldSink<W, S> {
    f: W,
    state: Option<S>,
}

/// The state after one more item.
pub(super) fn fold_item<S: Data, A: Data>(
    f: &impl FoldStep<S, A>,
    state: Option<S>,
    item: A,
) -> Result<S, FailureCause> {
    match state {
        Some(state) => Ok(f.step(state, item)),
        None => same_type(item).ok_or_else(|| mismatch::<A>(std::any::type_name::<S>())),
    }
}

impl<S: Data, A: Data, W: FoldStep<S, A>> Sink<A> for FoldSink<W, S> {
    fn push(&mut self, item: A) -> Result<(), Stop> {
        self.state = Some(fold_item(&self.f, self.state.take(), item)?);
        Ok(())
    }

    fn push_str(&mut self, text: &str) -> Result<(), Stop> {
        match self.state.take() {
            Some(state) => self.state = Some(self.f.step_str(state, text)?),
            None => return self.push(owned_string(text)?),
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        Ok(Buckets::one(super::ItemBlock::checked(self.state)?))
    }
}

/// Folds the items of each key. Keys come out in the order in which they were first seen.
struct FoldBySink<W, S, A> {
    f: W,
    key: Key<A>,
    zero: Option<S>,
    /// `None` only while an item is being folded in.
    states: KeyTable<Option<S>>,
    buckets: u32,
    scratch: Vec<u8>,
}

fn encode_states<S: Data>(states: KeyTable<Option<S>>, buckets: u32) -> Result<Buckets, FailureCause> {
    states.into_buckets(buckets, |state, items| match state {
        Some(state) => items.push_checked(state),
        None => Err(FailureCause::Codec { message: "a key was left without a state".into() }),
    })
}

impl<S: Data, A: Data, W: FoldStep<S, A>> Sink<A> for FoldBySink<W, S, A> {
    fn push(&mut self, item: A) -> Result<(), Stop> {
        self.scratch.clear();
        (self.key)(&item, &mut self.scratch)?;
        let state = self.states.get_or_insert_with(&self.scratch, || self.zero.clone())?;
        *state = Some(fold_item(&self.f, state.take(), item)?);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        encode_states(self.states, self.buckets)
    }
}

/// Merges the partial states that other tasks computed for the same keys.
struct MergeSink<W, S, A> {
    f: W,
    states: KeyTable<Option<S>>,
    buckets: u32,
    item: PhantomData<fn(A)>,
}

impl<S: Data, A: Data, W: FoldStep<S, A>> PairSink for MergeSink<W, S, A> {
    fn push_pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), Stop> {
        let state = self.states.get_or_insert_with(key, || None)?;
        *state = Some(fold_item(&self.f, state.take(), decode::<A>(value)?)?);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        encode_states(self.states, self.buckets)
    }
}

impl<C: Data, S: Data, A: Data, W: FoldStep<S, A>, M: ClosureFactory<C, W>> HasFold for FoldShape<C, S, A, S, W, M> {
    fn fold(&self) -> Option<FoldFns> {
        let (make, make_by, make_merge) = (self.make.clone(), self.make.clone(), self.make.clone());
        let make_scan = self.make.clone();
        let state = |zero: Option<&[u8]>| zero.map(decode::<S>).transpose();
        Some(FoldFns {
            state: ItemType::of::<S>(),
            fold: Box::new(move |encoded, zero| {
                Ok(AnySink::new::<A>(FoldSink { f: make(captures(encoded)?), state: state(zero)? }))
            }),
            fold_by: Box::new(move |encoded, key, zero, buckets| {
                Ok(AnySink::new::<A>(FoldBySink {
                    f: make_by(captures(encoded)?),
                    key: key.typed::<A>()?,
                    zero: state(zero)?,
                    states: KeyTable::default(),
                    buckets,
                    scratch: Vec::new(),
                }))
            }),
            scan: Box::new(move |encoded, zero, emits_zero| {
                let scan = ScanSink::new(make_scan(captures(encoded)?), state(zero)?, emits_zero)?;
                Ok(AnySink::new::<A>(scan))
            }),
            merge: Box::new(move |encoded, buckets| {
                let f = make_merge(captures(encoded)?);
                Ok(Box::new(MergeSink::<W, S, A> { f, states: KeyTable::default(), buckets, item: PhantomData }))
            }),
        })
    }
}

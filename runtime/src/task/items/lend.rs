//! Borrowing (lending) closures, whose results borrow from their item:
//! `|line: &str| -> impl Iterator<Item = &str> { .. }`.
//!
//! Items outlive their step, so a borrowed result cannot be one. But the next step can consume it immediately, so that,
//! for example, a line's words are counted without copying. `task!` turns such a closure into a function, since only a
//! function's result can borrow from its argument, and passes the captures by reference.
//!
//! This is zero-copy only for strings: a sink of `String` also accepts `&str` ([`Sink::push_str`]). Other borrowed
//! results are cloned.

use std::any::Any;
use std::borrow::Borrow;
use std::marker::PhantomData;

use starling_core::failure::FailureCause;

use super::block::{Buckets, encode_item};
use super::shape::{ApplyRef, HasFlatMap, HasKey, HasMap, HasOrder, PartitionSink, captures, topk_sink};
use super::sink::{AnySink, Sink, Stop, mismatch};
use super::{AnyKey, ItemFns, ItemType, Key, KeyFns, Through, TopK};
use crate::executor::Cancellation;
use crate::value::{Data, Encoded};

/// A string as a `&U`, if `U` is `str`.
pub(super) fn str_as<U: ?Sized + 'static>(text: &str) -> Option<&U> {
    let identity: fn(&str) -> &str = |text| text;
    (&identity as &dyn Any).downcast_ref::<fn(&str) -> &U>().map(|identity| identity(text))
}

/// A `&U` as a string, if `U` is `str`.
fn downcast_str<U: ?Sized + 'static>(item: &U) -> Option<&str> {
    let identity: fn(&str) -> &str = |text| text;
    (&identity as &dyn Any).downcast_ref::<fn(&U) -> &str>().map(|identity| identity(item))
}

/// A string as a `&U`, or an error that names the expected type.
pub(super) fn try_str_as<U: ?Sized + 'static>(text: &str) -> Result<&U, Stop> {
    str_as(text).ok_or_else(|| mismatch::<str>(std::any::type_name::<U>()).into())
}

/// Pushes a borrowed item to a sink of its owned type.
fn push_borrowed<V: ToOwned + ?Sized + 'static>(next: &mut dyn Sink<V::Owned>, item: &V) -> Result<(), Stop> {
    match downcast_str(item) {
        Some(text) => next.push_str(text),
        None => next.push(item.to_owned()),
    }
}

/// An uninhabited marker for the result type of a closure that yields borrowed items, which exist only while a
/// collection runs the closure.
pub struct Lends<V: ?Sized>(std::convert::Infallible, PhantomData<fn(&V)>);

impl<V: ToOwned + ?Sized> IntoIterator for Lends<V> {
    type Item = V::Owned;
    type IntoIter = std::iter::Empty<V::Owned>;

    fn into_iter(self) -> Self::IntoIter {
        match self.0 {}
    }
}

/// A function of captures and an item that yields items borrowed from either.
pub trait BorrowingIterFn<'a, C, U: ?Sized, V: ?Sized + 'a>: 'static {
    /// The type that the function returns.
    type Many: IntoIterator<Item = &'a V>;

    /// Calls the function.
    fn give(&self, captures: &'a C, item: &'a U) -> Self::Many;
}

impl<'a, C: 'a, U: ?Sized + 'a, V: ?Sized + 'a, F, I> BorrowingIterFn<'a, C, U, V> for F
where
    F: Fn(&'a C, &'a U) -> I + 'static,
    I: IntoIterator<Item = &'a V>,
{
    type Many = I;

    fn give(&self, captures: &'a C, item: &'a U) -> I {
        self(captures, item)
    }
}

/// A function that yields borrowed items. Type parameters: captures, input item, output item, function.
pub struct BorrowedIterShape<C, U: ?Sized, V: ?Sized, F> {
    f: F,
    #[allow(clippy::type_complexity)] // The doc comment names the types.
    types: PhantomData<fn(C, &U, &V)>,
}

/// The shape of `|item: &U| -> impl Iterator<Item = &V> ...`.
pub fn lends_many<C, U, V, F>(f: F) -> BorrowedIterShape<C, U, V, F>
where
    U: ?Sized,
    V: ?Sized,
    F: for<'a> BorrowingIterFn<'a, C, U, V>,
{
    BorrowedIterShape { f, types: PhantomData }
}

impl<C, U, V, F> BorrowedIterShape<C, U, V, F>
where
    U: ToOwned<Owned: Data> + ?Sized,
    V: ?Sized + 'static,
{
    /// The base entry points, before capabilities are added.
    pub fn base(&self) -> ItemFns {
        ItemFns::taking::<U::Owned, Lends<V>>()
    }
}

struct BorrowedFlatMapSink<C, U: ?Sized, V: ToOwned<Owned: 'static> + ?Sized, F> {
    f: F,
    captures: C,
    next: Box<dyn Sink<V::Owned>>,
    item: PhantomData<fn(&U)>,
    cancellation: Cancellation,
}

impl<C, U, V, F> BorrowedFlatMapSink<C, U, V, F>
where
    U: ?Sized,
    V: ToOwned<Owned: 'static> + ?Sized + 'static,
    F: for<'a> BorrowingIterFn<'a, C, U, V>,
{
    fn push_ref(&mut self, item: &U) -> Result<(), Stop> {
        let (next, cancellation) = (&mut *self.next, &self.cancellation);
        self.f.give(&self.captures, item).into_iter().try_for_each(|item| {
            cancellation.stop_if_cancelled();
            push_borrowed(next, item)
        })
    }
}

impl<C, U, V, F> Sink<U::Owned> for BorrowedFlatMapSink<C, U, V, F>
where
    C: 'static,
    U: ToOwned + ?Sized + 'static,
    V: ToOwned<Owned: 'static> + ?Sized + 'static,
    F: for<'a> BorrowingIterFn<'a, C, U, V>,
{
    fn push(&mut self, item: U::Owned) -> Result<(), Stop> {
        self.push_ref(item.borrow())
    }

    fn push_str(&mut self, text: &str) -> Result<(), Stop> {
        self.push_ref(try_str_as(text)?)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}

impl<C, U, V, F> HasFlatMap for BorrowedIterShape<C, U, V, F>
where
    C: Data,
    U: ToOwned<Owned: Data> + ?Sized + 'static,
    V: ToOwned<Owned: Data> + ?Sized + 'static,
    F: for<'a> BorrowingIterFn<'a, C, U, V> + Copy + Send + Sync,
{
    fn flat_map(&self) -> Option<Through> {
        let f = self.f;
        Some(Through {
            open: Box::new(move |encoded, next| {
                let (captures, next) = (captures(encoded)?, next.typed()?);
                let cancellation = Cancellation::current();
                let sink = BorrowedFlatMapSink::<C, U, V, F> { f, captures, next, item: PhantomData, cancellation };
                Ok(AnySink::new::<U::Owned>(sink))
            }),
            takes: ItemType::of::<U::Owned>(),
            gives: ItemType::of::<V::Owned>(),
        })
    }
}

/// A function that returns a reference into its item. Type parameters: captures, item, referent, function.
pub struct BorrowedRefShape<C, U: ?Sized, V: ?Sized, F> {
    f: F,
    #[allow(clippy::type_complexity)] // The doc comment names the types.
    types: PhantomData<fn(C, &U, &V)>,
}

/// The shape of `|item: &U| -> &V ...`.
pub fn lends_one<C, U, V, F>(f: F) -> BorrowedRefShape<C, U, V, F>
where
    U: ?Sized,
    V: ?Sized,
    F: for<'a> Fn(&'a C, &'a U) -> &'a V,
{
    BorrowedRefShape { f, types: PhantomData }
}

impl<C, U, V, F> BorrowedRefShape<C, U, V, F>
where
    U: ToOwned<Owned: Data> + ?Sized,
    V: ToOwned<Owned: 'static> + ?Sized,
{
    /// The base entry points, before capabilities are added.
    pub fn base(&self) -> ItemFns {
        ItemFns::taking::<U::Owned, V::Owned>()
    }
}

/// A function with its captures.
struct BorrowingClosure<C, U: ?Sized, V: ?Sized, F> {
    f: F,
    captures: C,
    #[allow(clippy::type_complexity)] // The item and its part.
    types: PhantomData<fn(&U) -> V>,
}

impl<C, U, V, F> ApplyRef<U::Owned, V::Owned> for BorrowingClosure<C, U, V, F>
where
    C: 'static,
    U: ToOwned + ?Sized + 'static,
    V: ToOwned + ?Sized + 'static,
    F: for<'a> Fn(&'a C, &'a U) -> &'a V + 'static,
{
    fn apply_ref(&self, item: &U::Owned) -> V::Owned {
        (self.f)(&self.captures, item.borrow()).to_owned()
    }

    fn apply_ref_str(&self, text: &str) -> Result<V::Owned, Stop> {
        Ok((self.f)(&self.captures, try_str_as(text)?).to_owned())
    }
}

struct BorrowedMapSink<C, U: ?Sized, V: ToOwned<Owned: 'static> + ?Sized, F> {
    closure: BorrowingClosure<C, U, V, F>,
    next: Box<dyn Sink<V::Owned>>,
}

impl<C, U, V, F> Sink<U::Owned> for BorrowedMapSink<C, U, V, F>
where
    C: 'static,
    U: ToOwned + ?Sized + 'static,
    V: ToOwned<Owned: 'static> + ?Sized + 'static,
    F: for<'a> Fn(&'a C, &'a U) -> &'a V + 'static,
{
    fn push(&mut self, item: U::Owned) -> Result<(), Stop> {
        push_borrowed(&mut *self.next, (self.closure.f)(&self.closure.captures, item.borrow()))
    }

    fn push_str(&mut self, text: &str) -> Result<(), Stop> {
        push_borrowed(&mut *self.next, (self.closure.f)(&self.closure.captures, try_str_as(text)?))
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}

impl<C, U, V, F> BorrowedRefShape<C, U, V, F>
where
    C: Data,
    U: ?Sized,
    V: ?Sized,
    F: Copy,
{
    fn open(f: F, encoded: &Encoded) -> Result<BorrowingClosure<C, U, V, F>, FailureCause> {
        Ok(BorrowingClosure { f, captures: captures(encoded)?, types: PhantomData })
    }
}

impl<C, U, V, F> HasMap for BorrowedRefShape<C, U, V, F>
where
    C: Data,
    U: ToOwned<Owned: Data> + ?Sized + 'static,
    V: ToOwned<Owned: Data> + ?Sized + 'static,
    F: for<'a> Fn(&'a C, &'a U) -> &'a V + Copy + Send + Sync + 'static,
{
    fn map(&self) -> Option<Through> {
        let f = self.f;
        Some(Through {
            open: Box::new(move |encoded, next| {
                Ok(AnySink::new::<U::Owned>(BorrowedMapSink { closure: Self::open(f, encoded)?, next: next.typed()? }))
            }),
            takes: ItemType::of::<U::Owned>(),
            gives: ItemType::of::<V::Owned>(),
        })
    }
}

impl<C, U, V, F> HasKey for BorrowedRefShape<C, U, V, F>
where
    C: Data,
    U: ToOwned<Owned: Data> + ?Sized + 'static,
    V: ToOwned<Owned: Data> + serde::Serialize + ?Sized + 'static,
    F: for<'a> Fn(&'a C, &'a U) -> &'a V + Copy + Send + Sync + 'static,
{
    fn key(&self) -> Option<KeyFns> {
        let f = self.f;
        let key = move |encoded: &Encoded| -> Result<Key<U::Owned>, FailureCause> {
            let closure = Self::open(f, encoded)?;
            Ok(Box::new(move |item, bytes| {
                encode_item::<V::Owned, V>((closure.f)(&closure.captures, item.borrow()), bytes)
            }))
        };
        Some(KeyFns {
            gives: ItemType::of::<V::Owned>(),
            extract: Box::new(move |encoded| Ok(AnyKey::new(key(encoded)?))),
            partition: Box::new(move |encoded, count| Ok(AnySink::new(PartitionSink::new(key(encoded)?, count)))),
        })
    }
}

impl<C, U, V, F> HasOrder for BorrowedRefShape<C, U, V, F>
where
    C: Data,
    U: ToOwned<Owned: Data> + ?Sized + 'static,
    V: ToOwned<Owned: Ord + 'static> + ?Sized + 'static,
    F: for<'a> Fn(&'a C, &'a U) -> &'a V + Copy + Send + Sync + 'static,
{
    fn topk(&self) -> Option<TopK> {
        let f = self.f;
        Some(Box::new(move |encoded, limit| Ok(topk_sink(Self::open(f, encoded)?, limit))))
    }
}

/// The placeholder output of a closure that yields borrowed items.
pub struct NoOutput(());

impl NoOutput {
    /// The placeholder for a closure with these captures.
    pub fn of<C>(_: C) -> NoOutput {
        NoOutput(())
    }
}

//! Per-partition operators (`map_partitions`, `reduction`), and `remove`, the negated filter.

use starling_core::failure::FailureCause;

use super::shape::{Apply, ApplyRef, ClosureFactory, Shape, capability, captures};
use super::sink::{AnySink, Sink, Stop};
use super::{Buckets, ItemType, Through};
use crate::executor::Cancellation;
use crate::value::Data;

capability!(
    /// For `map_partitions`: takes a list of items, and returns an iterable of items.
    HasPartitions, LacksPartitions, partitions -> Through
);
capability!(
    /// For `reduction`: takes a list of items, and its result can be an item.
    HasReduce, LacksReduce, reduce -> Through
);
capability!(
    /// For `remove`: takes the item by reference, and returns a `bool`.
    HasRemove, LacksRemove, remove -> Through
);

/// Buffers the partition, and passes it to `f` at the end of the input.
struct WholePartitionSink<W, X, R, I> {
    f: W,
    items: Vec<X>,
    next: Box<dyn Sink<I>>,
    /// Pushes the closure's result to the next sink.
    emit: fn(R, &mut dyn Sink<I>) -> Result<(), Stop>,
}

impl<X, R, I, W> Sink<X> for WholePartitionSink<W, X, R, I>
where
    X: 'static,
    R: 'static,
    I: 'static,
    W: Apply<Vec<X>, R>,
{
    fn push(&mut self, item: X) -> Result<(), Stop> {
        self.items.push(item);
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> Result<Buckets, FailureCause> {
        let result = self.f.apply(std::mem::take(&mut self.items));
        match (self.emit)(result, &mut *self.next) {
            Ok(()) | Err(Stop::LimitReached) => self.next.finish(),
            Err(Stop::BadRecord(message)) => Err(FailureCause::Codec { message: message.into() }),
            Err(Stop::Failed(cause)) => Err(*cause),
        }
    }
}

impl<C, X, R, W, M> HasPartitions for Shape<C, Vec<X>, R, W, M>
where
    C: Data,
    X: Data,
    R: IntoIterator<Item: Data> + 'static,
    W: Apply<Vec<X>, R>,
    M: ClosureFactory<C, W>,
{
    fn partitions(&self) -> Option<Through> {
        let make = self.make.clone();
        Some(Through {
            open: Box::new(move |encoded, next| {
                let emit = |result: R, next: &mut dyn Sink<R::Item>| {
                    let cancellation = Cancellation::current();
                    result.into_iter().try_for_each(|item| {
                        cancellation.stop_if_cancelled();
                        next.push(item)
                    })
                };
                let f = make(captures(encoded)?);
                Ok(AnySink::new::<X>(WholePartitionSink { f, items: Vec::new(), next: next.typed()?, emit }))
            }),
            takes: ItemType::of::<X>(),
            gives: ItemType::of::<R::Item>(),
        })
    }
}

impl<C: Data, X: Data, R: Data, W: Apply<Vec<X>, R>, M: ClosureFactory<C, W>> HasReduce for Shape<C, Vec<X>, R, W, M> {
    fn reduce(&self) -> Option<Through> {
        let make = self.make.clone();
        Some(Through {
            open: Box::new(move |encoded, next| {
                let emit = |result: R, next: &mut dyn Sink<R>| next.push(result);
                let f = make(captures(encoded)?);
                Ok(AnySink::new::<X>(WholePartitionSink { f, items: Vec::new(), next: next.typed()?, emit }))
            }),
            takes: ItemType::of::<X>(),
            gives: ItemType::of::<R>(),
        })
    }
}

struct RemoveSink<W, A> {
    f: W,
    next: Box<dyn Sink<A>>,
}

impl<A: 'static, W: ApplyRef<A, bool>> Sink<A> for RemoveSink<W, A> {
    fn push(&mut self, item: A) -> Result<(), Stop> {
        if self.f.apply_ref(&item) { Ok(()) } else { self.next.push(item) }
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        self.next.finish()
    }
}

impl<C: Data, A: Data, W: ApplyRef<A, bool>, M: ClosureFactory<C, W>> HasRemove for Shape<C, A, bool, W, M> {
    fn remove(&self) -> Option<Through> {
        let make = self.make.clone();
        Some(Through {
            open: Box::new(move |encoded, next| {
                let f = make(captures(encoded)?);
                Ok(AnySink::new::<A>(RemoveSink::<W, A> { f, next: next.typed()? }))
            }),
            takes: ItemType::of::<A>(),
            gives: ItemType::of::<A>(),
        })
    }
}

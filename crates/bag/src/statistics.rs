//! Sinks for statistics: per-partition partial results, and their merging.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use starling_core::failure::FailureCause;
use starling_runtime::task::items::{AnySink, Buckets, ItemBlock, ItemType, Sink, Stop};
use starling_runtime::value::Data;

use super::scalar::{Number, Scalar, ScalarKind, Total, with_number, with_scalar};

/// A statistic of items, whose type the [`ScalarKind`] names, or a combination of other tasks' results.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Statistic {
    /// The number and the sum of the items, a [`PartialSum`].
    Sum(ScalarKind),
    /// The sum of several [`PartialSum`]s.
    Sums,
    /// The mean and spread of the items, as [`Moments`].
    Moments(ScalarKind),
    /// The combination of several [`Moments`].
    AllMoments,
    /// The least item, if there is one.
    Min(ScalarKind),
    /// The greatest item, if there is one.
    Max(ScalarKind),
    /// True if any item is true.
    Any,
    /// True if all items are true.
    All,
}

/// The number of items so far, and their sum.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PartialSum {
    pub(crate) count: u64,
    pub(crate) total: Total,
}

/// The number of items so far, their mean, and the sum of their squared distances from it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Moments {
    pub(crate) count: u64,
    pub(crate) mean: f64,
    pub(crate) squares: f64,
}

impl Moments {
    /// Adds one number, by Welford's method.
    fn add(&mut self, number: f64) {
        self.count += 1;
        let delta = number - self.mean;
        self.mean += delta / self.count as f64;
        self.squares += delta * (number - self.mean);
    }

    /// Adds the numbers of `other`, by the method of Chan, Golub and LeVeque.
    fn merge(&mut self, other: Moments) {
        if self.count == 0 {
            *self = other;
        } else if other.count > 0 {
            let (own_count, other_count) = (self.count as f64, other.count as f64);
            let delta = other.mean - self.mean;
            self.count += other.count;
            let total_count = self.count as f64;
            self.mean += delta * other_count / total_count;
            self.squares += other.squares + delta * delta * own_count * other_count / total_count;
        }
    }
}

/// A sink that computes the statistic, and the type of items that it takes.
pub(crate) fn statistic_sink(statistic: Statistic) -> Result<(AnySink, ItemType), FailureCause> {
    let not_a_number = || FailureCause::Codec { message: "the plan adds up items that are not numbers".into() };
    Ok(match statistic {
        Statistic::Sum(kind) => with_number!(kind, N => {
            let add = |sum: &mut PartialSum, number: N| {
                sum.count += 1;
                sum.total.add(number.amount());
            };
            fold_sink::<N, PartialSum>(PartialSum { count: 0, total: N::nothing() }, add)
        }, else return Err(not_a_number())),
        Statistic::Sums => {
            fold_sink(PartialSum { count: 0, total: Total::Int(0) }, |merged: &mut PartialSum, sum: PartialSum| {
                if merged.count == 0 {
                    *merged = sum;
                } else {
                    merged.count += sum.count;
                    merged.total.merge(sum.total);
                }
            })
        }
        Statistic::Moments(kind) => with_number!(kind, N => {
            fold_sink::<N, Moments>(Moments::default(), |moments, number| moments.add(number.amount().float()))
        }, else return Err(not_a_number())),
        Statistic::AllMoments => {
            fold_sink::<Moments, Moments>(Moments::default(), |merged, moments| merged.merge(moments))
        }
        Statistic::Min(kind) => with_scalar!(kind, S => min_max_sink::<S>(Ordering::Less)),
        Statistic::Max(kind) => with_scalar!(kind, S => min_max_sink::<S>(Ordering::Greater)),
        Statistic::Any => short_circuit_sink(true),
        Statistic::All => short_circuit_sink(false),
    })
}

fn fold_sink<A: Data, S: Serialize + 'static>(state: S, add: fn(&mut S, A)) -> (AnySink, ItemType) {
    (AnySink::new::<A>(FoldSink { state, add }), ItemType::of::<A>())
}

/// A fold by a function of this crate. The output is the state.
struct FoldSink<A, S> {
    state: S,
    add: fn(&mut S, A),
}

impl<A: 'static, S: Serialize + 'static> Sink<A> for FoldSink<A, S> {
    fn push(&mut self, item: A) -> Result<(), Stop> {
        (self.add)(&mut self.state, item);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        Ok(Buckets::one(ItemBlock::of([self.state])?))
    }
}

fn min_max_sink<S: Scalar>(ordering: Ordering) -> (AnySink, ItemType) {
    (AnySink::new::<S>(MinMaxSink::<S> { best: None, ordering }), ItemType::of::<S>())
}

/// Keeps the least or the greatest item. The output is that item, if there is one.
struct MinMaxSink<S> {
    best: Option<S>,
    ordering: Ordering,
}

impl<S: Scalar> Sink<S> for MinMaxSink<S> {
    fn push(&mut self, item: S) -> Result<(), Stop> {
        if self.best.as_ref().is_none_or(|best| item.beats(best, self.ordering)) {
            self.best = Some(item);
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        Ok(Buckets::one(ItemBlock::of(self.best)?))
    }
}

fn short_circuit_sink(decisive: bool) -> (AnySink, ItemType) {
    (AnySink::new::<bool>(ShortCircuitSink { decisive, outcome: !decisive }), ItemType::of::<bool>())
}

/// The short-circuiting sink of `any` and `all`. Outputs `decisive` if an item equals it, otherwise its negation.
struct ShortCircuitSink {
    decisive: bool,
    outcome: bool,
}

impl Sink<bool> for ShortCircuitSink {
    fn push(&mut self, item: bool) -> Result<(), Stop> {
        if item != self.decisive {
            return Ok(());
        }
        self.outcome = self.decisive;
        Err(Stop::LimitReached)
    }

    fn finish(self: Box<Self>) -> Result<Buckets, FailureCause> {
        Ok(Buckets::one(ItemBlock::of([self.outcome])?))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde::de::DeserializeOwned;
    use starling_runtime::task::items::RawSink;

    use super::*;

    /// The result of one task for these items.
    fn single<A: Data, R: DeserializeOwned>(statistic: Statistic, items: &[A]) -> Vec<R> {
        let (sink, item_type) = statistic_sink(statistic).unwrap();
        let mut sink: Box<dyn RawSink> = item_type.decode(sink).unwrap();
        for item in ItemBlock::of(items).unwrap().items().unwrap() {
            if let Err(Stop::LimitReached) = sink.push_encoded(item) {
                break;
            }
        }
        sink.finish().unwrap().0[0].items.decode().unwrap()
    }

    /// The result of a tree of two levels for these partitions.
    fn tree<A: Data, R: Data>(partial: Statistic, merge: Statistic, partitions: &[Vec<A>]) -> Option<R> {
        let parts = partitions.iter().flat_map(|items| single::<A, R>(partial, items)).collect::<Vec<_>>();
        let halves = parts.chunks(2).flat_map(|group| single::<R, R>(merge, group)).collect::<Vec<_>>();
        single::<R, R>(merge, &halves).pop()
    }

    proptest! {
        #[test]
        fn sum_min_and_max_match_a_loop(partitions: Vec<Vec<i64>>) {
            let items: Vec<i64> = partitions.concat();
            let sum: PartialSum = tree(Statistic::Sum(ScalarKind::I64), Statistic::Sums, &partitions).unwrap();
            prop_assert_eq!(sum.count, items.len() as u64);
            prop_assert_eq!(sum.total, Total::Int(items.iter().map(|n| i128::from(*n)).sum()));
            let (minimum, maximum) = (Statistic::Min(ScalarKind::I64), Statistic::Max(ScalarKind::I64));
            prop_assert_eq!(tree(minimum, minimum, &partitions), items.iter().min().copied());
            prop_assert_eq!(tree(maximum, maximum, &partitions), items.iter().max().copied());
        }

        #[test]
        fn moments_match_a_loop(partitions: Vec<Vec<i32>>) {
            let items: Vec<f64> = partitions.concat().into_iter().map(f64::from).collect();
            let partial = Statistic::Moments(ScalarKind::I32);
            let moments: Moments = tree(partial, Statistic::AllMoments, &partitions).unwrap();
            let mean = items.iter().sum::<f64>() / items.len().max(1) as f64;
            let squares: f64 = items.iter().map(|n| (n - mean).powi(2)).sum();
            prop_assert_eq!(moments.count, items.len() as u64);
            prop_assert!((moments.mean - mean).abs() <= 1e-6, "{} is not {}", moments.mean, mean);
            prop_assert!((moments.squares - squares).abs() <= 1e-9 * squares, "{} is not {}", moments.squares, squares);
        }

        #[test]
        fn any_and_all_match_a_loop(partitions: Vec<Vec<bool>>) {
            let items: Vec<bool> = partitions.concat();
            let evaluate = |statistic| tree::<bool, bool>(statistic, statistic, &partitions);
            prop_assert_eq!(evaluate(Statistic::Any), Some(items.contains(&true)));
            prop_assert_eq!(evaluate(Statistic::All), Some(!items.contains(&false)));
        }

        #[test]
        fn compensated_sum_keeps_small_terms(floats: Vec<i32>) {
            // Quarters of integers add up exactly, even between two large numbers.
            let quarters: Vec<f64> = floats.iter().map(|n| f64::from(*n) / 4.0).collect();
            let partitions = vec![vec![1e18], quarters.clone(), vec![-1e18]];
            let sum: PartialSum = tree(Statistic::Sum(ScalarKind::F64), Statistic::Sums, &partitions).unwrap();
            prop_assert_eq!(sum.total.float(), quarters.iter().sum::<f64>());
        }
    }

    #[test]
    fn summing_non_numbers_fails() {
        let error = statistic_sink(Statistic::Sum(ScalarKind::String)).err().unwrap();
        assert!(error.to_string().contains("not numbers"), "{error}");
    }
}

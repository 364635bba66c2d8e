//! Methods that combine or redistribute bags: join, groupby, zip, product, concat, repartition and accumulate.

use std::hash::Hash;

use starling_client::Cluster;
use starling_runtime::task::Future;
use starling_runtime::task::items::{Param, Ref, TaskFn};
use starling_runtime::value::Data;

use super::plan::{BagPlan, BagSource, BagStep, Grouping, Repartition};
use super::{Bag, BagError, encode_zero};
use crate::combine::tasks::list_call;

impl<T> Bag<T> {
    /// The number of partitions. Looks for the bag's files, if it has any. Computes items only if their sizes decide
    /// the number, after [`repartition_by_size`](Bag::repartition_by_size).
    pub async fn npartitions(&self) -> Result<usize, BagError> {
        self.run()?.partitions(&self.plan).await
    }

    /// Makes a bag of a source that combines this bag and `other`.
    fn with_other<B, R>(self, mut other: Bag<B>, source: impl FnOnce(BagPlan, BagPlan) -> BagSource) -> Bag<R> {
        let (left, right) = (self.plan.clone(), other.plan.clone());
        let mut bag = self.with_source(Ok(source(left, right)));
        bag.encode_error = bag.encode_error.or(other.encode_error.take());
        bag
    }
}

impl<T: Data> Bag<T> {
    /// Pairs each item with each item of `other` that has the same key. The order of the pairs is not specified. Keys
    /// are [compared](#comparing-keys) by their `Eq`.
    pub fn join<B, U, V, K>(
        self,
        other: Bag<B>,
        key: TaskFn<(Ref<U>,), K>,
        other_key: TaskFn<(Ref<V>,), K>,
    ) -> Bag<(T, B)>
    where
        B: Data,
        U: ToOwned<Owned = T> + ?Sized + 'static,
        V: ToOwned<Owned = B> + ?Sized + 'static,
        K: Data + Eq + Hash,
    {
        let parts = self.parts.unwrap_or_else(|| self.cluster.nthreads().max(1));
        let left = self.plan.clone();
        let encode_error = other.encode_error;
        let keys = || match encode_error {
            Some(encode_error) => Err(encode_error),
            None => Ok((key.reference()?, other_key.reference()?)),
        };
        let keys = keys();
        self.with_source(keys.map(|(left_key, right_key)| BagSource::HashJoin {
            left,
            right: other.plan,
            left_key,
            right_key,
            parts,
        }))
    }

    /// Keeps the first item of each key. The order of the items is not specified, but the same each time. Keys are
    /// [compared](#comparing-keys) by their `Eq`. Executes like [`distinct`](Bag::distinct).
    pub fn distinct_by<U, K>(self, key: TaskFn<(Ref<U>,), K>) -> Bag<T>
    where
        U: ToOwned<Owned = T> + ?Sized + 'static,
        K: Data + Eq + Hash,
    {
        let (input, parts) = (self.plan.clone(), self.parts.unwrap_or(1));
        self.with_source(key.reference().map(|key| BagSource::Aggregate {
            input,
            group: Grouping::DistinctBy { key },
            parts,
        }))
    }

    /// Groups the items by key, in their order. The order of the keys is not specified, but the same each time. Keys
    /// are [compared](#comparing-keys) by their `Eq`.
    ///
    /// This is a full hash shuffle, with one task per output partition. There are as many output partitions as input
    /// partitions, up to 1,024, and at least one per cluster thread; [`parts`](Bag::parts) overrides the number. Each
    /// output partition must fit into memory, and so must all items of one key. The rest may be spilled to disk. If one
    /// state per key is enough, [`foldby`](Bag::foldby) is far cheaper.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// # fn by_length(words: starling_bag::Bag<String>) -> starling_bag::Bag<(usize, Vec<String>)> {
    /// words.groupby(task!(|word: &str| word.len()))
    /// # }
    /// ```
    pub fn groupby<U, K>(self, key: TaskFn<(Ref<U>,), K>) -> Bag<(K, Vec<T>)>
    where
        U: ToOwned<Owned = T> + ?Sized + 'static,
        K: Data + Eq + Hash,
    {
        let (matches_input_count, parts) =
            (self.parts.is_none(), self.parts.unwrap_or_else(|| self.cluster.nthreads().max(1)));
        let input = self.plan.clone();
        self.with_source(key.reference().map(|key| BagSource::GroupBy { input, key, parts, matches_input_count }))
    }

    /// Pairs items by position within corresponding partitions. Each pair of partitions is one task.
    ///
    /// # Errors
    /// Computing the bag returns [`BagError::Unaligned`] if the bags have different numbers of partitions. It fails if
    /// two partitions have different numbers of items. Bags that `map` made from the same bag always fit.
    pub fn zip<B: Data>(self, other: Bag<B>) -> Bag<(T, B)> {
        self.with_other(other, |left, right| BagSource::Zip { left, right })
    }

    /// Pairs each item with each item of `other`. Each pair of partitions is one task and makes one partition.
    pub fn product<B: Data>(self, other: Bag<B>) -> Bag<(T, B)> {
        self.with_other(other, |left, right| BagSource::Product { left, right })
    }

    /// Appends the items of `other`. This needs no tasks of its own: later steps run in the tasks that compute the
    /// partitions of both bags.
    pub fn chain(self, other: Bag<T>) -> Bag<T> {
        self.with_other(other, |left, right| BagSource::Concat(vec![left, right]))
    }

    /// Concatenates several bags, as [`chain`](Bag::chain) does for two. No bags give an empty bag.
    ///
    /// ```no_run
    /// # use starling_bag::Bag;
    /// # fn logs(cluster: &starling_actors::Cluster) -> Bag<String> {
    /// Bag::concat(cluster, ["a.log", "b.log"].map(|path| Bag::read_text(cluster, path)))
    /// # }
    /// ```
    pub fn concat(cluster: &Cluster, bags: impl IntoIterator<Item = Bag<T>>) -> Bag<T> {
        let (mut plans, mut encode_error) = (Vec::new(), None);
        for bag in bags {
            encode_error = encode_error.or(bag.encode_error);
            plans.push(bag.plan);
        }
        Bag { encode_error, ..Bag::from_source(cluster, BagSource::Concat(plans)) }
    }

    /// Redistributes the items, in order, into `partitions` partitions, at least one. Adjacent partitions are merged,
    /// or each is split evenly. The workers hold the input partitions until that is done.
    pub fn repartition(self, partitions: usize) -> Bag<T> {
        self.with_repartition(Repartition::Count(partitions.max(1)))
    }

    /// Redistributes the items, in order, into partitions of at most about `nbytes` encoded bytes. Small adjacent
    /// partitions are merged, and large ones are split evenly. The client first waits for all partition sizes.
    pub fn repartition_by_size(self, nbytes: u64) -> Bag<T> {
        self.with_repartition(Repartition::Bytes(nbytes))
    }

    fn with_repartition(self, to: Repartition) -> Bag<T> {
        let input = self.plan.clone();
        self.with_source(Ok(BagSource::Repartition { input, to }))
    }

    /// Folds the items and keeps the state after each one. The first item is the first state.
    ///
    /// A partition waits for the last state of the previous one, so the fold itself is not parallel. The steps before
    /// and after it are.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// # fn running_totals(bag: starling_bag::Bag<u64>) -> starling_bag::Bag<u64> {
    /// bag.accumulate(task!(|sum: u64, n: u64| sum + n)) // 1, 2, 3 gives 1, 3, 6
    /// # }
    /// ```
    pub fn accumulate<P: Param<Item = T>>(self, op: TaskFn<(T, P), T>) -> Bag<T> {
        let input = self.plan.clone();
        self.with_source(op.reference().map(|op| BagSource::Accumulate { input, op, initial: None }))
    }

    /// As [`accumulate`](Bag::accumulate), but the first state is `initial`. So there is one more state than there are
    /// items.
    pub fn accumulate_from<S: Data, P: Param<Item = T>>(self, initial: S, op: TaskFn<(S, P), S>) -> Bag<S> {
        let input = self.plan.clone();
        let source = || Ok(BagSource::Accumulate { input, op: op.reference()?, initial: Some(encode_zero(&initial)?) });
        self.with_source(source())
    }

    /// A future of each partition's items, for tasks of your own. Returns as soon as the tasks are submitted.
    ///
    /// ```no_run
    /// # async fn run(bag: starling_bag::Bag<u64>) -> Result<(), Box<dyn std::error::Error>> {
    /// let partitions = bag.to_futures().await?;
    /// let first: Vec<u64> = partitions[0].result().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn to_futures(&self) -> Result<Vec<Future<Vec<T>>>, BagError> {
        let outputs = self.outputs().await?;
        Ok(outputs.into_iter().map(|output| self.cluster.submit(list_call(output))).collect())
    }

    /// Makes a bag of the results of tasks. Each result is one partition, and `f` takes the items out of it. The
    /// closure also tells the workers the type: use `task!(|items: Vec<u64>| items)` for results that are lists of
    /// items. If a task fails, computing the bag fails.
    ///
    /// ```no_run
    /// # macro_rules! task { ($($t:tt)*) => { starling_macros::task_closure!(crate = starling_runtime, $($t)*) } }
    /// # use starling_bag::Bag;
    /// # use starling_runtime::task::Future;
    /// # fn bag(cluster: &starling_actors::Cluster, months: &[Future<Vec<f64>>]) -> Bag<f64> {
    /// Bag::from_futures(cluster, months, task!(|prices: Vec<f64>| prices))
    /// # }
    /// ```
    pub fn from_futures<V, P, R>(cluster: &Cluster, futures: &[Future<V>], f: TaskFn<(P,), R>) -> Bag<T>
    where
        P: Param<Item = V>,
        R: IntoIterator<Item = T> + 'static,
    {
        let values = futures.iter().map(Future::untyped).collect();
        Bag::<V>::from_source(cluster, BagSource::Values(values)).with_closure_step(f.reference(), BagStep::FlatMap)
    }
}

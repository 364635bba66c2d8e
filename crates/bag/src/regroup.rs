//! Methods that combine bags or move items to other partitions.

use std::hash::Hash;

use starling_client::Cluster;
use starling_runtime::task::Future;
use starling_runtime::task::items::{Param, Ref, TaskFn};
use starling_runtime::value::Data;

use super::plan::{BagPlan, BagStep, Grouping, Repartition, Source};
use super::{Bag, BagError, encode_zero};
use crate::combine::tasks::list_call;

impl<T> Bag<T> {
    /// The number of partitions. Looks for the bag's files, if it has any. Computes items only if their sizes decide
    /// the number, after [`repartition_by_size`](Bag::repartition_by_size).
    pub async fn npartitions(&self) -> Result<usize, BagError> {
        self.run()?.partitions(&self.plan).await
    }

    /// Makes a bag of a source that combines this bag and `other`.
    fn with_other<B, R>(self, mut other: Bag<B>, source: impl FnOnce(BagPlan, BagPlan) -> Source) -> Bag<R> {
        let (left, right) = (self.plan.clone(), other.plan.clone());
        let mut bag = self.regrouped(Ok(source(left, right)));
        bag.problem = bag.problem.or(other.problem.take());
        bag
    }
}

impl<T: Data> Bag<T> {
    /// Pairs each item with each item of `other` that has the same key. The order of the pairs is not specified. Keys
    /// are [compared](#comparing-keys) by their encoding.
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
        let problem = other.problem;
        let keys = || match problem {
            Some(problem) => Err(problem),
            None => Ok((key.reference()?, other_key.reference()?)),
        };
        let keys = keys();
        self.regrouped(keys.map(|(left_key, right_key)| Source::Joined {
            left,
            right: other.plan,
            left_key,
            right_key,
            parts,
        }))
    }

    /// Keeps the first item of each key. The order of the items is not specified, but the same each time. Keys are
    /// [compared](#comparing-keys) by their encoding. Partitions meet as for [`distinct`](Bag::distinct).
    pub fn distinct_by<U, K>(self, key: TaskFn<(Ref<U>,), K>) -> Bag<T>
    where
        U: ToOwned<Owned = T> + ?Sized + 'static,
        K: Data + Eq + Hash,
    {
        let (input, parts) = (self.plan.clone(), self.parts.unwrap_or(1));
        self.regrouped(key.reference().map(|key| Source::Grouped { input, group: Grouping::DistinctBy { key }, parts }))
    }

    /// Groups the items by key, in their order. The order of the keys is not specified, but the same each time. Keys
    /// are [compared](#comparing-keys) by their encoding.
    ///
    /// All items travel over the network. Each partition splits its items by key into parts, and one task for each part
    /// gathers them. There are as many parts as partitions, but at most 1,024, and at least as many as the cluster has
    /// threads. [`parts`](Bag::parts) sets another number. Each part must fit into memory, and so must all items of one
    /// key. Other parts may lie on disk. If one state for each key is enough, [`foldby`](Bag::foldby) costs far less.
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
        let (grows, parts) = (self.parts.is_none(), self.parts.unwrap_or_else(|| self.cluster.nthreads().max(1)));
        let input = self.plan.clone();
        self.regrouped(key.reference().map(|key| Source::Gathered { input, key, parts, grows }))
    }

    /// Pairs the items at the same places: the first item of each partition with the first one in the same partition of
    /// `other`, and so on. Each pair of partitions is one task.
    ///
    /// # Errors
    /// Computing the bag returns [`BagError::Unaligned`] if the bags have different numbers of partitions. It fails if
    /// two partitions have different numbers of items. Bags that `map` made from the same bag always fit.
    pub fn zip<B: Data>(self, other: Bag<B>) -> Bag<(T, B)> {
        self.with_other(other, |left, right| Source::Zipped { left, right })
    }

    /// Pairs each item with each item of `other`. Each pair of partitions is one task and makes one partition.
    pub fn product<B: Data>(self, other: Bag<B>) -> Bag<(T, B)> {
        self.with_other(other, |left, right| Source::Product { left, right })
    }

    /// Appends the items of `other`. This needs no tasks of its own: later steps run in the tasks that compute the
    /// partitions of both bags.
    pub fn chain(self, other: Bag<T>) -> Bag<T> {
        self.with_other(other, |left, right| Source::Concat(vec![left, right]))
    }

    /// Joins several bags, one after the other, as [`chain`](Bag::chain) does for two. Without bags the result is
    /// empty.
    ///
    /// ```no_run
    /// # use starling_bag::Bag;
    /// # fn logs(cluster: &starling_actors::Cluster) -> Bag<String> {
    /// Bag::concat(cluster, ["a.log", "b.log"].map(|path| Bag::read_text(cluster, path)))
    /// # }
    /// ```
    pub fn concat(cluster: &Cluster, bags: impl IntoIterator<Item = Bag<T>>) -> Bag<T> {
        let (mut plans, mut problem) = (Vec::new(), None);
        for bag in bags {
            problem = problem.or(bag.problem);
            plans.push(bag.plan);
        }
        Bag { problem, ..Bag::from_source(cluster, Source::Concat(plans)) }
    }

    /// Moves the items, in their order, into `partitions` partitions, at least one. Neighbours are joined, or each
    /// partition is cut into pieces of about the same length. The workers hold the partitions before this
    /// step until then.
    pub fn repartition(self, partitions: usize) -> Bag<T> {
        self.repartitioned(Repartition::Count(partitions.max(1)))
    }

    /// Moves the items, in their order, into partitions of at most about `nbytes` bytes of encoded items. Small
    /// neighbours are joined, and large partitions are cut into pieces of about the same length. The client first waits
    /// for the sizes of all partitions.
    pub fn repartition_by_size(self, nbytes: u64) -> Bag<T> {
        self.repartitioned(Repartition::Bytes(nbytes))
    }

    fn repartitioned(self, to: Repartition) -> Bag<T> {
        let input = self.plan.clone();
        self.regrouped(Ok(Source::Repartitioned { input, to }))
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
        self.regrouped(op.reference().map(|op| Source::Accumulated { input, op, initial: None }))
    }

    /// As [`accumulate`](Bag::accumulate), but the first state is `initial`. So there is one more state than there are
    /// items.
    pub fn accumulate_from<S: Data, P: Param<Item = T>>(self, initial: S, op: TaskFn<(S, P), S>) -> Bag<S> {
        let input = self.plan.clone();
        let source = || Ok(Source::Accumulated { input, op: op.reference()?, initial: Some(encode_zero(&initial)?) });
        self.regrouped(source())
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
        Bag::<V>::from_source(cluster, Source::Values(values)).stepped(f.reference(), BagStep::FlatMap)
    }
}

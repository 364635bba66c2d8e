//! Operations on many futures: gather, compute, retry, fire-and-forget and restart.

use std::pin::pin;

use futures::{Stream, StreamExt};
use starling_core::ids::TaskId;
use starling_runtime::task::{Call, ClientError, Future, batches};
use starling_runtime::value::{Data, Value};

use super::Cluster;
use crate::job::FutureOrigin;

impl Cluster {
    /// Waits for the results of all these futures, and returns them in order. The first failure ends the wait, but not
    /// the tasks. Results on the same worker are fetched together.
    pub async fn gather<T: Data>(&self, futures: impl IntoIterator<Item = &Future<T>>) -> Result<Vec<T>, ClientError> {
        let futures: Vec<&Future<T>> = futures.into_iter().collect();
        let mut results: Vec<Option<T>> = futures.iter().map(|_| None).collect();
        loop {
            let generation = self.client.generation();
            let mut outputs = pin!(self.outputs(&futures));
            while let Some((index, output)) = outputs.next().await {
                results[index] = Some(decode(output)?);
            }
            if self.client.receive_all(generation, futures.iter().map(|future| future.task())) {
                break;
            }
        }
        let all = results.into_iter().zip(&futures);
        all.map(|(result, future)| result.ok_or(ClientError::Unreachable(future.task()))).collect()
    }

    /// Like [`Cluster::gather`], but waits until all futures have ended, and returns each one's result or error.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::Future;
    /// # async fn run(cluster: Cluster, parts: Vec<Future<i64>>) {
    /// for (part, result) in parts.iter().zip(cluster.gather_all(&parts).await) {
    ///     match result {
    ///         Ok(number) => println!("{number}"),
    ///         Err(error) => eprintln!("{}: {error}", part.task()),
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn gather_all<T: Data>(
        &self,
        futures: impl IntoIterator<Item = &Future<T>>,
    ) -> Vec<Result<T, ClientError>> {
        let futures: Vec<&Future<T>> = futures.into_iter().collect();
        let unreachable_error = |future: &&Future<T>| Err(ClientError::Unreachable(future.task()));
        let mut results: Vec<Result<T, ClientError>> = futures.iter().map(unreachable_error).collect();
        loop {
            let generation = self.client.generation();
            let mut outputs = pin!(self.outputs(&futures));
            while let Some((index, output)) = outputs.next().await {
                results[index] = decode(output);
            }
            let received = futures.iter().zip(&results).filter(|(_, result)| result.is_ok());
            if self.client.receive_all(generation, received.map(|(future, _)| future.task())) {
                return results;
            }
        }
    }

    /// Like [`Cluster::gather_all`], without the futures that have failed.
    pub async fn gather_ok<T: Data>(&self, futures: impl IntoIterator<Item = &Future<T>>) -> Vec<T> {
        self.gather_all(futures).await.into_iter().filter_map(Result::ok).collect()
    }

    /// Streams the outputs of these futures in completion order, with their indices.
    fn outputs<T: Data>(
        &self,
        futures: &[&Future<T>],
    ) -> impl Stream<Item = (usize, Result<Value, ClientError>)> + Send + '_ {
        let mut tasks = Vec::new();
        let mut foreign = Vec::new();
        for (index, future) in futures.iter().enumerate() {
            if future.is_of(&*self.client) {
                tasks.push((index, FutureOrigin::Own, future.task()));
            } else if future.is_kept_for(&*self.client) {
                tasks.push((index, FutureOrigin::Kept, future.task()));
            } else {
                foreign.push((index, future.untyped()));
            }
        }
        self.client.outputs(tasks, foreign)
    }

    /// Submits many calls, and waits until the scheduler has accepted them. This is Dask's name for
    /// [`Cluster::submit_all`]. The outputs stay on the workers while the futures exist, and can be arguments of other
    /// calls.
    pub async fn persist<R>(&self, calls: impl IntoIterator<Item = Call<R>>) -> Vec<Future<R>> {
        self.submit_all(calls).await
    }

    /// Submits many calls, and returns their results in the order of the calls. This is [`Cluster::submit_all`]
    /// followed by [`Cluster::gather`].
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::{Call, ClientError};
    /// # async fn run(cluster: Cluster, square: fn(i64) -> Call<i64>) -> Result<(), ClientError> {
    /// let squares = cluster.compute((0..100).map(square)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The first failure. Tasks that have not ended by then are cancelled, since nobody holds their futures.
    pub async fn compute<R: Data>(&self, calls: impl IntoIterator<Item = Call<R>>) -> Result<Vec<R>, ClientError> {
        let futures = self.submit_all(calls).await;
        self.gather(&futures).await
    }

    /// Submits many small calls in batches. Each batch of `batch_size` calls is one task, whose output is the list of
    /// the results in order. A task costs the cluster about as much as ten microseconds of work, so batches pay for
    /// calls that do less. In Dask, `batch_size` only limits how many calls are submitted at the same time.
    /// [`Cluster::submit_all`] does that.
    ///
    /// The first call of a batch decides on the priority, retries, timeout and requirements of the whole batch. If a
    /// call fails, its batch fails, and the error names the call. The arguments of a batch have to fit into one message
    /// of 16 MiB.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::{Call, ClientError};
    /// # async fn run(cluster: Cluster, square: fn(i64) -> Call<i64>) -> Result<(), ClientError> {
    /// let batches = cluster.map_batched((0..1_000_000).map(square), 1_000);
    /// let squares: Vec<i64> = cluster.gather(&batches).await?.into_iter().flatten().collect();
    /// # Ok(())
    /// # }
    /// ```
    pub fn map_batched<R>(&self, calls: impl IntoIterator<Item = Call<R>>, batch_size: usize) -> Vec<Future<Vec<R>>> {
        let checked =
            batches(calls, batch_size).and_then(|(batches, defs)| self.client.check_kinds(&defs).map(|()| batches));
        match checked {
            Ok(batches) => self.map(batches),
            Err(error) => vec![Future::new(self.client.fail(error), self.source())],
        }
    }

    /// Retries failed and cancelled tasks, and their failed dependencies. Does not wait: the futures become pending
    /// immediately. Tasks that have not failed or could not be submitted are unchanged, and so are failed dependents.
    ///
    /// ```no_run
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::{ClientError, Future};
    /// # async fn run(cluster: Cluster, parts: Vec<Future<i64>>) -> Result<Vec<i64>, ClientError> {
    /// if cluster.gather(&parts).await.is_err() {
    ///     cluster.retry(&parts)?; // after freeing disk space, for example
    /// }
    /// cluster.gather(&parts).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::ForeignFuture`] if a future is not of this client's job: then no task runs again.
    /// [`ClientError::SchedulerLost`] if no scheduler can be found.
    pub fn retry<'a, T: 'a>(&self, futures: impl IntoIterator<Item = &'a Future<T>>) -> Result<(), ClientError> {
        let futures: Vec<&Future<T>> = futures.into_iter().collect();
        self.check_own_futures(futures.iter().copied())?;
        self.client.retry(futures.iter().map(|future| future.task()).collect::<Vec<TaskId>>())
    }

    /// Runs a task to completion without a future, even if this client disconnects. Its inputs are kept until then, and
    /// a failure is logged, and reported by [`Cluster::wait_for_nested`]. Does not wait.
    ///
    /// [`Cluster::shutdown`] waits until the scheduler has accepted the task, and so does dropping the last handle
    /// outside the tasks of a multi-threaded runtime. An embedded cluster shuts down with its client. Use
    /// [`Cluster::submit_detached`] if the result is needed later.
    ///
    /// # Errors
    /// [`ClientError::ForeignFuture`] if the future is not of this client's job. Tasks of detached jobs and data sets
    /// run to their end anyway.
    pub fn fire_and_forget<T>(&self, future: Future<T>) -> Result<(), ClientError> {
        self.check_own_futures([&future])?;
        self.client.fire_and_forget(future.task());
        Ok(())
    }

    /// Cancels all tasks of this client and releases their outputs, even if their futures still exist.
    /// These futures are cancelled. Resolves when the scheduler has forgotten the tasks. Later submissions, detached
    /// jobs, data sets and other clients are not affected. Workers are not restarted, since they keep nothing but
    /// outputs. Does nothing on a handle from [`Cluster::current`], which other tasks use as well.
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if no scheduler can be found.
    pub async fn restart(&self) -> Result<(), ClientError> {
        if self.client.owns_mesh() { self.client.restart().await } else { Ok(()) }
    }
}

fn decode<T: Data>(output: Result<Value, ClientError>) -> Result<T, ClientError> {
    Ok(std::sync::Arc::unwrap_or_clone(output?.get()?))
}

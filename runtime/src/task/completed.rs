//! [`as_completed`] and [`wait`], for waiting on many futures.

use std::fmt;
use std::future::IntoFuture;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};

use super::future::{ClientError, Future, FutureStatus};
use super::progress::WaitProgress;
use crate::value::{Data, Value};

/// A stream that yields futures as their tasks finish, successfully or not. More can be added at any time, even after
/// the stream is exhausted.
///
/// ```no_run
/// # use futures::StreamExt;
/// # use starling_runtime::task::{ClientError, Future, as_completed};
/// # async fn run(parts: Vec<Future<i64>>, more: impl Fn(i64) -> Option<Future<i64>>) -> Result<(), ClientError> {
/// let mut completed = as_completed(parts);
/// while let Some(part) = completed.next().await {
///     if let Some(another) = more(part.result().await?) {
///         completed.add(another);
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub fn as_completed<T: 'static>(futures: impl IntoIterator<Item = Future<T>>) -> AsCompleted<T> {
    let mut completed = AsCompleted { unfinished: FuturesUnordered::new() };
    completed.extend(futures);
    completed
}

/// The stream that [`as_completed`] returns. Dropping it releases the pending futures.
pub struct AsCompleted<T> {
    unfinished: FuturesUnordered<BoxFuture<'static, Future<T>>>,
}

impl<T: 'static> AsCompleted<T> {
    /// Adds a future to wait for.
    pub fn add(&mut self, future: Future<T>) {
        let unfinished = async move {
            // The caller reads the outcome from the future itself.
            let _ = future.wait().await;
            future
        };
        self.unfinished.push(unfinished.boxed());
    }

    /// The number of futures not yet yielded.
    pub fn len(&self) -> usize {
        self.unfinished.len()
    }

    /// True if all futures have been yielded.
    pub fn is_empty(&self) -> bool {
        self.unfinished.is_empty()
    }
}

impl<T: Data> AsCompleted<T> {
    /// Yields each future with its result, which is fetched when the future is yielded.
    ///
    /// ```no_run
    /// # use futures::StreamExt;
    /// # use starling_runtime::task::{Future, as_completed};
    /// # async fn run(parts: Vec<Future<i64>>) {
    /// let mut completed = as_completed(parts).with_results();
    /// while let Some((part, result)) = completed.next().await {
    ///     println!("{part:?}: {result:?}");
    /// }
    /// # }
    /// ```
    pub fn with_results(self) -> impl Stream<Item = (Future<T>, Result<T, ClientError>)> + Unpin {
        Box::pin(self.then(|future| async move {
            let result = future.result().await;
            (future, result)
        }))
    }
}

impl<T: 'static> Extend<Future<T>> for AsCompleted<T> {
    fn extend<I: IntoIterator<Item = Future<T>>>(&mut self, futures: I) {
        futures.into_iter().for_each(|future| self.add(future));
    }
}

impl<T> Stream for AsCompleted<T> {
    type Item = Future<T>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Future<T>>> {
        self.unfinished.poll_next_unpin(context)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.unfinished.len(), None)
    }
}

impl<T> fmt::Debug for AsCompleted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AsCompleted({} to come)", self.unfinished.len())
    }
}

/// Waits until all these futures are done, or until the condition set on [`Wait`] holds. Fetches no results.
///
/// ```no_run
/// # use std::time::Duration;
/// # use starling_runtime::task::{Future, wait};
/// # async fn run(parts: Vec<Future<i64>>) {
/// let outcome = wait(&parts).first_failure().timeout(Duration::from_secs(60)).await;
/// println!("{} of {} are done", outcome.done.len(), parts.len());
/// # }
/// ```
pub fn wait<'a, T: 'static>(futures: impl IntoIterator<Item = &'a Future<T>>) -> Wait<T> {
    Wait {
        futures: futures.into_iter().cloned().collect(),
        until: ReturnWhen::All,
        timeout: None,
        show_progress: false,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReturnWhen {
    All,
    FirstCompleted,
    FirstFailure,
}

/// A builder that starts waiting when it is awaited. By default it waits until all futures are done.
#[must_use = "nothing is waited for until this is awaited"]
pub struct Wait<T> {
    futures: Vec<Future<T>>,
    until: ReturnWhen,
    timeout: Option<Duration>,
    show_progress: bool,
}

impl<T> Wait<T> {
    /// Returns as soon as any future is done, successfully or not.
    pub fn first_completed(self) -> Wait<T> {
        Wait { until: ReturnWhen::FirstCompleted, ..self }
    }

    /// Returns as soon as any future fails or is cancelled, or else when all are done.
    pub fn first_failure(self) -> Wait<T> {
        Wait { until: ReturnWhen::FirstFailure, ..self }
    }

    /// Sets a timeout.
    pub fn timeout(self, timeout: Duration) -> Wait<T> {
        Wait { timeout: Some(timeout), ..self }
    }

    /// Shows a progress bar with the numbers of finished and failed futures on stderr, if that is a terminal.
    ///
    /// ```no_run
    /// # use starling_runtime::task::{Future, wait};
    /// # async fn run(parts: Vec<Future<i64>>) {
    /// wait(&parts).progress().await;
    /// # }
    /// ```
    pub fn progress(self) -> Wait<T> {
        Wait { show_progress: true, ..self }
    }
}

impl<T> fmt::Debug for Wait<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Wait({} futures, {:?}, {:?})", self.futures.len(), self.until, self.timeout)
    }
}

/// The outcome of a wait. Each list has the order in which the futures were given.
#[derive(Debug)]
pub struct Waited<T> {
    /// The futures that are done, successfully or not.
    pub done: Vec<Future<T>>,
    /// The futures that are still pending.
    pub not_done: Vec<Future<T>>,
    /// True if the wait timed out.
    pub timed_out: bool,
}

impl<T: 'static> IntoFuture for Wait<T> {
    type Output = Waited<T>;
    type IntoFuture = BoxFuture<'static, Waited<T>>;

    fn into_future(self) -> BoxFuture<'static, Waited<T>> {
        let Wait { futures, until, timeout, show_progress } = self;
        let unfinished = wait_untyped(futures.iter().map(Future::untyped).collect(), until, timeout, show_progress);
        async move {
            let timed_out = unfinished.await;
            let (done, not_done) = futures.into_iter().partition(Future::is_done);
            Waited { done, not_done, timed_out }
        }
        .boxed()
    }
}

/// Waits until the condition holds, and returns true on timeout. Type-erased, so that it is compiled only once.
#[inline(never)]
fn wait_untyped(
    futures: Vec<Future<Value>>,
    until: ReturnWhen,
    timeout: Option<Duration>,
    show_progress: bool,
) -> BoxFuture<'static, bool> {
    async move {
        let bar = if show_progress { WaitProgress::on_terminal(futures.len()) } else { None };
        let condition = wait_until(futures, until, bar);
        match timeout {
            Some(timeout) => tokio::time::timeout(timeout, condition).await.is_err(),
            None => {
                condition.await;
                false
            }
        }
    }
    .boxed()
}

async fn wait_until(futures: Vec<Future<Value>>, until: ReturnWhen, mut bar: Option<WaitProgress>) {
    let is_failed = |status| matches!(status, FutureStatus::Error | FutureStatus::Cancelled | FutureStatus::Lost);
    let should_return = |future: &Future<Value>| match until {
        ReturnWhen::All => false,
        ReturnWhen::FirstCompleted => future.is_done(),
        ReturnWhen::FirstFailure => is_failed(future.status()),
    };
    let (done, pending): (Vec<_>, Vec<_>) = futures.into_iter().partition(Future::is_done);
    if let Some(bar) = &mut bar {
        done.iter().for_each(|future| bar.count(is_failed(future.status())));
    }
    if done.iter().any(should_return) {
        return;
    }
    let mut completed = pin!(as_completed(pending));
    while let Some(future) = completed.next().await {
        if let Some(bar) = &mut bar {
            bar.count(is_failed(future.status()));
        }
        if should_return(&future) {
            return;
        }
    }
}

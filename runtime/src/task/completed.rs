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
/// let mut ended = as_completed(parts);
/// while let Some(part) = ended.next().await {
///     if let Some(another) = more(part.result().await?) {
///         ended.add(another);
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub fn as_completed<T: 'static>(futures: impl IntoIterator<Item = Future<T>>) -> AsCompleted<T> {
    let mut ended = AsCompleted { waiting: FuturesUnordered::new() };
    ended.extend(futures);
    ended
}

/// The stream that [`as_completed`] returns. Dropping it releases the pending futures.
pub struct AsCompleted<T> {
    waiting: FuturesUnordered<BoxFuture<'static, Future<T>>>,
}

impl<T: 'static> AsCompleted<T> {
    /// Adds a future to wait for.
    pub fn add(&mut self, future: Future<T>) {
        let waiting = async move {
            // The caller reads the outcome from the future itself.
            let _ = future.wait().await;
            future
        };
        self.waiting.push(waiting.boxed());
    }

    /// The number of futures not yet yielded.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// True if all futures have been yielded.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl<T: Data> AsCompleted<T> {
    /// Yields each future with its result, which is fetched when the future is yielded.
    ///
    /// ```no_run
    /// # use futures::StreamExt;
    /// # use starling_runtime::task::{Future, as_completed};
    /// # async fn run(parts: Vec<Future<i64>>) {
    /// let mut ended = as_completed(parts).with_results();
    /// while let Some((part, result)) = ended.next().await {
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
        self.waiting.poll_next_unpin(context)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.waiting.len(), None)
    }
}

impl<T> fmt::Debug for AsCompleted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AsCompleted({} to come)", self.waiting.len())
    }
}

/// Waits until all these futures are done, or until the condition set on [`Wait`] holds. Fetches no results.
///
/// ```no_run
/// # use std::time::Duration;
/// # use starling_runtime::task::{Future, wait};
/// # async fn run(parts: Vec<Future<i64>>) {
/// let ended = wait(&parts).first_failure().timeout(Duration::from_secs(60)).await;
/// println!("{} of {} have ended", ended.done.len(), parts.len());
/// # }
/// ```
pub fn wait<'a, T: 'static>(futures: impl IntoIterator<Item = &'a Future<T>>) -> Wait<T> {
    Wait { futures: futures.into_iter().cloned().collect(), until: ReturnWhen::All, timeout: None, has_bar: false }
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
    has_bar: bool,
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
        Wait { has_bar: true, ..self }
    }
}

impl<T> fmt::Debug for Wait<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Wait({} futures, {:?}, {:?})", self.futures.len(), self.until, self.timeout)
    }
}

/// The outcome of a wait. Each list has the order in which the futures were given.
#[derive(Debug)]
#[allow(clippy::exhaustive_structs)]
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
        let Wait { futures, until, timeout, has_bar } = self;
        let waiting = wait_untyped(futures.iter().map(Future::untyped).collect(), until, timeout, has_bar);
        async move {
            let timed_out = waiting.await;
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
    has_bar: bool,
) -> BoxFuture<'static, bool> {
    async move {
        let bar = if has_bar { WaitProgress::on_terminal(futures.len()) } else { None };
        let enough = wait_until(futures, until, bar);
        match timeout {
            Some(timeout) => tokio::time::timeout(timeout, enough).await.is_err(),
            None => {
                enough.await;
                false
            }
        }
    }
    .boxed()
}

async fn wait_until(futures: Vec<Future<Value>>, until: ReturnWhen, mut bar: Option<WaitProgress>) {
    let is_failed = |status| matches!(status, FutureStatus::Error | FutureStatus::Cancelled | FutureStatus::Lost);
    let is_enough = |future: &Future<Value>| match until {
        ReturnWhen::All => false,
        ReturnWhen::FirstCompleted => future.is_done(),
        ReturnWhen::FirstFailure => is_failed(future.status()),
    };
    let (done, pending): (Vec<_>, Vec<_>) = futures.into_iter().partition(Future::is_done);
    if let Some(bar) = &mut bar {
        done.iter().for_each(|future| bar.count(is_failed(future.status())));
    }
    if done.iter().any(is_enough) {
        return;
    }
    let mut ended = pin!(as_completed(pending));
    while let Some(future) = ended.next().await {
        if let Some(bar) = &mut bar {
            bar.count(is_failed(future.status()));
        }
        if is_enough(&future) {
            return;
        }
    }
}

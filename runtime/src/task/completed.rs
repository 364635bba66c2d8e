//! Waiting for many futures: in the order in which they end, or until enough of them have ended.

use std::fmt;
use std::future::IntoFuture;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};

use super::future::{ClientError, Future, FutureStatus};
use super::progress::Bar;
use crate::value::{Data, Value};

/// A stream of the futures, each of which comes when its task has ended, well or not. More may be added at any time,
/// even after all have come.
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

/// The stream that [`as_completed`] returns. Dropping it releases the futures that have not come.
pub struct AsCompleted<T> {
    waiting: FuturesUnordered<BoxFuture<'static, Future<T>>>,
}

impl<T: 'static> AsCompleted<T> {
    /// Adds a future to wait for.
    pub fn add(&mut self, future: Future<T>) {
        let waiting = async move {
            // The future itself tells how its task has ended.
            let _ = future.wait().await;
            future
        };
        self.waiting.push(waiting.boxed());
    }

    /// The number of futures that have not come yet.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// True if all futures have come.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl<T: Data> AsCompleted<T> {
    /// A stream of the futures, each with its result, which is fetched when it is the future's turn.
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

/// Waits until all these futures have ended, or for less, as the options of [`Wait`] say. Fetches no result.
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
    Wait { futures: futures.into_iter().cloned().collect(), until: Until::All, timeout: None, has_bar: false }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Until {
    All,
    FirstCompleted,
    FirstFailure,
}

/// A wait, which begins when it is awaited. Without options it ends when all futures have ended.
#[must_use = "nothing is waited for until this is awaited"]
pub struct Wait<T> {
    futures: Vec<Future<T>>,
    until: Until,
    timeout: Option<Duration>,
    has_bar: bool,
}

impl<T> Wait<T> {
    /// Waits only until the first future has ended, well or not.
    pub fn first_completed(self) -> Wait<T> {
        Wait { until: Until::FirstCompleted, ..self }
    }

    /// Waits only until the first future has failed or was cancelled; until all have ended if none does.
    pub fn first_failure(self) -> Wait<T> {
        Wait { until: Until::FirstFailure, ..self }
    }

    /// Waits no longer than this.
    pub fn timeout(self, timeout: Duration) -> Wait<T> {
        Wait { timeout: Some(timeout), ..self }
    }

    /// Shows a progress bar meanwhile, with the numbers of ended and failed futures. It is on stderr, and only if that
    /// is a terminal.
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
pub struct Waited<T> {
    /// The futures that have ended, well or not.
    pub done: Vec<Future<T>>,
    /// The futures that have not ended.
    pub not_done: Vec<Future<T>>,
    /// True if the time limit ended the wait.
    pub timed_out: bool,
}

impl<T: 'static> IntoFuture for Wait<T> {
    type Output = Waited<T>;
    type IntoFuture = BoxFuture<'static, Waited<T>>;

    fn into_future(self) -> BoxFuture<'static, Waited<T>> {
        let Wait { futures, until, timeout, has_bar } = self;
        let waiting = waiting(futures.iter().map(Future::untyped).collect(), until, timeout, has_bar);
        async move {
            let timed_out = waiting.await;
            let (done, not_done) = futures.into_iter().partition(Future::is_done);
            Waited { done, not_done, timed_out }
        }
        .boxed()
    }
}

/// Waits until enough of the futures have ended. Returns true if the time limit came first. Without types, it is
/// compiled once for all of them.
#[inline(never)]
fn waiting(
    futures: Vec<Future<Value>>,
    until: Until,
    timeout: Option<Duration>,
    has_bar: bool,
) -> BoxFuture<'static, bool> {
    async move {
        let bar = if has_bar { Bar::on_terminal(futures.len()) } else { None };
        let enough = until_enough(futures, until, bar);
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

async fn until_enough(futures: Vec<Future<Value>>, until: Until, mut bar: Option<Bar>) {
    let is_failed = |status| matches!(status, FutureStatus::Error | FutureStatus::Cancelled | FutureStatus::Lost);
    let is_enough = |future: &Future<Value>| match until {
        Until::All => false,
        Until::FirstCompleted => future.is_done(),
        Until::FirstFailure => is_failed(future.status()),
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

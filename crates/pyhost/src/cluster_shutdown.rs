//! The two ways in which Dask's scheduler ends a cluster: on a client's request, and after a time without tasks.
//!
//! A scheduler that accepts requests publishes its node id in a cluster variable. A request is derived from that id and
//! the cluster's secret, in a queue. So the holder of a ticket can neither make one, nor replay one in another cluster.

use std::time::Duration;

use starling_client::Cluster;
use starling_client::coordination::CoordinationError;
use starling_runtime::secret::{Authority, ClusterSecret, SecretSource};
use starling_runtime::task::ClientError;
use tokio::time::{Instant, sleep, timeout};

const SCHEDULER_VARIABLE: &str = "starling.shutdown.scheduler";
const REQUEST_QUEUE: &str = "starling.shutdown.requests";
const REQUESTS_MAX: u64 = 16;
/// How long a client waits for the acknowledgement of its request, which a scheduler that leaves may not send.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a scheduler gives its acknowledgement to reach the client.
const ACKNOWLEDGEMENT_DELAY: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The outcome of a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RequestOutcome {
    Sent,
    /// The scheduler accepts no requests.
    NotAccepted,
    /// The client has only a ticket.
    NeedsSecret,
    /// No scheduler has answered in time.
    NoAnswer,
}

/// Asks the scheduler to end the cluster.
pub(crate) async fn request(cluster: &Cluster) -> Result<RequestOutcome, CoordinationError> {
    let variable = cluster.variable::<String>(SCHEDULER_VARIABLE);
    let Ok(announced) = timeout(REQUEST_TIMEOUT, variable.try_get()).await else { return Ok(RequestOutcome::NoAnswer) };
    let Some(scheduler) = announced? else { return Ok(RequestOutcome::NotAccepted) };
    if cluster.mesh().secret().is_some_and(|secret| secret.ticket().is_some()) {
        return Ok(RequestOutcome::NeedsSecret);
    }
    let (queue, proof) = (cluster.queue::<Option<Authority>>(REQUEST_QUEUE, REQUESTS_MAX), proof(cluster, &scheduler));
    timeout(REQUEST_TIMEOUT, queue.put(&proof)).await.unwrap_or(Ok(()))?;
    Ok(RequestOutcome::Sent)
}

/// Announces that this node accepts requests, and returns at the first valid one. `cluster` is the node's own client.
pub async fn wait_for_request(cluster: &Cluster) {
    let scheduler = cluster.mesh().node().hex();
    while cluster.variable::<String>(SCHEDULER_VARIABLE).set(&scheduler).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    let queue = cluster.queue::<Option<Authority>>(REQUEST_QUEUE, REQUESTS_MAX);
    loop {
        match queue.get().await {
            Ok(request) if request.is_some() && request == proof(cluster, &scheduler) => break,
            // A value of another type would stay in the way.
            Err(CoordinationError::Codec(_)) => drop(queue.discard_first().await),
            Ok(_) | Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
    sleep(ACKNOWLEDGEMENT_DELAY).await;
}

/// The public key of a secret that is derived from the cluster's, which makes it a one-way function of both arguments.
fn proof(cluster: &Cluster, scheduler: &str) -> Option<Authority> {
    let secret = cluster.mesh().secret();
    let text = format!("{REQUEST_QUEUE} {scheduler:?} {}", secret.as_ref().map_or("", ClusterSecret::to_text));
    ClusterSecret::from_text(&text, SecretSource::Environment).ok().map(|derived| derived.authority())
}

/// Returns once no task has waited, run or finished for this long. A time without a scheduler does not count.
pub async fn wait_until_idle(cluster: &Cluster, idle_timeout: Duration) {
    let (mut last_count, mut active_at) = (None, Instant::now());
    loop {
        let count = finished_if_idle(cluster).await.ok().flatten();
        if count.is_none() || count != last_count {
            (last_count, active_at) = (count, Instant::now());
        } else if active_at.elapsed() >= idle_timeout {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The number of tasks that have finished so far; `None` while there are unfinished ones.
async fn finished_if_idle(cluster: &Cluster) -> Result<Option<u64>, ClientError> {
    let is_busy = cluster.jobs().await?.iter().any(|job| job.waiting + job.queued + job.no_worker + job.processing > 0);
    Ok(if is_busy { None } else { Some(cluster.task_stream(u64::MAX).await?.end) })
}

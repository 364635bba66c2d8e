//! Retries with exponential backoff, for joining the cluster and registering at startup.

use std::time::Duration;

use starling_client::NodeError;
use starling_runtime::mesh::MeshError;
use tokio::time::{Instant, sleep, timeout};

/// How long a node without a death timeout retries against a reachable but overloaded cluster.
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff after the first failure. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
/// The maximum backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The retry policy of one startup. Joining and registering share its time budget.
#[derive(Clone, Copy)]
pub(super) struct JoinRetries {
    started: Instant,
    death_timeout: Option<Duration>,
}

impl JoinRetries {
    pub(super) fn new(started: Instant, death_timeout: Option<Duration>) -> JoinRetries {
        JoinRetries { started, death_timeout }
    }

    /// The rest of the death timeout.
    pub(super) fn time_left(self) -> Duration {
        self.death_timeout.unwrap_or_default().saturating_sub(self.started.elapsed())
    }

    /// This time limit, or the rest of the death timeout if that is shorter.
    pub(super) fn at_most(self, time_limit: Duration) -> Duration {
        if self.death_timeout.is_some() { self.time_left().min(time_limit) } else { time_limit }
    }

    /// Retries until success, a permanent error or the timeout. The first attempt is never interrupted.
    pub(super) async fn run<T, F>(self, attempt: impl Fn() -> F) -> Result<T, NodeError>
    where
        F: Future<Output = Result<T, NodeError>>,
    {
        let mut outcome = attempt().await;
        let mut backoff = BACKOFF_MIN;
        while let Err(error) = &outcome
            && let Some(remaining) = self.timeout_after(error).checked_sub(self.started.elapsed())
        {
            tracing::info!(%error, "the node has not joined yet; trying again");
            // Jitter keeps nodes that failed together from retrying together.
            let delay = backoff.mul_f64(rand::random_range(0.5..1.5));
            backoff = (2 * backoff).min(BACKOFF_MAX);
            let retry = async {
                sleep(delay).await;
                attempt().await
            };
            match timeout(remaining, retry).await {
                Ok(next) => outcome = next,
                Err(_) => break,
            }
        }
        outcome
    }

    /// How long after startup this error is still retried.
    fn timeout_after(self, error: &NodeError) -> Duration {
        use MeshError::{Broken, NoRoute, NobodyListens, NotStarling, Timeout, UnknownHost, Unreachable};
        match error {
            NodeError::Mesh(Timeout { .. } | Broken { .. }) => self.death_timeout.unwrap_or(OVERLOAD_TIMEOUT),
            // A node resets new connections while it has too many handshakes in progress.
            NodeError::Mesh(NotStarling { why, .. }) if why.contains("reset by peer") => {
                self.death_timeout.unwrap_or(OVERLOAD_TIMEOUT)
            }
            NodeError::NoScheduler(_)
            | NodeError::Mesh(
                NoRoute { .. } | NobodyListens { .. } | NotStarling { .. } | UnknownHost { .. } | Unreachable { .. },
            ) => self.death_timeout.unwrap_or_default(),
            _ => Duration::ZERO,
        }
    }
}

//! Polls the workers for their own metrics (vitals): process memory, CPU, disk and transfers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use starling_actors::{NodeStatus, WorkerVitals};
use starling_core::ids::NodeId;
use starling_page::vitals::LiveVitals;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::CACHE_TTL;
use crate::api::Overview;
use crate::source::DashboardSource;

/// The overall timeout for the workers' replies.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a poll waits for the replies. Later replies are picked up by the next poll.
const POLL_WAIT: Duration = Duration::from_millis(200);
/// The interval between requests, in microseconds per node pair in the last replies. 1,000 workers that all fetch from
/// each other report a million pairs.
const INTERVAL_US_PER_PAIR: u64 = 10;

/// The replies and their arrival time. `None` if the request failed.
type VitalsReplies = Option<(Instant, Vec<WorkerVitals>)>;

/// The workers' latest vitals, and the pending request for the next ones.
#[derive(Default)]
pub(super) struct Vitals {
    latest: LiveVitals,
    requested_at: Option<Instant>,
    pending: Option<JoinHandle<VitalsReplies>>,
}

impl Vitals {
    /// Queries the workers if the vitals are stale. An unresponsive worker delays the poll only briefly.
    pub(super) async fn refresh(&mut self, source: &Arc<dyn DashboardSource>) {
        self.receive(Duration::ZERO).await;
        let is_fresh = self.requested_at.is_some_and(|at| at.elapsed() < self.interval());
        if self.pending.is_none() && !is_fresh {
            self.requested_at = Some(Instant::now());
            let source = Arc::clone(source);
            self.pending = Some(tokio::spawn(async move {
                let replies = timeout(REQUEST_TIMEOUT, source.vitals()).await.ok()?.ok()?;
                Some((Instant::now(), replies))
            }));
        }
        self.receive(POLL_WAIT).await;
    }

    /// The interval between requests.
    fn interval(&self) -> Duration {
        Duration::from_micros(self.latest.pair_count() as u64 * INTERVAL_US_PER_PAIR).max(CACHE_TTL)
    }

    async fn receive(&mut self, wait: Duration) {
        let Some(pending) = &mut self.pending else { return };
        let Ok(replies) = timeout(wait, pending).await else { return };
        self.pending = None;
        let (at, workers) = replies.ok().flatten().unwrap_or_else(|| (Instant::now(), Vec::new()));
        self.latest.set(at, workers);
    }

    /// Merges the vitals into the scheduler's metrics.
    pub(super) fn add_to(&self, overview: &mut Overview, status: &NodeStatus) {
        let name = |node: NodeId| {
            let member = status.members.iter().find(|member| member.node == node);
            member.map_or_else(|| node.to_string(), |member| member.name.clone())
        };
        self.latest.add_to(overview, name);
    }
}

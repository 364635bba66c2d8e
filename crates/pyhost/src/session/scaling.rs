//! Adaptive scaling for a Python `Cluster`. Python requests each decision, and starts and stops the worker groups.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};
use starling_client::Cluster;
use starling_core::ids::Time;
use starling_core::scaling::{Autoscaler, ScalingPolicy};
use tokio::sync::Mutex;

/// A request for one decision.
#[derive(Debug, PartialEq, Deserialize)]
pub(super) struct ScaleRequest {
    prefix: String,
    /// The number of groups that were started before the first request.
    started: u32,
    minimum: usize,
    maximum: usize,
    capacity: Option<usize>,
    group_threads: Option<u64>,
    target_ms: u64,
    cooldown_ms: u64,
    /// The groups that have exited on their own since the last request.
    ended: Vec<String>,
    /// The group of each managed worker by the worker's name, if that does not begin with the group's name.
    groups: Option<BTreeMap<String, String>>,
}

/// A client's autoscaler with its clock.
struct Scaling {
    autoscaler: Mutex<Autoscaler>,
    origin: Instant,
}

impl ScaleRequest {
    pub(super) async fn answer(self, cluster: &Cluster) -> Result<Value, String> {
        let mut policy = ScalingPolicy::between(self.minimum, self.maximum);
        policy.capacity = self.capacity.unwrap_or(usize::MAX);
        policy.group_threads = self.group_threads;
        policy.target_duration = Duration::from_millis(self.target_ms);
        policy.cooldown = Duration::from_millis(self.cooldown_ms);
        let scaling = cluster.extension(|| Scaling {
            autoscaler: Autoscaler::new(self.prefix, self.started, policy.clone()).into(),
            origin: Instant::now(),
        });
        let now = || Time(scaling.origin.elapsed().as_micros() as u64);
        let mut autoscaler = scaling.autoscaler.lock().await;
        autoscaler.policy = policy;
        self.ended.iter().for_each(|name| autoscaler.group_ended(now(), name));
        let mut demand = cluster.demand(autoscaler.policy.target_duration).await.map_err(|error| error.to_string())?;
        if let Some(groups) = &self.groups {
            for worker in &mut demand.workers {
                worker.name = groups.get(&worker.name).cloned().unwrap_or_default();
            }
        }
        let plan = cluster.autoscale_for(&mut autoscaler, now(), &demand);
        Ok(json!({"start": plan.start, "stop": plan.stop, "size": autoscaler.size()}))
    }
}

/// The number of threads that would finish the known tasks in `target_ms`, for a policy that is written in Python.
pub(super) async fn demand(cluster: &Cluster, target_ms: u64) -> Result<Value, String> {
    let demand = cluster.demand(Duration::from_millis(target_ms)).await.map_err(|error| error.to_string())?;
    Ok(json!({"threads": demand.threads, "needs_worker": demand.lacks_worker || demand.nbytes > 0}))
}

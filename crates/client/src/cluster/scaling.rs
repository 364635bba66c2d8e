//! Adaptive scaling: the cluster's demand for workers, and one autoscaler step.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::directory::ActorState;
use starling_core::ids::{NodeId, Time};
use starling_core::scaling::{Autoscaler, Demand, ScalingPlan};
use starling_runtime::task::ClientError;

use super::Cluster;

impl Cluster {
    /// How many workers the cluster could use to finish its tasks within `target_duration`, and which ones are cheapest
    /// to retire.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use starling_client::Cluster;
    /// # use starling_runtime::task::ClientError;
    /// # async fn run(cluster: Cluster) -> Result<(), ClientError> {
    /// let demand = cluster.demand(Duration::from_secs(5)).await?;
    /// println!("{} workers wanted, {} spare", demand.desired_workers(), demand.surplus().len());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClientError::SchedulerLost`] if no scheduler can be found.
    pub async fn demand(&self, target_duration: Duration) -> Result<Demand, ClientError> {
        let mut demand = self.client.demand(target_duration).await?;
        match self.actors_list().await {
            Ok(actors) => {
                let hosts: BTreeSet<NodeId> = actors.iter().filter_map(|actor| actor.node).collect();
                demand.pin(|node| hosts.contains(&node));
                demand.lacks_worker |= actors.iter().any(|actor| actor.state == ActorState::Waiting);
            }
            // Any worker may have an actor.
            Err(_) => demand.pin(|_| true),
        }
        Ok(demand)
    }

    /// Runs one autoscaler step on the current demand, and starts retiring the workers that it selects. The caller
    /// starts and stops the worker groups in the plan. `now` reads a monotonic clock.
    ///
    /// # Errors
    /// As [`Cluster::demand`]. In that case nothing was decided.
    #[doc(alias = "adapt")]
    pub async fn autoscale(
        &self,
        autoscaler: &mut Autoscaler,
        now: impl FnOnce() -> Time,
    ) -> Result<ScalingPlan, ClientError> {
        let demand = self.demand(autoscaler.policy.target_duration).await?;
        Ok(self.autoscale_for(autoscaler, now(), &demand))
    }

    /// Like [`Cluster::autoscale`], for a demand that the caller has read. Used by the Python host.
    #[doc(hidden)]
    pub fn autoscale_for(&self, autoscaler: &mut Autoscaler, now: Time, demand: &Demand) -> ScalingPlan {
        autoscaler.nodes_ended(|node| self.mesh().has_ended(node));
        let plan = autoscaler.decide(now, demand);
        if !plan.retire.is_empty() {
            self.client.shrink(plan.retire.clone());
        }
        plan
    }
}
